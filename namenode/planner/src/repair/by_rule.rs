//! Applies the cluster's placement rule to the targets of repairs and moves.

use std::cmp::Reverse;

use dfs_proto::NodeId;
use dfs_proto::placement::Rule;

use super::plan::{Planner, used};
use super::{ChunkView, NodeView, Placing, Reason};
use crate::placement;

impl Planner<'_> {
    /// The rank that the rule gives a datanode for a chunk, the best first. The default rule ranks all alike, and leaves
    /// the choice to their free space.
    pub(super) fn rank_by_rule(&self, chunk: &ChunkView, node: &NodeView) -> Reverse<u64> {
        let weight = match self.policy.rule {
            Rule::Weighted => return Reverse(0),
            // Both give the datanodes equal shares.
            Rule::Random | Rule::RoundRobin => 1,
            Rule::Rendezvous => node.total_bytes,
        };
        // A score is not negative, so its bits have the same order.
        Reverse(placement::score(chunk.chunk, node.node, weight).to_bits())
    }

    /// The target that the rule selects among the datanodes that are `suitable`. `by_space` is the idle one of them with
    /// the most free space. It stays the target under the default rule.
    pub(super) fn by_rule(
        &self,
        chunk: &ChunkView,
        urgent: bool,
        by_space: NodeId,
        suitable: &dyn Fn(NodeId) -> bool,
    ) -> Result<NodeId, Reason> {
        let rule = self.policy.rule;
        if rule == Rule::Weighted {
            return Ok(by_space);
        }
        let is_idle = |node: NodeId| used(&self.copies_in, node) < self.policy.copies(urgent);
        // Most datanodes are busy during a large repair, so few replicas would follow the hash without the wait.
        // A class may have few datanodes, and must not delay a repair.
        let may_wait = rule == Rule::Rendezvous && !urgent && !matches!(chunk.placing, Placing::Class { .. });
        let mut best = (Reverse(0), by_space);
        for node in self.nodes.values().filter(|node| node.is_live()) {
            let rank = self.rank_by_rule(chunk, node);
            if rank < best.0 && (may_wait || is_idle(node.node)) && suitable(node.node) {
                best = (rank, node.node);
            }
        }
        if is_idle(best.1) { Ok(best.1) } else { Err(Reason::BudgetUsedUp(best.1)) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dfs_meta::state::rows::{ChunkRow, ChunkState};
    use dfs_proto::msg::admin::Liveness;
    use dfs_proto::{ChunkId, Epoch};

    use super::*;
    use crate::placement::Wanted;
    use crate::repair::{Flight, NodeView, Plan, Policy, check, plan};
    use crate::testing::place;

    const GIB: u64 = 1 << 30;

    /// Datanodes 1 to 12, whose capacity and free space grow with their IDs.
    fn nodes(racks: u8) -> Vec<NodeView> {
        let node = |id: u8| NodeView {
            node: NodeId(id.into()),
            liveness: Liveness::Live,
            since_ms: 0,
            free_bytes: u64::from(id) * GIB,
            total_bytes: u64::from(id) * 2 * GIB,
            most_free_bytes: GIB,
            writable: true,
            excused: false,
            scanned: true,
            place: place(id % racks, id),
        };
        (1..=12).map(node).collect()
    }

    /// The datanodes that a client's chunk would get under rendezvous hashing.
    fn hashed(nodes: &[NodeView], id: u64, copies: usize) -> Vec<NodeId> {
        let view = |view: &NodeView| {
            let NodeView { node, liveness, free_bytes, total_bytes, most_free_bytes, writable, .. } = *view;
            let place = view.place.clone();
            placement::NodeView { node, liveness, free_bytes, total_bytes, most_free_bytes, writable, load: 0, place }
        };
        placement::hashed(&nodes.iter().map(view).collect::<Vec<_>>(), &Wanted::chunk(copies), ChunkId(id))
    }

    fn chunk(id: u64, target: u8, replicas: &[NodeId]) -> ChunkView {
        let (state, replicas) = (ChunkState::Sealed, replicas.to_vec());
        ChunkView::of(ChunkId(id), ChunkRow { state, epoch: Epoch(2), len: 100, live_bytes: 100, target, replicas })
    }

    fn planned(rule: Rule, chunks: &[ChunkView], nodes: &[NodeView]) -> Plan {
        let policy = Policy { rule, ..Policy::default() };
        let plan = plan(chunks, &[], nodes, &policy);
        assert_eq!(check(&plan, chunks, &[], nodes, &policy), Ok(()));
        plan
    }

    #[test]
    fn a_repaired_chunk_is_where_the_hash_selects_without_the_dead_datanode() {
        for (racks, id) in (0..100).flat_map(|id| [(1, id), (3, id), (4, id)]) {
            let mut nodes = nodes(racks);
            let before = hashed(&nodes, id, 3);
            let dead = before[id as usize % 3];
            nodes[dead.0 as usize - 1].liveness = Liveness::Dead;
            let target = planned(Rule::Rendezvous, &[chunk(id, 3, &before)], &nodes).copies[0].target;
            let after: BTreeSet<NodeId> = before.into_iter().filter(|node| *node != dead).chain([target]).collect();
            assert_eq!(after, hashed(&nodes, id, 3).into_iter().collect(), "chunk {id} in {racks} racks");
        }
    }

    #[test]
    fn only_a_copy_that_is_not_urgent_waits_for_the_hashed_datanode() {
        let nodes = nodes(1);
        let order = hashed(&nodes, 1, 4);
        let busy = |target: NodeId| {
            let in_flight = vec![Flight { target, source: None }];
            (2..10).map(move |id| ChunkView { in_flight: in_flight.clone(), ..chunk(id, 1, &[NodeId(99)]) })
        };
        let with = |chunk, target| [chunk].into_iter().chain(busy(target)).collect::<Vec<_>>();
        let plan = planned(Rule::Rendezvous, &with(chunk(1, 3, &order[..2]), order[2]), &nodes);
        assert!(plan.copies.is_empty() && plan.waits.iter().any(|wait| wait.reason == Reason::BudgetUsedUp(order[2])));
        let plan = planned(Rule::Rendezvous, &with(chunk(1, 2, &order[..1]), order[1]), &nodes);
        assert_eq!(plan.copies[0].target, order[2]);
    }

    #[test]
    fn a_hashed_datanode_that_is_full_or_has_failed_the_copy_is_skipped() {
        let mut nodes = nodes(1);
        let order = hashed(&nodes, 1, 5);
        nodes[order[2].0 as usize - 1].free_bytes = 99;
        let failed = ChunkView { failed: vec![order[3]], ..chunk(1, 3, &order[..2]) };
        assert_eq!(planned(Rule::Rendezvous, &[failed], &nodes).copies[0].target, order[4]);
    }

    #[test]
    fn random_and_round_robin_repair_give_equal_shares_within_the_rack_rule() {
        let nodes = nodes(3);
        let shares = |rule: Rule| {
            let target = |id| planned(rule, &[chunk(id, 3, &[NodeId(1), NodeId(2)])], &nodes).copies[0].target;
            let targets: Vec<NodeId> = (0..400).map(target).collect();
            [3, 6, 9, 12].map(|node| targets.iter().filter(|target| target.0 == node).count())
        };
        assert_eq!(shares(Rule::Weighted), [0, 0, 0, 400]);
        for shares in [Rule::Random, Rule::RoundRobin].map(shares) {
            assert_eq!(shares.iter().sum::<usize>(), 400);
            assert!(shares.iter().all(|share| (70..130).contains(share)), "{shares:?}");
        }
    }
}
