//! Leadership transfer to a chosen namenode. `CONSISTENCY.md`, section 11.2, explains why it is safe.
//!
//! openraft 0.9 has no leadership transfer, so this module builds it from steps that are each safe. The leader stops
//! accepting proposals, and waits until the successor has the whole log. It then sends nothing until no follower's
//! promise to it is in force, and asks the successor to start an election.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dfs_proto::{ErrorKind, WireError};
use tokio::time::Instant;
use tracing::{debug, info};

use super::network::RaftRequest;
use super::node::{Consensus, RaftStatus};
use super::types::Raft;

/// How long the successor may take to receive the rest of the log.
const CATCH_UP: Duration = Duration::from_secs(3);
/// How often the conditions are checked.
const TICK: Duration = Duration::from_millis(10);
/// Added to the wait for the followers' promises, because clocks tick in milliseconds and an append may have been in
/// flight.
const MARGIN: Duration = Duration::from_millis(20);
/// The timeout of one request to start an election. The request is then repeated.
const START_ELECTION_DEADLINE: Duration = Duration::from_millis(200);
/// How long the election may take before the old leader resumes.
const ELECTION: Duration = Duration::from_millis(1500);

/// All appends of this node pass through the gate, which is closed during a leadership transfer.
#[derive(Clone, Default)]
pub struct Gate(Arc<GateState>);

#[derive(Default)]
struct GateState {
    closed: AtomicBool,
    under_way: AtomicUsize,
}

/// One append in flight.
pub struct Passage(Arc<GateState>);

impl Gate {
    pub fn enter(&self) -> Option<Passage> {
        // Count first, so that a task that closes the gate and then sees a count of zero can rely on it.
        self.0.under_way.fetch_add(1, Ordering::SeqCst);
        let passage = Passage(self.0.clone());
        (!self.0.closed.load(Ordering::SeqCst)).then_some(passage)
    }

    /// Blocks all appends until the returned guard is dropped.
    fn close(&self) -> Closed {
        self.0.closed.store(true, Ordering::SeqCst);
        Closed(self.0.clone())
    }
}

impl Drop for Passage {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::SeqCst);
    }
}

struct Closed(Arc<GateState>);

impl Closed {
    fn is_quiet(&self) -> bool {
        self.0.under_way.load(Ordering::SeqCst) == 0
    }
}

impl Drop for Closed {
    fn drop(&mut self) {
        self.0.closed.store(false, Ordering::SeqCst);
    }
}

/// The next leader: `to`, or the reachable voter with the longest log.
pub fn successor(raft_status: &RaftStatus, to: Option<u64>, reachable: impl Fn(u64) -> bool) -> Result<u64, WireError> {
    let refuse = |text: String| Err(WireError::new(ErrorKind::InvalidArgument, text));
    let others = |id: &u64| *id != raft_status.node && raft_status.voters.iter().all(|set| set.contains(id));
    if let Some(to) = to {
        return match to {
            _ if !raft_status.members.contains_key(&to) => {
                refuse(format!("namenode {to} is not a member of the group"))
            }
            _ if to != raft_status.node && !others(&to) => refuse(format!("namenode {to} is not a voting member")),
            _ if to != raft_status.node && !reachable(to) => refuse(format!("namenode {to} is not responding")),
            _ => Ok(to),
        };
    }
    let candidates = raft_status.voters.iter().flatten().copied().filter(|id| others(id) && reachable(*id));
    match candidates.max_by_key(|id| (raft_status.matched.get(id).copied(), std::cmp::Reverse(*id))) {
        Some(best) => Ok(best),
        None => refuse("no other voting namenode is responding".into()),
    }
}

/// A guard that turns off this leader's periodic heartbeats.
struct Silence(Raft);

impl Silence {
    fn keep(raft: &Raft) -> Silence {
        raft.runtime_config().heartbeat(false);
        Silence(raft.clone())
    }
}

impl Drop for Silence {
    fn drop(&mut self) {
        self.0.runtime_config().heartbeat(true);
    }
}

impl Consensus {
    /// Transfers the leadership, and returns the new leader. All earlier proposals complete first. Writes wait for
    /// about `election_timeout_max` during the transfer.
    ///
    /// # Errors
    /// `NotLeader`; `InvalidArgument` if there is no suitable successor; `Unavailable` if the transfer fails, in which
    /// case this node remains the leader.
    pub async fn hand_over(&self, to: Option<u64>) -> Result<u64, WireError> {
        let raft_status = self.raft_status();
        if !raft_status.leads() {
            let error = WireError::new(ErrorKind::NotLeader, "this namenode is not the leader");
            return Err(WireError { leader: raft_status.leader, ..error });
        }
        if let Some(to) = to.filter(|to| self.presences.is_paused(*to)) {
            return Err(WireError::new(ErrorKind::NoSpace, format!("the disk of namenode {to} is nearly full")));
        }
        let to = successor(&raft_status, to, |id| self.reachable(id) && !self.presences.is_paused(id))?;
        if to == raft_status.node {
            return Ok(to);
        }
        let failed = |text: &str| {
            info!(to, reason = text, "leadership transfer failed");
            Err(WireError::new(ErrorKind::Unavailable, text))
        };
        info!(to, term = raft_status.term, "transferring leadership");
        let started = Instant::now();
        let paused = self.batcher.pause();
        let has_all = |raft_status: &RaftStatus| {
            let matched = raft_status.matched.get(&to).copied().unwrap_or(0);
            raft_status.applied_index == raft_status.last_log_index && matched == raft_status.last_log_index
        };
        if !self.comes_true(CATCH_UP, has_all).await {
            return failed("the successor did not catch up in time");
        }
        let closed = self.gate.close();
        // The gate would only refuse the heartbeats.
        let silence = Silence::keep(&self.raft);
        let promise_over = Instant::now() + self.promise + MARGIN;
        loop {
            if !self.reachable(to) {
                return failed("the connection to the successor was lost");
            }
            if Instant::now() >= promise_over && closed.is_quiet() {
                break;
            }
            tokio::time::sleep(TICK).await;
        }
        let deadline = Instant::now() + ELECTION;
        while Instant::now() < deadline {
            let request = RaftRequest::StartElection { term: raft_status.term };
            if let Err(error) = self.links.call(to, &request, START_ELECTION_DEADLINE).await {
                debug!(to, %error, "the successor did not start an election");
            }
            if self.comes_true(START_ELECTION_DEADLINE, |now| now.leader.is_some_and(|leader| leader != now.node)).await
            {
                drop((closed, paused, silence));
                let leader = self.leader().unwrap_or(to);
                info!(leader, ms = started.elapsed().as_millis() as u64, "leadership transferred");
                return Ok(leader);
            }
        }
        failed("the successor was not elected")
    }

    /// Waits until the Raft status satisfies `condition`, and returns whether it did before the deadline.
    pub(super) async fn comes_true(&self, deadline: Duration, condition: impl Fn(&RaftStatus) -> bool) -> bool {
        let came = tokio::time::timeout(deadline, async {
            while !condition(&self.raft_status()) {
                tokio::time::sleep(TICK).await;
            }
        });
        came.await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::Member;
    use std::collections::{BTreeMap, BTreeSet};

    fn raft_status() -> RaftStatus {
        RaftStatus {
            node: 1,
            leader: Some(1),
            members: (1..=4).map(|id| (id, Member::default())).collect(),
            voters: vec![BTreeSet::from([1, 2, 3])],
            matched: BTreeMap::from([(2, 9), (3, 12), (4, 12)]),
            ..RaftStatus::default()
        }
    }

    #[test]
    fn the_voter_with_most_of_the_log_is_next() {
        assert_eq!(successor(&raft_status(), None, |_| true), Ok(3));
        assert_eq!(successor(&raft_status(), None, |id| id != 3), Ok(2));
        assert!(successor(&raft_status(), None, |_| false).is_err());
        assert_eq!(successor(&raft_status(), Some(2), |_| true), Ok(2));
    }

    #[test]
    fn a_learner_a_stranger_and_a_dead_node_do_not_lead() {
        for (to, alive) in [(4, true), (9, true), (2, false)] {
            assert!(successor(&raft_status(), Some(to), |_| alive).is_err(), "{to}");
        }
        // In a joint configuration, the successor must be a voter in both sets.
        let joint = RaftStatus { voters: vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, 4])], ..raft_status() };
        assert_eq!(successor(&joint, None, |_| true), Ok(3));
        assert!(successor(&joint, Some(2), |_| true).is_err());
    }

    #[test]
    fn a_closed_gate_lets_nobody_in_and_is_quiet_once_all_are_through() {
        let gate = Gate::default();
        let passage = gate.enter().unwrap();
        let closed = gate.close();
        assert!(gate.enter().is_none() && !closed.is_quiet());
        drop(passage);
        assert!(closed.is_quiet());
        drop(closed);
        assert!(gate.enter().is_some());
    }
}
