//! Makes balancing yield to clients (`namenode/consistency/storage.md`, "Pacing"). The pause falls between two orders,
//! so a waiting move holds no resources on a datanode, and no share of the planner's copy budget.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_rpc::virtual_time::Cost;
use tokio::time::Instant;

use super::{CopyInFlight, RepairState};

/// A busy datanode rests this many times as long as a move took.
const REST_FACTOR: u32 = 3;
/// The longest rest. A move that has waited in a queue or for a silent source has not kept the disks busy.
const REST_MAX: Duration = Duration::from_secs(10);
/// A datanode is busy for this long after a report of requests. It reports once a second while it gets any.
const BUSY_FOR: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Pacing(BTreeMap<NodeId, Datanode>);

#[derive(Default)]
struct Datanode {
    /// The counter in its last report.
    requests: u64,
    /// The requests that moves will make of it, and that no report has shown yet.
    expected: u64,
    busy_until: Option<Instant>,
    rests_until: Option<Instant>,
}

impl Pacing {
    fn reported(&mut self, node: NodeId, requests: u64, now: Instant) {
        let node = self.0.entry(node).or_insert(Datanode { requests, ..Datanode::default() });
        // The counter starts again when the datanode does.
        let new = requests.checked_sub(node.requests).unwrap_or(requests);
        if new > node.expected {
            node.busy_until = Some(now + BUSY_FOR);
        }
        (node.requests, node.expected) = (requests, node.expected.saturating_sub(new));
    }

    pub fn ordered(&mut self, copy: &CopyInFlight) {
        if let Some(source) = copy.source.filter(|_| copy.moves).and_then(|source| self.0.get_mut(&source)) {
            source.expected += 1;
        }
    }

    pub fn copied(&mut self, copy: &CopyInFlight, target: NodeId, now: Instant) {
        let rest = (now.saturating_duration_since(copy.since) * REST_FACTOR).min(REST_MAX);
        for node in copy.source.into_iter().chain([target]).filter(|_| copy.moves) {
            if let Some(node) = self.0.get_mut(&node).filter(|node| node.busy_until > Some(now)) {
                node.rests_until = node.rests_until.max(Some(now + rest));
            }
        }
    }

    fn rests(&self, node: NodeId, now: Instant) -> bool {
        self.0.get(&node).is_some_and(|node| node.rests_until > Some(now))
    }

    pub fn forget(&mut self, gone: &dyn Fn(NodeId) -> bool) {
        self.0.retain(|node, _| !gone(*node));
    }
}

impl RepairState {
    /// Takes the number of requests that a datanode has served since it started.
    pub fn requests_reported(&self, node: NodeId, requests: u64, now: Instant) {
        self.0.lock().pacing.reported(node, requests, now);
    }

    /// Whether a move has to wait for a later pass, because its source or its target rests.
    pub fn defers_move(&self, source: Option<NodeId>, target: NodeId, now: Instant) -> bool {
        let inner = self.0.lock();
        let defers = source.into_iter().chain([target]).any(|node| inner.pacing.rests(node, now));
        Cost::DeferredMoves.add(defers.into());
        defers
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::ChunkId;

    use super::*;

    const SOURCE: NodeId = NodeId(1);
    const TARGET: NodeId = NodeId(2);
    const TICK: Duration = Duration::from_secs(1);

    /// The passes, one per tick, that defer the next move after a copy that took `ticks`. Clients have sent `requests`
    /// to its source and its target.
    async fn deferred(moves: bool, ticks: u32, requests: [u64; 2]) -> u32 {
        let (repair_state, chunk, since) = (RepairState::default(), ChunkId(1), Instant::now());
        repair_state.requests_reported(SOURCE, 100, since);
        repair_state.requests_reported(TARGET, 100, since);
        repair_state.copy_ordered(
            chunk,
            TARGET,
            CopyInFlight { source: Some(SOURCE), len: 1, since, moves, rebuilds: false, is_cancelled: false },
        );
        tokio::time::advance(TICK * ticks).await;
        let now = Instant::now();
        // The copy itself is one request to its source.
        repair_state.requests_reported(SOURCE, 101 + requests[0], now);
        repair_state.requests_reported(TARGET, 100 + requests[1], now);
        repair_state.copied(chunk, TARGET, 1);
        assert!(!repair_state.defers_move(Some(NodeId(3)), NodeId(4), now), "other datanodes do not rest");
        (0..100).map(|pass| u32::from(repair_state.defers_move(Some(SOURCE), TARGET, now + TICK * pass))).sum()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_move_from_or_to_a_busy_datanode_is_followed_by_a_limited_rest() {
        assert_eq!(deferred(true, 2, [0, 0]).await, 0);
        assert_eq!(deferred(true, 2, [1, 0]).await, 6);
        assert_eq!(deferred(true, 2, [0, 1]).await, 6);
        assert_eq!(deferred(true, 60, [1, 1]).await, 10);
        assert_eq!(deferred(false, 2, [1, 1]).await, 0);
    }

    #[test]
    fn a_datanode_is_busy_after_new_requests_even_if_it_has_restarted() {
        let (mut pacing, now) = (Pacing::default(), Instant::now());
        let mut is_busy = |requests: u64, ticks: u32| {
            let now = now + TICK * ticks;
            pacing.reported(SOURCE, requests, now);
            pacing.0[&SOURCE].busy_until > Some(now)
        };
        assert!(!is_busy(100, 0), "the requests in the first report may be old");
        assert!(is_busy(101, 1) && is_busy(101, 2));
        assert!(!is_busy(101, 3));
        assert!(is_busy(5, 4));
    }
}
