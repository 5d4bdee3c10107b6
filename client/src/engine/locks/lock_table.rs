//! The client's lock table for one file. While the client holds the delegation, this table grants the locks.

use std::time::Duration;

use dfs_meta::state::locks::{self, Held};
use dfs_proto::msg::locks::{LockClaim, LockOwner, LockRange};
use dfs_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::error::Error;
use crate::heat::Heat;
use crate::recorder::{Fact, Recorded, Recorder};
use crate::rights::delegations::Usage;
use crate::turn::TURN;

/// The client asks for a delegation after this many locks in a short time. It costs hardly more than a lock, but other
/// clients must wait for its return.
const LOCKS_MIN: u32 = 4;
/// A turn costs as many commits as one lock without a delegation.
const TURN_LOCKS_MIN: u32 = 2;
/// Both the delegation and the file's token change hands.
pub(super) const LOCK_TURN: Duration = TURN.saturating_mul(2);

/// The leader manages a file with more locks, because another client's lock request would wait until all of them are
/// handed over.
const HELD_MAX: usize = 64;

pub(crate) struct LockTable {
    /// The session whose locks this table holds.
    session: SessionId,
    held: Vec<Held>,
    heat: Heat<LOCKS_MIN>,
    /// The file is locked often enough.
    hot: bool,
    /// The outcome of some change at the leader is unknown.
    doubtful: bool,
    used: Instant,
    /// The locks that the leader has granted since the file was last idle.
    replicated: u32,
    recorder: Option<(InodeId, Recorder)>,
    /// A `Fact::Lock` for each lock in `held`, and one for a delegation from its request until its return.
    recorded: Vec<(LockClaim, Recorded)>,
}

/// A lock table without its delegation, as a hand-over passes it on.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedLockTable {
    session: SessionId,
    held: Vec<LockClaim>,
    doubtful: bool,
}

impl LockTable {
    pub fn save(&self) -> SavedLockTable {
        SavedLockTable { session: self.session, held: self.held().collect(), doubtful: self.doubtful }
    }

    pub fn holding(session: SessionId, held: Vec<LockClaim>, now: Instant) -> LockTable {
        LockTable::restored(SavedLockTable { session, held, doubtful: false }, now)
    }

    pub fn restored(SavedLockTable { session, held, doubtful }: SavedLockTable, now: Instant) -> LockTable {
        let held = held.into_iter().map(|claim| Held { session, claim }).collect();
        LockTable { held, doubtful, ..LockTable::new(session, now) }
    }

    pub fn new(session: SessionId, now: Instant) -> LockTable {
        LockTable {
            session,
            held: Vec::new(),
            heat: Heat::default(),
            hot: false,
            doubtful: false,
            used: now,
            replicated: 0,
            recorder: None,
            recorded: Vec::new(),
        }
    }

    /// Records the locks from now on, so that the next process can keep them after a crash.
    pub fn recording(mut self, inode: InodeId, recorder: &Recorder) -> LockTable {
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

    /// Call before each operation in a session. If the table belongs to an older session, its locks are gone.
    pub fn enter(&mut self, session: SessionId, now: Instant) {
        self.used = now;

        if self.session != session {
            self.session = session;
            self.held.clear();
            self.recorded.clear();
            self.doubtful = false;
        }
    }

    pub fn session(&self) -> SessionId {
        self.session
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.held.len() >= HELD_MAX
    }

    /// Whether the table is unused since `since`, and holds nothing that is needed later.
    pub fn is_idle(&self, since: Instant) -> bool {
        self.used <= since && self.held.is_empty()
    }

    /// Whether to ask for the delegation before the next lock.
    pub fn wants_delegation(&self) -> bool {
        self.hot && !self.is_full() && !self.doubtful
    }

    /// Records a failed request. If the leader may have applied it anyway, the locks in this table may conflict with
    /// each other, and could not be returned.
    pub fn doubt_after(&mut self, error: &Error) {
        self.doubtful |= error.kind.retryable();
    }

    pub fn delegated(&mut self) {
        self.hot = false;
    }

    /// The delegation was refused, or is given back.
    pub fn not_delegated(&mut self, usage: Usage) {
        self.heat.ended(usage.uses);
        // A session that has used its turn asks for the next one at once.
        self.hot = usage.was_recalled && usage.uses >= TURN_LOCKS_MIN;
        self.recorded.retain(|(claim, _)| claim.owner != LockOwner::DELEGATION);
    }

    /// The leader has woken a waiter for the whole file. No other session has a lock then, so the delegation costs no more
    /// than that lock, however short the earlier ones were.
    pub fn woken(&mut self, waited: Duration) {
        // Among sessions that take turns, each further lock without a delegation would wait for a whole round.
        let enough = if waited >= TURN { 1 } else { LOCKS_MIN };
        self.hot |= self.replicated >= enough;
    }

    pub fn held(&self) -> impl Iterator<Item = LockClaim> {
        self.held.iter().map(|held| held.claim)
    }

    pub fn in_the_way(&self, claim: &LockClaim) -> Option<LockClaim> {
        locks::in_the_way(&self.held, self.session, claim).next().map(|held| held.claim)
    }

    /// Records a granted lock. This table granted it if `is_local`, and otherwise the leader.
    pub fn locked(&mut self, claim: LockClaim, is_local: bool, now: Instant) {
        if now >= self.used + LOCK_TURN {
            // The request has waited for the turns of other sessions, and so would the next ones.
            self.replicated = self.replicated.max(LOCKS_MIN);
        }

        if !is_local {
            (self.hot, self.replicated) = (self.heat.rises(now), self.replicated.saturating_add(1));
        }
        self.change(claim.owner, |own| locks::lock(own, claim));
    }

    pub fn unlocked(&mut self, owner: LockOwner, range: LockRange) {
        self.change(owner, |own| locks::unlock(own, range));
        self.doubtful &= !self.held.is_empty();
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

    use dfs_proto::ErrorKind;
    use dfs_proto::msg::locks::{LockMode, LockSpace};

    use super::*;

    const SESSION: SessionId = SessionId(7);

    fn claim(number: u64, first: u64, last: u64, mode: LockMode) -> LockClaim {
        let owner = LockOwner { space: LockSpace::Range, number };
        LockClaim { owner, range: LockRange { first, last }, mode, process: 1 }
    }

    #[test]
    fn locks_exclude_each_other_and_are_cut_as_in_the_cluster() {
        let now = Instant::now();
        let mut lock_table = LockTable::new(SESSION, now);
        lock_table.locked(claim(1, 0, 9, LockMode::Exclusive), false, now);
        let other = claim(2, 4, 4, LockMode::Shared);
        assert_eq!(lock_table.in_the_way(&other), Some(claim(1, 0, 9, LockMode::Exclusive)));
        assert_eq!(lock_table.in_the_way(&claim(1, 0, 99, LockMode::Shared)), None);
        lock_table.unlocked(other.owner, LockRange::ALL);
        lock_table.unlocked(claim(1, 0, 0, LockMode::Shared).owner, LockRange { first: 3, last: 5 });
        assert_eq!(lock_table.in_the_way(&other), None);
        let left: Vec<_> = lock_table.held().map(|claim| claim.range).collect();
        assert_eq!(left, [LockRange { first: 0, last: 2 }, LockRange { first: 6, last: 9 }]);
    }

    #[test]
    fn a_delegation_is_wanted_by_who_locks_often() {
        let now = Instant::now();
        let mut lock_table = LockTable::new(SESSION, now);
        let mine = claim(1, 0, 9, LockMode::Shared);
        for _ in 0..LOCKS_MIN {
            assert!(!lock_table.wants_delegation());
            lock_table.locked(mine, false, now);
        }
        assert!(lock_table.wants_delegation());
        lock_table.doubt_after(&Error::new(ErrorKind::Timeout, ""));
        assert!(!lock_table.wants_delegation());
        lock_table.unlocked(mine.owner, mine.range);
        assert!(lock_table.wants_delegation());
        lock_table.not_delegated(Usage::default());
        assert!(!lock_table.wants_delegation());
    }

    #[test]
    fn a_new_session_has_no_locks() {
        let now = Instant::now();
        let mut lock_table = LockTable::new(SESSION, now);

        lock_table.locked(claim(1, 0, 9, LockMode::Exclusive), false, now);
        assert!(!lock_table.is_idle(now));
        lock_table.enter(SessionId(8), now);
        assert!(lock_table.is_empty());
    }
}
