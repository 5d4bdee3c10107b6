//! Stores the pending changes of a mount whose session has expired, unless another client has changed the same files.
//! A second client without caches repeats them as ordinary requests, while the mount's own requests wait.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::internal::{PREVIOUS_RULES, Qualifier};
use dfs_proto::limits::SEQUENCE_MAX;
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::backup::{BackupReply, BackupRequest};
use dfs_proto::msg::meta::{Answer, MetaReply, MetaRequest, Op, OpReply, Query, RenameMode, Step};
use dfs_proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, SessionId};
use futures::future::join_all;
use tracing::{info, warn};

use super::Unsaved;
use super::known::Known;
use crate::cluster::leader::ATTEMPT;
use crate::cluster::session::{Session, session_lost};
use crate::config::{ClusterConfig, NodeAddr, Options};
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::locks::reclaim::Reclaim;
use crate::engine::open::Handle;
use crate::engine::private::Unsent;
use crate::error::{Error, Result, unexpected_answer};
use crate::mode::OpenMode;

const SET_ID_BITS: u16 = 0o6000;

/// Under earlier rules the leader refuses `Qualifier::Numbered`, and a replayed inode gets a new number.
const NUMBERED_RULES: u32 = 9;
const _: () = assert!(NUMBERED_RULES > PREVIOUS_RULES);

/// Files that are written before the replay waits for their commit.
const WRITTEN_MAX: usize = 256;

/// How often a replay asks whether safe mode has ended. The mount's calls wait meanwhile.
const SAFE_MODE_POLL: Duration = Duration::from_millis(500);

/// While it lives, the mount's requests wait.
pub(super) struct Replaying(pub Arc<Client>);

impl Replaying {
    pub fn begin(client: &Arc<Client>) -> Replaying {
        client.losses.replays.send_modify(|count| *count += 1);
        Replaying(client.clone())
    }
}

impl Drop for Replaying {
    fn drop(&mut self) {
        self.0.losses.replays.send_modify(|count| *count -= 1);
    }
}

/// The changes of a session that the leader may lack.
pub(super) struct Pending {
    pub session: SessionId,
    pub steps: Vec<Unsent>,
    pub files: BTreeMap<InodeId, Unsaved>,
}

impl Pending {
    pub async fn replay(&self, helper: &Arc<Client>, has_lost_locks: bool) -> Failed {
        let known = Known::new(&self.steps, &self.files);
        Replay::new(helper, self.session, &self.files, known).run(&self.steps, has_lost_locks).await
    }
}

/// Programs get `EIO` for a change that a replay has lost, whatever the cause.
pub(super) fn expired(cause: &Error) -> Error {
    Error::new(ErrorKind::SessionExpired, format!("the session expired, and {cause}"))
}

impl Client {
    /// Forgets the session, and empties the queue and the write buffer. The caller holds `Losses::dropping`.
    pub(super) fn take_pending(self: &Arc<Self>, session: SessionId) -> Pending {
        self.sessions.forget(session);
        self.watch.session_over();
        let steps = self.private.take_unsent(session);
        let mut files = BTreeMap::new();
        self.abandon_writes(&session_lost(), |file| drop(files.insert(file.inode, self.take_unsaved(file))));
        self.files.session_over();
        files.retain(|_, unsaved| !unsaved.pieces.is_empty());
        Pending { session, steps, files }
    }

    /// Ends the mount's session. In the background, it reclaims the locks and replays the pending changes. The caller holds
    /// `Losses::dropping`.
    pub(crate) fn expire_and_replay(self: &Arc<Self>, session: &Session) {
        let replaying = Replaying::begin(self);
        let reclaim = Reclaim::begin(self, session.id());
        self.losses.activity.take_over(session.id());
        let pending = self.take_pending(session.id());
        let has_changes = !pending.steps.is_empty() || !pending.files.is_empty();
        if !has_changes && reclaim.is_none() {
            return;
        }
        tokio::spawn(async move {
            let (mount, mut has_lost_locks) = (replaying.0.clone(), false);
            if let Some(reclaim) = reclaim {
                let reclaiming = mount.stopped.run_until_cancelled(Box::pin(reclaim.run(&mount)));
                has_lost_locks = mount.losses.abandoned.run_until_cancelled(reclaiming).await.flatten().unwrap_or(true);
            }
            if !has_changes {
                return;
            }
            let helper = mount.second_client(mount.options.hard);
            let replay = async {
                let client = helper.as_ref().map_err(Error::clone)?;
                mount.await_recovered_cluster().await;
                Ok(pending.replay(client, has_lost_locks).await)
            };
            let ended = || Err(Error::new(ErrorKind::Unavailable, "the mount ended before the change was stored"));
            let outcome = mount.losses.abandoned.run_until_cancelled(Box::pin(replay)).await.unwrap_or_else(ended);
            let Pending { steps, files, .. } = pending;
            let failed = outcome.unwrap_or_else(|error| Failed {
                steps: (0..steps.len()).map(|index| (index, error.clone())).collect(),
                files: files.keys().map(|inode| (*inode, error.clone())).collect(),
            });
            mount.replayed(&steps, files, failed);
            drop(replaying);
            if let Ok(client) = helper {
                client.close().await;
            }
        });
    }

    /// Waits while the cluster is in the safe mode that follows a lost quorum. It does not wait after the restore of a
    /// backup, because the pending changes belong to a later state of the files.
    pub(super) async fn await_recovered_cluster(&self) {
        let request = MetaRequest::Admin(AdminRequest::Backup(BackupRequest::SafeMode));
        let mut has_warned = false;
        while !self.stopped.is_cancelled() {
            match self.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await {
                Ok(MetaReply::Admin(reply)) if is_recovering(&reply) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!("the mount has pending changes, so its calls wait until the cluster leaves safe mode");
                    }
                }
                Err(failed) if failed.error.kind.retryable() => {}
                _ => return,
            }
            tokio::time::sleep(SAFE_MODE_POLL).await;
        }
    }

    /// Waits until the pending changes of an expired session are stored or recorded as lost.
    pub(crate) async fn await_replay(&self, deadline: Deadline) -> Result<()> {
        if *self.losses.replays.borrow() == 0 {
            return Ok(());
        }
        let mut replays = self.losses.replays.subscribe();
        let ended = async move { drop(replays.wait_for(|count| *count == 0).await) };
        Box::pin(deadline.bound("storing the changes of an expired session", ended)).await
    }

    pub(super) fn second_client(&self, hard: bool) -> Result<Arc<Client>> {
        let members = self.group.targets().into_iter().enumerate().filter(|(index, _)| !self.group.is_gone(*index));
        let member = |(index, target): (usize, dfs_rpc::Target)| NodeAddr {
            id: target.node,
            name: self.group.name(index),
            addr: target.addr,
        };
        let config = ClusterConfig { namenodes: members.map(member).collect(), ..self.config.clone() };
        let options = Options {
            op_deadline: self.options.op_deadline.max(Options::default().op_deadline),
            hard,
            description: format!("recovery of {}", self.options.description),
            network: self.options.network.clone(),
            ..Options::default()
        };
        Client::new(&config, options)
    }

    fn replayed(&self, steps: &[Unsent], mut files: BTreeMap<InodeId, Unsaved>, failed: Failed) {
        let _dropping = self.losses.dropping.lock();
        let (stored_changes, stored_files) = (steps.len() - failed.steps.len(), files.len() - failed.files.len());
        info!(stored_changes, stored_files, "replayed the pending changes of the expired session");
        for (index, cause) in &failed.steps {
            if let Some(error) = self.step_lost(&steps[*index], &expired(cause)) {
                self.private.fail_next_sync(error);
            }
        }
        for (inode, cause) in &failed.files {
            let Some(unsaved) = files.remove(inode) else { continue };
            {
                let mut inner = unsaved.file.inner.lock();
                inner.failures.note(expired(cause));
                inner.lost_end = inner.lost_end.max(unsaved.size_bytes);
            }
            self.data_lost(unsaved, &expired(cause));
        }
        let lost: Vec<_> = failed.files.into_keys().collect();
        self.losses.lock_owners().into_iter().for_each(|owners| owners.data_lost(&lost));
        self.watch.lent.take_back_soon(lost);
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
    client: &'a Arc<Client>,
    expired: SessionId,
    files: &'a BTreeMap<InodeId, Unsaved>,
    known: Known,
    /// The numbers of the inodes that the replay creates. `None` until it has.
    numbers: HashMap<InodeId, Option<InodeId>>,
    /// Whether no other client had changed the inode when the replay first looked at it.
    untouched: HashMap<InodeId, bool>,
    /// Files that did not get a new hard link. The replay does not replace them, because the link may be their backup.
    lost_links: HashSet<InodeId>,
    written: Vec<(InodeId, Handle)>,
    failed: Failed,
    /// Why nothing more is tried: the cluster has stopped answering, or a directory has lost its new permissions.
    outage: Option<Error>,
}

fn is_recovering(reply: &AdminReply) -> bool {
    matches!(reply, AdminReply::Backup(BackupReply::SafeMode(Some(state))) if state.backup.is_empty())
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

impl<'a> Replay<'a> {
    fn new(
        client: &'a Arc<Client>,
        expired: SessionId,
        files: &'a BTreeMap<InodeId, Unsaved>,
        known: Known,
    ) -> Replay<'a> {
        let (numbers, untouched, lost_links, written, failed, outage) = Default::default();
        Replay { client, expired, files, known, numbers, untouched, lost_links, written, failed, outage }
    }

    async fn run(mut self, steps: &[Unsent], has_lost_locks: bool) -> Failed {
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
            } else if has_lost_locks && unsaved.is_open {
                // A lock on any file may protect this one, and another client may have that lock now.
                self.failed.files.insert(*inode, Error::new(ErrorKind::NoLocks, "the mount has lost its locks"));
            } else if !made.contains(inode)
                && !truncated.contains(inode)
                && !self.failed.files.contains_key(inode)
                && let Err(error) = self.write_existing(unsaved).await
            {
                self.note_outage(&error);
                self.failed.files.insert(*inode, error);
            }
        }
        for (index, unsent) in steps.iter().enumerate().skip(applied) {
            let Err(error) = self.step(unsent).await else { continue };
            self.note_outage(&error);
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
        self.commit().await;
        self.failed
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
        let handle = match self.client.open(&caller, inode, OpenMode::WRITE).await {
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
        if attr.version != unsaved.attr.version {
            // One more version may come from the last commit of the expired session, or from its journal.
            let is_next = attr.version == unsaved.attr.version + 1 && !unsaved.in_doubt.is_empty();
            if !is_next || !self.has_pieces_in_doubt(&caller, unsaved).await? {
                return Err(conflict());
            }
        }
        self.write(unsaved, handle).await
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

    async fn write(&mut self, unsaved: &Unsaved, handle: Handle) -> Result<()> {
        for (offset, bytes) in &unsaved.pieces {
            self.client.write(&handle.file, *offset, bytes.clone()).await?;
        }
        handle.file.inner.lock().writes.replace_mtime(unsaved.mtime);
        self.written.push((unsaved.file.inode, handle));
        if self.written.len() >= WRITTEN_MAX {
            self.commit().await;
        }
        Ok(())
    }

    async fn commit(&mut self) {
        let (client, written) = (self.client, std::mem::take(&mut self.written));
        let flushed = join_all(written.iter().map(|(_, handle)| client.flush(&handle.file, client.deadline()))).await;
        for ((inode, handle), flushed) in written.iter().zip(flushed) {
            if let Err(error) = handle.tell(|failures, heard| failures.tell_close(heard)).and(flushed) {
                client.discard(&handle.file);
                self.note_outage(&error);
                self.failed.files.entry(*inode).or_insert(error);
            } else if handle.file.inode == *inode {
                // The mount would otherwise take this commit for another client's, and refuse the stores of mappings.
                let attr = handle.file.inner.lock().attr.clone();
                let mut inner = self.files[inode].file.inner.lock();
                let foreign_changes = inner.foreign_changes;
                inner.observe(&attr);
                inner.foreign_changes = foreign_changes;
            }
        }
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
        self.require_no_loss().await?;
        if states.iter().any(|after| (after.inode, after.ctime) == (inode, step.at) && after.version > attr.version) {
            self.client.mutate(&step.caller, step.op.clone()).await?;
        }
        match self.files.get(&inode).filter(|_| !self.failed.files.contains_key(&inode)) {
            Some(unsaved) => self.write_existing(unsaved).await,
            None => Ok(()),
        }
    }

    async fn make(&mut self, step: &Step) -> Result<()> {
        let (mut op, files) = (step.op.clone(), self.files);
        let (Op::MakeMasked { parent, exclusive, open, private, .. }, Some(inode)) = (&mut op, step.inode) else {
            return Ok(());
        };
        let unsaved = files.get(&inode).filter(|_| !self.failed.files.contains_key(&inode));
        self.is_untouched(&step.caller, *parent).await?;
        (*parent, *exclusive, *open, *private) = (self.number(*parent)?, true, unsaved.map(|_| (false, true)), false);
        let numbered = Qualifier::Numbered { from: self.expired, inode };
        let made = match self.client.mutate_qualified(&step.caller, op.clone(), Some(numbered)).await {
            Err(error) if error.kind == ErrorKind::NotSupported => self.client.mutate(&step.caller, op).await,
            made => made,
        };
        let (attr, grant) = match made {
            Ok(OpReply::Made { attr, grant, .. }) => (attr, grant),
            Ok(_) => return Err(unexpected_answer("Make")),
            Err(error) if error.kind == ErrorKind::Exists => return Err(conflict()),
            Err(error) => return Err(error),
        };
        self.numbers.insert(inode, Some(attr.inode));
        self.untouched.insert(inode, true);
        let Some(unsaved) = unsaved else { return Ok(()) };
        let grant = grant.ok_or_else(|| unexpected_answer("Make"))?;
        let handle = self.client.opened(&step.caller, &attr, &grant, OpenMode::WRITE);
        self.write(unsaved, handle).await
    }

    /// `false` if the name is gone already.
    async fn may_remove(&mut self, unsent: &Unsent, parent: &mut InodeId, name: &Name) -> Result<bool> {
        let Some(found) = self.find(&unsent.step.caller, parent, name).await? else { return Ok(false) };
        let source = unsent.source.ok_or_else(conflict)?;
        if found.inode != self.number(source)? || !self.judge(source, &found) {
            return Err(conflict());
        }
        self.require_no_loss().await.map(|()| true)
    }

    /// A program may have removed or truncated a file because it had made a copy.
    async fn require_no_loss(&mut self) -> Result<()> {
        self.commit().await;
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
            self.commit().await;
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

    /// As `is_untouched`, with the current attributes at hand.
    fn judge(&mut self, inode: InodeId, attr: &Attr) -> bool {
        *self.untouched.entry(inode).or_insert(self.known.explains(attr))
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
        match self.client.query(caller, query).await? {
            Answer::Attr(attr) => Ok(attr),
            _ => Err(unexpected_answer("an attribute query")),
        }
    }
}
