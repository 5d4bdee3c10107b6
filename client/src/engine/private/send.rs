//! Sends the queued changes to the leader, and returns delegations when the leader recalls them.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_proto::internal::Qualifier;
use dfs_proto::limits::{DELEGATED_MAX, OPENS_PAGE_MAX, SEQUENCE_MAX};
use dfs_proto::msg::meta::{MetaRequest, Op, OpReply};
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId};
use dfs_rpc::Moment;
use tokio::time::Instant;
use tracing::{debug, error, warn};

use crate::boxed::Boxed;
use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::private::state::{REPLACED_KEPT, Recalled};
use crate::engine::private::{Busy, journal, syncs};
use crate::rights::delegations::Kind;

use crate::engine::private::turns::LENGTH_MAX;
use crate::error::{Error, Result};
use crate::turn::TURN_POLL;

/// What nobody waits for is sent when it was there at so many looks, with this time between them. What is removed again
/// until then need not be sent at all.
const LOOKS: usize = 2;
const LOOK: Duration = Duration::from_millis(500);

/// Pause before what was refused or not answered is tried again.
pub(super) const PAUSE: Duration = Duration::from_millis(300);

impl Client {
    /// Waits until the namenode has answered everything up to this position, or nothing more will be sent.
    pub(super) async fn sent(self: &Arc<Self>, position: u64, mut deadline: Deadline) -> Result<()> {
        loop {
            let progress = self.private.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            if self.private.state.read().sent() >= position {
                return Ok(());
            }
            self.await_sender(&mut deadline, progress).await?;
        }
    }

    /// Wakes the sending task and waits for its progress. Names wait behind the bytes of closed files, so the deadline starts
    /// again while datanodes acknowledge uploads: a slow link is not a failure.
    pub(super) async fn await_sender(&self, deadline: &mut Deadline, progress: impl Future<Output = ()>) -> Result<()> {
        self.private.work.notify_one();
        self.await_progress(deadline, progress).await
    }

    pub(super) async fn await_progress(
        &self,
        deadline: &mut Deadline,
        progress: impl Future<Output = ()>,
    ) -> Result<()> {
        let uploads = self.writes.uploads_acked();
        let waited = deadline.bound("sending namespace changes to the leader", progress).await;
        if self.writes.uploads_acked() == uploads {
            return waited;
        }
        *deadline = deadline.renewed();
        Ok(())
    }

    /// Starts the task that sends. Must be called within a tokio runtime.
    pub(crate) fn start_sending_names(self: &Arc<Self>) {
        let (client, stopped) = (Arc::downgrade(self), self.stopped.clone());
        tokio::spawn(async move { stopped.run_until_cancelled(keep_sending(client)).await });
    }

    /// Sends the next changes up to this position, as many as go at once. `false` if there was none.
    async fn send_some(self: &Arc<Self>, up_to: u64) -> bool {
        self.withdraw_lost_renames();
        self.release_replaced();
        self.make_room();
        self.share_given_up();
        syncs::fail_untruncated(self);
        if journal::send_records(self, up_to).await {
            return true;
        }
        let ((steps, sending), owner, has_private) = {
            let state = self.private.state.read();
            (state.next(up_to), state.owner(), state.has_private())
        };
        if let Some(session) = self.sessions.current().filter(|_| has_private) {
            // Without the stream nobody can ask for a directory.
            self.watch.life(session.id());
        }
        let Some(owner) = owner.filter(|_| !steps.is_empty() || self.has_closes(sending)) else { return false };
        let count = steps.len();
        match self.send_sequence(owner, steps, sending).await {
            Ok(()) => {}
            Err(failed) if failed.kind == ErrorKind::SessionExpired => {}
            // Refused as a whole by a namenode that may take it later: one without room, say.
            Err(failed) if failed.kind == ErrorKind::NoSpace || failed.kind.retryable() => {
                debug!(error = %failed, "failed to send namespace changes");
                tokio::time::sleep(PAUSE).await;
            }
            Err(failed) => {
                error!(error = %failed, count, "namespace changes were lost because the leader rejected them");
                self.private.state.write().refused(sending, &failed);
            }
        }
        self.private.progress.notify_waiters();
        // Bytes of files that the namenode knows only now.
        self.commit_soon();
        true
    }

    /// Lets go, in the background, of files that were replaced a while ago and that nobody has opened since.
    fn release_replaced(self: &Arc<Self>) {
        loop {
            let replaced = self.private.state.write().take_replaced();
            if replaced.is_empty() {
                return;
            }
            tokio::spawn(self.clone().release_boxed(replaced));
        }
    }

    /// Waits until the files that were replaced so far use no quota. Returns whether there were any.
    pub(crate) async fn await_replaced(self: &Arc<Self>) -> Result<bool> {
        if self.private.replaced().is_empty() {
            return Ok(false);
        }
        tokio::time::sleep(REPLACED_KEPT).await;
        loop {
            let replaced = self.private.state.write().take_replaced();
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
        Box::pin(async move { self.release_all(inodes).await })
    }

    async fn release_all(self: &Arc<Self>, inodes: Vec<InodeId>) {
        let (open, closed): (Vec<_>, Vec<_>) = inodes.into_iter().partition(|inode| self.files.is_open(*inode));
        for inode in open {
            self.lost_its_name(inode).await;
        }
        if closed.is_empty() {
            return;
        }
        if let Err(error) = self.mutate(&Caller::ROOT, Op::Release { inodes: closed.clone() }).await {
            // The end of the session releases them.
            debug!(%error, "failed to release replaced files");
        }
        for inode in closed {
            // Somebody may have opened it until it was released.
            if self.files.is_open(inode) {
                self.lost_its_name(inode).await;
            } else if let Some(file) = self.files.get(inode) {
                self.discard_removed(&file);
            }
        }
    }

    /// Has the namenode do something for the private directories of a session, however long that takes. They are gone if
    /// the session is.
    pub(super) async fn mutate_for_private(
        self: &Arc<Self>,
        owner: SessionId,
        op: Op,
        qualifier: Option<&Qualifier>,
    ) -> Result<OpReply> {
        let lost =
            || Error::new(ErrorKind::SessionExpired, "the session expired before its namespace changes were sent");
        let Some(session) = self.sessions.current().filter(|current| current.id() == owner) else {
            // Waits for the task that is ending the session, which may be about to take the queue.
            self.session_expired(owner);
            self.private.session_over(owner, &lost());
            return Err(lost());
        };
        self.send_mutation(&session, &Caller::ROOT, op, qualifier, Deadline::NEVER).await.map_err(|failed| {
            if failed.error.kind == ErrorKind::SessionExpired {
                self.session_expired(owner);
                self.private.session_over(owner, &lost());
            }
            failed.error
        })
    }

    /// Gives up old directories if new ones would soon find no room.
    fn make_room(&self) {
        let given_up = self.private.state.write().make_room(&self.files);
        self.watch.lent.take_back_soon(given_up);
    }

    /// Shares what was given up a while ago, so that nobody has to wait for it later.
    fn share_given_up(self: &Arc<Self>) {
        let directories = self.private.state.write().ready_to_share(&self.files);
        if let Some(session) = self.sessions.current().filter(|_| !directories.is_empty()) {
            self.share_directories(session.id(), directories);
        }
    }

    /// Another client wants to see these directories and files, or locks on them.
    pub(crate) fn share_recalled(self: &Arc<Self>, session: SessionId, inodes: Vec<InodeId>) {
        let is_in_turn = |client: &Client, inode| client.private.state.read().is_in_turn(inode, Moment::now());
        let Some(directory) = inodes.iter().copied().find(|inode| is_in_turn(self, *inode)) else {
            return self.return_recalled(session, inodes);
        };
        // Its files go with it, and the leader repeats the recall of anything else.
        let (client, end) = (self.clone(), Instant::now() + LENGTH_MAX);
        tokio::spawn(async move {
            while Instant::now() < end && is_in_turn(&client, directory) {
                tokio::time::sleep(TURN_POLL).await;
            }
            client.return_recalled(session, vec![directory]);
        });
    }

    fn return_recalled(self: &Arc<Self>, session: SessionId, mut inodes: Vec<InodeId>) {
        self.recall_created(&mut inodes);
        let delegated = self.private.state.write().recalled_by_leader(&inodes, Moment::now());
        inodes.retain(|inode| {
            delegated.contains(inode) || !self.locks.has(*inode) && !self.rights.has(Kind::Size, *inode)
        });
        self.share_directories(session, inodes);
    }

    /// Stores and syncs, in the background, everything that was done so far, and tells the leader, who has asked for it under this
    /// number.
    pub(crate) fn store_all_soon(self: &Arc<Self>, session: SessionId, number: u64) {
        self.quotas.outdate();
        self.private.journal.note_flush(number);
        let (client, stopped) = (self.clone(), self.stopped.clone());
        let store = async move {
            let deadline = Deadline::after(client.options.op_deadline);
            let last = client.private.state.read().last();
            if !client.store_files(client.writes.dirty_files(), deadline).await {
                return;
            }
            let told = async {
                client.sent(last, deadline).await?;
                client.group.call(&MetaRequest::Stored { session, number }, ATTEMPT, deadline).await?;
                Ok::<_, Error>(())
            };
            if let Err(error) = told.await {
                debug!(%session, %error, "failed to confirm to the leader that all changes are stored");
            }
        };
        tokio::spawn(async move { stopped.run_until_cancelled(store).await });
    }

    /// Shares directories, with everything that was done in and below them. Does so in the background, and for each
    /// directory once at a time.
    pub(crate) fn share_directories(self: &Arc<Self>, session: SessionId, mut inodes: Vec<InodeId>) {
        {
            let mut sharing = self.private.sharing.lock();
            inodes.retain(|inode| sharing.insert(*inode));
        }
        if inodes.is_empty() {
            return;
        }
        let (client, stopped) = (self.clone(), self.stopped.clone());
        tokio::spawn(async move {
            let recalled = {
                let mut state = client.private.state.write();
                state.recall(&inodes, &client.files).map(|recalled| {
                    let returned = state.occupy_all([&recalled.directories[..], &recalled.delegated].concat());
                    (recalled, returned)
                })
            };
            match recalled {
                Ok((recalled, returned)) => {
                    // Also those below, which another client may access meanwhile.
                    inodes.extend(&returned);
                    // This return could end a new delegation of the same inodes.
                    let _busy = Busy { private: client.private.clone(), inodes: returned };
                    client.private.sharing.lock().extend(&inodes);
                    let shared = stopped.run_until_cancelled(client.share_now(session, recalled)).await;
                    if let Some(Err(error)) = shared {
                        warn!(%session, %error, "failed to return directory delegations");
                    }
                }
                Err(fault) => warn!(%session, %fault, "failed to return directory delegations"),
            }
            let mut sharing = client.private.sharing.lock();
            for inode in &inodes {
                sharing.remove(inode);
            }
        });
    }

    async fn share_now(self: &Arc<Self>, session: SessionId, recalled: Recalled) -> Result<()> {
        debug!(%session, directories = recalled.directories.len(), "returning directory delegations");
        // The namenodes can catch up while the kernel is waited for.
        self.private.tell_soon();
        // Changes by others are not told of before this session has asked again.
        if recalled.files.is_none() {
            self.watch.lent.take_all_back().await;
        }
        let files = recalled.files.as_deref().unwrap_or_default();
        self.watch.lent.take_back_with_names(&[&recalled.directories[..], files].concat()).await;
        // Until it is done, or the session is over: what was taken out of the copy is not found there again.
        loop {
            let Some(current) = self.sessions.current().filter(|current| current.id() == session) else {
                return Ok(());
            };
            let shared = async {
                self.sent(recalled.last, Deadline::NEVER).await?;
                self.make_known(session, recalled.files.as_deref()).await?;
                self.private.state.write().settled(&recalled.directories);
                for files in recalled.delegated.chunks(DELEGATED_MAX) {
                    self.mutate_in(&current, &Caller::ROOT, Op::Return { inodes: files.to_vec() }, Deadline::NEVER)
                        .await?;
                }
                // `Share` would also end the journal of a file, or the delegation of one that was granted again.
                let returned: HashSet<_> = recalled.delegated.iter().copied().collect();
                let mut directories = recalled.directories.clone();
                directories.retain(|inode| {
                    !returned.contains(inode) && !self.rights.has(Kind::Size, *inode) && !self.private.holds(*inode)
                });
                if recalled.files.is_none() {
                    // An unknown inode may be a file of a grant whose reply was lost.
                    for inodes in directories.chunks(DELEGATED_MAX) {
                        let op = Op::Return { inodes: inodes.to_vec() };
                        self.mutate_in(&current, &Caller::ROOT, op, Deadline::NEVER).await?;
                    }
                }
                for directories in directories.chunks(SEQUENCE_MAX) {
                    let op = Op::Share { inodes: directories.to_vec() };
                    self.mutate_in(&current, &Caller::ROOT, op, Deadline::NEVER).await?;
                }
                Ok::<_, Error>(())
            };
            match shared.await {
                Ok(()) => return Ok(()),
                Err(error) if error.kind == ErrorKind::SessionExpired => return Ok(()),
                Err(error) => debug!(%error, "failed to return directory delegations; will retry"),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Tells the leader which of these are open here. Where the copy said who may open them it has not heard of it, and
    /// would let them go with their last name.
    pub(super) async fn announce_open(&self, session: SessionId, files: &[InodeId], deadline: Deadline) -> Result<()> {
        let _alone = self.holding.telling.lock().await;
        let open: Vec<InodeId> = files.iter().copied().filter(|inode| self.files.is_open(*inode)).collect();
        for inodes in open.chunks(OPENS_PAGE_MAX) {
            let request = MetaRequest::Announce { session, inodes: inodes.to_vec(), last: false };
            self.group.call(&request, ATTEMPT, deadline).await?;
        }
        crate::engine::tokens::stream::claim(self, session, &open, deadline).await
    }

    /// What others will find in these files, or in any, and that they are open here.
    async fn make_known(self: &Arc<Self>, session: SessionId, files: Option<&[InodeId]>) -> Result<()> {
        match files {
            Some(files) => self.announce_open(session, files, Deadline::after(ATTEMPT)).await?,
            None => self.announce_open(session, &self.files.open_inodes(), Deadline::after(ATTEMPT)).await?,
        }
        // Others wait for this, who need not be as patient as programs on a `hard` mount.
        let deadline = Deadline::after(self.options.op_deadline);
        match files {
            Some(files) => self.store_all_of(files, deadline).await,
            None => {
                let dirty: Vec<_> = self.writes.dirty_files().iter().map(|file| file.inode).collect();
                self.store_all_of(&dirty, deadline).await
            }
        }
    }
}

/// Of what is in the queue.
enum Wanted {
    /// What nobody waits for, and has been there for long enough.
    Old,
    All,
    /// What a sync waits for. The journal is enough.
    Synced,
    /// As much as makes room.
    Front,
}

async fn keep_sending(client: Weak<Client>) {
    let mut look_at = Instant::now() + LOOK;
    // The last change at each of the last looks.
    let mut seen = [0; LOOKS];
    loop {
        let Some(private) = client.upgrade().map(|client| client.private.clone()) else { return };
        let wanted = tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(look_at) => Wanted::Old,
                    () = private.work.notified() => Wanted::All,
                    () = private.filling_up.notified() => Wanted::Front,
        () = private.journal.wanted.notified() => Wanted::Synced,
                };
        let Some(client) = client.upgrade() else { return };
        let last = private.state.write().shorten();
        let up_to = match wanted {
            Wanted::Old => {
                // The queue may have been given up, and nobody told. Not oftener: whoever waits asks again at once.
                private.progress.notify_waiters();
                look_at = Instant::now() + LOOK;
                seen.rotate_left(1);
                let due = std::mem::replace(&mut seen[LOOKS - 1], last);
                // Younger changes go along if they fit in the same batch, so a slow writer needs a third of the commits.
                let state = private.state.read();
                Some(if due > state.sent() && state.fits_one_batch() { last } else { due })
            }
            // Changes cost the least when many go together.
            Wanted::All => Some(last),
            Wanted::Synced => {
                let is_done = {
                    let state = private.state.read();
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
            // What is done meanwhile waits for the next time.
            while client.send_some(up_to).await && private.state.read().sent() < up_to {}
        } else if private.state.read().is_filling_up() {
            client.send_some(u64::MAX).await;
            private.filling_up.notify_one();
        }
    }
}
