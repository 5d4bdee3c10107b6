//! The queues of clients that wait for advisory locks, in order of arrival.
//!
//! The queues are bounded soft state; the locks themselves are rows. A waiting client repeats its request until it has
//! the lock, so a new leader learns of it within seconds and only the order of the queue is lost.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Fault;
use dfs_meta::state::locks::{Held, Holder, conflict, in_the_way};
use dfs_proto::msg::locks::{LockClaim, LockMode};
use dfs_proto::{ErrorKind, InodeId, SessionId, WireError};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::opens::uncount;

/// The most waiting claims, in total and for one session. Each takes about 200 bytes and one parked request.
const WAITS_MAX: usize = 16_384;
const WAITS_PER_SESSION_MAX: usize = 4096;

/// A request that waits renews its place at least this often.
pub const RENEWAL: Duration = Duration::from_millis(500);

/// How long the place of a claim is kept after a missed renewal, so that its client can ask again or take the lock.
const GRACE: Duration = Duration::from_secs(1);

/// How long a claim that no lock blocks stays behind an earlier one that is blocked. Readers thus do not starve a writer.
/// The limit prevents a deadlock, because the lock's holder may be waiting for the later program.
const YIELD_MAX: Duration = Duration::from_secs(1);

/// The most owners that one deadlock search visits. A longer cycle is not detected, and lasts until a process gives up
/// or is killed.
const CHAIN_MAX: usize = 256;

/// The different claims with which `Queue::wake` compares each waiter.
const COMPARED_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Nothing blocks the claim.
    Go,
    Wait,
    /// The owner waits for owners that wait for it. Its claim has left the queue.
    Deadlock,
}

#[derive(Default)]
pub struct LockWaits(Mutex<Waits>);

#[derive(Default)]
struct Waits {
    queues: HashMap<InodeId, Queue>,
    /// The inodes on which each owner waits, for the owners that can be part of a deadlock.
    owners: HashMap<Holder, Vec<InodeId>>,
    per_session: HashMap<SessionId, usize>,
    count: usize,
}

#[derive(Default)]
struct Queue {
    waiters: VecDeque<Waiter>,
}

impl Queue {
    /// Wakes the waiters whose verdict can have changed. One that wants the same exclusive lock as an earlier one has no
    /// chance before that one, so a long queue costs no more than a short one.
    fn wake(&self) {
        let mut exclusive: Vec<&Waiter> = Vec::new();
        for waiter in &self.waiters {
            if !waiter.has_lock && exclusive.iter().any(|earlier| waiter.repeats(earlier)) {
                continue;
            }
            if waiter.claim.mode == LockMode::Exclusive && exclusive.len() < COMPARED_MAX {
                exclusive.push(waiter);
            }
            waiter.changed.notify_waiters();
        }
    }
}

struct Waiter {
    holder: Holder,
    claim: LockClaim,
    detect_deadlock: bool,
    /// When its place in the queue expires.
    until: Instant,
    since: Instant,
    /// It has waited for `YIELD_MAX`.
    is_overdue: bool,
    /// Its owner had a lock on the file when it was last judged, and so can overtake.
    has_lock: bool,
    changed: Arc<Notify>,
}

impl LockWaits {
    /// Every waiter with the time that it has waited. Those of one file are in the order of its queue.
    pub fn list(&self, now: Instant) -> Vec<(InodeId, Held, Duration)> {
        let mut listed = Vec::new();
        for (inode, queue) in &self.0.lock().queues {
            for Waiter { holder, claim, since, .. } in queue.waiters.iter().filter(|waiter| now < waiter.until) {
                listed.push((*inode, Held { session: holder.session, claim: *claim }, now - *since));
            }
        }
        listed
    }

    /// Joins the inode's queue, or keeps the claim's current place. The result is notified when the caller should check
    /// again.
    pub fn join(
        &self,
        inode: InodeId,
        holder: Holder,
        claim: LockClaim,
        detect_deadlock: bool,
        now: Instant,
    ) -> Result<Arc<Notify>, WireError> {
        let mut waits = self.0.lock();
        waits.prune(inode, now);
        if let Some(changed) = waits.renew(inode, holder, &claim, now) {
            return Ok(changed);
        }
        if waits.count >= WAITS_MAX {
            waits.prune_all(now);
        }
        let of_session = waits.per_session.get(&holder.session).copied().unwrap_or(0);
        if waits.count >= WAITS_MAX || of_session >= WAITS_PER_SESSION_MAX {
            return Err(WireError::new(ErrorKind::NoLocks, "too many lock requests are waiting"));
        }
        waits.count += 1;
        *waits.per_session.entry(holder.session).or_default() += 1;
        if detect_deadlock {
            waits.owners.entry(holder).or_default().push(inode);
        }
        let changed = Arc::new(Notify::new());
        waits.queues.entry(inode).or_default().waiters.push_back(Waiter {
            holder,
            claim,
            detect_deadlock,
            until: now + RENEWAL + GRACE,
            since: now,
            is_overdue: false,
            has_lock: false,
            changed: changed.clone(),
        });
        Ok(changed)
    }

    /// As `join`, but returns `None` if the claim has left the queue.
    pub fn renew(&self, inode: InodeId, holder: Holder, claim: &LockClaim, now: Instant) -> Option<Arc<Notify>> {
        let mut waits = self.0.lock();
        waits.prune(inode, now);
        waits.renew(inode, holder, claim, now)
    }

    pub fn count(&self, inode: InodeId) -> usize {
        self.0.lock().queues.get(&inode).map_or(0, |queue| queue.waiters.len())
    }

    /// Whether no earlier waiter wants the same exclusive lock.
    pub fn is_first(&self, inode: InodeId, holder: Holder, claim: &LockClaim) -> bool {
        let waits = self.0.lock();
        let Some(Queue { waiters }) = waits.queues.get(&inode) else { return true };
        let Some(at) = waiters.iter().position(|waiter| waiter.is(holder, claim)) else { return true };
        !waiters.range(..at).any(|earlier| waiters[at].repeats(earlier))
    }

    /// Leaves the queue, because the lock was granted or is no longer wanted.
    pub fn leave(&self, inode: InodeId, holder: Holder, claim: &LockClaim) {
        self.0.lock().remove(inode, |waiter| waiter.is(holder, claim));
    }

    /// Decides whether a queued claim can try for its lock now. A claim that completes a deadlock leaves the queue at
    /// once, so the other claims in the cycle keep waiting even if they are judged at the same moment.
    pub fn judge(
        &self,
        inode: InodeId,
        holder: Holder,
        claim: &LockClaim,
        held: &dyn Fn(InodeId) -> Result<Vec<Held>, Fault>,
    ) -> Result<Verdict, Fault> {
        let mut waits = self.0.lock();
        let locks = held(inode)?;
        let has_lock = locks.iter().any(|lock| lock.holder() == holder);
        let waiters = waits.queues.get_mut(&inode).into_iter().flat_map(|queue| &mut queue.waiters);
        waiters.filter(|waiter| waiter.is(holder, claim)).for_each(|waiter| waiter.has_lock = has_lock);
        if in_the_way(&locks, holder.session, claim).next().is_none() {
            let Some(queue) = waits.queues.get_mut(&inode) else { return Ok(Verdict::Go) };
            let earlier = queue.waiters.iter().take_while(|waiter| !waiter.is(holder, claim));
            let may_overtake =
                has_lock || queue.waiters.iter().any(|waiter| waiter.is_overdue && waiter.is(holder, claim));
            let is_blocked =
                |waiter: &Waiter| in_the_way(&locks, waiter.holder.session, &waiter.claim).next().is_some();
            let earlier = earlier.filter(|waiter| !(may_overtake && is_blocked(waiter)));
            let mut earlier = earlier.map(|waiter| (waiter.holder, &waiter.claim));
            return Ok(match earlier.any(|other| conflict(other, (holder, claim))) {
                true => Verdict::Wait,
                false => Verdict::Go,
            });
        }
        let detects = waits
            .queues
            .get(&inode)
            .is_some_and(|queue| queue.waiters.iter().any(|waiter| waiter.detect_deadlock && waiter.is(holder, claim)));
        if detects && waits.circle(holder, &locks, claim, held)? {
            waits.remove(inode, |waiter| waiter.is(holder, claim));
            return Ok(Verdict::Deadlock);
        }
        Ok(Verdict::Wait)
    }

    /// Reports that a lock on the inode was released.
    pub fn released(&self, inode: InodeId) {
        if let Some(queue) = self.0.lock().queues.get(&inode) {
            queue.wake();
        }
    }

    /// Clears the queues for a new term. Waiting clients ask again.
    pub fn clear(&self) {
        let waits = std::mem::take(&mut *self.0.lock());
        waits.queues.values().flat_map(|queue| &queue.waiters).for_each(|waiter| waiter.changed.notify_waiters());
    }
}

impl Waiter {
    fn is(&self, holder: Holder, claim: &LockClaim) -> bool {
        self.holder == holder && self.claim.range == claim.range && self.claim.mode == claim.mode
    }

    fn repeats(&self, earlier: &Waiter) -> bool {
        earlier.claim.mode == LockMode::Exclusive
            && (earlier.claim.owner.space, earlier.claim.range, earlier.claim.mode)
                == (self.claim.owner.space, self.claim.range, self.claim.mode)
    }
}

impl Waits {
    fn renew(&mut self, inode: InodeId, holder: Holder, claim: &LockClaim, now: Instant) -> Option<Arc<Notify>> {
        let waiter = self.queues.get_mut(&inode)?.waiters.iter_mut().find(|waiter| waiter.is(holder, claim))?;
        (waiter.until, waiter.is_overdue) = (now + RENEWAL + GRACE, now >= waiter.since + YIELD_MAX);
        Some(waiter.changed.clone())
    }

    fn prune(&mut self, inode: InodeId, now: Instant) {
        self.remove(inode, |waiter| waiter.until <= now);
    }

    fn prune_all(&mut self, now: Instant) {
        let inodes: Vec<InodeId> = self.queues.keys().copied().collect();
        inodes.into_iter().for_each(|inode| self.prune(inode, now));
    }

    /// Removes waiters, and wakes them and those behind them.
    fn remove(&mut self, inode: InodeId, gone: impl Fn(&Waiter) -> bool) {
        let Some(queue) = self.queues.get_mut(&inode) else { return };
        let mut removed = Vec::new();
        queue.waiters.retain(|waiter| {
            let gone = gone(waiter);
            if gone {
                waiter.changed.notify_waiters();
                removed.push((waiter.holder, waiter.detect_deadlock));
            }
            !gone
        });
        if !removed.is_empty() {
            queue.wake();
        }
        if queue.waiters.is_empty() {
            self.queues.remove(&inode);
        }
        for (holder, detects) in removed {
            self.count -= 1;
            uncount(&mut self.per_session, &holder.session);
            if detects && let Some(inodes) = self.owners.get_mut(&holder) {
                if let Some(at) = inodes.iter().position(|other| *other == inode) {
                    inodes.swap_remove(at);
                }
                if inodes.is_empty() {
                    self.owners.remove(&holder);
                }
            }
        }
    }

    /// Whether the blocking owners wait for `holder`, directly or through others.
    fn circle(
        &self,
        holder: Holder,
        locks: &[Held],
        claim: &LockClaim,
        held: &dyn Fn(InodeId) -> Result<Vec<Held>, Fault>,
    ) -> Result<bool, Fault> {
        let mut open: Vec<Holder> = in_the_way(locks, holder.session, claim).map(Held::holder).collect();
        let mut seen: HashSet<Holder> = open.iter().copied().collect();
        while let Some(next) = open.pop() {
            for inode in self.owners.get(&next).into_iter().flatten() {
                let locks = held(*inode)?;
                let waiters = self.queues.get(inode).into_iter().flat_map(|queue| &queue.waiters);
                for waiter in waiters.filter(|waiter| waiter.holder == next && waiter.detect_deadlock) {
                    for blocker in in_the_way(&locks, next.session, &waiter.claim).map(Held::holder) {
                        if blocker == holder {
                            return Ok(true);
                        }
                        if seen.len() < CHAIN_MAX && seen.insert(blocker) {
                            open.push(blocker);
                        }
                    }
                }
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::locks::{LockMode, LockOwner, LockRange, LockSpace};

    use super::*;

    const A: InodeId = InodeId(10);
    const B: InodeId = InodeId(11);

    fn holder(number: u64) -> Holder {
        Holder { session: SessionId(number), owner: LockOwner { space: LockSpace::Range, number } }
    }

    fn claim(number: u64, mode: LockMode) -> LockClaim {
        LockClaim { owner: holder(number).owner, range: LockRange::ALL, mode, process: 0 }
    }

    fn held(number: u64) -> Held {
        Held { session: SessionId(number), claim: claim(number, LockMode::Exclusive) }
    }

    fn judge(waits: &LockWaits, inode: InodeId, number: u64, mode: LockMode, locks: &[(InodeId, Held)]) -> Verdict {
        let held = |inode| Ok(locks.iter().filter(|(at, _)| *at == inode).map(|(_, held)| *held).collect());
        waits.judge(inode, holder(number), &claim(number, mode), &held).unwrap()
    }

    fn join(waits: &LockWaits, inode: InodeId, number: u64, mode: LockMode, now: Instant) {
        waits.join(inode, holder(number), claim(number, mode), true, now).unwrap();
    }

    #[test]
    fn the_first_to_come_is_served_first_and_readers_together() {
        use LockMode::{Exclusive, Shared};
        let (waits, now) = (LockWaits::default(), Instant::now());
        for (number, mode) in [(1, Shared), (2, Shared), (3, Exclusive), (4, Shared)] {
            join(&waits, A, number, mode, now);
        }
        let locks = [(A, held(9))];
        assert_eq!(judge(&waits, A, 1, Shared, &locks), Verdict::Wait);
        assert_eq!(judge(&waits, A, 1, Shared, &[]), Verdict::Go);
        assert_eq!(judge(&waits, A, 2, Shared, &[]), Verdict::Go);
        assert_eq!(judge(&waits, A, 3, Exclusive, &[]), Verdict::Wait);
        // It came after the writer, and asking again does not move it forward.
        join(&waits, A, 4, Shared, now);
        assert_eq!(judge(&waits, A, 4, Shared, &[]), Verdict::Wait);
        for number in [1, 2] {
            waits.leave(A, holder(number), &claim(number, Shared));
        }
        assert_eq!(judge(&waits, A, 3, Exclusive, &[]), Verdict::Go);
    }

    #[test]
    fn a_place_is_given_up_when_nobody_asks_again() {
        let (waits, now) = (LockWaits::default(), Instant::now());
        join(&waits, A, 1, LockMode::Exclusive, now);
        join(&waits, A, 2, LockMode::Exclusive, now);
        assert_eq!(judge(&waits, A, 2, LockMode::Exclusive, &[]), Verdict::Wait);
        let later = now + RENEWAL + GRACE;
        join(&waits, A, 2, LockMode::Exclusive, later);
        assert_eq!(judge(&waits, A, 2, LockMode::Exclusive, &[]), Verdict::Go);
        assert_eq!(waits.0.lock().count, 1);
    }

    #[test]
    fn owners_that_wait_in_a_circle_are_found_and_a_chain_is_none() {
        use LockMode::Exclusive;
        let (waits, now) = (LockWaits::default(), Instant::now());
        let locks = [(A, held(1)), (B, held(2))];
        join(&waits, B, 1, Exclusive, now);
        assert_eq!(judge(&waits, B, 1, Exclusive, &locks), Verdict::Wait);
        join(&waits, A, 3, Exclusive, now);
        assert_eq!(judge(&waits, A, 3, Exclusive, &locks), Verdict::Wait);
        join(&waits, A, 2, Exclusive, now);
        assert_eq!(judge(&waits, A, 2, Exclusive, &locks), Verdict::Deadlock);
        // Only one of them gets the deadlock error.
        assert_eq!(judge(&waits, B, 1, Exclusive, &locks), Verdict::Wait);
        waits.leave(B, holder(1), &claim(1, Exclusive));
        join(&waits, A, 2, Exclusive, now);
        assert_eq!(judge(&waits, A, 2, Exclusive, &locks), Verdict::Wait);
    }

    #[test]
    fn a_session_has_a_bounded_number_of_waits_and_gets_its_places_back() {
        let (waits, now) = (LockWaits::default(), Instant::now());
        let one = |at: u64| LockClaim { range: LockRange { first: at, last: at }, ..claim(1, LockMode::Shared) };
        for at in 0..WAITS_PER_SESSION_MAX as u64 {
            waits.join(InodeId(at), holder(1), one(at), false, now).unwrap();
        }
        let more = |inode| waits.join(inode, holder(1), one(0), false, now).map(|_| ());
        assert_eq!(more(A).map_err(|error| error.kind), Err(ErrorKind::NoLocks));
        join(&waits, A, 2, LockMode::Shared, now);
        waits.leave(InodeId(0), holder(1), &one(0));
        more(InodeId(5000)).unwrap();
        waits.clear();
        assert_eq!(waits.0.lock().count, 0);
    }
}
