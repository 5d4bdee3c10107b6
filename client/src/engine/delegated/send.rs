//! Sends the queued changes to the leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_proto::limits::OPENS_PAGE_MAX;
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, error};

use crate::boxed::Boxed;
use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::delegated::state::REPLACED_KEPT;
use crate::engine::delegated::{journal, syncs};
use crate::engine::rights;
use crate::error::{Error, Result};
use crate::rights::Cause;

/// A change that no caller waits for is sent once this many periodic checks have found it in the queue. An inode that
/// is removed again before then need not be sent at all.
const LOOKS: usize = 2;
const LOOK: Duration = Duration::from_millis(500);

/// With `Options::sync_on_close`, a step becomes durable this long after it was queued. Sending it at once would put the
/// close of a new file behind the request for its creation.
const PROMPT: Duration = Duration::from_millis(50);

/// The pause before the client retries a request that was refused or not answered.
pub(super) const PAUSE: Duration = Duration::from_millis(300);

impl Client {
    /// Waits until the namenode has acknowledged all changes up to this position, or the client will send no more.
    pub(super) async fn sent(self: &Arc<Self>, position: u64, mut deadline: Deadline) -> Result<()> {
        loop {
            let progress = self.delegated.progress.notified();
            if self.delegated.state.read().sent() >= position {
                return Ok(());
            }
            self.await_sender(&mut deadline, progress).await?;
        }
    }

    /// Wakes the sending task and waits for its progress. Names wait behind the bytes of closed files, so the deadline starts
    /// again while datanodes acknowledge uploads: a slow link is not a failure.
    pub(super) async fn await_sender(&self, deadline: &mut Deadline, progress: impl Future<Output = ()>) -> Result<()> {
        self.delegated.work.notify_one();
        self.await_progress(deadline, progress).await
    }

    pub(super) async fn await_progress(
        &self,
        deadline: &mut Deadline,
        progress: impl Future<Output = ()>,
    ) -> Result<()> {
        let uploads = self.writes.uploads_acked();
        let waited = deadline.bound("storing earlier changes on the datanodes and namenodes", progress).await;
        if self.writes.uploads_acked() == uploads {
            return waited;
        }
        *deadline = deadline.renewed();
        Ok(())
    }

    /// Starts the sending task. Must be called within a tokio runtime.
    pub(crate) fn start_sending_names(self: &Arc<Self>) {
        self.spawn(keep_sending(Arc::downgrade(self)));
    }

    /// Sends one batch of the changes up to this position. Returns `false` if there were none.
    async fn send_some(self: &Arc<Self>, up_to: u64) -> bool {
        self.release_replaced();
        self.make_room();
        self.share_given_up();
        syncs::fail_untruncated(self);
        if journal::send_records(self, up_to).await {
            return true;
        }
        let ((steps, sending), owner, has_delegated_directories) = {
            let state = self.delegated.state.read();
            (state.next(up_to), state.owner(), state.has_delegated_directories())
        };
        if let Some(session) = self.sessions.current().filter(|_| has_delegated_directories) {
            // The leader needs this stream to recall a directory.
            self.cache.cache_stream(session.id());
        }
        let Some(owner) = owner.filter(|_| !steps.is_empty() || self.has_closes(sending)) else { return false };
        let count = steps.len();
        match self.send_steps(owner, steps, sending).await {
            Ok(()) => {}
            Err(failed) if failed.kind == ErrorKind::SessionExpired => {}
            // The namenode refused the whole batch but may accept it later, for example once it has free space.
            Err(failed) if failed.kind == ErrorKind::NoSpace || failed.kind.retryable() => {
                debug!(error = %failed, "failed to send namespace changes");
                tokio::time::sleep(PAUSE).await;
            }
            Err(failed) => {
                error!(error = %failed, count, "namespace changes were lost because the leader rejected them");
                self.delegated.state.write().refused(sending, &failed);
            }
        }
        self.delegated.progress.notify_waiters();
        // The namenode now knows the new files, so their data can be committed.
        self.commit_soon();
        true
    }

    /// Releases, in the background, the files that were replaced a while ago and have not been opened since.
    fn release_replaced(self: &Arc<Self>) {
        loop {
            let replaced = self.delegated.state.write().take_replaced();
            if replaced.is_empty() {
                return;
            }
            tokio::spawn(self.clone().release_boxed(replaced));
        }
    }

    /// Waits until the files that were replaced so far use no quota. Returns whether there were any.
    pub(crate) async fn await_replaced(self: &Arc<Self>) -> Result<bool> {
        if self.delegated.replaced().is_empty() {
            return Ok(false);
        }
        tokio::time::sleep(REPLACED_KEPT).await;
        loop {
            let replaced = self.delegated.state.write().take_replaced();
            if replaced.is_empty() {
                return self.send_queued().await.map(|()| true);
            }
            let client = self.clone();
            // A task of its own finishes even if the caller gives up. Its failure only leaves the quota in use.
            let _ = tokio::spawn(client.release_boxed(replaced)).await;
        }
    }

    /// A release is a change, whose admission can call `await_replaced`.
    fn release_boxed(self: Arc<Self>, inodes: Vec<InodeId>) -> Boxed<'static, ()> {
        Box::pin(async move {
            let mut releasing = Vec::new();
            for inode in inodes {
                match self.releasing(inode).await {
                    Some(guard) => releasing.push(guard),
                    None => self.lost_its_name(inode).await,
                }
            }
            let closed: Vec<_> = releasing.iter().map(|guard| guard.inode).collect();
            if closed.is_empty() {
                return;
            }
            if let Err(error) = self.mutate(&Caller::ROOT, Op::Release { inodes: closed.clone() }).await {
                // The end of the session releases them.
                debug!(%error, "failed to release replaced files");
            }
            for inode in closed {
                // A program may have opened the file before it was released.
                if self.files.is_open(inode) {
                    self.lost_its_name(inode).await;
                } else if let Some(file) = self.files.get(inode) {
                    self.discard_removed(&file);
                }
            }
        })
    }

    /// Sends an operation on a session's delegated directories, and waits without a deadline. The delegations end with
    /// the session.
    pub(super) async fn mutate_for_delegation(
        self: &Arc<Self>,
        owner: SessionId,
        op: Op,
        qualifier: Option<&Qualifier>,
    ) -> Result<OpReply> {
        let lost =
            || Error::new(ErrorKind::SessionExpired, "the session expired before its namespace changes were sent");
        let Some(session) = self.sessions.get(owner) else {
            // Waits for the task that is ending the session, which may be about to take the queue.
            self.session_expired(owner);
            self.delegated.session_over(owner, &lost());
            return Err(lost());
        };
        self.send_mutation(&session, &Caller::ROOT, op, qualifier, Deadline::NEVER).await.map_err(|failed| {
            if failed.error.kind == ErrorKind::SessionExpired {
                self.session_expired(owner);
                self.delegated.session_over(owner, &lost());
            }
            failed.error
        })
    }

    /// Gives up old directories if the local copy is nearly full.
    fn make_room(&self) {
        let given_up = self.delegated.state.write().make_room(&self.files);
        self.cache.kernel_leases.invalidate_soon(given_up);
    }

    /// Returns the delegations of directories that left the copy a while ago, so that other clients need not wait for a
    /// recall.
    fn share_given_up(self: &Arc<Self>) {
        let directories = self.delegated.state.write().ready_to_share(&self.files);
        if let Some(session) = self.sessions.current().filter(|_| !directories.is_empty()) {
            rights::change(self, |table, now| table.return_directories(session.id(), &directories, Cause::Own, now));
        }
    }

    /// Stores and syncs all changes so far in the background, and then confirms the leader's flush request with this
    /// number.
    pub(crate) fn store_all_soon(self: &Arc<Self>, session: SessionId, number: u64) {
        self.quotas.outdate();
        self.delegated.journal.record_flush(number);
        let client = self.clone();
        self.spawn(async move {
            let deadline = Deadline::after(client.options.op_deadline);
            if client.store_all_by(deadline).await
                && let Err(failed) =
                    client.group.call(&MetaRequest::Stored { session, number }, ATTEMPT, deadline).await
            {
                debug!(%session, error = %failed.error, "failed to confirm to the leader that all changes are stored");
            }
        });
    }

    /// Stores the changes made so far, and returns whether it succeeded.
    pub(crate) async fn store_all_by(self: &Arc<Self>, deadline: Deadline) -> bool {
        let last = self.delegated.state.read().last();
        self.store_files(self.writes.dirty_files(), deadline).await && self.sent(last, deadline).await.is_ok()
    }

    /// Reports which of these files are open here. The leader does not know of opens that the client checked against
    /// its copy, and would delete such a file with its last name.
    pub(super) async fn announce_open(&self, session: SessionId, files: &[InodeId], deadline: Deadline) -> Result<()> {
        self.announce_as_open(session, files, deadline, |inode| self.files.is_open(inode)).await
    }

    /// Announces the selected files and claims their tokens. The client must not have reported their last close yet.
    pub(super) async fn announce_as_open(
        &self,
        session: SessionId,
        files: &[InodeId],
        deadline: Deadline,
        is_selected: impl Fn(InodeId) -> bool,
    ) -> Result<()> {
        let _alone = self.open_files.reporting.lock().await;
        let open: Vec<InodeId> = files.iter().copied().filter(|inode| is_selected(*inode)).collect();
        for inodes in open.chunks(OPENS_PAGE_MAX) {
            let request = MetaRequest::Announce { session, inodes: inodes.to_vec(), last: false };
            self.group.call(&request, ATTEMPT, deadline).await?;
        }
        crate::engine::tokens::stream::claim(self, session, &open, deadline).await
    }
}

/// Which part of the queue to send.
enum Wanted {
    /// The changes that no caller waits for and that have been queued long enough.
    Old,
    All,
    /// The changes that a sync waits for. The journal is enough.
    Synced,
    /// The changes that have been queued for `PROMPT`. The journal is enough.
    Prompt,
    /// Enough changes to make room in the queue.
    Front,
}

async fn keep_sending(client: Weak<Client>) {
    let Some((ticks, is_prompt)) = client.upgrade().map(|client| (client.ticks, client.options.sync_on_close)) else {
        return;
    };
    let mut look_at = ticks.next_round(LOOK);
    // The position of the last change at each of the latest checks.
    let mut seen = [0; LOOKS];
    let mut prompt_at: Option<Instant> = None;
    loop {
        let Some(delegated) = client.upgrade().map(|client| client.delegated.clone()) else { return };
        let wanted = tokio::select! {
            biased;
            () = sleep_until(look_at) => Wanted::Old,
            () = delegated.work.notified() => Wanted::All,
            () = delegated.filling_up.notified() => Wanted::Front,
            () = delegated.journal.wanted.notified() => Wanted::Synced,
            () = async { sleep_until(prompt_at.unwrap_or(look_at)).await }, if prompt_at.is_some() => Wanted::Prompt,
            () = delegated.queued.notified(), if is_prompt && prompt_at.is_none() => {
                prompt_at = Some(Instant::now() + PROMPT);
                continue;
            }
        };
        let Some(client) = client.upgrade() else { return };
        let last = delegated.state.write().shorten();
        let up_to = match wanted {
            Wanted::Old => {
                // The queue may have been discarded without a notification. Notify only on a tick, because each waiter
                // at once wakes this task again.
                delegated.progress.notify_waiters();
                look_at = ticks.next_round(LOOK);
                seen.rotate_left(1);
                let due = std::mem::replace(&mut seen[LOOKS - 1], last);
                // Younger changes go along if they fit in the same batch, so a slow writer needs a third of the commits.
                let state = delegated.state.read();
                Some(if due > state.sent() && state.fits_one_batch() { last } else { due })
            }
            // Large batches cost the least per change.
            Wanted::All => Some(last),
            Wanted::Synced | Wanted::Prompt => {
                let is_done = {
                    let mut state = delegated.state.write();
                    if matches!(wanted, Wanted::Prompt) {
                        (prompt_at, state.synced_up_to) = (None, state.synced_up_to.max(state.last_step()));
                    }
                    state.durable() >= state.synced_up_to
                };
                if is_done || journal::write_record(&client, last).await {
                    continue;
                }
                Some(last)
            }
            Wanted::Front => None,
        };
        if let Some(up_to) = up_to {
            // Changes that are made meanwhile wait for the next round.
            while client.send_some(up_to).await && delegated.state.read().sent() < up_to {}
        } else if delegated.state.read().is_filling_up() {
            client.send_some(u64::MAX).await;
            delegated.filling_up.notify_one();
        }
    }
}
