//! Decides when it pays to ask for the delegation of an existing directory. Does no I/O and reads no clock.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_proto::msg::meta::Op;
use dfs_rpc::Moment;

use super::turns::Turns;
use crate::rights::delegations::Usage;

/// The client asks after this many changes that the leader had to commit one by one. A delegation costs about four
/// commits.
const STREAK: u32 = 8;

/// A directory is contended after other clients have interrupted this many streaks in it.
const INTERRUPTIONS: u32 = 2;

/// A longer pause between two changes ends a streak.
const GAP: Duration = Duration::from_secs(1);

/// How long the client does not ask for a directory after its first, second and later recalls.
const BACKOFF: [Duration; 5] =
    [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(4), Duration::from_secs(16), Duration::from_secs(64)];

/// Recalls are forgotten this long after their backoff has ended.
const RECALLS_KEPT: Duration = Duration::from_secs(10);

/// Each change earns one unit and each request costs this many, which limits the cost of requests that gain nothing.
const REQUEST_COST: u32 = 32;
const DEBT_MAX: u32 = 64 * REQUEST_COST;

/// The pauses after the leader has refused one directory, and all directories.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
const DISABLED_PAUSE: Duration = Duration::from_secs(10);

/// The leader gives up on a request after this time. Until then it could apply a change behind the copy's back.
const DOUBT_PAUSE: Duration = Duration::from_secs(60);

/// Directories that are tracked at one time.
const DIRECTORIES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Demand {
    changes: HashMap<InodeId, Streak>,
    /// Changes by other clients between this client's own.
    interruptions: HashMap<InodeId, Streak>,
    backoffs: HashMap<InodeId, Backoff>,
    /// Removals in existing directories since the last new name, and whether one of them removed a directory.
    removals: Option<Streak>,
    removes_directories: bool,
    /// New hard links anywhere, as `cp -l` makes them.
    links: Option<Streak>,
    /// Recalls of granted directories during the removal of a tree suspend the requests for subtrees.
    subtrees: Option<Backoff>,
    /// Changes in existing directories that are delegated to this client, as an update of a tree makes them.
    updates: Option<Streak>,
    /// Signs of other clients during such an update make each directory need its own streak again.
    updates_backoff: Option<Backoff>,
    paused_until: Option<Moment>,
    debt: u32,
    pub turns: Turns,
}

#[derive(Clone, Copy)]
struct Streak {
    count: u32,
    last: Moment,
}

impl Streak {
    fn len(streak: Option<Streak>, now: Moment) -> u32 {
        streak.filter(|streak| now.since(streak.last) <= GAP).map_or(0, |streak| streak.count)
    }

    fn extended(streak: Option<Streak>, now: Moment) -> Streak {
        Streak { count: Streak::len(streak, now).saturating_add(1), last: now }
    }
}

#[derive(Clone, Copy)]
struct Backoff {
    recalls: usize,
    until: Moment,
}

impl Backoff {
    fn after_recall(before: Option<Backoff>, now: Moment) -> Backoff {
        let recalls = before.filter(|before| now < before.until + RECALLS_KEPT).map_or(0, |before| before.recalls);
        Backoff { recalls: recalls + 1, until: now + BACKOFF[recalls.min(BACKOFF.len() - 1)] }
    }
}

impl Demand {
    /// The leader decides a change in these directories.
    pub fn leader_decides(&mut self, op: &Op, directories: &[InodeId], now: Moment) {
        if self.changes.len() >= DIRECTORIES_MAX {
            self.changes.clear();
        }
        for directory in directories {
            let streak = Streak::extended(self.changes.get(directory).copied(), now);
            self.changes.insert(*directory, streak);
        }
        self.changed(op, true, now);
    }

    /// Asks for the directory at its next change, without waiting for a streak. The root always needs one.
    pub fn want(&mut self, directory: InodeId, now: Moment) {
        if directory == InodeId::ROOT {
            return;
        }
        if self.changes.len() >= DIRECTORIES_MAX {
            self.changes.clear();
        }
        self.changes.insert(directory, Streak { count: STREAK, last: now });
    }

    /// Other clients have changed these inodes. That ends the streak in a directory, whose delegation would be recalled at
    /// once.
    pub fn others_changed(&mut self, inodes: &[InodeId], now: Moment) {
        if self.interruptions.len() >= DIRECTORIES_MAX {
            self.interruptions.clear();
        }
        for inode in inodes {
            if let Some(own) = self.changes.get_mut(inode).filter(|own| now.since(own.last) <= GAP) {
                own.count = 0;
                let streak = Streak::extended(self.interruptions.get(inode).copied(), now);
                self.interruptions.insert(*inode, streak);
            }
        }
    }

    /// Whether the client keeps changing the directory, and cannot have it because of other clients.
    pub fn is_contended(&self, directory: InodeId, now: Moment) -> bool {
        let backs_off = || self.backoffs.get(&directory).is_some_and(|backoff| now < backoff.until);
        self.is_interrupted(directory, now) || self.has_streak(directory, now) && backs_off()
    }

    fn is_interrupted(&self, directory: InodeId, now: Moment) -> bool {
        Streak::len(self.interruptions.get(&directory).copied(), now) >= INTERRUPTIONS
    }

    /// Counts a change, wherever it is decided.
    pub fn changed(&mut self, op: &Op, in_existing_directory: bool, now: Moment) {
        self.debt = self.debt.saturating_sub(1);
        match op {
            Op::Unlink { .. } | Op::Rmdir { .. } if in_existing_directory => {
                let continues = Streak::len(self.removals, now) > 0;
                self.removes_directories = continues && self.removes_directories || matches!(op, Op::Rmdir { .. });
                self.removals = Some(Streak::extended(self.removals, now));
            }
            Op::MakeMasked { .. } => self.removals = None,
            Op::Link { .. } => self.links = Some(Streak::extended(self.links, now)),
            _ => {}
        }
    }

    /// The client has decided a change in an existing directory itself.
    pub fn used_grant(&mut self, now: Moment) {
        self.updates = Some(Streak::extended(self.updates, now));
    }

    /// Whether delegations have just paid off, and nothing suggests that other clients use this directory.
    fn continues_update(&self, directory: InodeId, now: Moment) -> bool {
        Streak::len(self.updates, now) >= STREAK
            && self.updates_backoff.is_none_or(|backoff| now >= backoff.until)
            && Streak::len(self.interruptions.get(&directory).copied(), now) == 0
            && self.backoffs.get(&directory).is_none_or(|backoff| now >= backoff.until + RECALLS_KEPT)
    }

    fn end_update(&mut self, now: Moment) {
        if Streak::len(self.updates.take(), now) >= STREAK {
            self.updates_backoff = Some(Backoff::after_recall(self.updates_backoff, now));
        }
    }

    /// Whether the client changes the directory often enough, is updating a tree, or is removing or linking many names
    /// anywhere.
    pub fn is_high(&self, op: &Op, directory: InodeId, now: Moment) -> bool {
        let is_linking = matches!(op, Op::Link { .. }) && Streak::len(self.links, now) >= STREAK;
        self.has_streak(directory, now)
            || (self.is_removing(op, now) || is_linking) && !self.is_interrupted(directory, now)
            || self.continues_update(directory, now)
            || self.turns.is_due(directory, now).is_some()
    }

    pub fn has_streak(&self, directory: InodeId, now: Moment) -> bool {
        Streak::len(self.changes.get(&directory).copied(), now) >= STREAK
    }

    fn is_removing(&self, op: &Op, now: Moment) -> bool {
        matches!(op, Op::Unlink { .. } | Op::Rmdir { .. }) && Streak::len(self.removals, now) >= STREAK
    }

    /// Whether the operation looks like a part of `rm -r`.
    pub fn wants_subtrees(&self, op: &Op, now: Moment) -> bool {
        self.is_removing(op, now)
            && (self.removes_directories || matches!(op, Op::Rmdir { .. }))
            && self.subtrees.is_none_or(|backoff| now >= backoff.until)
    }

    pub fn may_ask(&self, directory: InodeId, now: Moment) -> bool {
        let is_affordable =
            || self.debt < DEBT_MAX && self.backoffs.get(&directory).is_none_or(|backoff| now >= backoff.until);
        self.paused_until.is_none_or(|until| now >= until)
            && self.turns.is_due(directory, now).unwrap_or_else(is_affordable)
    }

    pub fn asked(&mut self) {
        self.debt = self.debt.min(DEBT_MAX) + REQUEST_COST;
    }

    /// Another client has accessed a directory that this client held.
    pub fn recalled(&mut self, directory: InodeId, was_granted: bool, usage: Usage, now: Moment) {
        self.changes.remove(&directory);
        if was_granted {
            self.end_update(now);
        }
        if self.turns.recalled(directory, usage, now) {
            return;
        }
        self.back_off(directory, Backoff::after_recall(self.backoffs.get(&directory).copied(), now), now);
        if was_granted && self.removals.is_some() && self.removes_directories {
            self.subtrees = Some(Backoff::after_recall(self.subtrees, now));
        }
    }

    pub fn refused(&mut self, directory: InodeId, now: Moment) {
        if self.turns.refused(directory, now) {
            return;
        }
        let recalls = self.backoffs.get(&directory).map_or(0, |backoff| backoff.recalls);
        self.back_off(directory, Backoff { recalls, until: now + REFUSED_PAUSE }, now);
    }

    /// The leader has refused the directory because several other clients use it.
    pub fn crowded(&mut self, directory: InodeId, now: Moment) {
        self.turns.end(directory);
        self.end_update(now);
        self.refused(directory, now);
    }

    /// The cluster delegates no existing directories to this client.
    pub fn disabled(&mut self, now: Moment) {
        self.paused_until = self.paused_until.max(Some(now + DISABLED_PAUSE));
    }

    /// A change was sent and has no answer.
    pub fn change_in_doubt(&mut self, now: Moment) {
        self.paused_until = self.paused_until.max(Some(now + DOUBT_PAUSE));
    }

    fn back_off(&mut self, directory: InodeId, backoff: Backoff, now: Moment) {
        if self.backoffs.len() >= DIRECTORIES_MAX {
            self.backoffs.retain(|_, backoff| now < backoff.until);
        }
        if self.backoffs.len() >= DIRECTORIES_MAX / 2 * 3 {
            self.backoffs.clear();
        }
        self.backoffs.insert(directory, backoff);
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::{Name, SetAttr};

    use super::*;

    const DIR: InodeId = InodeId(7);

    fn at(ms: u64) -> Moment {
        Moment::from_boot(Duration::from_millis(ms))
    }

    fn chmod() -> Op {
        Op::SetAttr { inode: InodeId(8), set: SetAttr::default(), grant: None }
    }

    #[test]
    fn only_a_streak_of_changes_asks_for_a_directory() {
        let mut demand = Demand::default();
        for change in 0..u64::from(STREAK) {
            assert!(!demand.is_high(&chmod(), DIR, at(change * 100)));
            demand.leader_decides(&chmod(), &[DIR], at(change * 100));
        }
        assert!(demand.is_high(&chmod(), DIR, at(800)));
        assert!(!demand.is_high(&chmod(), InodeId(9), at(800)));
        assert!(!demand.is_high(&chmod(), DIR, at(2000)));
    }

    #[test]
    fn changes_of_other_clients_end_a_streak_and_make_the_directory_contended() {
        let mut demand = Demand::default();
        demand.others_changed(&[DIR; 3], at(0));
        assert!(!demand.is_contended(DIR, at(0)), "this client has not changed it");
        for _ in 0..2 * STREAK {
            demand.leader_decides(&chmod(), &[DIR], at(0));
            demand.others_changed(&[DIR], at(0));
        }
        assert!(demand.is_contended(DIR, at(0)) && !demand.is_high(&chmod(), DIR, at(0)));
        assert!(!demand.is_contended(DIR, at(2000)));
    }

    #[test]
    fn only_a_recall_during_the_removal_of_a_tree_suspends_the_requests_for_subtrees() {
        let (rmdir, mut demand) = (Op::Rmdir { parent: DIR, name: Name::new("name").unwrap() }, Demand::default());
        (0..3).for_each(|_| demand.recalled(InodeId(9), true, Usage::default(), at(0)));
        (0..STREAK).for_each(|_| demand.changed(&rmdir, true, at(0)));
        assert!(demand.wants_subtrees(&rmdir, at(0)));
        (0..2).for_each(|_| demand.recalled(DIR, true, Usage::default(), at(0)));
        assert!(!demand.wants_subtrees(&rmdir, at(0)));
    }

    #[test]
    fn repeated_recalls_lengthen_the_backoff_until_they_stop() {
        let (mut demand, mut now) = (Demand::default(), 0);
        for pause in [0, 1000, 4000, 16_000, 64_000, 64_000] {
            demand.recalled(DIR, true, Usage::default(), at(now));
            assert!(pause == 0 || !demand.may_ask(DIR, at(now + pause - 1)));
            now += pause;
            assert!(demand.may_ask(DIR, at(now)));
        }
        demand.recalled(DIR, true, Usage::default(), at(now + 10_000));
        assert!(demand.may_ask(DIR, at(now + 10_000)));
    }

    #[test]
    fn only_a_streak_of_removals_with_a_directory_among_them_asks_for_subtrees() {
        let name = Name::new("name").unwrap();
        let (unlink, rmdir) =
            (Op::Unlink { parent: DIR, name: name.clone(), hold: None }, Op::Rmdir { parent: DIR, name });
        let mut demand = Demand::default();
        assert!(!demand.wants_subtrees(&rmdir, at(0)));
        for directory in 0..u64::from(STREAK) {
            demand.leader_decides(&unlink, &[InodeId(100 + directory)], at(0));
        }
        assert!(demand.is_high(&unlink, DIR, at(0)) && !demand.wants_subtrees(&unlink, at(0)));
        demand.changed(&rmdir, true, at(0));
        assert!(demand.wants_subtrees(&unlink, at(0)));
    }

    #[test]
    fn a_delegation_that_pays_off_asks_for_the_next_directories_until_other_clients_appear() {
        let (mut demand, shared) = (Demand::default(), InodeId(9));
        let update = |demand: &mut Demand, ms| (0..STREAK).for_each(|_| demand.used_grant(at(ms)));
        demand.leader_decides(&chmod(), &[shared], at(0));
        demand.others_changed(&[shared], at(0));
        assert!(!demand.is_high(&chmod(), DIR, at(0)));
        update(&mut demand, 0);
        assert!(demand.is_high(&chmod(), DIR, at(0)) && !demand.is_high(&chmod(), shared, at(0)));
        assert!(!demand.is_high(&chmod(), DIR, at(2000)));

        demand.recalled(shared, true, Usage::default(), at(0));
        assert!(!demand.is_high(&chmod(), DIR, at(0)));
        update(&mut demand, 2000);
        assert!(demand.is_high(&chmod(), DIR, at(2000)) && !demand.is_high(&chmod(), shared, at(2000)));
        demand.crowded(InodeId(10), at(2000));
        update(&mut demand, 2500);
        assert!(!demand.is_high(&chmod(), DIR, at(2500)) && demand.is_high(&chmod(), DIR, at(3000)));
    }

    #[test]
    fn requests_that_gain_nothing_become_rare() {
        let (mut demand, mut requests) = (Demand::default(), 0);
        for _ in 0..32_000 {
            if demand.may_ask(DIR, at(0)) {
                demand.asked();
                requests += 1;
            }
            demand.leader_decides(&chmod(), &[DIR], at(0));
        }
        assert!((1000..=1065).contains(&requests), "{requests}");
    }
}
