//! `flock` and `fcntl` locks.
//!
//! The cluster keeps the locks; here is noted which owners may have some, so that they are given back when
//! their descriptors close, and so that nobody goes on under a lock that was lost with its session. A file
//! that was never locked through this mount costs one look at a counter.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfs_client::Chance;
use dfs_proto::msg::meta::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::Fs;
use super::caller::{LockCall, Requester};
use super::errno::Errno;
use super::file::OpenFile;
use super::handles::HandleId;

/// Requests that wait for locks at one time. Each has a thread of a program that waits with it.
const WAITING_MAX: usize = 4096;

/// How often a waiting request looks whether its caller has been killed or interrupted, which FUSE does not
/// tell it.
const CALLER_LOOK: Duration = Duration::from_millis(100);

/// Gates that keep changes of one file's locks apart; files share them at no cost but some waiting.
const GATES: usize = 256;

/// A lock as the kernel asks for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockRequest {
    /// The kernel's number of the owner.
    pub number: u64,
    pub range: LockRange,
    /// `None`: unlock.
    pub mode: Option<LockMode>,
    pub process: u32,
}

/// Makes the kernel drop the pages it has of a file.
pub type DropPages = Box<dyn Fn(InodeId) + Send + Sync>;

pub struct Locks {
    /// By inode; an owner is noted before it asks for its first lock.
    owners: Mutex<HashMap<InodeId, HashMap<LockOwner, Owner>>>,
    /// Inodes in `owners`.
    locked: AtomicUsize,
    /// One change of an inode's locks at a time, so that a note and its lock come and go together.
    gates: Vec<tokio::sync::Mutex<()>>,
    /// Inodes with handles that have ended and whose locks are still being given back.
    ending: Mutex<HashMap<InodeId, usize>>,
    ended: Notify,
    waiting: Semaphore,
    /// How long somebody waits whom we cannot see.
    deadline: Option<Duration>,
    drop_pages: OnceLock<Arc<DropPages>>,
}

/// Somebody who may have locks on an inode.
#[derive(Clone, Debug)]
struct Owner {
    session: SessionId,
    /// Those that its locks came through.
    handles: BTreeSet<u64>,
    /// Some lock was had, or perhaps had.
    holds: bool,
    /// The mode of a `flock` lock that was taken, together with an `fcntl` lock, for a call of unknown kind.
    assumed: Option<LockMode>,
}

/// The result of asking for all claims of a request.
enum Attempt {
    /// `here`: the cluster was not asked.
    Taken {
        here: bool,
    },
    Blocked(LockClaim),
}

/// The end of a handle with locks: until it is dropped, requests for locks on the inode wait.
pub struct Ending {
    fs: Arc<Fs>,
    inode: InodeId,
}

impl Locks {
    pub fn new(deadline: Option<Duration>) -> Locks {
        Locks {
            owners: Mutex::default(),
            locked: AtomicUsize::new(0),
            gates: (0..GATES).map(|_| tokio::sync::Mutex::new(())).collect(),
            ending: Mutex::default(),
            ended: Notify::new(),
            waiting: Semaphore::new(WAITING_MAX),
            deadline,
            drop_pages: OnceLock::new(),
        }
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

    fn note(&self, inode: InodeId, owner: LockOwner, handle: HandleId, session: SessionId) {
        let mut owners = self.owners.lock();
        let of_inode = owners.entry(inode).or_default();
        let noted =
            of_inode.entry(owner).or_insert(Owner { session, handles: BTreeSet::new(), holds: false, assumed: None });
        noted.handles.insert(handle.0);
        self.locked.store(owners.len(), Ordering::Release);
    }

    fn held(&self, inode: InodeId, owner: LockOwner) {
        if let Some(noted) = self.owners.lock().get_mut(&inode).and_then(|owners| owners.get_mut(&owner)) {
            noted.holds = true;
        }
    }

    fn assume(&self, inode: InodeId, claim: LockClaim) {
        if let Some(noted) = self.owners.lock().get_mut(&inode).and_then(|owners| owners.get_mut(&claim.owner)) {
            noted.assumed = Some(claim.mode);
        }
    }

    fn assumed(&self, inode: InodeId, number: u64) -> Option<LockMode> {
        self.owner(inode, LockOwner { space: LockSpace::Whole, number })?.assumed
    }

    fn forget(&self, inode: InodeId, owner: LockOwner) {
        let mut owners = self.owners.lock();
        if let Some(of_inode) = owners.get_mut(&inode) {
            of_inode.remove(&owner);
            if of_inode.is_empty() {
                owners.remove(&inode);
            }
        }
        self.locked.store(owners.len(), Ordering::Release);
    }

    /// Owners whose locks came through a handle, with their sessions.
    fn through(&self, inode: InodeId, handle: HandleId) -> Vec<(LockOwner, SessionId)> {
        if self.none() {
            return Vec::new();
        }
        let owners = self.owners.lock();
        let of_inode = owners.get(&inode).into_iter().flatten();
        of_inode
            .filter(|(_, noted)| noted.handles.contains(&handle.0))
            .map(|(owner, noted)| (*owner, noted.session))
            .collect()
    }

    /// Waits until no handle of the inode is about to give its locks back: a program that was told that its
    /// descriptor is closed may take the lock again at once.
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
    /// Lets the kernel's pages be dropped from here; before that none are.
    pub fn set_drop_pages(&self, drop_pages: DropPages) {
        // Set once, when the session starts.
        let _ = self.locks.drop_pages.set(Arc::new(drop_pages));
    }

    /// What stands in the way of a lock. `fcntl` only: `flock` cannot ask. Locks of other mounts have no
    /// process here.
    pub async fn test_lock(&self, handle: HandleId, request: LockRequest) -> Result<Option<LockClaim>, Errno> {
        let inode = self.handles.file(handle)?.client_file().inode();
        let Some(mode) = request.mode else { return Err(Errno::INVALID) };
        let owner = LockOwner { space: LockSpace::Range, number: request.number };
        let claim = LockClaim { owner, range: request.range, mode, process: request.process };
        let found = self.dfs.test_lock(inode, claim).await?;
        Ok(found.map(|(claim, own)| LockClaim { process: if own { claim.process } else { 0 }, ..claim }))
    }

    /// Locks or unlocks, and does not wait.
    pub async fn set_lock(&self, who: Requester, handle: HandleId, request: LockRequest) -> Result<(), Errno> {
        let open = self.handles.file(handle)?;
        let inode = open.client_file().inode();
        let call = self.lock_call(who, inode, request).await;
        let Some(mode) = request.mode else { return self.unlock(&open, call, request).await };
        let (claims, session) = self.claims(inode, call, request, mode).await?;
        let database = self.database_to_join(inode, request.range);
        if let Some(database) = &database {
            self.require_only_mount(inode, claims[0], database).await?;
        }
        if let Attempt::Blocked(_) = self.take_all(handle, &open, session, &claims).await? {
            return Err(Errno::WOULD_BLOCK);
        }
        if let Some(database) = &database
            && let Err(error) = Box::pin(self.join_database(who, inode, claims[0], database)).await
        {
            self.unlock(&open, call, LockRequest { mode: None, ..request }).await?;
            return Err(error);
        }
        Ok(())
    }

    /// The kind of a request, once the locks of closed files are gone. An owner that has locked in both spaces goes on
    /// doing so even if its call can be seen this time, or one half of its lock would be left behind.
    async fn lock_call(&self, who: Requester, inode: InodeId, request: LockRequest) -> LockCall {
        let call = who.lock_call().await;
        self.locks.wait_for_ends(inode).await;
        if self.locks.assumed(inode, request.number).is_some() { LockCall::Unknown } else { call }
    }

    /// Locks, and waits until it can: first come first served. Ends early if the caller is killed or
    /// interrupted; where that cannot be seen, at the deadline.
    pub async fn wait_for_lock(&self, who: Requester, handle: HandleId, request: LockRequest) -> Result<(), Errno> {
        let Some(mode) = request.mode else { return self.set_lock(who, handle, request).await };
        // The semaphore is never closed.
        let _place = self.locks.waiting.try_acquire().map_err(|_| Errno::NO_LOCKS)?;
        let open = self.handles.file(handle)?;
        let inode = open.client_file().inode();
        let call = self.lock_call(who, inode, request).await;
        let (claims, session) = self.claims(inode, call, request, mode).await?;
        // The claim to wait for. No other is held meanwhile, which could close a circle of waiters.
        let mut claim = claims[0];
        if call == LockCall::File && self.locks.owner(inode, claim.owner).is_some() {
            // flock(2): a lock that is converted is given up first if the new one is not to be had at once.
            match self.take(handle, &open, session, claim).await {
                Err(Errno::WOULD_BLOCK) => self.unlock(&open, call, LockRequest { mode: None, ..request }).await?,
                done => return done.map(drop),
            }
        }
        // Only `fcntl` knows deadlocks: its owners are processes.
        let detect_deadlock = call == LockCall::Process;
        let caller_left = self.caller_left(who);
        tokio::pin!(caller_left);
        let mut queued = false;
        loop {
            let chance = tokio::select! {
                chance = self.dfs.await_lock(session, inode, claim, detect_deadlock) => chance?,
                error = &mut caller_left => {
                    self.dfs.stop_waiting(session, inode, claim);
                    return Err(error);
                }
            };
            queued |= chance != Chance::Here;
            if chance == Chance::NotYet {
                continue;
            }
            match self.take_all(handle, &open, session, &claims).await? {
                Attempt::Blocked(blocked) if blocked == claim => {}
                Attempt::Blocked(blocked) => {
                    if queued {
                        self.dfs.stop_waiting(session, inode, claim);
                    }
                    (claim, queued) = (blocked, false);
                }
                Attempt::Taken { here } => {
                    if queued && here {
                        // The cluster does not know that the wait is over.
                        self.dfs.stop_waiting(session, inode, claim);
                    }
                    return Ok(());
                }
            }
        }
    }

    /// The one or two claims that a request stands for, and the session to make them in. Fails with ENOLCK if locks of
    /// this owner were lost: it believes to have them.
    async fn claims(
        &self,
        inode: InodeId,
        call: LockCall,
        request: LockRequest,
        mode: LockMode,
    ) -> Result<(Vec<LockClaim>, SessionId), Errno> {
        let (mut claims, mut session) = (Vec::new(), None);
        for &space in call.spaces(request.range) {
            let range = if space == LockSpace::Whole { LockRange::ALL } else { request.range };
            let owner = LockOwner { space, number: request.number };
            if let Some(noted) = self.locks.owner(inode, owner) {
                if !self.dfs.holds_session(noted.session).await? {
                    return Err(Errno::NO_LOCKS);
                }
                session = Some(noted.session);
            }
            claims.push(LockClaim { owner, range, mode, process: request.process });
        }
        let session = match session {
            Some(session) => session,
            None => self.dfs.lock_session().await?,
        };
        Ok((claims, session))
    }

    /// Takes all claims of a request or none. Of two, the `flock` claim comes first because only it can be undone: an
    /// `fcntl` claim replaces ranges that are not recorded here.
    async fn take_all(
        &self,
        handle: HandleId,
        open: &OpenFile,
        session: SessionId,
        claims: &[LockClaim],
    ) -> Result<Attempt, Errno> {
        let (inode, first) = (open.client_file().inode(), claims[0]);
        let before = claims.get(1).and_then(|_| self.locks.owner(inode, first.owner));
        let here = match self.take(handle, open, session, first).await {
            Err(Errno::WOULD_BLOCK) => return Ok(Attempt::Blocked(first)),
            taken => taken?,
        };
        let Some(&second) = claims.get(1) else { return Ok(Attempt::Taken { here }) };
        self.locks.assume(inode, first);
        let error = match self.take(handle, open, session, second).await {
            Ok(also_here) => return Ok(Attempt::Taken { here: here || also_here }),
            Err(error) => error,
        };
        match before.map(|noted| noted.assumed) {
            None => self.give_back(inode, first.owner, LockRange::ALL).await?,
            Some(Some(LockMode::Shared)) => {
                let shared = LockClaim { mode: LockMode::Shared, ..first };
                self.take(handle, open, session, shared).await?;
                self.locks.assume(inode, shared);
            }
            // The owner had a lock that was at least as strong, or of a mode that is not recorded. It keeps this one.
            Some(_) => {}
        }
        if error == Errno::WOULD_BLOCK { Ok(Attempt::Blocked(second)) } else { Err(error) }
    }

    /// Says whether the cluster was not asked.
    async fn take(
        &self,
        handle: HandleId,
        open: &OpenFile,
        session: SessionId,
        claim: LockClaim,
    ) -> Result<bool, Errno> {
        let inode = open.client_file().inode();
        if claim.mode == LockMode::Shared {
            // He may have had it for himself alone until now.
            self.store_for_next(open, claim.owner).await?;
        }
        let _alone = self.locks.gate(inode).lock().await;
        // Before the request goes out: it may be done although no answer comes.
        self.locks.note(inode, claim.owner, handle, session);
        let outcome = self.dfs.lock(session, inode, claim).await;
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
        self.see_what_others_wrote(open).await;
        Ok(given_here)
    }

    /// Whoever gets a lock reads what was written under it before: caches hold nothing older from here on.
    async fn see_what_others_wrote(&self, open: &OpenFile) {
        let inode = open.client_file().inode();
        // The answer tells the client of a newer version. If it cannot be had, reading asks again.
        if let Err(error) = self.dfs.getattr(&Caller::ROOT, inode).await {
            tracing::debug!(%inode, %error, "cannot refresh attributes after taking a lock");
        }
        if open.saw_foreign_change() {
            self.drop_pages(inode).await;
        }
    }

    pub(super) async fn drop_pages(&self, inode: InodeId) {
        if let Some(drop_pages) = self.locks.drop_pages.get().cloned() {
            // On a thread that nobody waits for: the kernel may have to finish requests of this mount first.
            if let Err(error) = tokio::task::spawn_blocking(move || drop_pages(inode)).await {
                tracing::warn!(%inode, %error, "cannot invalidate the kernel's page cache");
            }
        }
    }

    /// To be called before an owner gives up a lock, or a part of what it excludes: whoever gets one next must find what was
    /// written under it, through whichever descriptor. Where this mount gives the locks, it stores that when another one
    /// wants some.
    async fn store_for_next(&self, open: &OpenFile, owner: LockOwner) -> Result<(), Errno> {
        let inode = open.client_file().inode();
        if self.locks.owner(inode, owner).is_none() || self.dfs.gives_locks(inode) {
            return Ok(());
        }
        open.store_all().await
    }

    async fn unlock(&self, open: &OpenFile, call: LockCall, request: LockRequest) -> Result<(), Errno> {
        let inode = open.client_file().inode();
        let mut outcome = Ok(());
        // In reverse: a waiter that is woken by the end of the first claim then finds the second one free.
        for space in call.spaces(request.range).iter().rev() {
            let owner = LockOwner { space: *space, number: request.number };
            let range = if *space == LockSpace::Whole { LockRange::ALL } else { request.range };
            self.store_for_next(open, owner).await?;
            outcome = outcome.and(self.give_back(inode, owner, range).await);
        }
        outcome
    }

    /// Takes an owner's locks away. Costs nothing if it never had any. Fails with ENOLCK, once, if they were
    /// lost before.
    async fn give_back(&self, inode: InodeId, owner: LockOwner, range: LockRange) -> Result<(), Errno> {
        let _alone = self.locks.gate(inode).lock().await;
        let Some(noted) = self.locks.owner(inode, owner) else { return Ok(()) };
        let outcome = self.dfs.unlock(noted.session, inode, owner, range).await;
        let lost = matches!(&outcome, Err(error) if error.kind == ErrorKind::NoLocks)
            && self.dfs.holds_session(noted.session).await != Ok(true);
        if lost || (outcome.is_ok() && range == LockRange::ALL) {
            self.locks.forget(inode, owner);
        }
        Ok(outcome?)
    }

    /// Fails with EIO if a lock that came through this handle has been lost: what is read or written now
    /// would not be what the lock was to protect.
    pub(super) async fn check_locks(&self, handle: HandleId, inode: InodeId) -> Result<(), Errno> {
        for (_, session) in self.locks.through(inode, handle) {
            if !self.dfs.holds_session(session).await? {
                tracing::warn!(%inode, "a lock was lost because its session expired");
                return Err(Errno::IO);
            }
        }
        Ok(())
    }

    /// A process closes a descriptor: POSIX takes all its `fcntl` locks of the file away.
    pub(super) async fn unlock_process(&self, open: &OpenFile, number: u64) -> Result<(), Errno> {
        let inode = open.client_file().inode();
        let mut outcome = Ok(());
        // A process has a `flock` lock only as half of a lock of unknown kind; real ones belong to open files.
        for space in [LockSpace::Range, LockSpace::Whole] {
            let owner = LockOwner { space, number };
            if self.locks.owner(inode, owner).is_some() {
                let stored = self.store_for_next(open, owner).await;
                outcome = outcome.and(stored).and(self.give_back(inode, owner, LockRange::ALL).await);
            }
        }
        outcome
    }

    /// Says that a handle ends; called at once, in the order in which the kernel sends its requests.
    pub fn end_locks(self: &Arc<Self>, handle: HandleId) -> Option<Ending> {
        if self.locks.none() {
            return None;
        }
        let inode = self.handles.file(handle).ok()?.client_file().inode();
        if self.locks.through(inode, handle).is_empty() {
            return None;
        }
        *self.locks.ending.lock().entry(inode).or_default() += 1;
        Some(Ending { fs: self.clone(), inode })
    }

    /// Gives back what was locked through a handle that has ended. Nobody hears of an error; the end of the
    /// session takes what is left.
    pub(super) async fn unlock_handle(&self, handle: HandleId, open: &OpenFile) {
        let inode = open.client_file().inode();
        let mut owners = self.locks.through(inode, handle);
        // `flock` locks last, as in `unlock`.
        owners.sort_by_key(|(owner, _)| owner.space == LockSpace::Whole);
        for (owner, _) in owners {
            if let Err(error) = self.store_for_next(open, owner).await {
                tracing::warn!(%inode, ?error, "cannot flush a closed file before releasing its locks");
            }
            let mut outcome = self.give_back(inode, owner, LockRange::ALL).await;
            // Others wait for it, perhaps on other mounts; it ends with the session at the latest.
            while outcome == Err(Errno::TIMED_OUT) {
                outcome = self.give_back(inode, owner, LockRange::ALL).await;
            }
            if let Err(error) = outcome {
                tracing::warn!(%inode, ?error, "cannot release the locks of a closed file");
                self.locks.forget(inode, owner);
            }
        }
    }

    /// Ends when the caller of a waiting request is gone or wants to be, with the errno for it.
    async fn caller_left(&self, who: Requester) -> Errno {
        let give_up = self.locks.deadline.map(|deadline| Instant::now() + deadline);
        loop {
            tokio::time::sleep(CALLER_LOOK).await;
            match who.is_interrupted() {
                Some(true) => return Errno::INTERRUPTED,
                Some(false) => {}
                None if give_up.is_some_and(|at| at <= Instant::now()) => return Errno::TIMED_OUT,
                None => {}
            }
        }
    }
}
