//! The planner's rules for members of erasure-coded stripes.
//!
//! A member without a live replica is rebuilt from the others. The number of further losses that its stripe survives
//! ranks it among the replicated chunks: none is as urgent as one copy left. `apart` says where it may go.

use dfs_proto::NodeId;
use dfs_proto::msg::stripes::StripeState;

use super::plan::Planner;
use super::{ChunkView, NodeView, Reason, Risk};
use crate::erasure::Siblings;

/// A rebuild that has failed on this many datanodes is reported as stuck, although the planner tries others.
const FAILED_TARGETS_REPORTED: usize = 3;

impl ChunkView {
    pub(super) fn is_in_stripe(&self, state: StripeState) -> bool {
        self.stripe.as_ref().is_some_and(|siblings| siblings.state == state)
    }

    /// Why a chunk without a good replica can be neither copied nor rebuilt.
    pub(super) fn lack_of_source(&self) -> Reason {
        match self.stripe.is_none() || self.is_in_stripe(StripeState::Encoding) {
            true => Reason::NoLiveSource,
            false => Reason::TooFewMembers,
        }
    }

    pub(super) fn keeps_failing(&self) -> bool {
        self.failed.len() >= FAILED_TARGETS_REPORTED
    }

    /// The losses that the chunk's stripe survives beyond those of its replicas.
    pub(super) fn margin(&self) -> Option<u8> {
        self.stripe.as_ref()?.margin
    }

    /// The chunk's stripe and its margin, if the chunk has no good replica and can be decoded.
    pub(super) fn rebuildable(&self) -> Option<(&Siblings, u8)> {
        let siblings = self.stripe.as_ref().filter(|siblings| siblings.lost.contains(&self.chunk))?;
        Some((siblings, siblings.margin?))
    }

    /// As `rebuildable`, and also if decoding from damaged members is worth a try.
    pub(super) fn to_rebuild(&self) -> Option<(&Siblings, u8)> {
        let may_heal =
            |siblings: &&Siblings| siblings.may_heal && siblings.lost.contains(&self.chunk) && !self.hopeless;
        self.rebuildable().or_else(|| Some((self.stripe.as_ref().filter(may_heal)?, 0)))
    }
}

impl Planner<'_> {
    /// The risk of a rebuildable chunk and the number of copies that its margin equals, or why it is not rebuilt now.
    pub(super) fn rebuild_risk(&self, chunk: &ChunkView, margin: u8) -> Result<(Risk, usize), Reason> {
        if !chunk.in_flight.is_empty() {
            return Err(Reason::CopyUnderWay);
        }
        if margin == 0 {
            return Ok((Risk::OneCopyLeft, 1));
        }
        let awaited = chunk.unharmed().filter(|node| !chunk.leaving.contains(node));
        match awaited.filter_map(|node| self.reason_to_wait_for(self.nodes.get(&node)?)).min() {
            Some(reason) => Err(reason),
            None => Ok((Risk::BelowTarget, usize::from(margin) + 1)),
        }
    }

    /// The datanode whose damaged replica a rebuilt or assembled one can replace. A stripe or a chunk may span every
    /// machine, so there need not be another.
    pub(super) fn in_place(&self, chunk: &ChunkView) -> Option<NodeId> {
        let is_assembled = || self.damaged(chunk).len() > 1 && self.with(chunk, NodeView::is_live).is_empty();
        if chunk.to_rebuild().is_none() && !is_assembled() {
            return None;
        }
        let holders = chunk.bad.iter().filter(|node| !chunk.busy.contains(node));
        let fits = |node: &&NodeView| node.takes_copies() && self.has_space(node, chunk.len);
        // If the spare replica is damaged too, the main one comes first.
        let closeness = |node: &NodeView| self.neighbours(chunk, &[]).closeness((node.node, &node.place));
        let holders = holders.filter_map(|node| self.nodes.get(node).copied()).filter(fits);
        holders.min_by(|a, b| closeness(a).cmp(&closeness(b))).map(|node| node.node)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use dfs_meta::state::rows::{ChunkRow, ChunkState};
    use dfs_proto::msg::admin::Liveness;
    use dfs_proto::{ChunkId, Epoch};

    use super::*;
    use crate::erasure::mains::Holders;
    use crate::repair::{Plan, Policy, plan};
    use crate::testing::place;

    /// Datanodes 1, 2, ... on these machines of one rack.
    pub fn nodes(machines: &[u8], dead: &[u64]) -> Vec<NodeView> {
        let node = |(id, machine): (u64, &u8)| NodeView {
            node: NodeId(id),
            liveness: if dead.contains(&id) { Liveness::Dead } else { Liveness::Live },
            since_ms: 0,
            free_bytes: 1 << 30,
            total_bytes: 1 << 31,
            most_free_bytes: 1 << 30,
            writable: true,
            excused: false,
            scanned: true,
            place: place(1, *machine),
        };
        (1..).zip(machines).map(node).collect()
    }

    fn chunk(id: u64, target: u8, replicas: &[u64]) -> ChunkView {
        let replicas = replicas.iter().copied().map(NodeId).collect();
        let row = ChunkRow { state: ChunkState::Sealed, epoch: Epoch(2), len: 100, live_bytes: 100, target, replicas };
        ChunkView::of(ChunkId(id), row)
    }

    /// Member `id` of a 2+2 stripe whose chunks 1 to 4 are on the datanodes 1 to 4.
    pub fn member(id: u64, lost: &[u64]) -> ChunkView {
        let others = || (1..=4).filter(|other| *other != id);
        let holders = |id: u64| {
            let (home, all) = (NodeId(id), vec![NodeId(id)]);
            let good = if lost.contains(&id) { Vec::new() } else { all.clone() };
            Holders { chunk: ChunkId(id), target: 1, home, all, good, arriving: Vec::new() }
        };
        let siblings = Siblings {
            stripe: ChunkId(3),
            state: StripeState::Coded,
            members: (1..=4).map(holders).collect(),
            own: id as usize - 1,
            sources: others().filter(|other| !lost.contains(other)).map(NodeId).collect(),
            lost: lost.iter().copied().map(ChunkId).collect(),
            margin: 2_u8.checked_sub(lost.len() as u8),
            may_heal: false,
        };
        ChunkView { stripe: Some(siblings), ..chunk(id, 1, &[id]) }
    }

    fn planned(chunks: &[ChunkView], nodes: &[NodeView]) -> Plan {
        plan(chunks, &[], nodes, &Policy::default())
    }

    fn copies(plan: &Plan) -> Vec<(u64, u64, bool)> {
        plan.copies.iter().map(|copy| (copy.chunk.0, copy.target.0, copy.rebuild)).collect()
    }

    #[test]
    fn lost_members_are_rebuilt_on_machines_without_a_member() {
        let lost = [member(1, &[1, 2]), member(2, &[1, 2])];
        // Datanode 5 shares the machine of 3, and 7 that of 6.
        let plan = planned(&lost, &nodes(&[1, 2, 3, 4, 3, 6, 6, 8], &[1, 2]));
        assert_eq!(copies(&plan), [(1, 6, true), (2, 8, true)]);
        let plan = planned(&lost, &nodes(&[1, 2, 3, 4, 3], &[1, 2]));
        assert_eq!((copies(&plan), plan.waits[0].reason), (vec![], Reason::NoMachineOutsideStripe));
    }

    #[test]
    fn rebuilds_and_copies_are_ordered_by_the_losses_that_they_survive() {
        let chunks = [member(1, &[1]), chunk(8, 4, &[1, 3, 4, 5]), chunk(9, 2, &[1, 2])];
        let plan = planned(&chunks, &nodes(&[1, 2, 3, 4, 5, 6, 7], &[1]));
        assert_eq!(plan.copies.iter().map(|copy| copy.chunk.0).collect::<Vec<_>>(), [9, 1, 8]);
    }

    #[test]
    fn a_chunk_of_a_dissolving_stripe_is_not_urgent_while_its_parity_protects_it() {
        let mut dissolving = ChunkView { target: 3, ..member(1, &[]) };
        dissolving.stripe.as_mut().unwrap().state = StripeState::Dissolving;
        let plan = planned(&[dissolving], &nodes(&[1, 2, 3, 4], &[]));
        assert_eq!(
            plan.copies.iter().map(|copy| (copy.why, copy.rebuild)).collect::<Vec<_>>(),
            [(Risk::BelowTarget, false); 2]
        );
    }

    #[test]
    fn a_silent_datanode_is_awaited_only_while_the_stripe_has_a_margin() {
        let mut nodes = nodes(&[1, 2, 3, 4, 5], &[]);
        nodes[0].liveness = Liveness::Suspect;
        assert_eq!(planned(&[member(1, &[1])], &nodes).waits[0].reason, Reason::Silent(NodeId(1)));
        nodes[1].liveness = Liveness::Dead;
        assert_eq!(copies(&planned(&[member(1, &[1, 2])], &nodes)), [(1, 5, true)]);
    }

    #[test]
    fn a_damaged_member_is_rebuilt_in_place_and_never_shortened() {
        let nodes = nodes(&[1, 2, 3, 4], &[]);
        let short = |lost| ChunkView { bad: vec![NodeId(1)], short: [(NodeId(1), 50)].into(), ..member(1, lost) };
        assert_eq!(copies(&planned(&[short(&[1])], &nodes)), [(1, 1, true)]);
        let plan = planned(&[short(&[1, 2, 3])], &nodes);
        assert!(plan.copies.is_empty() && plan.cuts.is_empty() && plan.drops.is_empty());
    }

    #[test]
    fn members_that_may_heal_each_other_are_tried_until_one_attempt_fails() {
        let nodes = nodes(&[1, 2, 3, 4], &[]);
        let mut damaged = ChunkView { bad: vec![NodeId(1)], ..member(1, &[1, 2, 3]) };
        damaged.stripe.as_mut().unwrap().may_heal = true;
        assert_eq!(copies(&planned(std::slice::from_ref(&damaged), &nodes)), [(1, 1, true)]);
        assert_eq!(copies(&planned(&[ChunkView { hopeless: true, ..damaged }], &nodes)), []);
    }

    #[test]
    fn a_stuck_rebuild_waits_with_its_cause() {
        let cause = |chunk: ChunkView, nodes: &[NodeView]| {
            let plan = planned(&[chunk], nodes);
            assert_eq!(plan.copies, []);
            plan.waits[0].reason
        };
        let mut five = nodes(&[1, 2, 3, 4, 5], &[1]);
        let failed = |on: &[u64]| ChunkView { failed: on.iter().copied().map(NodeId).collect(), ..member(1, &[1]) };
        assert_eq!(cause(member(1, &[1]), &five[..4]), Reason::NoMachineOutsideStripe);
        assert_eq!(cause(member(1, &[1, 2, 3]), &nodes(&[1, 2, 3, 4, 5], &[1, 2, 3])), Reason::TooFewMembers);
        assert_eq!(cause(failed(&[5]), &five), Reason::RebuildFailed);
        assert_eq!(cause(ChunkView { busy: vec![NodeId(5)], ..member(1, &[1]) }, &five), Reason::Deleting(NodeId(5)));
        five[4].free_bytes = 99;
        assert_eq!(cause(member(1, &[1]), &five), Reason::NoSpaceOutsideStripe);

        let eight = nodes(&[1, 2, 3, 4, 5, 6, 7, 8], &[1]);
        let plan = planned(&[failed(&[5, 6])], &eight);
        assert_eq!((copies(&plan), plan.waits.len()), (vec![(1, 7, true)], 0));
        // Repeated failures are reported, but do not keep the rebuild from a datanode that may succeed.
        let plan = planned(&[failed(&[5, 6, 7])], &eight);
        assert_eq!((copies(&plan), plan.waits[0].reason), (vec![(1, 8, true)], Reason::RebuildFailed));
        assert_eq!(cause(failed(&[5, 6, 7, 8]), &eight), Reason::RebuildFailed);
    }

    /// Member 1 with a spare replica, at home on datanode 1.
    fn with_spare(target: u8, replicas: &[u64]) -> ChunkView {
        ChunkView { stripe: member(1, &[]).stripe, ..chunk(1, target, replicas) }
    }

    #[test]
    fn of_two_damaged_replicas_the_main_one_is_rebuilt_first() {
        let bad = vec![NodeId(2), NodeId(5)];
        let damaged = ChunkView { target: 2, replicas: bad.clone(), bad, ..member(1, &[1]) };
        assert_eq!(copies(&planned(&[damaged], &nodes(&[1, 2, 3, 4, 5], &[]))), [(1, 5, true)]);
    }

    #[test]
    fn a_spare_replica_may_go_beside_another_member_but_the_replacement_of_a_home_may_not() {
        // Datanode 5 shares the home's machine.
        let nodes = nodes(&[1, 2, 3, 4, 1], &[3, 4]);
        assert_eq!(copies(&planned(&[with_spare(2, &[1, 3])], &nodes)), [(1, 2, false)]);
        let leaving = ChunkView { leaving: vec![NodeId(1)], ..with_spare(2, &[1, 3]) };
        assert_eq!(copies(&planned(&[leaving], &nodes)), [(1, 5, false), (1, 2, false)]);
    }

    #[test]
    fn the_fullest_datanode_keeps_its_replica_if_no_other_is_apart_from_the_stripe() {
        let mut nodes = nodes(&[1, 2, 3, 4, 3, 6], &[]);
        nodes[0].free_bytes = 1 << 20;
        let dropped = |target, replicas| {
            let drops = planned(&[with_spare(target, replicas)], &nodes).drops;
            drops.iter().map(|drop| drop.node.0).collect::<Vec<_>>()
        };
        assert_eq!(dropped(1, &[1, 2, 5]), [5, 2]);
        assert_eq!(dropped(1, &[1, 6]), [1]);
    }

    #[test]
    fn the_balancer_moves_members_only_to_machines_without_a_member() {
        // The empty datanode 5 shares the machine of 3, and the empty datanodes 6 and 7 share one.
        let mut nodes = nodes(&[1, 2, 3, 4, 3, 6, 6], &[]);
        nodes[4..].iter_mut().for_each(|node| node.free_bytes = node.total_bytes);
        let members = [member(1, &[]), member(2, &[]), member(4, &[])];
        assert_eq!(copies(&plan(&[], &members, &nodes, &Policy::default())), [(1, 6, false)]);
    }

    #[test]
    fn the_replica_beside_another_member_is_dropped_but_none_while_encoding() {
        let nodes = nodes(&[1, 2, 3, 4, 5], &[]);
        let mut moved = ChunkView { replicas: vec![NodeId(2), NodeId(5)], ..member(1, &[]) };
        assert_eq!(planned(std::slice::from_ref(&moved), &nodes).drops[0].node, NodeId(2));
        moved.stripe.as_mut().unwrap().state = StripeState::Encoding;
        assert_eq!(planned(&[moved], &nodes).drops, []);
    }
}
