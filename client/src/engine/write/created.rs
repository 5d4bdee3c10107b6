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
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, Name, XattrKinds};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use crate::boxed::Boxed;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::open::Handle;
use crate::engine::rights::{self, Steps};
use crate::engine::write::file::Syncing;
use crate::error::{Error, Result, unexpected_answer};
use crate::inode::dirty::{Mark, STREAM_MIN};
use crate::inode::state::FileState;
use crate::mode::OpenMode;
use crate::rights::delegations::Kind;
use crate::rights::{Cause, Return, Right};

/// The pause after a recall, which costs a commit and delays the other client.
const RECALLED_PAUSE: Duration = Duration::from_secs(1);

/// The pause after the leader has said that it delegates no new files.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(10);

/// Lock order: this, then the table of rights.
#[derive(Default)]
pub(crate) struct Created(Mutex<State>);

#[derive(Default)]
struct State {
    /// The delegated files that were closed without waiting for their commit, each with its writes up to the last close.
    closed: BTreeMap<InodeId, (Arc<FileState>, Mark)>,
    /// While a create is in flight: the inodes that were recalled since it began. The new file may be among them.
    recalled: Option<HashSet<InodeId>>,
    paused_until: Option<Instant>,
}

impl Created {
    /// Call it before the table of rights gets the recall.
    pub fn note_recall(&self, inodes: &[InodeId]) {
        self.0.lock().recalled.iter_mut().for_each(|recalled| recalled.extend(inodes));
    }

    fn forget(&self, inodes: &[InodeId]) {
        self.0.lock().closed.retain(|inode, _| !inodes.contains(inode));
    }
}

impl State {
    fn closed(&self) -> Vec<(Arc<FileState>, Mark)> {
        self.closed.values().cloned().collect()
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
        if is_paused || state.recalled.is_some() || client.rights.inodes(Kind::NewFile).len() >= DELEGATED_MAX {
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
            let state = self.writes.created.0.lock();
            let inodes = state.closed.keys().copied().collect();
            (
                state.closed(),
                self.rights.with(|table| table.take_along(Kind::NewFile, session.id(), inodes, Instant::now())),
            )
        };
        let return_after_all = || rights::change(self, |table, _| table.return_after_all(Kind::NewFile, &returned));
        for (file, _) in &closed {
            if let Some(busy) = self.private.unless_held(file.inode) {
                commit.add(self, session.id(), file, busy);
            }
        }
        if !closed.iter().all(|(file, mark)| file.inner.lock().writes.is_taken(*mark)) {
            commit.cancel(self);
            return_after_all();
            return Ok(None);
        }
        let earlier = Box::new(commit.earlier(returned.clone()).await);
        let op = Op::MakeDelegated { parent, name, new, read: mode.read, earlier };
        let creator = creator_for_writers(caller.clone(), &commit.writers());
        let outcome = match self.mutate_in(session, &creator, op, Deadline::NEVER).await {
            Ok(OpReply::MadeDelegated { attr, grant, files }) if files.len() == commit.write_times().len() => {
                commit.committed(self, files);
                self.writes.created.forget(&returned);
                rights::change(self, |table, _| table.returned(Right::Delegation(Kind::NewFile), &returned));
                let handle = self.opened(&caller, &attr, &grant, mode);
                let state = self.writes.created.0.lock();
                // Otherwise the client has returned it already, as it does with any inode that it does not know.
                if state.recalled.as_ref().is_some_and(|recalled| !recalled.contains(&attr.inode)) {
                    self.rights.with(|table| table.hold(Kind::NewFile, attr.inode, session.id(), Instant::now()));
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
        return_after_all();
        outcome
    }

    /// Closes a small file from `create_delegated` as soon as its data is durable. `false` if the caller has to commit it.
    pub(crate) async fn close_created(self: &Arc<Self>, file: &Arc<FileState>) -> Result<bool> {
        if !self.rights.has(Kind::NewFile, file.inode) {
            return Ok(false);
        }
        // Once the return has begun, a close after further writes must wait.
        let is_held = || {
            self.sessions
                .current()
                .is_some_and(|session| self.rights.with(|table| table.holds(Kind::NewFile, file.inode, session.id())))
        };
        let closed = self.writes.created.0.lock().closed.get(&file.inode).map(|(_, mark)| *mark);
        {
            let inner = file.inner.lock();
            if closed == Some(inner.writes.mark()) {
                return Ok(true);
            }
            let has_capability = inner.attr.xattrs.contains(XattrKinds::CAPABILITY);
            if !is_held() || has_capability || inner.writes.bytes() >= STREAM_MIN {
                return Ok(false);
            }
        }
        let _syncing = Syncing::start(file);
        let (mark, _) = self.force(file);
        if let Err(error) = self.make_durable(&[(file.clone(), mark)]).await {
            return if self.options.hard { Ok(false) } else { Err(error) };
        }
        let mut state = self.writes.created.0.lock();
        if !is_held() {
            return Ok(false);
        }
        // Two descriptors may be closed at once.
        let (_, closed) = state.closed.entry(file.inode).or_insert((file.clone(), mark));
        *closed = mark.max(*closed);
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
}

pub(crate) struct NewFileReturn {
    inodes: Vec<InodeId>,
    closed: Vec<Arc<FileState>>,
}

impl Steps for NewFileReturn {
    async fn drain(client: &Arc<Client>, order: &Return) -> NewFileReturn {
        let mut state = client.writes.created.0.lock();
        if order.cause == Cause::Recall {
            state.pause(RECALLED_PAUSE);
        }
        let closed =
            order.inodes.iter().filter_map(|inode| state.closed.get(inode)).map(|(file, _)| file.clone()).collect();
        NewFileReturn { inodes: order.inodes.clone(), closed }
    }

    async fn store(&self, client: &Arc<Client>, _: &Arc<Session>) -> Result<()> {
        client.commit_files(self.closed.clone()).await;
        Ok(())
    }

    async fn send(&self, client: &Arc<Client>, session: &Arc<Session>) -> Result<()> {
        // The request must not end a later delegation of the same file together with its directory.
        let (inodes, _busy): (Vec<_>, Vec<_>) =
            self.inodes.iter().filter_map(|inode| Some((*inode, client.private.unless_held(*inode)?))).unzip();
        client.mutate_in(session, &Caller::ROOT, Op::Return { inodes }, Deadline::NEVER).await?;
        Ok(())
    }

    fn finish(&mut self, client: &Arc<Client>) {
        client.writes.created.forget(&self.inodes);
    }
}
