//! `flock` and `fcntl` locks.
//!
//! The cluster stores the locks. This module records which owners may hold some, so that it can release them when their
//! descriptors close, and can stop a program whose lock was lost with its session. For a file that was never locked
//! through this mount, the only cost is reading one counter.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dfs_client::Chance;
use dfs_client::api::clients::Locker;
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

use super::Fs;
use super::admission::{Gate, Pass};
use super::caller::{Requester, runs_outside};
use super::errno::Errno;
use super::file::OpenFile;
use super::handles::HandleId;
use super::lost_locks::Fence;
use crate::ledger::{Entry, Ledger, Record};

/// The most requests that wait for locks at one time. Each blocks a thread of a program.
const WAITING_MAX: usize = 4096;

/// A signal ends a wait only after this time, so that frequent signals do not keep a program from getting a free lock.
const UNINTERRUPTED: Duration = Duration::from_millis(100);

/// The number of striped mutexes that serialize the changes of a file's locks. Files that share one only wait a little
/// longer.
const GATES: usize = 256;

/// A lock request from the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockRequest {
    pub owner: LockOwner,
    pub range: LockRange,
    /// `None` means unlock.
    pub mode: Option<LockMode>,
    pub process: u32,
}

impl LockRequest {
    fn claim(self, mode: LockMode) -> LockClaim {
        LockClaim { owner: self.owner, range: self.range, mode, process: self.process }
    }
}

pub struct Locks {
    /// By inode. An owner is recorded before it requests its first lock.
    owners: Mutex<HashMap<InodeId, HashMap<LockOwner, Owner>>>,
    /// Inodes in `owners`.
    locked: AtomicUsize,
    /// Serializes the changes of an inode's locks, so that an owner's record and its lock are added and removed
    /// together.
    gates: Vec<tokio::sync::Mutex<()>>,
    /// The inodes with closed handles whose locks are still being released.
    ending: Mutex<HashMap<InodeId, usize>>,
    ended: Notify,
    waiting: Semaphore,
    /// The requests for locks that are in progress.
    asking: Mutex<Vec<Locker>>,
    /// Lock order: `owners`, then this.
    pub(super) fence: Fence,
    ledger: Arc<Ledger>,
}

/// An owner that may hold locks on an inode.
#[derive(Clone)]
struct Owner {
    session: SessionId,
    /// The handles through which it took its locks.
    handles: BTreeMap<u64, Option<Arc<Entry>>>,
    /// It has got a lock, or may have got one.
    holds: bool,
    /// The last process that asked for a lock. It may end before the lock does.
    locker: Option<Locker>,
    /// Its locks have outlasted a session.
    is_reclaimed: bool,
}

/// Keeps a request in `Locks::asking`, and then records it with its owner.
struct Asking<'a>(&'a Locks, Locker);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let Asking(locks, locker) = *self;
        if let Some(noted) = locks.owners.lock().get_mut(&locker.inode).and_then(|all| all.get_mut(&locker.owner)) {
            noted.locker = Some(locker);
        }
        let mut asking = locks.asking.lock();
        if let Some(at) = asking.iter().rposition(|other| *other == locker) {
            asking.swap_remove(at);
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct SavedOwner {
    inode: InodeId,
    owner: LockOwner,
    session: SessionId,
    handles: Vec<HandleId>,
    holds: bool,
    #[serde(default)]
    is_fenced: bool,
}

/// Marks the closing of a handle with locks. Until it is dropped, lock requests on the inode wait.
pub struct Ending {
    fs: Arc<Fs>,
    inode: InodeId,
}

impl Locks {
    pub fn new(ledger: Arc<Ledger>) -> Locks {
        Locks {
            owners: Mutex::default(),
            locked: AtomicUsize::new(0),
            gates: (0..GATES).map(|_| tokio::sync::Mutex::new(())).collect(),
            ending: Mutex::default(),
            ended: Notify::new(),
            waiting: Semaphore::new(WAITING_MAX),
            asking: Mutex::default(),
            fence: Fence::default(),
            ledger,
        }
    }

    pub(super) fn save(&self) -> Vec<SavedOwner> {
        let mut saved = Vec::new();
        for (&inode, owners) in self.owners.lock().iter() {
            for (&owner, noted) in owners {
                let handles = noted.handles.keys().copied().map(HandleId).collect();
                let (Owner { session, holds, .. }, is_fenced) = (noted, self.fence.is_raised_for(inode, owner));
                saved.push(SavedOwner { inode, owner, session: *session, handles, holds: *holds, is_fenced });
            }
        }
        saved
    }

    pub(super) fn restore(&self, saved: Vec<SavedOwner>) {
        for SavedOwner { inode, owner, session, handles, holds, is_fenced } in saved {
            handles.into_iter().for_each(|handle| self.note(inode, owner, handle, session));
            if holds {
                self.held(inode, owner);
            }
            if is_fenced {
                self.fence.raise(inode, owner);
            }
        }
    }

    /// As `LockOwners::transfer`. An owner that has lost its locks keeps the expired session, and fences the mount.
    pub(super) fn transfer(&self, from: SessionId, heir: Option<SessionId>, lost: &[InodeId]) -> bool {
        let mut has_lost = false;
        for (&inode, owners) in self.owners.lock().iter_mut() {
            for (&owner, noted) in owners.iter_mut().filter(|(_, noted)| noted.session == from) {
                match heir.filter(|_| !noted.holds || !lost.contains(&inode)) {
                    Some(heir) => {
                        (noted.session, noted.is_reclaimed) = (heir, noted.holds);
                        for (handle, entry) in &mut noted.handles {
                            *entry = self.record(HandleId(*handle), inode, owner, heir);
                        }
                    }
                    None => {
                        has_lost = true;
                        let process = noted.locker.map(|locker| locker.process);
                        tracing::error!(%inode, process, "a program has lost its lock; the mount refuses every change until that program unlocks or ends");
                        self.fence.raise(inode, owner);
                    }
                }
            }
        }
        has_lost
    }

    /// Fences the mount for the holders of locks on these files, and returns whether there are any.
    pub(super) fn fence_holders(&self, files: &[InodeId]) -> bool {
        let (owners, mut has_holders) = (self.owners.lock(), false);
        for inode in files {
            for (owner, noted) in owners.get(inode).into_iter().flatten().filter(|(_, noted)| noted.holds) {
                has_holders = true;
                let process = noted.locker.map(|locker| locker.process);
                tracing::error!(%inode, process, "a locked file has lost data; the mount refuses every change until that program unlocks or ends");
                self.fence.raise(*inode, *owner);
            }
        }
        has_holders
    }

    pub(super) fn are_reclaimed(&self, inode: InodeId) -> bool {
        !self.none() && self.owners.lock().get(&inode).is_some_and(|all| all.values().any(|noted| noted.is_reclaimed))
    }

    fn record(&self, handle: HandleId, inode: InodeId, owner: LockOwner, session: SessionId) -> Option<Arc<Entry>> {
        self.ledger.add(Record::Lock(handle, inode, owner, session)).map(Arc::new)
    }

    fn ask(&self, who: Requester, inode: InodeId, request: LockRequest) -> Asking<'_> {
        let locker = Locker { inode, owner: request.owner, process: request.process, uid: who.uid };
        self.asking.lock().push(locker);
        Asking(self, locker)
    }

    pub(super) fn none(&self) -> bool {
        self.locked.load(Ordering::Acquire) == 0
    }

    fn gate(&self, inode: InodeId) -> &tokio::sync::Mutex<()> {
        &self.gates[(inode.0 % GATES as u64) as usize]
    }

    fn owner(&self, inode: InodeId, owner: LockOwner) -> Option<Owner> {
        if self.none() {
            return None;
        }
        self.owners.lock().get(&inode)?.get(&owner).cloned()
    }

    pub(super) fn note(&self, inode: InodeId, owner: LockOwner, handle: HandleId, session: SessionId) {
        let mut owners = self.owners.lock();
        let of_inode = owners.entry(inode).or_default();
        let new = Owner { session, handles: BTreeMap::new(), holds: false, locker: None, is_reclaimed: false };
        let noted = of_inode.entry(owner).or_insert(new);
        let session = noted.session;
        noted.handles.entry(handle.0).or_insert_with(|| self.record(handle, inode, owner, session));
        self.locked.store(owners.len(), Ordering::Release);
    }

    pub(super) fn held(&self, inode: InodeId, owner: LockOwner) {
        if let Some(noted) = self.owners.lock().get_mut(&inode).and_then(|owners| owners.get_mut(&owner)) {
            noted.holds = true;
        }
    }

    fn forget(&self, inode: InodeId, owner: LockOwner) {
        let mut owners = self.owners.lock();
        self.fence.lift(inode, owner);
        if let Some(of_inode) = owners.get_mut(&inode) {
            of_inode.remove(&owner);
            if of_inode.is_empty() {
                owners.remove(&inode);
            }
        }
        self.locked.store(owners.len(), Ordering::Release);
    }

    /// Owners whose locks came through a handle.
    fn through(&self, inode: InodeId, handle: HandleId) -> Vec<LockOwner> {
        if self.none() {
            return Vec::new();
        }
        let owners = self.owners.lock();
        let of_inode = owners.get(&inode).into_iter().flatten();
        of_inode.filter(|(_, noted)| noted.handles.contains_key(&handle.0)).map(|(owner, _)| *owner).collect()
    }

    /// Waits until no closed handle of the inode is still releasing its locks. A program whose `close` has returned may
    /// take the same lock again at once.
    async fn wait_for_ends(&self, inode: InodeId) {
        loop {
            let ended = self.ended.notified();
            if !self.ending.lock().contains_key(&inode) {
                return;
            }
            ended.await;
        }
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        let mut ending = self.fs.locks.ending.lock();
        if let Some(count) = ending.get_mut(&self.inode) {
            *count -= 1;
            if *count == 0 {
                ending.remove(&self.inode);
            }
        }
        drop(ending);
        self.fs.locks.ended.notify_waiters();
    }
}

impl Fs {
    /// The processes that hold locks or wait for them.
    pub(crate) fn lockers(&self) -> Vec<Locker> {
        let mut lockers = self.locks.asking.lock().clone();
        lockers.extend(self.locks.owners.lock().values().flat_map(HashMap::values).filter_map(|noted| noted.locker));
        lockers
    }

    /// Finds a lock that conflicts with the request. Only `fcntl` has this query. A lock of another mount has no
    /// process ID here.
    pub async fn test_lock(&self, handle: HandleId, request: LockRequest) -> Result<Option<LockClaim>, Errno> {
        let inode = self.handles.file(handle)?.client_file().inode();
        let Some(mode) = request.mode else { return Err(Errno::INVALID) };
        let found = self.dfs.test_lock(inode, request.claim(mode)).await?;
        Ok(found.map(|(claim, own)| LockClaim { process: if own { claim.process } else { 0 }, ..claim }))
    }

    /// Locks or unlocks, and does not wait.
    pub async fn set_lock(&self, who: Requester, handle: HandleId, request: LockRequest) -> Result<(), Errno> {
        if let Some(broken) = self.handles.broken(handle).filter(|_| request.mode.is_none()) {
            self.unlock(broken.inode, request.owner, request.range).await?;
        }
        let open = self.handles.file(handle)?;
        let inode = open.client_file().inode();
        self.locks.wait_for_ends(inode).await;
        let Some(mode) = request.mode else { return self.unlock(inode, request.owner, request.range).await };
        let claim = request.claim(mode);
        let _asking = self.locks.ask(who, inode, request);
        let database = self.database_to_join(inode, request.range);
        if let Some(database) = &database {
            self.require_only_mount(inode, claim, database).await?;
        }
        self.take(handle, &open, claim, Chance::Now).await?;
        if let Some(database) = &database
            && let Err(error) = Box::pin(self.join_database(who, inode, claim, database)).await
        {
            self.unlock(inode, claim.owner, claim.range).await?;
            return Err(error);
        }
        Ok(())
    }

    /// Waits for a lock in the leader's queue, and takes it. Fails with EINTR if the kernel interrupts the request.
    /// The caller keeps `pass` until it has answered. A waiter in the queue has none, so it does not hold up a hand-over.
    pub async fn wait_for_lock<'a>(
        &'a self,
        who: Requester,
        handle: HandleId,
        request: LockRequest,
        interrupt: &CancellationToken,
        pass: &mut Option<Pass<'a>>,
    ) -> Result<(), Errno> {
        *pass = Some(self.admission.pass_in_time(Gate::Locks).await?);
        let Some(mode) = request.mode else { return self.set_lock(who, handle, request).await };
        // The semaphore is never closed.
        let _place = self.locks.waiting.try_acquire().map_err(|_| Errno::NO_LOCKS)?;
        let open = self.handles.file(handle)?;
        let inode = open.client_file().inode();
        self.locks.wait_for_ends(inode).await;
        let (claim, mut session) = (request.claim(mode), self.lock_session(inode, request.owner).await?);
        let _asking = self.locks.ask(who, inode, request);
        let is_flock = claim.owner.space == LockSpace::Whole;
        if is_flock && self.locks.owner(inode, claim.owner).is_some() {
            // As flock(2) specifies, a conversion first releases the old lock if the new one is not available at once.
            match self.take(handle, &open, claim, Chance::Now).await {
                Err(Errno::WOULD_BLOCK) => self.unlock(inode, claim.owner, claim.range).await?,
                done => return done.map(drop),
            }
        }
        let interrupted = async {
            tokio::time::sleep(UNINTERRUPTED).await;
            interrupt.cancelled().await;
        };
        tokio::pin!(interrupted);
        let mut queued = false;
        loop {
            *pass = None;
            let chance = tokio::select! {
                // Only `fcntl` reports deadlocks.
                chance = self.dfs.await_lock(session, inode, claim, !is_flock) => chance,
                () = &mut interrupted => {
                    self.dfs.stop_waiting(session, inode, claim);
                    return Err(Errno::INTERRUPTED);
                }
            };
            let chance = match chance {
                Err(error) if error.kind == ErrorKind::NoLocks && !self.dfs.holds_session(session).await? => {
                    session = self.lock_session(inode, claim.owner).await?;
                    continue;
                }
                chance => chance?,
            };
            queued |= chance != Chance::Here;
            if chance == Chance::NotYet {
                continue;
            }
            *pass = Some(self.admission.pass(Gate::Locks).await);
            let is_local = match self.take(handle, &open, claim, chance).await {
                Err(Errno::WOULD_BLOCK) => continue,
                taken => taken?,
            };
            if queued && is_local {
                // The cluster does not know that the wait is over.
                self.dfs.stop_waiting(session, inode, claim);
            }
            return Ok(());
        }
    }

    /// The session in which the owner takes its locks. Fails with ENOLCK if the owner has lost locks on the file, or if
    /// another program on this mount may not have noticed that it lost one in a crash.
    async fn lock_session(&self, inode: InodeId, owner: LockOwner) -> Result<SessionId, Errno> {
        if self.handles.has_lost_lock(inode) {
            return Err(Errno::NO_LOCKS);
        }
        match self.valid_session(inode, owner).await? {
            Some(session) => Ok(session),
            None => Ok(self.dfs.lock_session_for(inode).await?),
        }
    }

    /// The session that has the owner's locks, if it has any. After an expiry this waits until the client has reclaimed
    /// them, and fails with ENOLCK if they are lost.
    async fn valid_session(&self, inode: InodeId, owner: LockOwner) -> Result<Option<SessionId>, Errno> {
        let mut expired = None;
        while let Some(Owner { session, .. }) = self.locks.owner(inode, owner) {
            if self.dfs.holds_session(session).await? {
                return Ok(Some(session));
            }
            if expired.replace(session) == Some(session) {
                return Err(Errno::NO_LOCKS);
            }
            self.dfs.await_lock_reclaim(session).await?;
        }
        Ok(None)
    }

    /// Takes the lock, and returns whether it was granted locally, without asking the cluster.
    async fn take(&self, handle: HandleId, open: &OpenFile, claim: LockClaim, chance: Chance) -> Result<bool, Errno> {
        loop {
            let session = self.lock_session(open.client_file().inode(), claim.owner).await?;
            match self.take_in(handle, open, session, claim, chance).await {
                Err(Errno::NO_LOCKS) if !self.dfs.holds_session(session).await? => {}
                taken => return taken,
            }
        }
    }

    async fn take_in(
        &self,
        handle: HandleId,
        open: &OpenFile,
        session: SessionId,
        claim: LockClaim,
        chance: Chance,
    ) -> Result<bool, Errno> {
        let inode = open.client_file().inode();
        if claim.mode == LockMode::Shared {
            // This may downgrade an exclusive lock of the same owner.
            self.store_for_next(inode, claim.owner).await?;
        }
        let _alone = self.locks.gate(inode).lock().await;
        // Record the owner before sending the request, which may succeed even if no reply arrives.
        self.locks.note(inode, claim.owner, handle, session);
        let outcome = self.dfs.lock_in_turn(session, inode, claim, chance).await;
        if let Err(error) = &outcome {
            let refused = !matches!(error.kind, ErrorKind::Timeout | ErrorKind::Unavailable);
            if refused && self.locks.owner(inode, claim.owner).is_some_and(|noted| !noted.holds) {
                self.locks.forget(inode, claim.owner);
            } else if !refused {
                self.locks.held(inode, claim.owner);
            }
        }
        let given_here = outcome?;
        self.locks.held(inode, claim.owner);
        drop(_alone);
        self.see_what_others_wrote(open, session).await;
        Ok(given_here)
    }

    /// Drops stale cached data, so that the new holder of a lock reads what earlier holders have written.
    async fn see_what_others_wrote(&self, open: &OpenFile, session: SessionId) {
        let inode = open.client_file().inode();
        // The reply tells the client of a newer version. If this request fails, the next read asks again.
        if let Err(error) = self.dfs.getattr(&Caller::ROOT, inode).await {
            tracing::debug!(%inode, %error, "cannot refresh attributes after taking a lock");
        }
        if open.saw_foreign_change() {
            self.drop_pages(inode).await;
        }
        self.raise_size(inode).await;
        // The lock may protect any other file. Under one delegation, only the first lock can follow that of another mount.
        let delegation = self.dfs.lock_delegation(session, inode);
        if delegation != Some(open.sizes_refreshed_under.load(Ordering::Acquire)) {
            Box::pin(self.refresh_other_sizes(inode)).await;
            open.sizes_refreshed_under.store(delegation.unwrap_or(0), Ordering::Release);
        }
    }

    /// Must precede every release of a lock, or of a part of what it excludes. That holds under a delegation too, which passes
    /// to another mount without a recall if the session expires. It leaves out the open files that only other running
    /// processes have written, so that an unrelated stream does not delay each unlock.
    async fn store_for_next(&self, inode: InodeId, owner: LockOwner) -> Result<(), Errno> {
        let Some(Owner { locker, .. }) = self.locks.owner(inode, owner) else { return Ok(()) };
        let is_unrelated = |file| {
            let (threads, is_other) = (self.open_inodes.writing_threads(file), |thread: &u32| {
                locker.is_some_and(|locker| runs_outside(*thread, locker.process))
            });
            file != inode && !threads.is_empty() && threads.iter().all(is_other)
        };
        // Only one mount at a time uses the index of an SQLite database, and SQLite decides which commits to sync.
        let is_local = self.known.database(inode).is_some();
        Ok(Box::pin(self.dfs.sync_changes(|file| !is_local && !is_unrelated(file))).await?)
    }

    /// The last close of an open file releases its `flock` and open file description locks, but the kernel sends that release
    /// only after the call has returned. The mount cannot tell which close is the last, so each one waits as an unlock does.
    pub(super) async fn store_for_release(&self, handle: HandleId, inode: InodeId) -> Result<(), Errno> {
        for owner in self.locks.through(inode, handle) {
            self.store_for_next(inode, owner).await?;
        }
        Ok(())
    }

    async fn unlock(&self, inode: InodeId, owner: LockOwner, range: LockRange) -> Result<(), Errno> {
        let stored = self.store_for_next(inode, owner).await;
        // After a timeout the changes are still pending, so the lock must stay. After a loss it protects nothing more.
        if stored == Err(Errno::TIMED_OUT) {
            return stored;
        }
        self.give_back(inode, owner, range).await.and(stored)
    }

    /// Releases an owner's locks. It costs nothing if the owner never had any. If they were lost earlier, it fails once
    /// with ENOLCK.
    async fn give_back(&self, inode: InodeId, owner: LockOwner, range: LockRange) -> Result<(), Errno> {
        let _alone = self.locks.gate(inode).lock().await;
        loop {
            let session = match self.valid_session(inode, owner).await {
                Ok(Some(session)) => session,
                Err(Errno::NO_LOCKS) => {
                    self.locks.forget(inode, owner);
                    return Err(Errno::NO_LOCKS);
                }
                other => return other.map(drop),
            };
            match self.dfs.unlock(session, inode, owner, range).await {
                Err(error) if error.kind == ErrorKind::NoLocks && !self.dfs.holds_session(session).await? => continue,
                unlocked => unlocked?,
            }
            if range == LockRange::ALL {
                self.locks.forget(inode, owner);
            }
            return Ok(());
        }
    }

    /// Fails with EIO if a lock that was taken through this handle has been lost, because it no longer protects reads
    /// and writes.
    pub(super) async fn check_locks(&self, handle: HandleId, inode: InodeId) -> Result<(), Errno> {
        for owner in self.locks.through(inode, handle) {
            let valid = self.valid_session(inode, owner).await;
            valid.map_err(|errno| if errno == Errno::NO_LOCKS { Errno::IO } else { errno })?;
        }
        Ok(())
    }

    /// When a process closes a descriptor, POSIX releases all of its `fcntl` locks on the file.
    pub(super) async fn unlock_process(&self, inode: InodeId, number: u64) -> Result<(), Errno> {
        let owner = LockOwner { space: LockSpace::Range, number };
        if self.locks.owner(inode, owner).is_none() {
            return Ok(());
        }
        self.unlock_at_last(inode, owner).await
    }

    /// No program will repeat this unlock, so it outlasts the deadline of a `soft` mount. It ends with the session at the latest.
    async fn unlock_at_last(&self, inode: InodeId, owner: LockOwner) -> Result<(), Errno> {
        loop {
            match self.unlock(inode, owner, LockRange::ALL).await {
                Err(Errno::TIMED_OUT) => {}
                outcome => return outcome,
            }
        }
    }

    /// Records that a handle is closing. Call it at once, in the order in which the kernel sends its requests.
    pub fn end_locks(self: &Arc<Self>, handle: HandleId) -> Option<Ending> {
        if self.locks.none() {
            return None;
        }
        let inode = match self.handles.broken(handle) {
            Some(broken) => broken.inode,
            None => self.handles.file(handle).ok()?.client_file().inode(),
        };
        if self.locks.through(inode, handle).is_empty() {
            return None;
        }
        *self.locks.ending.lock().entry(inode).or_default() += 1;
        Some(Ending { fs: self.clone(), inode })
    }

    /// Call it after a lock request. If a signal has ended that call, the release of its handle may have overtaken it.
    pub async fn unlock_if_released(&self, handle: HandleId, inode: InodeId) {
        if matches!(self.handles.file(handle), Err(Errno::BAD_HANDLE)) {
            Box::pin(self.unlock_handle(handle, inode)).await;
        }
    }

    /// Releases the locks that were taken through a closed handle. No program receives an error, and the end of the
    /// session releases any locks that remain.
    pub(super) async fn unlock_handle(&self, handle: HandleId, inode: InodeId) {
        for owner in self.locks.through(inode, handle) {
            if let Err(error) = self.unlock_at_last(inode, owner).await {
                tracing::warn!(%inode, ?error, "cannot release the locks of a closed file");
                self.locks.forget(inode, owner);
            }
        }
    }
}
