//! Walks the stripes a page at a time, and moves members that share a machine or rack without need. A move is a copy;
//! the repair planner then drops the replica that lies closer to the other members. While a stripe has spare replicas,
//! only members that share a machine are moved.

use std::time::Duration;

use dfs_meta::Fault;
use dfs_meta::inspect::health;
use dfs_meta::machine::lifecycle;
use dfs_meta::state::rows::{self, StripeRow};
use dfs_meta::state::spread::Place;
use dfs_planner::erasure::{Siblings, form};
use dfs_planner::placement::NodeView;
use dfs_planner::repair::ChunkView;
use dfs_planner::retention::dissolving::{self, Broken};
use dfs_planner::retention::loss::Losses;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::{ChunkId, NodeId};
use tokio::time::Instant;

use super::{Pass, TICK};

/// Stripes in one page. A page is read at most once a `TICK`.
const PAGE: usize = 256;
/// The pause after a round that moved nothing, unless the datanodes change.
const PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Round {
    from: ChunkId,
    next_page: Option<Instant>,
    /// A member was moved or was in transit, so the next round follows at once.
    is_unsettled: bool,
    /// The datanodes that accepted copies at the last look.
    targets: Vec<(NodeId, Place)>,
}

impl Pass<'_> {
    pub(super) fn spread(&mut self) -> Result<(), Fault> {
        let targets = self.nodes.iter().filter(|node| node.liveness == Liveness::Live && node.writable);
        let targets: Vec<(NodeId, Place)> = targets.map(|node| (node.node, node.place.clone())).collect();
        let round = &mut self.memory.round;
        if round.targets != targets {
            *round = Round { from: round.from, next_page: None, is_unsettled: true, targets };
        }
        if round.next_page.is_some_and(|next| self.now < next) {
            return Ok(());
        }
        let page = rows::stripes_from(self.view, round.from, PAGE)?;
        let mut next = page.get(PAGE - 1).map(|(last, _)| ChunkId(last.0 + 1));
        // Repair comes first.
        let mut copies = self.namenode.term.repair_state.chunks_in_flight();
        for (id, stripe) in page.iter().filter(|(_, stripe)| stripe.state == StripeState::Coded) {
            if copies.len() >= self.limit {
                next = Some(*id);
                break;
            }
            if stripe.members.iter().any(|member| copies.contains(&member.chunk)) {
                self.memory.round.is_unsettled = true;
            } else if let Some(moved) = self.review(*id, stripe)? {
                self.memory.round.is_unsettled = true;
                copies.insert(moved);
            }
        }
        let round = &mut self.memory.round;
        let rests = next.is_none() && !std::mem::take(&mut round.is_unsettled);
        round.next_page = Some(self.now + if rests { PAUSE } else { TICK });
        round.from = next.unwrap_or_default();
        Ok(())
    }

    /// Returns the member for which it has ordered a copy.
    fn review(&mut self, id: ChunkId, stripe: &StripeRow) -> Result<Option<ChunkId>, Fault> {
        for chunk in stripe.data().iter().map(|member| member.chunk) {
            self.to_replicate.extend(lifecycle::is_encoded_without_policy(self.view, chunk)?.then_some(chunk));
        }
        let (mut at, mut with_spare, mut has_lost) = (Vec::new(), 0, false);
        for (member, holders) in stripe.members.iter().zip(health::readable(self.view, stripe, self.known)?) {
            match holders[..] {
                [] => has_lost = true,
                [node] => at.push(node),
                // A target of 1 means that the spare replica is released and about to be dropped.
                _ if rows::chunk(self.view, member.chunk)?.is_some_and(|row| row.target > 1) => with_spare += 1,
                _ => self.memory.round.is_unsettled = true,
            }
        }
        if has_lost && let Some(broken) = dissolving::broken(&Losses::new(self.view, self.known)?, stripe)? {
            // The deletion of a file or the removal of a datanode can change the verdict at any time.
            self.memory.round.is_unsettled = true;
            if broken == Broken::ForGood && self.dissolving < self.limit {
                self.dissolve(id);
            }
        }
        if at.len() + with_spare < stripe.members.len() {
            return Ok(None);
        }
        if with_spare > 0 {
            let place = |node: NodeId| self.nodes.iter().find(|view| view.node == node).map(|view| &view.place);
            let siblings = Siblings::load(self.view, id, self.known, &|_| Vec::new())?;
            let Some(shared) = siblings.and_then(|siblings| siblings.shared(&place)) else { return Ok(None) };
            at = shared;
        }
        let len = stripe.parity().first().map_or(0, |member| member.len);
        // The hash would select a datanode again and again, even if every copy to it fails.
        let mut pick = |member: usize, nodes: &[NodeView]| {
            let mut chunk = ChunkView::load(self.view, stripe.members[member].chunk).ok()??;
            self.namenode.term.repair_state.annotate(&mut chunk);
            let nodes: Vec<NodeView> =
                nodes.iter().filter(|view| !chunk.failed.contains(&view.node)).cloned().collect();
            self.pick(chunk.chunk, len, &nodes)
        };
        let Some((member, target)) = form::better_home(&at, len, &self.nodes, &mut pick) else { return Ok(None) };
        let chunk = stripe.members[member].chunk;
        self.copy(chunk, target, true)?;
        Ok(Some(chunk))
    }
}
