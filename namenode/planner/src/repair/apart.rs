//! Keeps the members of a stripe on different machines.
//!
//! Each member needs a main replica (see [`crate::erasure::mains`]). A copy that is to become the main one goes only to
//! a machine without another member; a spare replica may go anywhere. Of a member's replicas, one of those farthest
//! from the other members always stays.

use std::collections::BTreeSet;

use dfs_proto::NodeId;
use dfs_proto::msg::stripes::StripeState;

use super::plan::Planner;
use super::{ChunkView, NodeView, Reason};
use crate::erasure::mains::Neighbours;

impl<'a> Planner<'a> {
    /// The other members of the chunk's stripe after the drops planned so far, if the chunk had the replicas `own`. A copy
    /// may fail, so none counts as a main replica before it is complete.
    pub(super) fn neighbours(&self, chunk: &ChunkView, own: &[NodeId]) -> Neighbours<'a> {
        self.neighbours_counting(chunk, own, false)
    }

    fn neighbours_counting(&self, chunk: &ChunkView, own: &[NodeId], copies: bool) -> Neighbours<'a> {
        let Some(siblings) = chunk.stripe.as_ref().filter(|siblings| siblings.state != StripeState::Encoding) else {
            return Neighbours::default();
        };
        let view = |node: NodeId| self.nodes.get(&node).copied();
        let stays = |node: &NodeView| node.is_live() && (node.writable || node.excused);
        let mut members = siblings.members.clone();
        members[siblings.own].good = own.iter().copied().filter(|node| !chunk.leaving.contains(node)).collect();
        members[siblings.own].good.sort_unstable();
        for member in &mut members {
            let id = member.chunk;
            member.arriving.extend(self.promised(id));
            if copies {
                member.good.extend(&member.arriving);
            }
            for nodes in [&mut member.all, &mut member.good] {
                nodes.retain(|node| !self.dropped.contains(&(id, *node)));
            }
            member.good.retain(|node| view(*node).is_some_and(stays));
        }
        Neighbours::of(&members, siblings.own, &|node| view(node).map(|view| &view.place))
    }

    /// The members that the next copy of the chunk has to avoid: none if it may be a spare replica.
    pub(super) fn to_avoid(&self, chunk: &ChunkView) -> Neighbours<'a> {
        if chunk.stripe.is_none() {
            return Neighbours::default();
        }
        let neighbours = self.neighbours_counting(chunk, &chunk.unharmed().collect::<Vec<_>>(), true);
        if chunk.target > 1 && neighbours.is_apart { Neighbours::default() } else { neighbours }
    }

    /// Whether a coded chunk would share a machine with another member if it had only these replicas.
    pub(super) fn lacks_main(&self, chunk: &ChunkView, replicas: &[NodeId]) -> bool {
        chunk.is_in_stripe(StripeState::Coded) && !self.neighbours(chunk, replicas).is_apart
    }

    /// The one of these replicas that is farther from the other members than all the rest.
    pub(super) fn indispensable(&self, chunk: &ChunkView, replicas: &[NodeId]) -> Option<NodeId> {
        let neighbours = Some(self.neighbours(chunk, replicas)).filter(|neighbours| !neighbours.is_empty())?;
        let ranked = |node: &NodeId| Some((neighbours.closeness((*node, &self.nodes.get(node)?.place)), *node));
        let mut ranked: Vec<_> = replicas.iter().filter_map(ranked).collect();
        ranked.sort_unstable();
        let (best, node) = *ranked.first()?;
        ranked.get(1).is_none_or(|(next, _)| *next != best).then_some(node)
    }

    /// Why no datanode can take a copy that has to `avoid` these members. The `taken` datanodes have or get a replica.
    pub(super) fn lack_of_target(&self, chunk: &ChunkView, avoid: &Neighbours<'_>, taken: &BTreeSet<NodeId>) -> Reason {
        let is_outside = |node: &NodeView| node.is_live() && accepts(node, avoid);
        if avoid.is_empty() {
            let has_candidate = self.nodes.values().any(|view| is_outside(view) && !taken.contains(&view.node));
            return if has_candidate { Reason::NoSpace } else { Reason::NoNodeWithoutReplica };
        }
        let deleting = chunk.busy.iter().find(|node| self.nodes.get(*node).is_some_and(|view| is_outside(view)));
        match deleting {
            Some(node) => Reason::Deleting(*node),
            None if self.nodes.values().any(|view| is_outside(view)) => Reason::NoSpaceOutsideStripe,
            None => Reason::NoMachineOutsideStripe,
        }
    }
}

/// Whether a replica may lie on the datanode, free space and existing replicas aside.
pub(super) fn accepts(node: &NodeView, avoid: &Neighbours<'_>) -> bool {
    node.writable && !avoid.bars((node.node, &node.place))
}

#[cfg(test)]
mod tests;
