//! Moves chunks from full datanodes to emptier ones (`namenode/CONSISTENCY.md`, section 9.3).
//!
//! A move is planned as an extra copy, and the rule for surplus replicas does the rest. Each move narrows the gap
//! between a chunk's fullest datanode and an emptier one without reversing it, counting the moves in flight as done.
//! The sum of the squares of the datanodes' usage therefore falls with every move, so balancing terminates.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::state::rows;
use dfs_meta::state::spread::Crowd;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::{ChunkId, NodeId};

use super::apart::accepts;
use super::plan::{Planner, used};
use super::{ChunkView, NodeView, Risk};
use crate::erasure::mains::Neighbours;

/// The most full datanodes that one pass searches, fullest first.
const NODES_PER_PASS: usize = 8;
/// The most chunks that one pass examines on each of them.
const CHUNKS_PER_NODE: usize = 64;

/// The used share of a datanode's disks, in millionths.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Share(u64);

impl Share {
    const FULL: Share = Share(1_000_000);

    /// A share from percentage points.
    pub fn from_points(points: u8) -> Share {
        Share(u64::from(points) * 10_000)
    }

    /// A datanode without healthy disks has no free space, and so counts as full.
    pub fn used(node: &NodeView) -> Share {
        Share::of(node.total_bytes.saturating_sub(node.free_bytes), node.total_bytes)
    }

    pub(crate) fn of(bytes: u64, total: u64) -> Share {
        match total {
            0 => Share::FULL,
            total => Share((u128::from(bytes) * 1_000_000 / u128::from(total)) as u64),
        }
    }

    /// By how much this share exceeds `other`.
    pub fn above(self, other: Share) -> Share {
        Share(self.0.saturating_sub(other.0))
    }
}

/// Where the search through a datanode's chunks continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Cursor {
    shard: usize,
    /// The last chunk of this shard that was examined.
    after: Option<ChunkId>,
}

/// The chunks found on one full datanode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    pub node: NodeId,
    pub chunks: Vec<ChunkId>,
    pub next: Cursor,
    /// The search has reached the end, and starts again.
    pub ended: bool,
}

/// The datanodes whose usage exceeds that of the emptiest writable one by more than `above`, fullest first.
pub fn full_nodes(nodes: &[NodeView], above: Share) -> Vec<NodeId> {
    let emptiest = nodes.iter().filter(|node| takes_part(node)).map(Share::used).min();
    let is_full = |node: &&NodeView| emptiest.is_some_and(|emptiest| Share::used(node).above(emptiest) > above);
    let mut full: Vec<&NodeView> = nodes.iter().filter(|node| takes_part(node)).filter(is_full).collect();
    full.sort_by_key(|node| (Reverse(Share::used(node)), node.node));
    full.into_iter().map(|node| node.node).collect()
}

/// Some chunks of the fullest datanodes, from where the last pass's search ended. The planner decides which of them can
/// move.
pub fn candidates(
    view: &dyn View,
    nodes: &[NodeView],
    above: Share,
    from: &dyn Fn(NodeId) -> Cursor,
) -> Result<Vec<Found>, Fault> {
    let full = full_nodes(nodes, above);
    full.into_iter().take(NODES_PER_PASS).map(|node| chunks_of(view, node, from(node))).collect()
}

fn chunks_of(view: &dyn View, node: NodeId, from: Cursor) -> Result<Found, Fault> {
    let mut found = Found { node, chunks: Vec::new(), next: Cursor::default(), ended: true };
    let mut after = from.after;
    for shard in from.shard..DIGEST_SHARDS {
        let here = rows::node_chunks_of_shard(view, node, shard)?;
        let seen = after.take().map_or(0, |after| here.partition_point(|chunk| *chunk <= after));
        let wanted = CHUNKS_PER_NODE - found.chunks.len();
        found.chunks.extend(here[seen..].iter().take(wanted));
        if found.chunks.len() == CHUNKS_PER_NODE {
            found.next = Cursor { shard, after: found.chunks.last().copied() };
            found.ended = false;
            break;
        }
    }
    Ok(found)
}

/// An estimate of the bytes that must move until no two datanodes differ by more than `above`. It is the total excess
/// or the total deficit, whichever is larger, relative to the mean usage plus or minus half of `above`.
pub fn bytes_to_move(nodes: &[NodeView], above: Share) -> u64 {
    if full_nodes(nodes, above).is_empty() {
        return 0;
    }
    let part: Vec<&NodeView> = nodes.iter().filter(|node| takes_part(node)).collect();
    let sum = |bytes: &dyn Fn(&NodeView) -> u64| part.iter().map(|node| u128::from(bytes(node))).sum::<u128>();
    let total = sum(&|node| node.total_bytes).max(1);
    let used = sum(&|node| node.total_bytes.saturating_sub(node.free_bytes));
    let (mean, slack) = (used * 1_000_000 / total, u128::from(above.0) / 2);
    let (mut excess, mut lack) = (0, 0);
    for node in part {
        let has = node.total_bytes.saturating_sub(node.free_bytes);
        let of = |millionths: u128| (u128::from(node.total_bytes) * millionths / 1_000_000) as u64;
        excess += has.saturating_sub(of(mean + slack));
        lack += of(mean.saturating_sub(slack)).saturating_sub(has);
    }
    excess.max(lack)
}

fn takes_part(node: &NodeView) -> bool {
    node.takes_copies() && node.scanned && node.total_bytes > 0
}

/// The usage of each datanode after all copies in flight and planned are done, and the datanodes in that order,
/// emptiest first.
struct Levels(BTreeMap<NodeId, Level>, BTreeSet<(Share, NodeId)>);

#[derive(Clone, Copy)]
struct Level {
    used: u64,
    total: u64,
}

impl Levels {
    fn share(&self, node: NodeId) -> Option<Share> {
        self.0.get(&node).map(|level| Share::of(level.used, level.total))
    }

    fn fullest(&self, of: &[NodeId]) -> Option<NodeId> {
        of.iter().copied().filter(|node| self.0.contains_key(node)).max_by_key(|node| (self.share(*node), *node))
    }

    fn add(&mut self, node: NodeId, bytes: u32) {
        self.shift(node, bytes.into());
    }

    fn take(&mut self, node: NodeId, bytes: u32) {
        self.shift(node, -i64::from(bytes));
    }

    fn shift(&mut self, node: NodeId, bytes: i64) {
        if let Some(level) = self.0.get_mut(&node) {
            self.1.remove(&(Share::of(level.used, level.total), node));
            level.used = level.used.saturating_add_signed(bytes);
            self.1.insert((Share::of(level.used, level.total), node));
        }
    }

    /// Whether `from` is fuller than `to` by more than `above`, and not less full after `bytes` have moved.
    fn may_move(&self, bytes: u32, from: NodeId, to: NodeId, above: Share) -> bool {
        let (Some(from), Some(to)) = (self.0.get(&from), self.0.get(&to)) else { return false };
        let bytes = u64::from(bytes);
        let before = Share::of(from.used, from.total).above(Share::of(to.used, to.total));
        let (left, grown) = (from.used.saturating_sub(bytes), to.used + bytes);
        before > above && Share::of(left, from.total) >= Share::of(grown, to.total)
    }
}

impl Planner<'_> {
    /// Plans moves of `movable`, fullest datanodes first. `chunks` are those that this pass has already planned for.
    pub(super) fn moves(&mut self, chunks: &[ChunkView], movable: &[ChunkView]) {
        if movable.is_empty() {
            return;
        }
        let mut levels = self.levels(chunks);
        let fullest = |levels: &Levels, chunk: &ChunkView| {
            let from = levels.fullest(&chunk.replicas)?;
            Some((Reverse(levels.share(from)?), chunk.chunk))
        };
        let mut order: Vec<&ChunkView> = movable.iter().filter(|chunk| self.may_leave(chunk)).collect();
        order.sort_by_cached_key(|chunk| fullest(&levels, chunk));
        order.dedup_by_key(|chunk| chunk.chunk);
        for chunk in order {
            if chunk.replicas.iter().all(|node| used(&self.copies_out, *node) >= self.policy.moves_per_node) {
                continue;
            }
            let spread = self.to_spread(chunk, &levels).map(|(from, to)| (from, to, Risk::Crowded));
            let placed =
                || self.to_its_place(chunk, |node| levels.share(node)).map(|(from, to)| (from, to, Risk::Misplaced));
            let even = || self.to_even_out(chunk, &levels).map(|(from, to)| (from, to, Risk::Uneven));
            if let Some((from, to, why)) = spread.or_else(placed).or_else(even) {
                self.order_move(chunk, from, to, why, &mut levels);
            }
        }
    }

    /// The source and target of a move after which fewer of the chunk's replicas share a rack or a machine.
    fn to_spread(&self, chunk: &ChunkView, levels: &Levels) -> Option<(NodeId, NodeId)> {
        let from = self.superfluous(chunk, &chunk.replicas, |node| levels.share(node))?;
        let others: Vec<NodeId> = chunk.replicas.iter().copied().filter(|node| *node != from).collect();
        let crowd = |node: &NodeView| self.crowd(node.node, &others);
        let now = self.crowd(from, &others);
        if now == Crowd::default() {
            return None;
        }
        let to = self.takers(chunk).filter(|node| crowd(node) < now);
        let unfit = |node: &NodeView| !chunk.placing.fits(node.node, chunk.len);
        let rank = |node: &NodeView| (self.rank_by_rule(chunk, node), levels.share(node.node), node.node);
        Some((from, to.min_by_key(|node| (crowd(node), unfit(node), rank(node)))?.node))
    }

    /// The source and target of a move that evens out the datanodes. The target is the emptiest datanode that is
    /// emptier than the one whose replica would then be surplus, so the replicas do not end up closer together.
    fn to_even_out(&self, chunk: &ChunkView, levels: &Levels) -> Option<(NodeId, NodeId)> {
        let above = self.policy.uneven_above?;
        let fullest = levels.share(levels.fullest(&chunk.replicas)?)?;
        let emptier = levels.1.iter().take_while(|(share, _)| fullest.above(*share) > above);
        let avoid = self.to_avoid(chunk);
        emptier.map(|(_, node)| self.nodes[node]).filter(|node| self.may_take(chunk, node, &avoid)).find_map(|node| {
            let all: Vec<NodeId> = chunk.replicas.iter().copied().chain([node.node]).collect();
            let from = self.superfluous(chunk, &all, |node| levels.share(node))?;
            let is_allowed = from != node.node && chunk.placing.allows_move(from, node.node, chunk.len);
            (is_allowed && levels.may_move(chunk.len, from, node.node, above)).then_some((from, node.node))
        })
    }

    /// The datanodes that lack the chunk and could take another copy.
    pub(super) fn takers(&self, chunk: &ChunkView) -> impl Iterator<Item = &NodeView> {
        let avoid = self.to_avoid(chunk);
        self.nodes.values().copied().filter(move |node| self.may_take(chunk, node, &avoid))
    }

    fn may_take(&self, chunk: &ChunkView, node: &NodeView, avoid: &Neighbours<'_>) -> bool {
        takes_part(node)
            && !chunk.knows(node.node)
            && !chunk.failed.contains(&node.node)
            && accepts(node, avoid)
            && self.has_space(node, chunk.len)
            && used(&self.copies_in, node.node) < self.policy.moves_per_node
    }

    fn order_move(&mut self, chunk: &ChunkView, from: NodeId, to: NodeId, why: Risk, levels: &mut Levels) {
        let mut sources = chunk.replicas.clone();
        sources.sort_by_key(|node| (used(&self.copies_out, *node), *node));
        if sources.first().is_some_and(|first| used(&self.copies_out, *first) < self.policy.moves_per_node) {
            levels.take(from, chunk.len);
            levels.add(to, chunk.len);
            self.order_copy(chunk, to, sources, why);
        }
    }

    /// Whether the chunk needs nothing but the move: all its replicas exist, and are good and confirmed.
    pub(super) fn may_leave(&self, chunk: &ChunkView) -> bool {
        let untouched = chunk.bad.is_empty()
            && chunk.leaving.is_empty()
            && chunk.unproven.is_empty()
            && chunk.in_flight.is_empty()
            && chunk.busy.is_empty()
            && chunk.stripe.as_ref().is_none_or(|siblings| siblings.state == StripeState::Coded);
        let confirmed = |node: &NodeId| self.nodes.get(node).is_some_and(|view| takes_part(view));
        untouched && chunk.replicas.len() == usize::from(chunk.target) && chunk.replicas.iter().all(confirmed)
    }

    fn levels(&self, chunks: &[ChunkView]) -> Levels {
        let level =
            |node: &NodeView| Level { used: node.total_bytes.saturating_sub(node.free_bytes), total: node.total_bytes };
        let part = self.nodes.values().filter(|node| takes_part(node));
        let by_share = part.clone().map(|node| (Share::used(node), node.node)).collect();
        let mut levels = Levels(part.map(|node| (node.node, level(node))).collect(), by_share);
        for copy in &self.plan.copies {
            levels.add(copy.target, copy.len);
        }
        for chunk in chunks {
            let arriving = chunk.in_flight.iter().map(|flight| flight.target);
            // The progress of a copy is unknown. If it is nearly complete, its datanode seems fuller than it will be.
            arriving.clone().for_each(|node| levels.add(node, chunk.len));
            // Subtract the surplus replicas, which will be dropped, so that no datanode is relieved twice.
            let mut there: Vec<NodeId> = chunk.unharmed().chain(arriving).collect();
            there.retain(|node| levels.0.contains_key(node));
            while there.len() > usize::from(chunk.target) {
                let Some(goes) = self.superfluous(chunk, &there, |node| levels.share(node)) else { break };
                levels.take(goes, chunk.len);
                there.retain(|node| *node != goes);
            }
        }
        levels
    }
}

#[cfg(test)]
mod tests;
