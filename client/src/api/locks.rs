//! File locks. They belong to the session and end with it.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::LOCK_WAIT_MAX_MS;
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange};
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId};
use futures::future::join_all;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use tracing::debug;

use crate::api::dfs::Dfs;
use crate::cluster::leader::ATTEMPT;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::delegated::syncs;
use crate::engine::locks::delegation::{self, decides};
use crate::engine::locks::lock_table::LockTable;
use crate::error::{Error, Result, unexpected_answer};
use crate::rights::delegations::Kind;

/// The result of [`Dfs::await_lock`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Chance {
    /// Try to take the lock now.
    Now,
    /// Try to take the lock now. The client decided this locally, so the caller has no place in the leader's queue.
    Here,
    /// Wait again. The leader keeps the caller's place in the queue for a short time.
    NotYet,
}

impl Dfs {
    /// Returns the session in which to take locks, and opens one if necessary. Locks end with their session, so check
    /// [`Dfs::holds_session`] before relying on one.
    pub async fn lock_session(&self) -> Result<SessionId> {
        self.client.session(self.client.deadline()).await.map(|session| session.id())
    }

    /// Like [`Dfs::lock_session`], in the metadata group of `inode`. A lock below a junction needs this session.
    pub async fn lock_session_for(&self, inode: InodeId) -> Result<SessionId> {
        self.at(inode).await?.lock_session().await
    }

    pub(super) async fn for_lock(&self, session: SessionId, inode: InodeId) -> Result<&Dfs> {
        let dfs = self.at(inode).await?;
        if Arc::ptr_eq(&dfs.client, &self.of_session(session).client) {
            crate::engine::locks::report::introduce(&dfs.client, session);
            return Ok(dfs);
        }
        let text = format!("the file is in metadata group {}, but the lock's session is not", dfs.group_id());
        Err(Error::new(ErrorKind::InvalidArgument, text).with_hint("get the session from `Dfs::lock_session_for`"))
    }

    /// Takes a lock without waiting. Returns `true` if the client granted it locally, under a delegation.
    ///
    /// # Errors
    /// `WouldBlock` if a conflicting lock is held, and `NoLocks` if `session` has ended or holds too many locks.
    pub async fn lock(&self, session: SessionId, inode: InodeId, claim: LockClaim) -> Result<bool> {
        self.take_lock(session, inode, claim, true).await
    }

    async fn take_lock(&self, session: SessionId, inode: InodeId, claim: LockClaim, may_ask: bool) -> Result<bool> {
        let dfs = self.for_lock(session, inode).await?;
        let current = dfs.current(session)?;
        let is_due = |lock_table: &LockTable| delegation::is_due(&dfs.client, inode, lock_table);
        let Some(mut lock_table) = dfs.lock_table_after_return(session, inode, is_due).await? else {
            return dfs.change_locks(&current, inode, Op::Lock { inode, claim, fencing: None }).await.map(|_| false);
        };
        if !may_ask && !decides(&dfs.client, inode, &lock_table) {
            return Err(Error::new(ErrorKind::WouldBlock, format!("other clients wait for a lock on inode {inode}")));
        }
        if !decides(&dfs.client, inode, &lock_table)
            && lock_table.wants_delegation()
            && dfs.client.delegated.is_wanted()
        {
            dfs.client.wait_until_reported(inode).await?;
            lock_table = delegation::ask(&dfs.client, current.clone(), inode, lock_table).await?;
        }
        let is_local = decides(&dfs.client, inode, &lock_table);
        if !is_local {
            let locked = dfs.change_locks(&current, inode, Op::Lock { inode, claim, fencing: None }).await;
            locked.inspect_err(|error| lock_table.doubt_after(error))?;
        } else if !dfs.holds_session(session).await? {
            return Err(lost());
        } else if lock_table.in_the_way(&claim).is_some() {
            return Err(Error::new(ErrorKind::WouldBlock, format!("a conflicting lock is held on inode {inode}")));
        }
        lock_table.locked(claim, is_local, Instant::now());
        if is_local {
            delegation::locked(&dfs.client, inode);
        }
        Ok(is_local)
    }

    /// Releases the locks of `owner` in `range`.
    ///
    /// # Errors
    /// `NoLocks` if `session` has ended.
    pub async fn unlock(&self, session: SessionId, inode: InodeId, owner: LockOwner, range: LockRange) -> Result<()> {
        let dfs = self.for_lock(session, inode).await?;
        let current = dfs.current(session)?;
        let Some(mut lock_table) = dfs.lock_table(session, inode).await? else {
            return dfs.change_locks(&current, inode, Op::Unlock { inode, owner, range }).await.map(drop);
        };
        if !decides(&dfs.client, inode, &lock_table) {
            let unlocked = dfs.change_locks(&current, inode, Op::Unlock { inode, owner, range }).await;
            if unlocked.as_ref().is_err_and(|error| error.kind == ErrorKind::NoLocks) && current.expired.is_cancelled()
            {
                // The leader may have applied the request before the session expired, and would refuse a reclaim.
                lock_table.unlocked(owner, range);
            }
            unlocked.inspect_err(|error| lock_table.doubt_after(error))?;
        } else if !dfs.holds_session(session).await? {
            return Err(lost());
        }
        lock_table.unlocked(owner, range);
        delegation::unlocked(&dfs.client, inode, &lock_table);
        Ok(())
    }

    /// Returns the first lock that conflicts with `claim`, and whether this client holds it.
    pub async fn test_lock(&self, inode: InodeId, claim: LockClaim) -> Result<Option<(LockClaim, bool)>> {
        let dfs = self.at(inode).await?;
        loop {
            let session = dfs.client.session(dfs.client.deadline()).await?;
            // After an expiry the query waits for the replay, which waits for the lock table.
            match session.expired.run_until_cancelled(dfs.test_lock_in(session.id(), inode, claim)).await {
                Some(found) if !session.expired.is_cancelled() => return found,
                _ => {}
            }
        }
    }

    async fn test_lock_in(
        &self,
        own: SessionId,
        inode: InodeId,
        claim: LockClaim,
    ) -> Result<Option<(LockClaim, bool)>> {
        // Hold the lock table until the answer arrives, because a new delegation would hide this client's locks from
        // the leader.
        let lock_table = if self.client.locks.has(inode) { self.lock_table(own, inode).await? } else { None };
        if let Some(lock_table) = &lock_table
            && decides(&self.client, inode, lock_table)
            && self.holds_session(own).await?
        {
            return Ok(lock_table.in_the_way(&claim).map(|claim| (claim, true)));
        }
        let found = self.client.conflicting_lock(inode, claim).await?;
        Ok(found.map(|(session, claim)| (claim, session == own)))
    }

    /// Waits for up to a few seconds until `claim` may succeed. It does not take the lock. If the future is dropped,
    /// the place in the queue expires soon; [`Dfs::stop_waiting`] releases it at once.
    ///
    /// # Errors
    /// `Deadlock` if `detect_deadlock` is set and waiting would close a cycle, and `NoLocks` if `session` has ended.
    pub async fn await_lock(
        &self,
        session: SessionId,
        inode: InodeId,
        claim: LockClaim,
        detect_deadlock: bool,
    ) -> Result<Chance> {
        let dfs = self.for_lock(session, inode).await?;
        dfs.current(session)?;
        if dfs.client.locks.has(inode)
            && let Some(lock_table) = dfs.lock_table(session, inode).await?
        {
            if decides(&dfs.client, inode, &lock_table) && lock_table.in_the_way(&claim).is_none() {
                return Ok(Chance::Here);
            }
            // A caller waits in the leader's queue, where deadlocks are detected.
            if decides(&dfs.client, inode, &lock_table) {
                drop(lock_table);
                delegation::give_back(&dfs.client, inode).await?;
            }
        }
        let (wait_ms, began) = (LOCK_WAIT_MAX_MS, Instant::now());
        let request = MetaRequest::AwaitLock { session, inode, claim, detect_deadlock, wait_ms };
        let attempt = ATTEMPT + Duration::from_millis(wait_ms);
        match dfs.client.group.call(&request, attempt, dfs.client.deadline()).await {
            Ok(MetaReply::Done) => {
                if claim.mode == LockMode::Exclusive
                    && claim.range == LockRange::ALL
                    && let Some(mut lock_table) = dfs.lock_table(session, inode).await?
                    && !decides(&dfs.client, inode, &lock_table)
                {
                    lock_table.woken(began.elapsed());
                }
                Ok(Chance::Now)
            }
            Ok(_) => Err(unexpected_answer("AwaitLock")),
            Err(failed) if failed.error.kind == ErrorKind::WouldBlock => Ok(Chance::NotYet),
            Err(failed) => Err(dfs.lock_error(session, failed.error)),
        }
    }

    /// Tells the leader, in the background, that the caller no longer waits for `claim`.
    pub fn stop_waiting(&self, session: SessionId, inode: InodeId, claim: LockClaim) {
        let client = self.of_session(session).client.clone();
        tokio::spawn(async move {
            let request = MetaRequest::AwaitLock { session, inode, claim, detect_deadlock: false, wait_ms: 0 };
            if let Err(failed) = client.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await {
                debug!(%inode, error = %failed.error, "failed to cancel a lock wait");
            }
        });
    }

    /// Whether `session`, and therefore its locks, is certainly still valid. The client contacts the leader only if the
    /// lease may have expired.
    ///
    /// # Errors
    /// `Timeout` if the lease may have expired and the leader does not answer.
    pub async fn holds_session(&self, session: SessionId) -> Result<bool> {
        let dfs = self.of_session(session);
        let Some(current) = dfs.client.sessions.get(session) else { return Ok(false) };
        if current.lease_lasts() {
            return Ok(true);
        }
        let deadline = dfs.client.deadline();
        while !current.lease_lasts() {
            // The next renewal reports the open files.
            if let Err(error) = dfs.client.sessions.renew(&current).await {
                debug!(%session, %error, "the session expired and its locks are lost");
                dfs.client.session_expired(session);
                return Ok(false);
            }
            if deadline.passed() {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    "timed out while checking whether the session still holds its locks",
                ));
            }
        }
        Ok(true)
    }

    pub(super) fn current(&self, session: SessionId) -> Result<Arc<Session>> {
        self.client.sessions.get(session).ok_or_else(lost)
    }

    /// Locks the file's lock table for this caller. `None` if the client neither gets delegations nor reclaims locks.
    pub(super) async fn lock_table(
        &self,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Option<OwnedMutexGuard<LockTable>>> {
        if !self.client.delegated.is_wanted() && !self.client.losses.is_mount() {
            return Ok(None);
        }
        let lock_table = self.client.locks.of(inode, session);
        let deadline = self.client.deadline();
        let mut lock_table =
            deadline.bound("waiting for another lock operation on the file", lock_table.lock_owned()).await?;
        // Another session may have begun meanwhile, and put its locks in the table.
        self.current(session)?;
        lock_table.enter(session, Instant::now());
        Ok(Some(lock_table))
    }

    /// As `lock_table`, and first returns the file's delegation if `must_return` says so.
    pub(super) async fn lock_table_after_return(
        &self,
        session: SessionId,
        inode: InodeId,
        must_return: impl Fn(&LockTable) -> bool,
    ) -> Result<Option<OwnedMutexGuard<LockTable>>> {
        loop {
            match self.lock_table(session, inode).await? {
                Some(lock_table) if must_return(&lock_table) => drop(lock_table),
                lock_table => return Ok(lock_table),
            }
            delegation::give_back(&self.client, inode).await?;
        }
    }

    pub(super) async fn change_locks(&self, session: &Arc<Session>, inode: InodeId, op: Op) -> Result<OpReply> {
        let change = async {
            self.client.wait_until_reported(inode).await?;
            let changed = self.client.mutate_in(session, &Caller::ROOT, op, self.client.deadline()).await;
            changed.map_err(|failed| self.lock_error(session.id(), failed.error))
        };
        // The caller holds the file's lock table, which a mount reads when it ends.
        self.client.stopped.run_until_cancelled(change).await.unwrap_or_else(|| Err(lost()))
    }

    pub(super) fn lock_error(&self, session: SessionId, error: Error) -> Error {
        if error.kind != ErrorKind::SessionExpired {
            return error;
        }
        self.client.session_expired(session);
        lost()
    }

    /// As [`Dfs::lock`], after [`Dfs::await_lock`] has returned `chance`. After `Chance::Here` it fails with `WouldBlock` if the
    /// delegation has ended since, because the caller would overtake the leader's queue.
    pub async fn lock_in_turn(
        &self,
        session: SessionId,
        inode: InodeId,
        claim: LockClaim,
        chance: Chance,
    ) -> Result<bool> {
        self.take_lock(session, inode, claim, chance != Chance::Here).await
    }

    /// The number of the file's lock delegation, if `session` holds it. No other client has had a lock on the file for as long as the
    /// number stays the same. It is never 0.
    pub fn lock_delegation(&self, session: SessionId, inode: InodeId) -> Option<u64> {
        let rights = &self.of_session(session).client.rights;
        rights.with(|table| table.number(Kind::Locks, inode).filter(|_| table.holds(Kind::Locks, inode, session)))
    }

    /// Makes the changes of names and attributes in all metadata groups durable, with the data of the selected files. Fails only
    /// for a loss during this call, and leaves its report to the next sync too.
    pub async fn sync_changes(&self, is_selected: impl Fn(InodeId) -> bool) -> Result<()> {
        let is_selected = &is_selected;
        self.on_all(|client| async move {
            let (losses, mut files) = (client.delegated.losses(), client.writes.dirty_files());
            files.retain(|file| file.inner.lock().has_unsynced());
            files.retain(|file| is_selected(file.inode));
            let synced: Result<()> =
                join_all(files.iter().map(|file| client.sync_data(file))).await.into_iter().collect();
            syncs::await_queue(client, losses).await.and(synced)
        })
        .await
    }

    /// Waits until a mount has reclaimed or lost the locks of `session`, which has ended.
    pub async fn await_lock_reclaim(&self, session: SessionId) -> Result<()> {
        let client = &self.of_session(session).client;
        client.await_replay(client.deadline()).await
    }
}

fn lost() -> Error {
    Error::new(ErrorKind::NoLocks, "the session expired and its locks were released")
}
