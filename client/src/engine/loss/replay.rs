//! Stores the pending changes of a mount whose session has expired, unless another client has changed the same files.
//! A second client without caches repeats them one by one as ordinary requests, so other clients see them in their order.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::internal::Qualifier;
use dfs_proto::internal::mode_bits::SET_ID_BITS;
use dfs_proto::limits::SEQUENCE_MAX;
use dfs_proto::msg::meta::{Answer, NewNode, Op, OpReply, Query, RenameMode, Step};
use dfs_proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, SessionId};

use super::Unsaved;
use super::known::Known;
use crate::engine::client::Client;
use crate::engine::open::Handle;
use crate::engine::private::Unsent;
use crate::error::{Error, Result, expect_reply, unexpected_answer};
use crate::inode::dirty::Lane;
use crate::mode::OpenMode;

/// How often the replay tries one change if its own session keeps expiring.
const ATTEMPTS_MAX: usize = 4;

/// The pause before the replay asks for a chunk again.
const RETRY: Duration = Duration::from_millis(500);

/// What has become of the advisory locks that programs held in the expired session.
#[derive(Clone, Copy)]
pub(super) enum Locks {
    None,
    Reclaimed,
    Lost,
}

/// The changes of a session that the leader may lack.
pub(super) struct Pending {
    pub session: SessionId,
    pub steps: Vec<Unsent>,
    pub files: BTreeMap<InodeId, Unsaved>,
}

impl Pending {
    /// Waits until the datanodes accept data, so that the replay does not leave a new file empty for the length of an outage.
    pub async fn await_datanodes(&self, helper: &Arc<Client>) {
        if let Some(unsaved) = self.files.values().next() {
            // Each file reports any other error itself. The byte is never committed.
            while let Err(error) = helper.store(&unsaved.file, Lane::Pack, &Bytes::from_static(&[0])).await
                && (error.kind.retryable() || error.kind == ErrorKind::SessionExpired)
            {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    pub async fn replay(&self, mount: &Client, helper: &Arc<Client>, locks: Locks) -> Failed {
        let (expired, files, known) = (self.session, &self.files, Known::new(&self.steps, &self.files));
        let first_session = helper.session(helper.deadline()).await.ok().map(|session| session.id());
        self.await_datanodes(helper).await;
        let (numbers, untouched, lost_links, failed, outage) = Default::default();
        let client = helper;
        Replay {
            mount,
            client,
            expired,
            first_session,
            locks,
            files,
            known,
            numbers,
            untouched,
            lost_links,
            failed,
            outage,
        }
        .run(&self.steps)
        .await
    }
}

#[derive(Default)]
pub(super) struct Failed {
    /// By their index.
    pub steps: Vec<(usize, Error)>,
    pub files: BTreeMap<InodeId, Error>,
}

/// Inode numbers are those of the expired session, except in requests and their answers.
struct Replay<'a> {
    mount: &'a Client,
    client: &'a Arc<Client>,
    expired: SessionId,
    /// The session in which `client` began the replay.
    first_session: Option<SessionId>,
    locks: Locks,
    files: &'a BTreeMap<InodeId, Unsaved>,
    known: Known,
    /// The numbers of the inodes that the replay creates. `None` until it has.
    numbers: HashMap<InodeId, Option<InodeId>>,
    /// Whether no other client had changed the inode when the replay first looked at it.
    untouched: HashMap<InodeId, bool>,
    /// Files that did not get a new hard link. The replay does not replace them, because the link may be their backup.
    lost_links: HashSet<InodeId>,
    failed: Failed,
    /// Why nothing more is tried: the cluster has stopped answering, or a directory has lost its new permissions.
    outage: Option<Error>,
}

#[derive(Clone, Copy)]
enum Change<'a> {
    Data(&'a Unsaved),
    Step(&'a Unsent),
}

fn conflict() -> Error {
    Error::new(ErrorKind::Stale, "another client has changed the same file")
}

fn dependent() -> Error {
    Error::new(ErrorKind::Stale, "an earlier change could not be stored")
}

fn unprotected() -> Error {
    Error::new(ErrorKind::Stale, "a change of permissions conflicts with another client's change")
}

fn truncated_by(op: &Op) -> Option<InodeId> {
    if let Op::SetAttr { inode, set, .. } = op { set.size_bytes.map(|_| *inode) } else { None }
}

/// Whether `op` may take access to an inode with these attributes away from any user.
fn restricts(op: &Op, attr: &Attr) -> bool {
    match op {
        Op::SetAttr { set, .. } => {
            set.mode.is_some_and(|mode| attr.mode & !mode & 0o777 != 0)
                || set.uid.is_some_and(|uid| uid != attr.uid)
                || set.gid.is_some_and(|gid| gid != attr.gid)
        }
        Op::SetXattr { name, .. } | Op::RemoveXattr { name, .. } => {
            [ACCESS_ACL, DEFAULT_ACL].contains(&name.as_bytes())
        }
        _ => false,
    }
}

impl Replay<'_> {
    async fn run(mut self, steps: &[Unsent]) -> Failed {
        let applied = self.applied(steps).await.unwrap_or_else(|error| {
            self.outage = Some(error);
            0
        });
        let made = steps[applied..].iter().filter(|unsent| matches!(unsent.step.op, Op::MakeMasked { .. }));
        let made: HashSet<InodeId> = made.filter_map(|unsent| unsent.step.inode).collect();
        self.numbers = made.iter().map(|inode| (*inode, None)).collect();
        self.withhold_unprotected(&steps[applied..]).await;
        let truncated: HashSet<_> =
            steps[applied..].iter().filter_map(|unsent| truncated_by(&unsent.step.op)).collect();
        for (inode, unsaved) in self.files {
            if unsaved.is_removed && unsaved.is_open {
                self.failed.files.insert(*inode, Error::new(ErrorKind::Stale, "the file has no name"));
            } else if let Err(error) = self.require_locks(unsaved) {
                self.failed.files.insert(*inode, error);
            } else if !made.contains(inode)
                && !truncated.contains(inode)
                && !self.failed.files.contains_key(inode)
                && let Err(error) = self.apply(Change::Data(unsaved)).await
            {
                self.failed.files.insert(*inode, error);
            }
        }
        for (index, unsent) in steps.iter().enumerate().skip(applied) {
            let Err(error) = self.apply(Change::Step(unsent)).await else { continue };
            if let Op::Link { inode, .. } = unsent.step.op {
                self.lost_links.insert(inode);
            }
            // The recovery folder gets the data of a file that does not reach its name.
            let file = match unsent.step.op {
                Op::MakeMasked { .. } => unsent.step.inode,
                Op::Rename { .. } => unsent.source,
                ref op => truncated_by(op),
            };
            if let Some(file) = file.filter(|file| self.files.contains_key(file)) {
                self.failed.files.entry(file).or_insert_with(|| error.clone());
            }
            self.failed.steps.push((index, error));
        }
        self.failed
    }

    /// An attempt may have taken effect although its session expired, so each change can be repeated.
    async fn apply(&mut self, change: Change<'_>) -> Result<()> {
        let mut outcome = Ok(());
        for _ in 0..ATTEMPTS_MAX {
            outcome = match change {
                Change::Data(unsaved) => self.write_existing(unsaved).await,
                Change::Step(unsent) => self.step(unsent).await,
            };
            if !outcome.as_ref().is_err_and(|error| error.kind == ErrorKind::SessionExpired) {
                break;
            }
        }
        self.mount.losses.replays.send_modify(|_| {});
        outcome.inspect_err(|error| self.note_outage(error))
    }

    fn was_interrupted(&self) -> bool {
        self.client.sessions.current().map(|session| session.id()) != self.first_session
    }

    /// A lock on any file may protect an open file. The replay does not know who has had the locks during a second outage.
    fn require_locks(&self, unsaved: &Unsaved) -> Result<()> {
        let cause = match self.locks {
            Locks::Lost if unsaved.is_open => "the mount has lost its locks",
            Locks::Reclaimed if unsaved.is_open && self.was_interrupted() => "the mount may have lost its locks",
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::NoLocks, cause))
    }

    /// The number of steps that the leader has certainly applied: the reply to the last batch may have been lost.
    async fn applied(&self, steps: &[Unsent]) -> Result<usize> {
        for (index, Unsent { step, .. }) in steps.iter().enumerate().take(SEQUENCE_MAX).rev() {
            let (Op::MakeMasked { .. }, Some(inode)) = (&step.op, step.inode) else { continue };
            match self.attr(&step.caller, Query::GetAttr { inode }).await {
                Ok(_) => return Ok(index + 1),
                Err(error) if error.kind.retryable() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(0)
    }

    /// Withholds the data that a conflicting change of permissions was to protect. Any pending change may lie below a
    /// directory, so such a conflict on a directory stops the whole replay.
    async fn withhold_unprotected(&mut self, steps: &[Unsent]) {
        for Unsent { step: Step { caller, op, .. }, .. } in steps {
            let (Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. }) = *op else {
                continue;
            };
            if self.outage.is_some() || self.numbers.contains_key(&inode) || self.untouched.get(&inode) == Some(&true) {
                continue;
            }
            match self.attr(caller, Query::GetAttr { inode }).await {
                Ok(attr) if self.judge(inode, &attr) || !restricts(op, &attr) => {}
                Ok(attr) if attr.kind == FileKind::Directory => self.outage = Some(unprotected()),
                Ok(_) => self.failed.files.extend(self.files.contains_key(&inode).then(|| (inode, unprotected()))),
                Err(error) => self.note_outage(&error),
            }
        }
    }

    async fn write_existing(&mut self, unsaved: &Unsaved) -> Result<()> {
        self.outage.clone().map_or(Ok(()), Err)?;
        let inode = unsaved.file.inode;
        let caller = if self.client.key.is_restricted() && self.has_mapped_users().await? {
            unsaved.opener.clone()
        } else {
            Caller::ROOT
        };
        let handle = match self.client.open(&caller, self.number(inode)?, OpenMode::WRITE).await {
            Err(error) if error.kind == ErrorKind::Stale => return Err(conflict()),
            opened => opened?,
        };
        let attr = handle.file.inner.lock().attr.clone();
        self.judge(inode, &attr);
        // Another client has made the file a set-ID program, and has seen it without these bytes.
        let permissions = |attr: &Attr| (attr.mode, attr.uid, attr.gid);
        if attr.mode & SET_ID_BITS != 0 && permissions(&attr) != permissions(&unsaved.attr) {
            return Err(conflict());
        }
        if attr.version != unsaved.attr.version && !unsaved.made_last_change(&attr) {
            // The last commit of the expired session may have had no mtime, or the mtime may have been set since.
            let is_next = attr.version == unsaved.attr.version + 1 && !unsaved.in_doubt.is_empty();
            if !is_next || !self.has_pieces_in_doubt(&caller, unsaved).await? {
                return Err(conflict());
            }
        }
        self.write(unsaved, &handle).await
    }

    async fn has_mapped_users(&self) -> Result<bool> {
        self.client.key.scope(self.client.deadline()).await?;
        Ok(self.client.key.lacks_root())
    }

    async fn has_pieces_in_doubt(&self, caller: &Caller, unsaved: &Unsaved) -> Result<bool> {
        let handle = self.client.open(caller, unsaved.file.inode, OpenMode::READ).await?;
        for (offset, bytes) in
            unsaved.pieces.iter().filter(|(offset, _)| unsaved.in_doubt.binary_search(offset).is_ok())
        {
            if self.client.read(&handle, *offset, bytes.len()).await?.complete()? != *bytes {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes and commits the data.
    async fn write(&mut self, unsaved: &Unsaved, handle: &Handle) -> Result<()> {
        self.require_locks(unsaved)?;
        let (client, file) = (self.client, &handle.file);
        let stored = async {
            for (offset, bytes) in &unsaved.pieces {
                client.write(file, *offset, bytes.clone()).await?;
                file.inner.lock().writes.replace_mtime(unsaved.mtime);
            }
            client.flush(file, client.deadline()).await
        };
        let stored = stored.await;
        if let Err(error) = handle.tell(|failures, heard| failures.tell_close(heard)).and(stored) {
            client.discard(file);
            return Err(error);
        }
        let attr = file.inner.lock().attr.clone();
        self.known.add_version(unsaved.file.inode, attr.version);
        if file.inode == unsaved.file.inode {
            // The mount would otherwise take this commit for another client's, and refuse the stores of mappings.
            let mut inner = unsaved.file.inner.lock();
            let foreign_changes = inner.foreign_changes;
            inner.observe(&attr);
            inner.foreign_changes = foreign_changes;
        }
        Ok(())
    }

    async fn step(&mut self, unsent: &Unsent) -> Result<()> {
        let Step { caller, op, .. } = &unsent.step;
        if matches!(op, Op::Open { .. } | Op::Release { .. } | Op::Passed { .. }) {
            return Ok(());
        }
        self.outage.clone().map_or(Ok(()), Err)?;
        if let Some(inode) = truncated_by(op) {
            return self.rewrite(unsent, inode).await;
        }
        let mut op = op.clone();
        match &mut op {
            Op::MakeMasked { .. } => return self.make(&unsent.step).await,
            Op::Link { inode, parent, name } => {
                let found = self.find(caller, parent, name).await?;
                self.is_untouched(caller, *inode).await?;
                *inode = self.number(*inode)?;
                if found.is_some_and(|found| found.inode == *inode) {
                    return Ok(());
                }
            }
            Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name } => {
                if !self.may_remove(unsent, parent, name).await? {
                    return Ok(());
                }
            }
            Op::Rename { from_parent, from_name, to_parent, to_name, mode, .. } => {
                let (from, to) =
                    (self.find(caller, from_parent, from_name).await?, self.find(caller, to_parent, to_name).await?);
                if !self.may_rename(unsent, from, to).await? {
                    return Ok(());
                }
                if unsent.target.is_none() {
                    *mode = RenameMode::NoReplace;
                }
            }
            Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } => {
                if !self.is_untouched(caller, *inode).await? {
                    return Err(conflict());
                }
                *inode = self.number(*inode)?;
            }
            _ => return Err(Error::new(ErrorKind::Internal, "the change cannot be replayed")),
        }
        if let Op::Unlink { hold, .. } | Op::Rename { hold, .. } = &mut op {
            // The replay has no descriptors for which to keep the inode.
            hold.take_if(|held| [unsent.source, unsent.target].contains(&Some(*held)));
        }
        self.client.mutate(caller, op).await.map(drop)
    }

    /// Truncates a file unless the leader has done so, and then writes its new data.
    async fn rewrite(&mut self, Unsent { step, states, .. }: &Unsent, inode: InodeId) -> Result<()> {
        let attr = self.attr(&step.caller, Query::GetAttr { inode }).await?;
        if !self.judge(inode, &attr) {
            return Err(conflict());
        }
        self.require_no_loss()?;
        if states.iter().any(|after| (after.inode, after.ctime) == (inode, step.at) && after.version > attr.version)
            && let OpReply::Attr(attr) = self.client.mutate(&step.caller, step.op.clone()).await?
        {
            self.known.add_version(inode, attr.version);
        }
        match self.files.get(&inode).filter(|_| !self.failed.files.contains_key(&inode)) {
            Some(unsaved) => self.write_existing(unsaved).await,
            None => Ok(()),
        }
    }

    /// Succeeds if the inode exists afterwards, even if its data is lost.
    async fn make(&mut self, step: &Step) -> Result<()> {
        let (Some(inode), files) = (step.inode, self.files) else { return Ok(()) };
        let unsaved = files.get(&inode).filter(|_| !self.failed.files.contains_key(&inode));
        let written = match (self.create(step, inode, unsaved.is_some()).await?, unsaved) {
            (_, None) => Ok(()),
            (Some(handle), Some(unsaved)) => self.write(unsaved, &handle).await,
            (None, Some(unsaved)) => self.write_existing(unsaved).await,
        };
        match written {
            Err(error) if error.kind != ErrorKind::SessionExpired => {
                self.note_outage(&error);
                self.failed.files.insert(inode, error);
                Ok(())
            }
            written => written,
        }
    }

    /// Returns a handle if it `opens` the file, unless an earlier attempt has created that.
    async fn create(&mut self, step: &Step, inode: InodeId, opens: bool) -> Result<Option<Handle>> {
        let mut op = step.op.clone();
        let Op::MakeMasked { parent, name, node, exclusive, open, private, .. } = &mut op else { return Ok(None) };
        if self.number(inode).is_ok() {
            return Ok(None);
        }
        if matches!(node, NewNode::File) && !self.files.contains_key(&inode) && !self.mount.files.is_open(inode) {
            // An empty file such as `DONE` may tell other programs that the lost data is there.
            self.require_no_loss()?;
        }
        if self.was_interrupted()
            && let Some(found) = self.find(&step.caller, &mut { *parent }, name).await?
            && found.inode == inode
        {
            self.note_created(inode, &found);
            return Ok(None);
        }
        self.is_untouched(&step.caller, *parent).await?;
        (*parent, *exclusive, *open, *private) = (self.number(*parent)?, true, opens.then_some((false, true)), false);
        let numbered = Qualifier::Numbered { from: self.expired, inode };
        let (attr, grant) = match self.client.mutate_qualified(&step.caller, op, Some(numbered)).await {
            Ok(OpReply::Made { attr, grant, .. }) => (attr, grant),
            Ok(_) => return Err(unexpected_answer("Make")),
            Err(error) if error.kind == ErrorKind::Exists => return Err(conflict()),
            Err(error) => return Err(error),
        };
        self.note_created(inode, &attr);
        Ok(grant.map(|grant| self.client.opened(&step.caller, &attr, &grant, OpenMode::WRITE)))
    }

    fn note_created(&mut self, inode: InodeId, attr: &Attr) {
        self.numbers.insert(inode, Some(attr.inode));
        self.untouched.insert(inode, true);
        if attr.kind != FileKind::File || attr.size_bytes == 0 {
            self.known.add_version(inode, attr.version);
        }
    }

    /// `false` if the name is gone already.
    async fn may_remove(&mut self, unsent: &Unsent, parent: &mut InodeId, name: &Name) -> Result<bool> {
        let Some(found) = self.find(&unsent.step.caller, parent, name).await? else { return Ok(false) };
        let source = unsent.source.ok_or_else(conflict)?;
        if found.inode != self.number(source)? || !self.judge(source, &found) {
            return Err(conflict());
        }
        self.require_no_loss().map(|()| true)
    }

    /// A program may have removed or truncated a file because it had made a copy.
    fn require_no_loss(&self) -> Result<()> {
        let has_lost_data = self.failed.files.keys().any(|inode| !self.files[inode].is_removed);
        if has_lost_data || !self.failed.steps.is_empty() {
            return Err(dependent());
        }
        Ok(())
    }

    /// `false` if the leader has applied the rename already. `from` and `to` are what the names lead to now.
    async fn may_rename(&mut self, unsent: &Unsent, from: Option<Attr>, to: Option<Attr>) -> Result<bool> {
        let source = unsent.source.ok_or_else(conflict)?;
        let (moved, replaced) = (self.number(source)?, unsent.target.map(|target| self.number(target)).transpose()?);
        if to.as_ref().is_some_and(|to| to.inode == moved) {
            return Ok(false);
        }
        let from = from.filter(|from| from.inode == moved).ok_or_else(conflict)?;
        self.judge(source, &from);
        if to.as_ref().map(|to| to.inode) != replaced {
            return Err(conflict());
        }
        if let Some((target, to)) = unsent.target.zip(to) {
            if !self.judge(target, &to) {
                return Err(conflict());
            }
            if self.failed.files.contains_key(&source) || self.lost_links.contains(&target) {
                return Err(dependent());
            }
        }
        Ok(true)
    }

    /// Looks a name up, and sets `parent` to the directory's current number.
    async fn find(&mut self, caller: &Caller, parent: &mut InodeId, name: &Name) -> Result<Option<Attr>> {
        self.is_untouched(caller, *parent).await?;
        *parent = self.number(*parent)?;
        match self.attr(caller, Query::Lookup { parent: *parent, name: name.clone() }).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// Must be called before the replay changes the inode, because that sets its ctime too.
    async fn is_untouched(&mut self, caller: &Caller, inode: InodeId) -> Result<bool> {
        if let Some(known) = self.untouched.get(&inode) {
            return Ok(*known);
        }
        let attr = self.attr(caller, Query::GetAttr { inode: self.number(inode)? }).await?;
        Ok(self.judge(inode, &attr))
    }

    /// As `is_untouched`, with the current attributes at hand. It also notices a later change of a file's data.
    fn judge(&mut self, inode: InodeId, attr: &Attr) -> bool {
        *self.untouched.entry(inode).or_insert(self.known.explains(attr))
            && (attr.kind != FileKind::File || self.known.has_version(inode, attr.version))
    }

    fn number(&self, inode: InodeId) -> Result<InodeId> {
        self.numbers.get(&inode).map_or(Ok(inode), |number| number.ok_or_else(dependent))
    }

    fn note_outage(&mut self, error: &Error) {
        if error.kind.retryable() {
            self.outage.get_or_insert_with(|| error.clone());
        }
    }

    async fn attr(&self, caller: &Caller, query: Query) -> Result<Attr> {
        let reply = self.client.query(caller, query).await?;
        expect_reply!(reply, Answer::Attr(attr) => attr, "an attribute query")
    }
}
