//! Where a chunk belongs apart from the rack rule: on its storage class, or on the datanodes that the hash selects.
//!
//! A misplaced replica moves like any other: the planner orders an extra copy, and the misplaced replica is then the
//! surplus one. It does so only if that replica is also among the most crowded, so the rack rule comes first.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_proto::NodeId;
use dfs_proto::class::Class;
use dfs_proto::msg::placement::ClassState;

use super::apart::accepts;
use super::balance::Share;
use super::plan::Planner;
use super::{ChunkView, NodeView, Policy};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Placing {
    #[default]
    Anywhere,
    Class {
        class: Class,
        /// The datanodes with a writable volume of the class, and the free bytes on the emptiest such volume.
        space: Arc<BTreeMap<NodeId, u64>>,
        /// Holders that have such a volume, but no space on it for their replica.
        refused: Vec<NodeId>,
    },
    Hashed(Vec<NodeId>),
}

impl Placing {
    /// Whether a new replica of `len` bytes on this datanode would be in its place.
    pub fn fits(&self, node: NodeId, len: u32) -> bool {
        match self {
            Placing::Class { space, .. } => space.get(&node).is_some_and(|free| *free >= u64::from(len)),
            _ => !self.is_misplaced(node),
        }
    }

    /// Whether a replica has to leave this datanode to be in its place.
    pub fn is_misplaced(&self, node: NodeId) -> bool {
        match self {
            Placing::Anywhere => false,
            Placing::Class { space, refused, .. } => !space.contains_key(&node) || refused.contains(&node),
            Placing::Hashed(nodes) => !nodes.contains(&node),
        }
    }

    /// Whether the balancer may make this move. A replica that is outside its class anyway may go anywhere.
    pub(super) fn allows_move(&self, from: NodeId, to: NodeId, len: u32) -> bool {
        self.fits(to, len) || matches!(self, Placing::Class { .. }) && self.is_misplaced(from)
    }
}

impl Planner<'_> {
    /// The source and target of a move after which one replica fewer is misplaced.
    pub(super) fn to_its_place(
        &self,
        chunk: &ChunkView,
        used: impl Fn(NodeId) -> Option<Share>,
    ) -> Option<(NodeId, NodeId)> {
        let placing = &chunk.placing;
        if !chunk.replicas.iter().any(|node| placing.is_misplaced(*node)) {
            return None;
        }
        let mut takers = self.fitting_takers(chunk);
        takers.sort_by_cached_key(|node| (self.rank_by_rule(chunk, self.nodes[node]), used(*node), *node));
        takers.into_iter().find_map(|to| {
            let all: Vec<NodeId> = chunk.replicas.iter().copied().chain([to]).collect();
            let from = self.superfluous(chunk, &all, &used)?;
            placing.is_misplaced(from).then_some((from, to))
        })
    }

    /// Whether no datanode outside the chunk's stripe has space for it in its place.
    fn is_place_full(&self, chunk: &ChunkView) -> bool {
        let neighbours = self.neighbours(chunk, &chunk.replicas);
        !self.fitting_takers(chunk).iter().any(|node| accepts(self.nodes[node], &neighbours))
    }

    fn fitting_takers(&self, chunk: &ChunkView) -> Vec<NodeId> {
        self.takers(chunk).map(|node| node.node).filter(|node| chunk.placing.fits(*node, chunk.len)).collect()
    }
}

/// Says what the planner can do for a pending chunk, whatever the limits on concurrent copies.
pub struct ClassJudge<'a>(Planner<'a>);

impl<'a> ClassJudge<'a> {
    pub fn new(nodes: &'a [NodeView], policy: &'a Policy) -> ClassJudge<'a> {
        ClassJudge(Planner::new(&[], nodes, policy))
    }

    pub fn state(&self, chunk: &ChunkView) -> ClassState {
        let (planner, placing) = (&self.0, &chunk.placing);
        let Placing::Class { space, .. } = placing else { return ClassState::Placed };
        let serves = |node: &NodeId| planner.nodes.get(node).is_some_and(|view| view.takes_copies());
        let used = |node: NodeId| planner.nodes.get(&node).map(|view| Share::used(view));
        // A move ends with the deletion of the old replica.
        let is_in_transit = !chunk.in_flight.is_empty() || !chunk.busy.is_empty();
        if !space.keys().any(serves) {
            ClassState::Absent
        } else if is_in_transit || chunk.replicas.len() > usize::from(chunk.target) {
            ClassState::Moving
        } else if !planner.may_leave(chunk) {
            ClassState::Waiting
        } else if !chunk.replicas.iter().any(|node| placing.is_misplaced(*node))
            || planner.to_its_place(chunk, used).is_some()
        {
            ClassState::Moving
        } else if planner.is_place_full(chunk) {
            ClassState::Full
        } else {
            ClassState::Spread
        }
    }
}

#[cfg(test)]
mod tests {
    use dfs_meta::state::rows::{ChunkRow, ChunkState};
    use dfs_proto::msg::admin::Liveness;
    use dfs_proto::{ChunkId, Epoch};

    use super::*;
    use crate::repair::plan;
    use crate::testing::place;

    /// Equally full datanodes 1, 2, ... in these racks.
    fn nodes(racks: &[u8]) -> Vec<NodeView> {
        let node = |(id, rack): (u8, &u8)| NodeView {
            node: NodeId(id.into()),
            liveness: Liveness::Live,
            since_ms: 0,
            free_bytes: 1 << 30,
            total_bytes: 1 << 31,
            most_free_bytes: 1 << 30,
            writable: true,
            excused: false,
            scanned: true,
            place: place(*rack, id),
        };
        (1..).zip(racks).map(node).collect()
    }

    /// A class with these datanodes, each with its free bytes.
    fn class(space: &[(u64, u64)], refused: &[u64]) -> Placing {
        let space = Arc::new(space.iter().map(|(node, free)| (NodeId(*node), *free)).collect());
        Placing::Class { class: "ssd".parse().unwrap(), space, refused: refused.iter().copied().map(NodeId).collect() }
    }

    /// 100 bytes, of which two replicas are wanted.
    fn chunk(replicas: &[u64], placing: Placing) -> ChunkView {
        let replicas = replicas.iter().copied().map(NodeId).collect();
        let row =
            ChunkRow { state: ChunkState::Sealed, epoch: Epoch(2), len: 100, live_bytes: 100, target: 2, replicas };
        ChunkView { placing, ..ChunkView::of(ChunkId(1), row) }
    }

    /// Carries out plans until one is empty. Returns the replicas, the number of copies made, and the final state.
    fn settle(mut chunk: ChunkView, nodes: &[NodeView]) -> (Vec<u64>, usize, ClassState) {
        let (policy, mut copies) = (Policy::default(), 0);
        loop {
            let one = std::slice::from_ref(&chunk);
            let planned = match chunk.replicas.len() {
                2 => plan(&[], one, nodes, &policy),
                _ => plan(one, &[], nodes, &policy),
            };
            if planned.copies.is_empty() && planned.drops.is_empty() {
                let mut replicas: Vec<u64> = chunk.replicas.iter().map(|node| node.0).collect();
                replicas.sort_unstable();
                return (replicas, copies, ClassJudge::new(nodes, &policy).state(&chunk));
            }
            copies += planned.copies.len();
            chunk.replicas.extend(planned.copies.iter().map(|copy| copy.target));
            chunk.replicas.retain(|node| planned.drops.iter().all(|drop| drop.node != *node));
            assert!(chunk.replicas.len() >= 2 && copies < 9, "{chunk:?}");
        }
    }

    #[test]
    fn replicas_move_to_their_class_or_hashed_datanodes_with_one_copy_each() {
        let nodes = nodes(&[1; 5]);
        for placing in [class(&[(1, 100), (2, 100)], &[]), Placing::Hashed(vec![NodeId(1), NodeId(2)])] {
            let (replicas, copies, _) = settle(chunk(&[4, 5], placing), &nodes);
            assert_eq!((replicas, copies), (vec![1, 2], 2));
        }
        let (replicas, ..) = settle(chunk(&[1, 2], class(&[(1, 0), (2, 0), (3, 100)], &[1])), &nodes);
        assert_eq!(replicas, [2, 3], "the class is full on datanode 1, which has its replica on another disk");
    }

    #[test]
    fn replicas_stay_if_the_class_is_absent_or_full_or_only_in_one_rack() {
        let nodes = nodes(&[1, 1, 1, 2]);
        assert_eq!(settle(chunk(&[3, 4], class(&[], &[])), &nodes), (vec![3, 4], 0, ClassState::Absent));
        assert_eq!(settle(chunk(&[3, 4], class(&[(1, 99)], &[])), &nodes), (vec![3, 4], 0, ClassState::Full));
        let one_rack = class(&[(1, 100), (2, 100)], &[]);
        assert_eq!(settle(chunk(&[3, 4], one_rack), &nodes), (vec![1, 4], 1, ClassState::Spread));
    }

    #[test]
    fn a_chunk_counts_as_moving_until_its_old_replica_is_deleted() {
        let moved = ChunkView { busy: vec![NodeId(3)], ..chunk(&[1, 2], class(&[(1, 100), (2, 100)], &[])) };
        assert_eq!(ClassJudge::new(&nodes(&[1; 3]), &Policy::default()).state(&moved), ClassState::Moving);
    }

    #[test]
    fn repair_prefers_the_class_and_falls_back_to_any_disk() {
        let nodes = nodes(&[1; 4]);
        let (replicas, copies, _) = settle(chunk(&[1], class(&[(1, 100), (4, 100)], &[])), &nodes);
        assert_eq!((replicas, copies), (vec![1, 4], 1));
        let (replicas, _, state) = settle(chunk(&[1], class(&[(1, 100)], &[])), &nodes);
        assert_eq!((replicas.len(), state), (2, ClassState::Full));
    }

    #[test]
    fn the_balancer_does_not_move_a_replica_off_its_class() {
        let mut nodes = nodes(&[1; 3]);
        nodes[2].free_bytes = nodes[2].total_bytes;
        assert_eq!(settle(chunk(&[1, 2], class(&[(1, 100), (2, 100)], &[])), &nodes).1, 0);
        assert_eq!(settle(chunk(&[1, 2], class(&[], &[])), &nodes).0, [1, 3]);
    }
}
