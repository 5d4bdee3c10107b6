//! The leader lease, which allows reads without a round trip to the followers.
//!
//! A follower that has accepted an append grants no vote for the next `election_timeout_max`. That is openraft's own
//! rule, and `RaftServer` upholds it across a restart. The lease is a shorter time, counted from when the *request* was
//! sent. While a majority of such followers exists, no other leader can have been elected. Every change so far was then
//! acknowledged by this leader, and is in its state. Source: Ongaro, "Consensus: Bridging Theory and Practice", section
//! 6.4.1.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfs_rpc::Moment;
use parking_lot::Mutex;

use super::types::Vote;

/// What this node knows about the other nodes' votes. Cheap to clone.
#[derive(Clone)]
pub struct Lease {
    duration: Duration,
    votes: Arc<Mutex<Votes>>,
}

#[derive(Default)]
struct Votes {
    /// The highest vote that was acknowledged to this node as leader, or granted by it to another one.
    highest: Option<Vote>,
    /// When the last request that a peer accepted under `highest` was sent.
    accepted: BTreeMap<u64, Moment>,
    /// No lease of this node, under any vote, lasts beyond this.
    ends: Option<Moment>,
}

impl Lease {
    /// `promise` is how long a follower refuses votes. The lease lasts half as long, which exceeds any difference in
    /// clock rates.
    pub fn new(promise: Duration) -> Lease {
        Lease { duration: promise / 2, votes: Arc::default() }
    }

    /// `peer` has accepted a request of this node, sent at `sent` under `vote`.
    pub fn accepted(&self, vote: Vote, peer: u64, sent: Moment) {
        let mut votes = self.votes.lock();
        if votes.highest.is_some_and(|highest| vote < highest) {
            return;
        }
        if votes.highest != Some(vote) {
            *votes = Votes { highest: Some(vote), accepted: BTreeMap::new(), ends: votes.ends };
        }
        votes.ends = votes.ends.max(Some(sent + self.duration));
        let latest = votes.accepted.entry(peer).or_insert(sent);
        *latest = sent.max(*latest);
    }

    /// Records that this node is about to grant its vote to a candidate. A leader may grant a vote, because only its
    /// followers have promised not to.
    pub fn granted(&self, vote: Vote) {
        let mut votes = self.votes.lock();
        if votes.highest.is_none_or(|highest| highest < vote) {
            *votes = Votes { highest: Some(vote), accepted: BTreeMap::new(), ends: votes.ends };
        }
    }

    /// For how long from `now` on clients may still trust their caches under a lease that this node had. A vote for
    /// another node must not leave before that.
    pub fn outstanding(&self, now: Moment) -> Duration {
        self.votes.lock().ends.map_or(Duration::ZERO, |ends| ends.since(now))
    }

    /// For how long from `now` no node other than `me`, which leads in `term`, can be elected. Zero if another may have
    /// been elected already. `voters` are the sets that each need a majority: one, or two during a membership change.
    pub fn remaining(&self, me: u64, term: u64, voters: &[BTreeSet<u64>], now: Moment) -> Duration {
        let mut votes = self.votes.lock();
        let leads = |vote: &Vote| vote.leader_id().term == term && vote.leader_id().node_id == me;
        // The only voter is a majority by itself, and has no follower whose answer could confirm its term.
        let is_only_voter = matches!(voters, [set] if set.len() == 1 && set.contains(&me));
        if is_only_voter && votes.highest.is_none_or(|vote| vote.leader_id().term < term || leads(&vote)) {
            votes.ends = votes.ends.max(Some(now + self.duration));
            return self.duration;
        }
        if !votes.highest.as_ref().is_some_and(leads) {
            return Duration::ZERO;
        }
        let bound = |node: &u64| match votes.accepted.get(node) {
            _ if *node == me => self.duration,
            Some(sent) => self.duration.saturating_sub(now.since(*sent)),
            None => Duration::ZERO,
        };
        // The longest time for which more than half of the set is bound.
        let majority = |set: &BTreeSet<u64>| {
            let mut times: Vec<Duration> = set.iter().map(bound).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times.get(set.len() / 2).copied().unwrap_or_default()
        };
        voters.iter().map(majority).min().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMISE: Duration = Duration::from_millis(1000);

    fn at(ms: u64) -> Moment {
        Moment::from_boot(Duration::from_millis(10_000 + ms))
    }

    fn vote(term: u64, node: u64) -> Vote {
        Vote::new_committed(term, node)
    }

    fn holds(lease: &Lease, me: u64, term: u64, voters: &[BTreeSet<u64>], now: Moment) -> bool {
        !lease.remaining(me, term, voters, now).is_zero()
    }

    fn three() -> Vec<BTreeSet<u64>> {
        vec![BTreeSet::from([1, 2, 3])]
    }

    #[test]
    fn a_majority_that_has_lately_accepted_is_a_lease_and_it_runs_out() {
        let lease = Lease::new(PROMISE);
        assert!(!holds(&lease, 1, 5, &three(), at(0)));
        lease.accepted(vote(5, 1), 2, at(0));
        assert!(holds(&lease, 1, 5, &three(), at(499)));
        assert!(!holds(&lease, 1, 5, &three(), at(500)));
        // Answers may arrive in any order; what counts is when the request was sent.
        lease.accepted(vote(5, 1), 2, at(300));
        lease.accepted(vote(5, 1), 2, at(100));
        assert!(holds(&lease, 1, 5, &three(), at(799)));
        assert!(!holds(&lease, 1, 5, &three(), at(800)));
    }

    #[test]
    fn a_leader_that_has_given_its_vote_away_has_no_lease_whatever_its_followers_answer() {
        let lease = Lease::new(PROMISE);
        lease.accepted(vote(5, 1), 2, at(0));
        lease.granted(Vote::new(6, 3));
        assert!(!holds(&lease, 1, 5, &three(), at(1)));
        lease.accepted(vote(5, 1), 2, at(2));
        assert!(!holds(&lease, 1, 5, &three(), at(3)));
    }

    #[test]
    fn the_only_voter_has_a_lease_until_the_group_grows_or_it_votes_for_another_node() {
        let (lease, alone) = (Lease::new(PROMISE), [BTreeSet::from([1])]);
        assert_eq!(lease.remaining(1, 5, &alone, at(0)), PROMISE / 2);
        assert_eq!(lease.remaining(1, 5, &alone, at(9000)), PROMISE / 2);
        assert_eq!(lease.outstanding(at(9000)), PROMISE / 2);
        assert!(!holds(&lease, 2, 5, &alone, at(9000)), "node 2 is not the voter");
        assert!(!holds(&lease, 1, 5, &[BTreeSet::from([1]), BTreeSet::from([1, 2])], at(9000)));
        lease.granted(Vote::new(6, 2));
        assert!(!holds(&lease, 1, 5, &alone, at(9001)));
        assert!(holds(&lease, 1, 7, &alone, at(9002)));
    }

    #[test]
    fn a_lease_belongs_to_one_term() {
        let lease = Lease::new(PROMISE);
        lease.accepted(vote(5, 1), 2, at(0));
        lease.accepted(vote(7, 1), 3, at(1));
        // The state that was read for term 5 may lack changes that a leader of term 6 acknowledged.
        assert!(!holds(&lease, 1, 5, &three(), at(2)));
        assert!(holds(&lease, 1, 7, &three(), at(2)));
        lease.accepted(vote(5, 1), 2, at(3));
        assert!(holds(&lease, 1, 7, &three(), at(4)));
    }

    #[test]
    fn while_the_membership_changes_both_groups_must_be_bound() {
        let lease = Lease::new(PROMISE);
        let joint = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        lease.accepted(vote(5, 1), 2, at(0));
        assert!(!holds(&lease, 1, 5, &joint, at(1)));
        lease.accepted(vote(5, 1), 4, at(0));
        assert!(holds(&lease, 1, 5, &joint, at(1)));
        assert!(!holds(&lease, 1, 5, &[], at(1)));
    }

    #[test]
    fn a_lease_stays_outstanding_after_the_leader_has_voted_for_another_node() {
        let lease = Lease::new(PROMISE);
        assert_eq!(lease.outstanding(at(0)), Duration::ZERO);
        lease.accepted(vote(5, 1), 2, at(0));
        let given = lease.remaining(1, 5, &three(), at(100));
        lease.granted(Vote::new(6, 3));
        lease.accepted(vote(5, 1), 2, at(50));
        lease.granted(Vote::new(7, 2));
        assert_eq!(lease.outstanding(at(100)), given);
        assert_eq!(lease.outstanding(at(500)), Duration::ZERO);
    }
}
