//! Stores the pending changes of a mount whose session has expired, up to the first that conflicts with another client's.
//! A second client without caches repeats them one by one as ordinary requests, so other clients see them in their order.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::attr::mode_bits::SET_ID_BITS;
use dfs_proto::limits::BATCH_STEPS_MAX;
use dfs_proto::msg::meta::{Answer, Hold, Op, OpReply, Query, RenameMode, Step};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, SessionId};

use super::Unsaved;
use super::known::Known;
use super::order::truncated_by;
use crate::engine::client::Client;
use crate::engine::delegated::Unsent;
use crate::engine::open::Handle;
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
        let (client, (numbers, untouched, created)) = (helper, Default::default());
        Replay { mount, client, expired, first_session, locks, files, known, numbers, untouched, created }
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
    /// The numbers of the inodes that the replay has created.
    numbers: HashMap<InodeId, InodeId>,
    /// Whether no other client had changed the inode when the replay first looked at it.
    untouched: HashMap<InodeId, bool>,
    /// The new files whose data is still to come. Their modes may not allow another open.
    created: HashMap<InodeId, Handle>,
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

fn nameless() -> Error {
    Error::new(ErrorKind::Stale, "the file has lost its name")
}

impl Replay<'_> {
    async fn run(mut self, steps: &[Unsent]) -> Failed {
        let (applied, mut stop) = match self.applied(steps).await {
            Ok(applied) => (applied, None),
            Err(error) => (0, Some(error)),
        };
        let (mut failed, mut files) = (Failed::default(), Vec::from_iter(self.files));
        files.sort_by_key(|(_, unsaved)| unsaved.before_step.unwrap_or(usize::MAX));
        let mut files = files.into_iter().peekable();
        for (index, unsent) in steps.iter().enumerate().skip(applied) {
            while let Some((inode, unsaved)) = files.next_if(|(_, file)| file.before_step.is_some_and(|at| at <= index))
            {
                let stored = self.apply_unless(&mut stop, Change::Data(unsaved)).await;
                failed.files.extend(stored.err().map(|error| (*inode, error)));
            }
            let applied = self.apply_unless(&mut stop, Change::Step(unsent)).await;
            failed.steps.extend(applied.err().map(|error| (index, error)));
        }
        // The order of these writes is unknown, so none depends on another.
        for (inode, unsaved) in files {
            let stored = self.apply_unless(&mut stop.clone(), Change::Data(unsaved)).await;
            failed.files.extend(stored.err().map(|error| (*inode, error)));
        }
        failed
    }

    /// Fails with `stop` if there is one, and otherwise sets it after a failure.
    async fn apply_unless(&mut self, stop: &mut Option<Error>, change: Change<'_>) -> Result<()> {
        match change {
            Change::Step(Unsent { step, .. })
                if matches!(step.op, Op::Open { .. } | Op::Release { .. } | Op::Elided { .. }) =>
            {
                Ok(())
            }
            // No program can read this data any more, so no step depends on it.
            Change::Data(unsaved) if unsaved.is_removed && (unsaved.is_open || unsaved.before_step.is_none()) => {
                Err(nameless())
            }
            _ => {
                stop.clone().map_or(Ok(()), Err)?;
                self.apply(change).await.inspect_err(|_| *stop = Some(dependent()))
            }
        }
    }

    /// An attempt may have taken effect although its session expired, so each change can be repeated.
    async fn apply(&mut self, change: Change<'_>) -> Result<()> {
        let mut outcome = Ok(());
        for _ in 0..ATTEMPTS_MAX {
            self.require_locks()?;
            outcome = match change {
                Change::Data(unsaved) => self.write(unsaved).await,
                Change::Step(unsent) => self.step(unsent).await,
            };
            if !outcome.as_ref().is_err_and(|error| error.kind == ErrorKind::SessionExpired) {
                break;
            }
        }
        self.mount.losses.replays.send_modify(|_| {});
        outcome
    }

    fn was_interrupted(&self) -> bool {
        self.client.sessions.current().map(|session| session.id()) != self.first_session
    }

    /// A lock may have protected any change. The replay does not know who has had the locks during a second outage.
    fn require_locks(&self) -> Result<()> {
        let cause = match self.locks {
            Locks::Lost => "the mount has lost its locks",
            Locks::Reclaimed if self.was_interrupted() => "the mount may have lost its locks",
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::NoLocks, cause))
    }

    /// The number of steps that the leader has certainly applied: the reply to the last batch may have been lost.
    async fn applied(&self, steps: &[Unsent]) -> Result<usize> {
        for (index, Unsent { step, .. }) in steps.iter().enumerate().take(BATCH_STEPS_MAX).rev() {
            let (Op::MakeMasked { .. }, Some(inode)) = (&step.op, step.inode) else { continue };
            match self.attr(&step.caller, Query::GetAttr { inode }).await {
                Ok(_) => return Ok(index + 1),
                Err(error) if error.kind.retryable() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(0)
    }

    /// Writes and commits the data of a file, unless another client has changed or removed it.
    async fn write(&mut self, unsaved: &Unsaved) -> Result<()> {
        let caller = if self.client.key.is_restricted() && self.has_mapped_users().await? {
            unsaved.opener.clone()
        } else {
            Caller::ROOT
        };
        let inode = unsaved.file.inode;
        let found = match self.created.remove(&inode) {
            Some(handle) => {
                self.attr(&caller, Query::GetAttr { inode: self.number(inode) }).await.map(|attr| (attr, handle))
            }
            None => self.client.open(&caller, self.number(inode), OpenMode::WRITE).await.map(|handle| {
                let attr = handle.file.inner.lock().attr.clone();
                (attr, handle)
            }),
        };
        let (attr, handle) = found.map_err(|error| if error.kind == ErrorKind::Stale { nameless() } else { error })?;
        self.require_name(&caller, unsaved, &attr).await?;
        // Another client has made the file a set-ID program, and has seen it without these bytes.
        let permissions = |attr: &Attr| (attr.mode, attr.uid, attr.gid);
        if !self.untouched[&inode] && attr.mode & SET_ID_BITS != 0 && permissions(&attr) != permissions(&unsaved.attr) {
            return Err(conflict());
        }
        if attr.version != unsaved.attr.version && !unsaved.made_last_change(&attr) {
            // The last commit of the expired session may have had no mtime, or the mtime may have been set since.
            let is_next = attr.version == unsaved.attr.version + 1 && !unsaved.in_doubt.is_empty();
            if !is_next || !self.has_pieces_in_doubt(&caller, unsaved).await? {
                return Err(conflict());
            }
        }
        self.require_locks()?;
        self.commit(unsaved, &handle).await
    }

    /// A file in the trash keeps its version and can be opened, but the move has changed its ctime.
    async fn require_name(&mut self, caller: &Caller, unsaved: &Unsaved, attr: &Attr) -> Result<()> {
        if self.judge(unsaved.file.inode, attr) || [attr.mtime, attr.crtime].contains(&attr.ctime) {
            return Ok(());
        }
        let (mut parent, name) = unsaved.entry.clone().ok_or_else(conflict)?;
        let found = self.find(caller, &mut parent, &name).await?;
        found.filter(|found| found.inode == attr.inode).map(drop).ok_or_else(nameless)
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

    async fn commit(&mut self, unsaved: &Unsaved, handle: &Handle) -> Result<()> {
        let (client, file) = (self.client, &handle.file);
        let stored = async {
            for (offset, bytes) in &unsaved.pieces {
                client.write(file, *offset, bytes.clone()).await?;
                file.inner.lock().writes.replace_mtime(unsaved.mtime);
            }
            client.flush(file, client.deadline()).await
        };
        let stored = stored.await;
        if let Err(error) = handle.report(|failures, heard| failures.report_close(heard)).and(stored) {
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
        if let Some(inode) = truncated_by(op) {
            return self.truncate(unsent, inode).await;
        }
        let mut op = op.clone();
        match &mut op {
            Op::MakeMasked { .. } => return self.create(&unsent.step).await,
            Op::Link { inode, parent, name } => {
                let found = self.find(caller, parent, name).await?;
                self.is_untouched(caller, *inode).await?;
                *inode = self.number(*inode);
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
                *inode = self.number(*inode);
            }
            _ => return Err(Error::new(ErrorKind::Internal, "the change cannot be replayed")),
        }
        if let Op::Unlink { hold, .. } | Op::Rename { hold, .. } = &mut op {
            // The replay has no descriptors for which to keep the inode.
            hold.take_if(
                |held| matches!(*held, Hold::Inode(inode) if [unsent.source, unsent.target].contains(&Some(inode))),
            );
        }
        self.client.mutate(caller, op).await.map(drop)
    }

    /// Truncates a file unless the leader has done so.
    async fn truncate(&mut self, Unsent { step, states, .. }: &Unsent, inode: InodeId) -> Result<()> {
        let attr = self.attr(&step.caller, Query::GetAttr { inode }).await?;
        if !self.judge(inode, &attr) {
            return Err(conflict());
        }
        if states.iter().any(|after| (after.inode, after.ctime) == (inode, step.at) && after.version > attr.version)
            && let OpReply::Attr(attr) = self.client.mutate(&step.caller, step.op.clone()).await?
        {
            self.known.add_version(inode, attr.version);
        }
        Ok(())
    }

    async fn create(&mut self, step: &Step) -> Result<()> {
        let mut op = step.op.clone();
        let (Op::MakeMasked { parent, name, exclusive, open, delegated, .. }, Some(inode)) = (&mut op, step.inode)
        else {
            return Ok(());
        };
        if self.was_interrupted()
            && let Some(found) = self.find(&step.caller, &mut { *parent }, name).await?
            && found.inode == inode
        {
            self.record_created(inode, &found);
            return Ok(());
        }
        self.is_untouched(&step.caller, *parent).await?;
        let for_writing = self.files.contains_key(&inode).then_some((false, true));
        (*parent, *exclusive, *open, *delegated) = (self.number(*parent), true, for_writing, false);
        let numbered = Qualifier::Numbered { from: self.expired, inode };
        let (attr, grant) = match self.client.mutate_qualified(&step.caller, op, Some(numbered)).await {
            Ok(OpReply::Made { attr, grant, .. }) => (attr, grant),
            Ok(_) => return Err(unexpected_answer("Make")),
            Err(error) if error.kind == ErrorKind::Exists => return Err(conflict()),
            Err(error) => return Err(error),
        };
        self.record_created(inode, &attr);
        self.created
            .extend(grant.map(|grant| (inode, self.client.opened(&step.caller, &attr, &grant, OpenMode::WRITE))));
        Ok(())
    }

    fn record_created(&mut self, inode: InodeId, attr: &Attr) {
        self.numbers.insert(inode, attr.inode);
        self.untouched.insert(inode, true);
        if attr.kind != FileKind::File || attr.size_bytes == 0 {
            self.known.add_version(inode, attr.version);
        }
    }

    /// `false` if the name is gone already.
    async fn may_remove(&mut self, unsent: &Unsent, parent: &mut InodeId, name: &Name) -> Result<bool> {
        let Some(found) = self.find(&unsent.step.caller, parent, name).await? else { return Ok(false) };
        let source = unsent.source.ok_or_else(conflict)?;
        if found.inode != self.number(source) || !self.judge(source, &found) {
            return Err(conflict());
        }
        Ok(true)
    }

    /// `false` if the leader has applied the rename already. `from` and `to` are what the names lead to now.
    async fn may_rename(&mut self, unsent: &Unsent, from: Option<Attr>, to: Option<Attr>) -> Result<bool> {
        let source = unsent.source.ok_or_else(conflict)?;
        let (moved, replaced) = (self.number(source), unsent.target.map(|target| self.number(target)));
        if to.as_ref().is_some_and(|to| to.inode == moved) {
            return Ok(false);
        }
        let from = from.filter(|from| from.inode == moved).ok_or_else(conflict)?;
        self.judge(source, &from);
        if to.as_ref().map(|to| to.inode) != replaced {
            return Err(conflict());
        }
        if unsent.target.zip(to).is_some_and(|(target, to)| !self.judge(target, &to)) {
            return Err(conflict());
        }
        Ok(true)
    }

    /// Looks a name up, and sets `parent` to the directory's current number.
    async fn find(&mut self, caller: &Caller, parent: &mut InodeId, name: &Name) -> Result<Option<Attr>> {
        self.is_untouched(caller, *parent).await?;
        *parent = self.number(*parent);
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
        let attr = self.attr(caller, Query::GetAttr { inode: self.number(inode) }).await?;
        Ok(self.judge(inode, &attr))
    }

    /// As `is_untouched`, with the current attributes at hand. It also notices a later change of a file's data.
    fn judge(&mut self, inode: InodeId, attr: &Attr) -> bool {
        *self.untouched.entry(inode).or_insert(self.known.explains(attr))
            && (attr.kind != FileKind::File || self.known.has_version(inode, attr.version))
    }

    fn number(&self, inode: InodeId) -> InodeId {
        self.numbers.get(&inode).copied().unwrap_or(inode)
    }

    async fn attr(&self, caller: &Caller, query: Query) -> Result<Attr> {
        let reply = self.client.query(caller, query).await?;
        expect_reply!(reply, Answer::Attr(attr) => attr, "an attribute query")
    }
}
