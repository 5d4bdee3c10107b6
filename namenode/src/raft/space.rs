//! Members whose disks are nearly full. `CONSISTENCY.md`, section 1.1.
//!
//! The leader pauses replication to such members while the others form a majority. The leader decides this, because only
//! it knows which members it reaches: a follower that paused itself could stall the group in a partial partition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::network::{RaftReply, RaftRequest};
use super::node::{Consensus, RaftStatus};
use crate::store::log::LogDb;

/// A member that takes longer counts as absent.
const ANSWER_DEADLINE: Duration = Duration::from_secs(1);

/// The members that have answered, including this namenode, and whether each is short of space.
pub struct Space(BTreeMap<u64, bool>);

impl Space {
    /// The members that are short of space.
    pub fn short(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter(|(_, is_short)| **is_short).map(|(node, _)| *node)
    }

    pub fn has_space(&self, node: u64) -> bool {
        self.0.get(&node) == Some(&false)
    }

    /// Whether the members with free space can commit on their own.
    pub fn has_majority(&self, voters: &[BTreeSet<u64>]) -> bool {
        voters.iter().all(|set| set.iter().filter(|node| self.has_space(**node)).count() * 2 > set.len())
    }
}

impl Consensus {
    /// Sets this namenode's answer to `RaftRequest::Space`.
    pub fn set_short_of_space(&self, is_short: bool) {
        self.presences.set_short_of_space(is_short);
    }

    /// Asks every member about its disk.
    pub async fn space(&self) -> Space {
        let me = self.presences.own().node;
        let peers = self.raft_status().members.into_keys().filter(|node| *node != me && self.reachable(*node));
        let asked = peers.map(|node| async move {
            match self.links.call(node, &RaftRequest::Space, ANSWER_DEADLINE).await {
                Ok(RaftReply::Space { is_short }) => Some((node, is_short)),
                _ => None,
            }
        });
        let answers = futures::future::join_all(asked).await.into_iter().flatten();
        Space(answers.chain([(me, self.presences.is_short_of_space())]).collect())
    }

    /// While this namenode leads, it sends these members only heartbeats. Returns the previous set.
    pub fn pause_replication(&self, members: BTreeSet<u64>) -> BTreeSet<u64> {
        self.presences.set_paused(members)
    }

    /// The database of the Raft log, for its compactions.
    pub fn log_db(&self) -> &LogDb {
        &self.log_db
    }

    /// Starts a Raft snapshot, even if no entry has been applied since the last one. It flushes the state, and releases
    /// the table files that only the last snapshot still links.
    pub async fn renew_snapshot(&self) {
        // This fails only if Raft has stopped, which stops the namenode.
        let _ = self.raft.trigger().snapshot().await;
    }

    /// Purges the entries that the Raft snapshot covers and that every running member has.
    pub async fn purge_unneeded_log(&self) {
        let index = purge_limit(&self.raft_status(), |node| self.floor_of(node));
        let purged = self.raft.metrics().borrow().purged.map_or(0, |purged| purged.index);
        if index > purged {
            let _ = self.raft.trigger().purge_log(index).await;
        }
    }

    /// Whether a running member lacks entries that Raft would purge after a new snapshot.
    pub fn has_lagging_member(&self) -> bool {
        let status = self.raft_status();
        let purged = status.applied_index.saturating_sub(self.raft.config().max_in_snapshot_log_to_keep);
        purge_limit(&RaftStatus { snapshot_index: purged, ..status }, |node| self.floor_of(node)) < purged
    }

    /// The last entry that a member has stored, or `None` if it is not running.
    fn floor_of(&self, node: u64) -> Option<u64> {
        self.presences.said(node).map(|said| said.floor.map_or(0, |floor| floor.index))
    }
}

/// The last entry that a namenode may purge during a shortage. `floor` gives the last entry that a running member has
/// stored. A member that lacked a purged entry would need a Raft snapshot, and its disk may be just as full. A follower
/// keeps those entries too, because it may become the leader.
fn purge_limit(raft_status: &RaftStatus, floor: impl Fn(u64) -> Option<u64>) -> u64 {
    let others = raft_status.members.keys().copied().filter(|node| *node != raft_status.node);
    others.filter_map(floor).fold(raft_status.snapshot_index, u64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_purges_no_entry_that_a_running_member_lacks() {
        let members = (1..=3).map(|node| (node, Default::default())).collect();
        let raft_status = RaftStatus { node: 1, snapshot_index: 100, members, ..RaftStatus::default() };
        assert_eq!(purge_limit(&raft_status, |_| Some(120)), 100);
        assert_eq!(purge_limit(&raft_status, |node| Some(if node == 3 { 40 } else { 120 })), 40);
        assert_eq!(purge_limit(&raft_status, |node| (node != 3).then_some(120)), 100, "3 is stopped");
    }

    #[test]
    fn only_voters_that_answer_and_have_space_form_the_majority() {
        let three = [BTreeSet::from([1, 2, 3])];
        let one_is_full = Space([(1, false), (2, false), (3, true)].into());
        assert!(one_is_full.has_majority(&three) && one_is_full.short().eq([3]));
        assert!(!Space([(1, false), (2, true), (3, true)].into()).has_majority(&three));
        assert!(!Space([(1, false), (3, true), (4, false)].into()).has_majority(&three), "4 is a learner");
        assert!(!one_is_full.has_majority(&[BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3])]));
    }
}
