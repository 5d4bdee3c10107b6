//! The client's lock table for one file. While the client holds the delegation, this table grants the locks.

use std::time::Duration;

use dfs_meta::locks::{self, Held};
use dfs_proto::msg::meta::{LockClaim, LockOwner, LockRange};
use dfs_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::error::Error;
use crate::heat::Heat;
use crate::recorder::{Fact, Recorded, Recorder};
use crate::turn::{DELAY_MAX, TURN, Turn};

/// Locks taken in a short time after which a delegation is worth while. It costs hardly more than a lock, but others wait
/// for it.
const LOCKS_MIN: u32 = 4;
/// A turn costs as many commits as one lock without a delegation.
const TURN_LOCKS_MIN: u32 = 2;
/// Both the delegation and the file's token change hands.
const LOCK_TURN: Duration = TURN.saturating_mul(2);

/// A file with more locks is left to the cluster: whoever wants a lock on it waits until all of them are handed over.
const HELD_MAX: usize = 64;

pub(crate) struct Book {
    /// The locks of this session are in the book.
    session: SessionId,
    held: Vec<Held>,
    heat: Heat,
    /// The file is locked often enough.
    hot: bool,
    /// Of some change it is not known whether the cluster has made it.
    doubtful: bool,
    /// Locks given since the delegation is here.
    given: u32,
    used: Instant,
    /// While the delegation is here.
    delegation: Option<OwnedSemaphorePermit>,
    turn: Turn,
    /// Since when another session waits for the delegation.
    recalled: Option<Instant>,
    /// The locks that the leader has granted since the file was last idle.
    replicated: u32,
    recorder: Option<(InodeId, Recorder)>,
    /// A `Fact::Lock` for each lock in `held`, and one for a delegation from its request until its return.
    recorded: Vec<(LockClaim, Recorded)>,
}

/// A lock table without its delegation, as a hand-over passes it on.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedBook {
    session: SessionId,
    held: Vec<LockClaim>,
    doubtful: bool,
}

impl Book {
    pub fn save(&self) -> SavedBook {
        SavedBook { session: self.session, held: self.held().collect(), doubtful: self.doubtful }
    }

    pub fn restored(SavedBook { session, held, doubtful }: SavedBook, now: Instant) -> Book {
        let held = held.into_iter().map(|claim| Held { session, claim }).collect();
        Book { held, doubtful, ..Book::new(session, now) }
    }

    pub fn new(session: SessionId, now: Instant) -> Book {
        let heat = Heat::new(LOCKS_MIN);
        Book {
            session,
            held: Vec::new(),
            heat,
            hot: false,
            doubtful: false,
            given: 0,
            used: now,
            delegation: None,
            turn: Turn::begin(now, LOCK_TURN),
            recalled: None,
            replicated: 0,
            recorder: None,
            recorded: Vec::new(),
        }
    }

    /// Records the locks from now on, so that the next process can keep them after a crash.
    pub fn recording(mut self, inode: InodeId, recorder: &Recorder) -> Book {
        self.recorder = Some((inode, recorder.clone()));
        self.recorded = self.held().filter_map(|claim| self.record(claim)).collect();
        self
    }

    fn record(&self, claim: LockClaim) -> Option<(LockClaim, Recorded)> {
        let (inode, recorder) = self.recorder.as_ref()?;
        Some((claim, recorder.record(Fact::Lock(*inode, claim))?))
    }

    pub fn request_delegation(&mut self) {
        self.recorded.extend(self.record(LockClaim::DELEGATION));
    }

    /// Takes over a lock of a crashed process. That may have been unlocking it, so it must not be taken again.
    pub fn inherit(&mut self, claim: LockClaim) {
        self.change(claim.owner, |own| locks::lock(own, claim));
        self.doubtful = true;
    }

    /// To be called before anything is done in a session: with an older one its locks are gone.
    pub fn enter(&mut self, session: SessionId, now: Instant) {
        self.used = now;

        if self.session != session {
            (self.session, self.delegation) = (session, None);
            self.held.clear();
            self.recorded.clear();
            self.doubtful = false;
        }
    }

    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Whether locks are given and taken here, and nobody else is asked.
    pub fn decides(&self) -> bool {
        self.delegation.is_some()
    }

    pub fn is_full(&self) -> bool {
        self.held.len() >= HELD_MAX
    }

    /// Not used since then, and without anything that has to be known later.
    pub fn is_idle(&self, since: Instant) -> bool {
        self.used <= since && self.held.is_empty()
    }

    /// Whether the delegation is to be asked for before the next lock.
    pub fn wants_delegation(&self) -> bool {
        self.hot && !self.is_full() && !self.doubtful
    }

    /// A change that was asked for has failed. If it may have been made even so, what is held here may exclude each other, and
    /// could not be given back.
    pub fn doubt_after(&mut self, error: &Error) {
        self.doubtful |= error.kind.retryable();
    }

    /// The delegation is here. `room` is for one.
    pub fn delegated(&mut self, room: OwnedSemaphorePermit) {
        (self.delegation, self.given, self.hot) = (Some(room), 0, false);
        (self.turn, self.recalled) = (Turn::begin(Instant::now(), LOCK_TURN), None);
    }

    /// The delegation was refused, or is given back.
    pub fn not_delegated(&mut self) {
        self.heat.ended(if self.decides() { self.given } else { 0 });
        // A session that has used its turn asks for the next one at once.
        self.hot = self.decides() && self.recalled.is_some() && self.given >= TURN_LOCKS_MIN;
        self.delegation = None;
        self.recorded.retain(|(claim, _)| claim.owner != LockOwner::DELEGATION);
    }

    /// The leader has woken a waiter for the whole file. No other session has a lock then, so the delegation costs no more
    /// than that lock, however short the earlier ones were.
    pub fn woken(&mut self, waited: Duration) {
        // Among sessions that take turns, each further lock without a delegation would wait for a whole round.
        let enough = if waited >= TURN { 1 } else { LOCKS_MIN };
        self.hot |= self.replicated >= enough && !self.decides();
    }

    /// A program that `is_busy` opening or storing the file between two locks has not paused.
    pub fn recall(&mut self, is_busy: bool, now: Instant) {
        if is_busy {
            self.turn.waits_for_leader(now);
        }
        self.recalled.get_or_insert(now);
    }

    /// Whether to return a recalled delegation now. A lock that is held then would have to be replicated, and would keep the
    /// next session from getting the delegation.
    pub fn is_due(&self, now: Instant) -> bool {
        self.recalled.is_some_and(|since| match self.held.is_empty() {
            true => !self.turn.lasts(now, false),
            false => now >= since + DELAY_MAX,
        })
    }

    pub fn held(&self) -> impl Iterator<Item = LockClaim> {
        self.held.iter().map(|held| held.claim)
    }

    pub fn in_the_way(&self, claim: &LockClaim) -> Option<LockClaim> {
        locks::in_the_way(&self.held, self.session, claim).next().map(|held| held.claim)
    }

    /// The owner has the lock: given here, or by the cluster.
    pub fn locked(&mut self, claim: LockClaim, now: Instant) {
        if now >= self.used + LOCK_TURN {
            // The request has waited for the turns of other sessions, and so would the next ones.
            self.replicated = self.replicated.max(LOCKS_MIN);
        }

        match self.decides() {
            true => self.given = self.given.saturating_add(1),
            false => (self.hot, self.replicated) = (self.heat.rises(now), self.replicated.saturating_add(1)),
        }
        self.change(claim.owner, |own| locks::lock(own, claim));
    }

    pub fn unlocked(&mut self, owner: LockOwner, range: LockRange) {
        self.change(owner, |own| locks::unlock(own, range));
        self.doubtful &= !self.held.is_empty();
        self.turn.call_ended(Instant::now());
    }

    fn change(&mut self, owner: LockOwner, change: impl FnOnce(&[LockClaim]) -> locks::Change) {
        let own: Vec<LockClaim> = self.held().filter(|claim| claim.owner == owner).collect();
        let change = change(&own);
        let stays = |claim: &LockClaim| claim.owner != owner || !change.removed.contains(&claim.range.first);
        // The new records come first, so that a crash in between loses no lock.
        let added: Vec<_> = change.added.iter().filter_map(|claim| self.record(*claim)).collect();
        self.recorded.retain(|(claim, _)| stays(claim));
        self.recorded.extend(added);
        self.held.retain(|held| stays(&held.claim));
        self.held.extend(change.added.into_iter().map(|claim| Held { session: self.session, claim }));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dfs_proto::ErrorKind;
    use dfs_proto::msg::meta::{LockMode, LockSpace};
    use tokio::sync::Semaphore;

    use super::*;

    const SESSION: SessionId = SessionId(7);

    fn claim(number: u64, first: u64, last: u64, mode: LockMode) -> LockClaim {
        let owner = LockOwner { space: LockSpace::Range, number };
        LockClaim { owner, range: LockRange { first, last }, mode, process: 1 }
    }

    #[test]
    fn locks_exclude_each_other_and_are_cut_as_in_the_cluster() {
        let now = Instant::now();
        let mut book = Book::new(SESSION, now);
        book.locked(claim(1, 0, 9, LockMode::Exclusive), now);
        let other = claim(2, 4, 4, LockMode::Shared);
        assert_eq!(book.in_the_way(&other), Some(claim(1, 0, 9, LockMode::Exclusive)));
        assert_eq!(book.in_the_way(&claim(1, 0, 99, LockMode::Shared)), None);
        book.unlocked(other.owner, LockRange::ALL);
        book.unlocked(claim(1, 0, 0, LockMode::Shared).owner, LockRange { first: 3, last: 5 });
        assert_eq!(book.in_the_way(&other), None);
        let left: Vec<_> = book.held().map(|claim| claim.range).collect();
        assert_eq!(left, [LockRange { first: 0, last: 2 }, LockRange { first: 6, last: 9 }]);
    }

    #[test]
    fn a_delegation_is_wanted_by_who_locks_often() {
        let now = Instant::now();
        let mut book = Book::new(SESSION, now);
        let mine = claim(1, 0, 9, LockMode::Shared);
        for _ in 0..LOCKS_MIN {
            assert!(!book.wants_delegation());
            book.locked(mine, now);
        }
        assert!(book.wants_delegation());
        book.doubt_after(&Error::new(ErrorKind::Timeout, ""));
        assert!(!book.wants_delegation());
        book.unlocked(mine.owner, mine.range);
        assert!(book.wants_delegation());
        book.not_delegated();
        assert!(!book.wants_delegation());
    }

    #[test]
    fn a_new_session_has_neither_locks_nor_the_delegation() {
        let now = Instant::now();
        let mut book = Book::new(SESSION, now);
        book.delegated(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap());
        book.locked(claim(1, 0, 9, LockMode::Exclusive), now);
        assert!(book.decides() && !book.is_idle(now));
        book.enter(SessionId(8), now);
        assert!(!book.decides() && book.held.is_empty());
    }
}
