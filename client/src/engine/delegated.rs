//! Directory delegations: directories that this session created or was granted, and that no other client has accessed
//! since. The client applies changes to a local copy with the namenode's own code, and sends them to the leader in
//! batches. `namenode/CONSISTENCY.md`, sections 6.2 and 6.3, shows why applications cannot observe this.

mod acquire;
mod clock;
mod closed;
mod demand;
mod hand_over;
mod journal;
mod numbers;
mod queue;
pub(crate) mod returning;
mod send;
mod state;
pub(crate) mod syncs;
mod turns;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::delegated::Touched;
use dfs_meta::machine::effects::Effects;
use dfs_proto::msg::meta::{Answer, NewNode, Op, OpReply, Query, RenameMode};
use dfs_proto::{Attr, Caller, Grant, InodeId, Name, SessionId};
use dfs_rpc::Moment;
use futures::stream::{self, StreamExt};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tracing::debug;

use crate::boxed::Boxed;
use crate::cluster::session::Session;
use crate::deadline::{Deadline, timed_out};
use crate::engine::client::Client;
use crate::engine::quota::Admission;
use crate::error::{Error, Result};
use crate::inode::state::FileState;
use crate::inode::table::Files;
use crate::rights::delegations::Kind;
use acquire::Lookups;
pub(crate) use queue::{InodeState, Unsent};
use state::{Answered, Decided, Opens, State};

#[derive(Default)]
pub(crate) struct DelegatedTree {
    /// Whether the client asks for the delegation of the directories that it creates.
    wanted: bool,
    /// Lock order: this, then the table of open files.
    state: RwLock<State>,
    /// Held while inode numbers are being reserved, so that only one task reserves them.
    reserving: tokio::sync::Mutex<()>,
    /// Held while a delegation is requested: the client makes one such request at a time.
    acquiring: Arc<tokio::sync::Mutex<()>>,
    lookups: Mutex<Lookups>,

    /// Notified when a caller waits for queued changes to be sent.
    work: Notify,
    /// A step has entered the queue.
    queued: Notify,
    /// Notified when the queue is so long that new changes will soon have to wait.
    filling_up: Notify,
    /// Notified when changes were sent or lost, or an inode is no longer busy.
    progress: Notify,
    journal: journal::SessionJournal,
}

/// The interval between two checks of the session lease.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The number of files that are flushed concurrently.
const STORED_AT_ONCE: usize = 64;

/// While it lives, a request to the leader concerns these inodes. No step changes their attributes, and a delegation of
/// them is not used.
pub(crate) struct Busy {
    delegated: Arc<DelegatedTree>,
    inodes: Vec<InodeId>,
}

impl Drop for Busy {
    fn drop(&mut self) {
        if !self.inodes.is_empty() {
            self.delegated.state.write().free(&self.inodes);
            self.delegated.progress.notify_waiters();
        }
    }
}

/// A change that the leader decides.
pub(crate) struct Asking {
    busy: Busy,
    /// It was sent and has no answer, so the leader may apply it at any time.
    pub is_in_doubt: bool,
}

impl Drop for Asking {
    fn drop(&mut self) {
        if self.is_in_doubt {
            let mut state = self.busy.delegated.state.write();
            state.demand.change_in_doubt(Moment::now());
            state.doubted.extend(&self.busy.inodes);
            self.busy.delegated.work.notify_one();
        }
    }
}

/// The outcome of an attempt to apply a change locally.
pub(crate) enum Change {
    Done(OpReply),
    /// The namenode decides.
    Ask(Asking),
}

impl DelegatedTree {
    pub fn new(wanted: bool) -> Arc<DelegatedTree> {
        Arc::new(DelegatedTree { wanted, ..DelegatedTree::default() })
    }

    /// Whether this client uses delegations.
    pub fn is_wanted(&self) -> bool {
        self.wanted
    }

    pub fn has_delegations(&self) -> bool {
        !self.state.read().delegations().is_empty()
    }

    /// Whether the inode is in a delegated directory.
    pub fn holds(&self, inode: InodeId) -> bool {
        self.state.read().holds(inode)
    }

    /// `None` if the inode is in a delegated directory. Otherwise it does not enter the copy while the guard lives.
    pub fn unless_held(self: &Arc<Self>, inode: InodeId) -> Option<Busy> {
        if !self.wanted {
            return Some(Busy { delegated: self.clone(), inodes: Vec::new() });
        }
        let mut state = self.state.write();
        (!state.holds(inode)).then(|| Busy { delegated: self.clone(), inodes: state.occupy_all(vec![inode]) })
    }

    /// If the directory is delegated: the highest one of its delegated tree that has the same quota and policy.
    pub fn top_of(&self, directory: InodeId) -> Option<InodeId> {
        self.state.read().top_of(directory)
    }

    /// As `top_of`, for a directory in which the file is known to have a name.
    pub fn top_of_file(&self, file: InodeId) -> Option<InodeId> {
        let state = self.state.read();
        state.top_of(state.entry_of(file)?.0)
    }

    /// Runs `work` with the inode's attributes if it is in the copy, which it cannot leave meanwhile.
    pub fn with_held<T>(&self, inode: InodeId, work: impl FnOnce(Attr) -> T) -> Option<T> {
        let state = self.state.read();
        state.attr(inode).map(work)
    }

    /// Whether the leader's answer is current, because neither the copy nor a queued step concerns the query.
    pub fn leaves_to_leader(&self, query: &Query) -> bool {
        matches!(self.state.read().answer(&Caller::ROOT, query), Answered::Ask { after: 0 })
    }

    /// Whether the client takes turns with the directory, and so must be able to return it at once.
    pub fn takes_turns(&self, directory: InodeId) -> bool {
        self.state.read().demand.turns.is_due(directory, Moment::now()).is_some()
    }

    /// The number of new inodes that the leader does not know yet.
    pub fn unsent_inodes(&self) -> u64 {
        self.state.read().unsent_inodes()
    }

    /// Whether the leader lacks a change that a program has made.
    pub fn has_unsent_changes(&self) -> bool {
        self.state.read().has_changes()
    }

    /// Those of the inodes that are directories or delegated files of the copy, or have left it and are not returned yet.
    pub fn delegated_among(&self, inodes: &[InodeId]) -> BTreeSet<InodeId> {
        self.state.read().delegated_among(inodes)
    }

    /// Starts to send the queued changes, if there are any. A caller that will wait for them can do other work
    /// meanwhile.
    pub fn report_soon(&self) {
        let state = self.state.read();
        if state.sent() < state.last_step() {
            self.work.notify_one();
        }
    }

    /// Whether the session must keep an unlinked inode although it is not open. That is so if a change of it is unsent,
    /// or if a program that has just looked up its name may still open it.
    pub fn keeps(&self, inode: InodeId) -> bool {
        let state = self.state.read();
        state.has_unsent(inode) || state.is_replaced(inode)
    }

    /// The files that a program may have looked up just before they were replaced.
    pub fn replaced(&self) -> Vec<InodeId> {
        self.state.read().replaced()
    }

    /// The attributes of an inode in a delegated directory.
    pub fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.state.read().attr(inode)
    }

    /// The attributes of the inode with this name, if both are in the copy.
    pub fn entry(&self, parent: InodeId, name: &Name) -> Option<Attr> {
        let state = self.state.read();
        state.attr(state.entry(parent, name)?)
    }

    /// Runs `work` while an inode in a delegated directory has these attributes, including buffered writes. Returns
    /// `None` if the inode is not in the copy, and `Some(None)` if its attributes have changed.
    pub fn while_held<T>(&self, attr: &Attr, files: &Files, work: impl FnOnce() -> T) -> Option<Option<T>> {
        let state = self.state.read();
        let held = files.merge(state.attr(attr.inode)?);
        Some((Attr { atime: attr.atime, ..held } == *attr).then(work))
    }

    /// Runs `work` while `caller` may access an inode in a delegated directory with these bits (4 read, 2 write, 1
    /// execute).
    pub fn while_accessible<T>(
        &self,
        caller: &Caller,
        inode: InodeId,
        mask: u8,
        work: impl FnOnce() -> T,
    ) -> Result<Option<T>> {
        let state = self.state.read();
        if mask == 0 {
            return Ok(state.holds(inode).then(work));
        }
        match state.answer(caller, &Query::Access { inode, mask }) {
            Answered::Here(answer) => Ok(answer.map(|_| Some(work()))?),
            Answered::Ask { .. } => Ok(None),
        }
    }

    /// Runs `discard`, which drops the uncommitted data of a file, while no other task can read the file's attributes.
    pub fn lose_data<T>(&self, discard: impl FnOnce() -> T) -> T {
        let state = self.state.write();
        let discarded = discard();
        drop(state);
        self.progress.notify_waiters();
        discarded
    }

    /// Makes the next sync of any file or directory fail.
    pub fn fail_next_sync(&self, error: Error) {
        self.state.write().lost.note(error);
    }

    /// The queues that were discarded since the last call, each with the reason.
    pub fn take_dropped(&self) -> Vec<(Vec<Unsent>, Error)> {
        std::mem::take(&mut self.state.write().dropped)
    }

    /// Discards the queue and the local copy.
    pub fn drop_queue(&self, error: &Error) {
        self.state.write().lose(error);
        self.progress.notify_waiters();
    }

    /// As `session_over`, but the caller stores the queued steps or reports their loss.
    pub fn take_unsent(&self, session: SessionId) -> Vec<Unsent> {
        let mut state = self.state.write();
        let unsent = if state.owner() == Some(session) { state.reset() } else { Vec::new() };
        drop(state);
        self.progress.notify_waiters();
        unsent
    }

    /// The inode that has this name in a delegated directory.
    pub fn target_of(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.state.read().entry(parent, name)
    }

    /// Runs `work` while a name in a delegated directory refers to this inode.
    pub fn while_named<T>(&self, parent: InodeId, name: &Name, inode: InodeId, work: impl FnOnce() -> T) -> Option<T> {
        let state = self.state.read();
        (state.entry(parent, name) == Some(inode)).then(work)
    }

    /// The regular files in a delegated directory. Empty if the directory has more than `max` names.
    pub fn files_in(&self, directory: InodeId, max: usize) -> Vec<InodeId> {
        self.state.read().files_in(directory, max)
    }

    /// The attributes with the local changes applied.
    pub fn current(&self, attr: Attr) -> Attr {
        self.state.read().attr(attr.inode).unwrap_or(attr)
    }

    /// Applies the attributes of a file whose content has changed at the namenode. `learn` receives them, with the
    /// local changes applied, before any other task can see them. It runs under the lock and must not call back into
    /// this type.
    pub fn observe<T>(&self, attr: Attr, learn: impl FnOnce(Attr) -> T) -> T {
        let mut state = self.state.write();
        state.observe(&attr);
        learn(state.attr(attr.inode).unwrap_or(attr))
    }

    /// Returns a guard to hold while the file's data is committed. `None` if queued changes of the file must be sent
    /// first. The client sends them soon, and then retries its commits.
    pub fn committing(self: &Arc<Self>, inode: InodeId) -> Option<Busy> {
        let occupied = self.state.write().occupy(inode);
        match occupied {
            Some(inodes) => Some(Busy { delegated: self.clone(), inodes }),
            None => {
                self.work.notify_one();
                None
            }
        }
    }

    /// Queues a report of the callers that have opened a file in a delegated directory, unless the namenode already has
    /// one.
    pub fn prove(&self, inode: InodeId, files: &Files) {
        let mut state = self.state.write();
        if state.holds(inode) {
            state.prove(inode, files);
        }
    }

    /// Handles the end of a session. The unsent changes in its directories are lost.
    pub fn session_over(&self, session: SessionId, error: &Error) {
        self.state.write().session_over(session, error);
        self.progress.notify_waiters();
    }
}

impl Opens for Files {
    fn is_open(&self, inode: InodeId) -> bool {
        Files::is_open(self, inode)
    }

    fn is_unstored(&self, inode: InodeId) -> bool {
        self.get(inode).is_some_and(|file| !file.inner.lock().writes.is_empty())
    }

    fn take_unproven(&self, inode: InodeId) -> Vec<(Caller, bool, bool)> {
        self.get(inode).map(|file| file.inner.lock().take_unproven()).unwrap_or_default()
    }
}

impl Client {
    /// Applies a change locally if everything that it touches is delegated. Otherwise waits until the namenode has the
    /// queued changes that it needs to apply this one.
    pub fn change_locally<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        op: &'a mut Op,
        needs_leader: bool,
    ) -> Boxed<'a, Result<Change>> {
        Box::pin(async move {
            let mut deadline = self.deadline();
            self.require_lease(deadline).await?;
            self.prefer_delegation_to_waiting(op);
            loop {
                if self.need(op).is_some() {
                    Box::pin(self.acquire_for(op, deadline)).await?;
                }
                let mut admission = match self.has_domains() {
                    true => Box::pin(self.admit_change(caller, op)).await?,
                    false => Admission::default(),
                };
                admission.needs_leader |= needs_leader;
                // Register first, so that no notification is missed.
                let progress = self.delegated.progress.notified();
                let losses = self.delegated.losses();
                let decided = self.decide_locally(caller, op, admission);
                match decided {
                    Decided::Done(reply) => {
                        self.delegated.queued.notify_one();
                        if self.losses.is_mount() && self.delegated.state.read().may_be_contested(op) {
                            Box::pin(syncs::await_queue(self, losses)).await?;
                        }
                        return Ok(Change::Done(reply));
                    }
                    Decided::Refused(error) => return Err(error.into()),
                    Decided::Wait => self.await_sender(&mut deadline, progress).await?,
                    Decided::Numbers => Box::pin(self.reserve_numbers(deadline)).await?,
                    Decided::Ask { after, busy, left, open } => {
                        let busy = Busy { delegated: self.delegated.clone(), inodes: busy };
                        // Other clients may be about to see and change these files, and this client has no cache
                        // registration for them. Cached names stay valid, because no other client reaches them before
                        // the delegation is returned.
                        self.cache.kernel_leases.invalidate(&left).await;
                        // A change of a name must not overtake anything that the client did before it. Nor may a
                        // truncation: the queue may have a backup copy of the file.
                        let truncates = matches!(&*op, Op::SetAttr { set, .. } if set.size_bytes.is_some());
                        let is_ordered = truncates || !Effects::of(op).touched.names.is_empty();
                        let after = if is_ordered { self.delegated.state.read().last() } else { after };
                        self.sent(after, deadline).await?;
                        let mut open = [&left[..], &open].concat();
                        open.sort_unstable();
                        open.dedup();
                        if let Some(session) = self.sessions.current().filter(|_| !open.is_empty()) {
                            Box::pin(self.announce_open(session.id(), &open, deadline)).await?;
                        }
                        // Others wait for this too, and may not be as patient as programs on a `hard` mount.
                        Box::pin(self.store_all_of(&left, Deadline::after(self.options.op_deadline))).await?;
                        self.delegated.state.write().settled(&left);
                        if let Op::MakeMasked { node: NewNode::Directory, delegated, .. } = op {
                            *delegated = self.delegated.wanted;
                        }
                        return Ok(Change::Ask(Asking { busy, is_in_doubt: false }));
                    }
                }
            }
        })
    }

    fn decide_locally(self: &Arc<Self>, caller: &Caller, op: &mut Op, admission: Admission) -> Decided {
        let place = self.delegated.place_of(op);
        let default = || self.sessions.current().map(|session| session.default_replication());
        let replication = matches!(op, Op::MakeMasked { .. }).then(|| admission.replication.or_else(default)).flatten();
        let mut state = self.delegated.state.write();
        if let Some(replication) = replication {
            state.inherit_replication(replication);
        }
        let mut decided = match admission.needs_leader {
            true => state.leave_to_leader(op, &self.files),
            false => state.decide(&self.key.caller(caller), op, &self.files, Moment::now()),
        };
        if let Decided::Ask { busy, .. } = &mut decided
            && self.delegated.wanted
        {
            busy.extend(state.leader_decides(op, place.map(|(directory, _)| directory), Moment::now()));
            state.give_up_linked(op, &mut decided, &self.files);
            if state.hasten_return(op, Moment::now()) {
                self.delegated.work.notify_one();
            }
        }
        for directory in std::mem::take(&mut state.changed_in_turn) {
            let now = tokio::time::Instant::now();
            self.rights.with(|table| {
                table.used(Kind::Directory, directory, now);
                table.turn(Kind::Directory, directory).into_iter().for_each(|turn| turn.call_ended(now));
            });
        }
        if state.is_filling_up() {
            self.delegated.filling_up.notify_one();
        }
        if state.has_few_numbers() {
            self.reserve_numbers_soon();
        }
        if let (Decided::Done(_), Op::Rename { from_parent, to_parent, mode, .. }) = (&decided, &*op)
            && from_parent != to_parent
        {
            self.cache.kernel_leases.delegated_name_moved(*from_parent, *to_parent);
            if *mode == RenameMode::Exchange {
                self.cache.kernel_leases.delegated_name_moved(*to_parent, *from_parent);
            }
        }
        decided
    }

    /// Handles the reply to a change that the client sent to the namenode at `asked`.
    pub fn changed_there(&self, session: &Session, op: &Op, reply: &OpReply, asked: Moment) {
        if matches!(op, Op::SetAttr { set, .. } if self.quotas.may_change_owner(set)) {
            self.quotas.outdate();
        }
        if let (Op::SetAttr { set, .. }, OpReply::Attr(attr)) = (op, reply) {
            self.delegated.state.write().leader_set(set, attr);
        }
        match (op, reply) {
            (Op::MakeMasked { parent, name, delegated: true, .. }, OpReply::Made { attr, created: true, .. }) => {
                self.delegated.state.write().adopt(&session.grant, *parent, name, attr, asked);
                // The cache holds the directory as empty, which it soon will not be.
                self.cache.forget(attr.inode);
            }
            (Op::Rename { from_parent, to_parent, .. }, _) if from_parent != to_parent => self.quotas.outdate(),
            (_, OpReply::Attr(attr) | OpReply::Ranged { attr, .. }) => self.delegated.observe(attr.clone(), drop),
            _ => {}
        }
    }

    /// Answers a query locally if everything that it touches is delegated. Otherwise waits until the namenode has the
    /// queued changes that it needs to answer.
    pub fn answer_locally<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        query: &'a Query,
    ) -> Boxed<'a, Result<Option<Answer>>> {
        Box::pin(async move {
            let mut answered = self.delegated.state.read().answer(&self.key.caller(caller), query);
            if matches!(answered, Answered::Here(_)) && !self.lease_lasts() {
                self.require_lease(self.deadline()).await?;
                answered = self.delegated.state.read().answer(&self.key.caller(caller), query);
            }
            match answered {
                Answered::Here(answer) => Ok(Some(answer?)),
                Answered::Ask { after: 0 } => Ok(None),
                Answered::Ask { after } => self.sent(after, self.deadline()).await.map(|()| None),
            }
        })
    }

    /// Waits until the namenode has all queued changes of the inode.
    pub async fn wait_until_reported(self: &Arc<Self>, inode: InodeId) -> Result<()> {
        let touched = Touched { inodes: vec![inode], ..Touched::default() };
        let after = self.delegated.state.read().last_of(&touched);
        self.sent(after, self.deadline()).await
    }

    /// Waits until the leader has all queued changes. Unlike `wait_until_all_reported`, it leaves earlier losses for a sync to report.
    pub async fn send_queued(self: &Arc<Self>) -> Result<()> {
        let last = self.delegated.state.read().last_step();
        self.sent(last, self.deadline()).await
    }

    /// Waits until the namenode has all changes made so far. It also reports a loss of changes, to all callers that are
    /// waiting at that time or else to the next caller.
    pub async fn wait_until_all_reported(self: &Arc<Self>) -> Result<()> {
        self.sync_queue(true).await
    }

    /// Stores all data and names. It fails if that loses any, and leaves the report of the loss to the next sync.
    pub(crate) async fn store_pending(self: &Arc<Self>) -> Result<()> {
        let (losses, deadline) = (self.delegated.state.read().lost.count(), self.deadline());
        self.flush_all(deadline).await?;
        let last = self.delegated.state.read().last_step();
        self.sent(last, deadline).await?;
        self.await_replay(deadline).await?;
        self.delegated.state.read().lost.since(losses).map_or(Ok(()), Err)
    }

    /// As `wait_until_all_reported`. Unless the caller `needs_leader`, the changes may be only in the session's journal.
    pub async fn sync_queue(self: &Arc<Self>, needs_leader: bool) -> Result<()> {
        let (last, mut heard) = {
            let state = self.delegated.state.read();
            (state.last_step(), state.lost.heard())
        };
        match needs_leader {
            true => self.sent(last, self.deadline()).await?,
            false => syncs::await_durable(self, last).await?,
        }
        self.await_replay(self.deadline()).await?;
        self.delegated.state.write().lost.report_sync(&mut heard).map_or(Ok(()), Err)
    }

    /// When the local copy becomes invalid unless the session lease is renewed.
    pub(crate) fn lease_ends(&self, now: Moment) -> Moment {
        now + self.sessions.current().map_or(Duration::ZERO, |session| session.lease_left())
    }

    pub(crate) fn lease_lasts(&self) -> bool {
        self.sessions.current().is_none_or(|session| session.lease_lasts())
    }

    /// Waits for a valid session lease. A session whose lease has run out may have ended, and other clients may have
    /// changed its directories, so the client must decide nothing locally until it knows.
    async fn require_lease(&self, deadline: Deadline) -> Result<()> {
        if !self.lease_lasts() && self.delegated.state.read().session().is_some() {
            Box::pin(self.await_lease(deadline)).await?;
        }
        Ok(())
    }

    /// Waits until the session's lease is renewed, or the client has dropped the session's state.
    pub(crate) async fn await_lease(&self, deadline: Deadline) -> Result<()> {
        while !self.lease_lasts() {
            deadline.bound("waiting for the session's lease to be renewed", tokio::time::sleep(LOOK_AGAIN)).await?;
        }
        drop(self.losses.dropping.lock());
        Ok(())
    }

    /// Called before a rename. If the rename may replace another file, this waits until the moved file's data is stored, as
    /// `close` does. A client that dies a moment later would otherwise leave neither the old data nor the new.
    pub fn store_replacement<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        from: (InodeId, &'a Name),
        to: (InodeId, &'a Name),
    ) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            self.await_replay(self.deadline()).await?;
            let (moved, known, is_new) = {
                let state = self.delegated.state.read();
                let is_new = state.knows(to.0, to.1) && state.entry(to.0, to.1).is_none();
                (state.entry(from.0, from.1), state.knows(from.0, from.1), is_new)
            };
            if is_new {
                return Ok(());
            }
            // The file's directory may have just left the copy while its data is still in flight.
            let is_closed = |file: &Arc<FileState>| file.inner.lock().is_closed();
            let moved = match known || !self.writes.dirty_files().iter().any(is_closed) && !self.files.any_unreported()
            {
                true => moved,
                false => match self.lookup(caller, from.0, from.1).await {
                    // Without an answer, the file may still be one whose commit fails.
                    Err(error) if error.errno() == libc::ETIMEDOUT => return Err(error),
                    found => found.ok().map(|attr| attr.inode),
                },
            };
            let Some(file) = moved.and_then(|inode| self.files.get(inode)) else { return Ok(()) };
            let stored = {
                let mut inner = file.inner.lock();
                // This has the effect of opening the file and closing it.
                let heard = inner.failures.heard();
                inner.failures.report_close(&heard).map_or(Ok(()), Err)?;
                inner.writes.is_empty()
            };
            if stored {
                return Ok(());
            }
            self.store_with_name(&file).await?;
            // Bytes may have been lost before the flush began.
            let mut inner = file.inner.lock();
            let heard = inner.failures.heard();
            inner.failures.report_close(&heard).map_or(Ok(()), Err)
        })
    }

    /// Commits what was written to these files, as far as the datanodes take it. A mount claims the write tokens of the
    /// others, so that other clients wait for their data. Fails if buffered appends are left: they have fixed offsets, so no
    /// other client may append before them.
    async fn store_all_of(self: &Arc<Self>, files: &[InodeId], deadline: Deadline) -> Result<()> {
        let known = files.iter().filter_map(|inode| self.files.get(*inode));
        let mut dirty: Vec<_> = known.filter(|file| !file.inner.lock().writes.is_empty()).collect();
        if self.store_files(dirty.clone(), deadline).await {
            return Ok(());
        }
        if dirty.iter().any(|file| file.inner.lock().has_held_appends()) {
            return Err(timed_out("storing appended data"));
        }
        dirty.retain(|file| !file.inner.lock().writes.is_empty());
        let Some(session) = self.sessions.current().filter(|_| self.tokens.is_used()) else { return Ok(()) };
        for file in dirty.iter().filter(|_| self.key.is_restricted()) {
            // The claim of such a key needs a grant. If the leader refuses that, it also refuses the data.
            if let Err(error) = self.grant(file, true).await
                && error.kind.retryable()
            {
                return Err(error);
            }
        }
        let unstored: Vec<_> = dirty.iter().map(|file| file.inode).collect();
        self.announce_as_open(session.id(), &unstored, deadline.renewed(), |inode| {
            self.writes.dirty_file(inode).is_some()
        })
        .await
    }

    /// As `store_all_of`. A loss of data is reported to the file's writers, and other clients cannot see data that was
    /// not stored. Returns whether all data is stored.
    async fn store_files(self: &Arc<Self>, dirty: Vec<Arc<FileState>>, deadline: Deadline) -> bool {
        let stored = stream::iter(dirty).map(|file| async move {
            let flushed = self.flush(&file, deadline).await;
            if let Err(error) = &flushed {
                debug!(inode = %file.inode, %error, "failed to flush a file before other clients can see it");
            }
            flushed.is_ok()
        });
        stored.buffer_unordered(STORED_AT_ONCE).fold(true, async |all, one| all && one).await
    }

    /// Stores an open grant that came with the reply to a batch.
    fn granted(&self, grant: Grant) {
        if let Some(file) = self.files.get(grant.inode) {
            file.inner.lock().prove(grant);
        }
    }
}
