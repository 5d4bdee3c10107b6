//! New files in a directory that other clients use too. Each is delegated to this client when it is created, so `close`
//! waits only for the datanodes, and the next create commits the data. See `namenode/CONSISTENCY.md`, section 6.4.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::private::Touched;
use dfs_proto::internal::blame::creator_for_writers;
use dfs_proto::limits::DELEGATED_MAX;
use dfs_proto::msg::gateway::NewFile;
use dfs_proto::msg::meta::{NewNode, Op, OpReply};
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, Name, SessionId, XattrKinds};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use crate::boxed::Boxed;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::open::Handle;
use crate::engine::write::file::Syncing;
use crate::error::{Error, Result, unexpected_answer};
use crate::inode::dirty::{Mark, STREAM_MIN};
use crate::inode::state::FileState;
use crate::mode::OpenMode;

/// The write-back clock returns the delegations that no create has returned within this time.
const KEPT: Duration = Duration::from_millis(500);

/// The pause after a recall, which costs a commit and delays the other client.
const RECALLED_PAUSE: Duration = Duration::from_secs(1);

/// The pause after the leader has said that it delegates no new files.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(10);

/// No other lock is taken while this one is held.
#[derive(Default)]
pub(crate) struct Created(Mutex<State>);

#[derive(Default)]
struct State {
    files: BTreeMap<InodeId, Entry>,
    /// While a create is in flight: the inodes that were recalled since it began. The new file may be among them.
    recalled: Option<HashSet<InodeId>>,
    paused_until: Option<Instant>,
}

#[derive(Clone)]
struct Entry {
    file: Arc<FileState>,
    session: SessionId,
    since: Instant,
    /// The writes up to the last close that did not wait for their commit.
    closed: Option<Mark>,
    /// The delegation is being returned, so a close after further writes must wait.
    is_returning: bool,
}

impl Created {
    pub fn has(&self, inode: InodeId) -> bool {
        self.0.lock().files.contains_key(&inode)
    }

    fn forget(&self, entries: &[Entry]) {
        let mut state = self.0.lock();
        for entry in entries {
            state.files.remove(&entry.file.inode);
        }
    }
}

impl State {
    /// Marks the chosen delegations as being returned, unless they already are. The caller must return them.
    fn begin_return(&mut self, is_chosen: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let mut chosen = Vec::new();
        for entry in self.files.values_mut().filter(|entry| !entry.is_returning && is_chosen(entry)) {
            entry.is_returning = true;
            chosen.push(entry.clone());
        }
        chosen
    }

    fn closed(&self) -> Vec<(Arc<FileState>, Mark)> {
        self.files.values().filter_map(|entry| Some((entry.file.clone(), entry.closed?))).collect()
    }

    fn pause(&mut self, time: Duration) {
        self.paused_until = self.paused_until.max(Some(Instant::now() + time));
    }
}

/// The one create that is in flight. It holds the turn to commit, so concurrent creates take the ordinary path, on which
/// they do not wait for each other.
struct Creating(Arc<Client>);

impl Creating {
    fn begin(client: &Arc<Client>) -> Option<Creating> {
        let mut state = client.writes.created.0.lock();
        let is_paused = state.paused_until.is_some_and(|until| Instant::now() < until);
        if is_paused || state.recalled.is_some() || state.files.len() >= DELEGATED_MAX {
            return None;
        }
        state.recalled = Some(HashSet::new());
        Some(Creating(client.clone()))
    }
}

impl Drop for Creating {
    fn drop(&mut self) {
        self.0.writes.created.0.lock().recalled = None;
    }
}

struct Request {
    caller: Caller,
    parent: InodeId,
    name: Name,
    new: NewFile,
    mode: OpenMode,
}

impl Client {
    /// Creates and opens a file with a delegation, if `op` is a create in a contended directory. `None` if nothing was
    /// created; the caller then sends `op` itself, which also yields the right error.
    pub(crate) fn create_delegated<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        op: &'a Op,
        mode: OpenMode,
    ) -> Boxed<'a, Result<Option<(Attr, Handle)>>> {
        Box::pin(async move {
            let Op::MakeMasked { parent, name, node: NewNode::File, mode: bits, umask, replication, .. } = op else {
                return Ok(None);
            };
            if !mode.write || mode.append || self.key.is_restricted() || !self.is_contended(op, *parent) {
                return Ok(None);
            }
            let Some((session, creating)) = self.sessions.current().zip(Creating::begin(self)) else { return Ok(None) };
            self.commit_closed_before(op).await;
            let deadline = self.deadline();
            let Some(busy) = self.leave_to_leader(op, *parent, deadline).await? else { return Ok(None) };
            let new = NewFile { mode: *bits, umask: *umask, replication: *replication };
            let request = Request { caller: caller.clone(), parent: *parent, name: name.clone(), new, mode };
            // Like every commit, it goes on until the leader answers, even if the caller stops waiting.
            let sending = tokio::spawn(async move {
                let (Creating(client), _busy) = (&creating, busy);
                client.stopped.run_until_cancelled(client.send_create(&session, request)).await
            });
            match deadline.bound("creating the file", sending).await? {
                Ok(Some(created)) => created,
                Ok(None) | Err(_) => Err(Error::new(ErrorKind::Unavailable, "the client has been shut down")),
            }
        })
    }

    async fn send_create(self: &Arc<Self>, session: &Arc<Session>, request: Request) -> Result<Option<(Attr, Handle)>> {
        let Request { caller, parent, name, new, mode } = request;
        let mut commit = self.begin_joint_commit().await;
        let (closed, returned) = {
            let mut state = self.writes.created.0.lock();
            (state.closed(), state.begin_return(|entry| entry.closed.is_some()))
        };
        for (file, _) in &closed {
            if let Some(busy) = self.private.unless_held(file.inode) {
                commit.add(self, session.id(), file, busy);
            }
        }
        if !closed.iter().all(|(file, mark)| file.inner.lock().writes.is_taken(*mark)) {
            commit.cancel(self);
            self.return_created(returned);
            return Ok(None);
        }
        let earlier = Box::new(commit.earlier(returned.iter().map(|entry| entry.file.inode).collect()).await);
        let op = Op::MakeDelegated { parent, name, new, read: mode.read, earlier };
        let creator = creator_for_writers(caller.clone(), &commit.writers());
        let outcome = match self.mutate_in(session, &creator, op, Deadline::NEVER).await {
            Ok(OpReply::MadeDelegated { attr, grant, files }) if files.len() == commit.write_times().len() => {
                commit.committed(self, files);
                self.writes.created.forget(&returned);
                let handle = self.opened(&caller, &attr, &grant, mode);
                let (file, session, since) = (handle.file.clone(), session.id(), Instant::now());
                let mut state = self.writes.created.0.lock();
                // Otherwise the client has returned it already, as it does with any inode that it does not know.
                if state.recalled.as_ref().is_some_and(|recalled| !recalled.contains(&attr.inode)) {
                    state.files.insert(attr.inode, Entry { file, session, since, closed: None, is_returning: false });
                }
                return Ok(Some((attr, handle)));
            }
            Ok(_) => Err(unexpected_answer("MakeDelegated")),
            Err(failed) if failed.unknown && failed.error.kind == ErrorKind::SessionExpired => Err(failed.error),
            Err(failed) => {
                debug!(error = %failed.error, "the leader refused a create with a delegation");
                if failed.error.kind == ErrorKind::NotSupported {
                    self.writes.created.0.lock().pause(UNSUPPORTED_PAUSE);
                }
                Ok(None)
            }
        };
        commit.cancel(self);
        self.return_created(returned);
        outcome
    }

    /// Closes a small file from `create_delegated` as soon as its data is durable. `false` if the caller has to commit it.
    pub(crate) async fn close_created(self: &Arc<Self>, file: &Arc<FileState>) -> Result<bool> {
        let Some(entry) = self.writes.created.0.lock().files.get(&file.inode).cloned() else { return Ok(false) };
        {
            let inner = file.inner.lock();
            if entry.closed == Some(inner.writes.mark()) {
                return Ok(true);
            }
            let has_capability = inner.attr.xattrs.contains(XattrKinds::CAPABILITY);
            if entry.is_returning || has_capability || inner.writes.bytes() >= STREAM_MIN {
                return Ok(false);
            }
        }
        let _syncing = Syncing::start(file);
        let (mark, _) = self.force(file);
        if let Err(error) = self.make_durable(&[(file.clone(), mark)]).await {
            return if self.options.hard { Ok(false) } else { Err(error) };
        }
        let session = self.sessions.current().map(|session| session.id());
        let mut state = self.writes.created.0.lock();
        let is_held = |entry: &&mut Entry| !entry.is_returning && Some(entry.session) == session;
        let Some(entry) = state.files.get_mut(&file.inode).filter(is_held) else { return Ok(false) };
        // Two descriptors may be closed at once.
        entry.closed = entry.closed.max(Some(mark));
        Ok(true)
    }

    /// If `op` changes a name or a size, first commits the files that `close_created` has closed: the change must not
    /// survive a crash without them.
    pub(crate) async fn commit_created_before(self: &Arc<Self>, op: &Op) {
        let closed = self.writes.created.0.lock().closed();
        let truncates = matches!(op, Op::SetAttr { set, .. } if set.size_bytes.is_some());
        if !closed.is_empty() && (truncates || !Touched::by_op(op).names.is_empty()) {
            Box::pin(self.commit_files(closed.into_iter().map(|(file, _)| file).collect())).await;
        }
    }

    /// An error is reported through the file. Other clients may be waiting, so the deadline also holds on a `hard` mount.
    async fn commit_files(self: &Arc<Self>, files: Vec<Arc<FileState>>) {
        let deadline = Deadline::after(self.options.op_deadline);
        join_all(files.iter().map(|file| self.flush(file, deadline))).await;
    }

    /// Returns the delegations of the new files among these recalled inodes, and takes them out of the list.
    pub(crate) fn recall_created(self: &Arc<Self>, inodes: &mut Vec<InodeId>) {
        let mut state = self.writes.created.0.lock();
        if let Some(recalled) = &mut state.recalled {
            recalled.extend(inodes.iter());
        }
        let returned = state.begin_return(|entry| inodes.contains(&entry.file.inode));
        if !returned.is_empty() {
            state.pause(RECALLED_PAUSE);
        }
        inodes.retain(|inode| !state.files.contains_key(inode));
        drop(state);
        self.return_created(returned);
    }

    /// Returns whether there were none.
    pub(super) fn return_all_created(self: &Arc<Self>) -> bool {
        let mut state = self.writes.created.0.lock();
        let (is_done, all) = (state.files.is_empty(), state.begin_return(|_| true));
        drop(state);
        self.return_created(all);
        is_done
    }

    pub(super) fn return_old_created(self: &Arc<Self>) {
        let old = self.writes.created.0.lock().begin_return(|entry| entry.since.elapsed() >= KEPT);
        self.return_created(old);
    }

    /// Commits the closed files among these and returns their delegations, in the background.
    fn return_created(self: &Arc<Self>, entries: Vec<Entry>) {
        if entries.is_empty() {
            return;
        }
        let (client, stopped) = (self.clone(), self.stopped.clone());
        let returning = async move {
            let closed: Vec<_> =
                entries.iter().filter(|entry| entry.closed.is_some()).map(|entry| entry.file.clone()).collect();
            client.commit_files(closed).await;
            // The request must not end a later delegation of the same file together with its directory.
            let (inodes, _busy): (Vec<_>, Vec<_>) = entries
                .iter()
                .filter_map(|entry| Some((entry.file.inode, client.private.unless_held(entry.file.inode)?)))
                .unzip();
            if let Some(session) = client.sessions.current()
                && let Err(failed) =
                    client.mutate_in(&session, &Caller::ROOT, Op::Return { inodes }, Deadline::NEVER).await
            {
                // The leader recalls them when another client needs them.
                debug!(error = %failed.error, "failed to return the delegations of new files");
            }
            client.writes.created.forget(&entries);
        };
        tokio::spawn(async move { stopped.run_until_cancelled(returning).await });
    }
}
