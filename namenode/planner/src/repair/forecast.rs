//! Predicts a repair: runs the planner pass after pass on a window of chunks, and treats each planned copy as done.

use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::inspect::health::Known;
use dfs_meta::state::rows::{self, ChunkRow, ChunkState};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::diagnose::Forecast;
use dfs_proto::{ChunkId, NodeId};

use super::{ChunkView, CopyPlan, NodeView, Policy, Reason, plan};
use crate::erasure::Siblings;

/// Rows of the attention table that are read at a time.
const PAGE: usize = if cfg!(test) { 3 } else { 4096 };
/// Chunks in the window for each datanode: enough to use up every budget in each pass.
const WINDOW_PER_NODE: usize = 8;

/// `nodes` already show the failed datanodes as dead. `annotate` adds what the leader knows beyond the rows, and
/// `troubled` are the chunks with a replica that it has marked. Returns the forecast without its times, and the number
/// of passes that ordered a copy.
pub fn forecast(
    view: &dyn View,
    nodes: Vec<NodeView>,
    policy: &Policy,
    troubled: &BTreeSet<ChunkId>,
    annotate: &dyn Fn(&mut ChunkView),
) -> Result<(Forecast, u64), Fault> {
    let policy = Policy { uneven_above: None, ..*policy };
    let live: BTreeSet<NodeId> = nodes.iter().filter(|node| node.is_live()).map(|node| node.node).collect();
    let unwell = nodes.iter().filter(|node| !node.takes_copies());
    let unwell: BTreeSet<NodeId> = unwell.map(|node| node.node).collect();
    let window_len = WINDOW_PER_NODE * nodes.len().max(1);
    let mut run =
        Run { nodes, policy, window: Vec::new(), traffic: BTreeMap::new(), passes: 0, result: Forecast::default() };
    let known = Known { live: &|node| live.contains(&node), bad: &|_, _| false };
    affected(view, &unwell, troubled, &mut |id, row| {
        // An open chunk that loses a replica is sealed, and then repaired like any other.
        let stripe = Siblings::load(view, id, known, &|_| Vec::new())?;
        if (row.live_bytes == 0 && stripe.is_none()) || row.state == ChunkState::Compacting {
            return Ok(());
        }
        let mut chunk = ChunkView { stripe, ..ChunkView::of(id, row) };
        annotate(&mut chunk);
        let chunk = settled(chunk);
        let readable = || chunk.replicas.iter().filter(|node| live.contains(node));
        let (copies, target) = (readable().count(), usize::from(chunk.target));
        let margin = chunk.rebuildable().map(|(_, margin)| margin);
        let is_lost = copies == 0 && margin.is_none();
        if is_lost || readable().filter(|node| !chunk.leaving.contains(node)).count() >= target {
            return Ok(());
        }
        if copies < target {
            run.result.degraded.add_chunk(chunk.len.into());
            if copies == 1 || margin == Some(0) {
                run.result.one_replica.add_chunk(chunk.len.into());
            }
        }
        run.window.push(chunk);
        while run.window.len() >= window_len {
            run.pass();
        }
        Ok(())
    })?;
    while !run.window.is_empty() {
        run.pass();
    }
    let busiest = run.traffic.values().map(|traffic| traffic.sent.max(traffic.received)).max();
    Ok((Forecast { busiest_bytes: busiest.unwrap_or(0), ..run.result }, run.passes))
}

/// Visits each chunk once that has a replica on an `unwell` node, has the wrong number of replicas, or is `troubled`.
fn affected(
    view: &dyn View,
    unwell: &BTreeSet<NodeId>,
    troubled: &BTreeSet<ChunkId>,
    visit: &mut dyn FnMut(ChunkId, ChunkRow) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut visit_if = |chunks: Vec<ChunkId>, is_new: &dyn Fn(&ChunkRow) -> bool| {
        for chunk in chunks {
            rows::chunk(view, chunk)?.into_iter().filter(is_new).try_for_each(|row| visit(chunk, row))?;
        }
        Ok::<_, Fault>(())
    };
    let first_unwell = |row: &ChunkRow| row.replicas.iter().copied().find(|node| unwell.contains(node));
    for shard in 0..DIGEST_SHARDS {
        for node in unwell {
            visit_if(rows::node_chunks_of_shard(view, *node, shard)?, &|row| first_unwell(row) == Some(*node))?;
        }
    }
    let mut from = Some(ChunkId(0));
    while let Some(first) = from {
        let mut page = rows::attention_from(view, first, PAGE + 1)?;
        from = page.get(PAGE).copied();
        page.truncate(PAGE);
        visit_if(page, &|row| first_unwell(row).is_none())?;
    }
    visit_if(troubled.iter().copied().collect(), &|row| first_unwell(row).is_none() && !row.needs_attention())
}

/// The chunk once its damaged replicas are dropped. A copy in flight counts as one still to be made.
fn settled(mut chunk: ChunkView) -> ChunkView {
    let bad = std::mem::take(&mut chunk.bad);
    chunk.replicas.retain(|node| !bad.contains(node));
    ChunkView { unproven: Vec::new(), in_flight: Vec::new(), busy: Vec::new(), ..chunk }
}

/// The datanodes that each send the chunk's length. A rebuild reads as many members as the stripe has data chunks.
fn sources_read<'a>(chunk: &'a ChunkView, copy: &'a CopyPlan) -> &'a [NodeId] {
    match chunk.to_rebuild() {
        Some((stripe, margin)) => &stripe.sources[..stripe.sources.len().saturating_sub(margin.into())],
        None => &copy.sources[..1],
    }
}

#[derive(Default)]
struct Traffic {
    sent: u64,
    received: u64,
}

struct Run {
    nodes: Vec<NodeView>,
    policy: Policy,
    window: Vec<ChunkView>,
    traffic: BTreeMap<NodeId, Traffic>,
    passes: u64,
    result: Forecast,
}

impl Run {
    /// Every pass either adds a replica or removes a chunk from the window.
    fn pass(&mut self) {
        self.window.sort_by_key(|chunk| chunk.chunk);
        let plan = plan(&self.window, &[], &self.nodes, &self.policy);
        self.passes += u64::from(!plan.copies.is_empty());
        for copy in &plan.copies {
            let len = u64::from(copy.len);
            self.result.copies.add_chunk(len);
            let Ok(at) = self.window.binary_search_by_key(&copy.chunk, |chunk| chunk.chunk) else { continue };
            for source in sources_read(&self.window[at], copy) {
                self.traffic.entry(*source).or_default().sent += len;
                self.traffic.entry(copy.target).or_default().received += len;
            }
            if let Some(node) = self.nodes.iter_mut().find(|node| node.node == copy.target) {
                node.free_bytes = node.free_bytes.saturating_sub(len);
            }
            self.window[at].replicas.push(copy.target);
        }
        let waits: BTreeMap<ChunkId, Reason> = plan.waits.iter().map(|wait| (wait.chunk, wait.reason)).collect();
        let result = &mut self.result;
        self.window.retain(|chunk| {
            match waits.get(&chunk.chunk) {
                Some(Reason::BudgetUsedUp(_)) => return !plan.copies.is_empty(),
                Some(Reason::NoNodeWithoutReplica | Reason::NoMachineOutsideStripe) => {
                    result.lacking_nodes.add_chunk(chunk.len.into())
                }
                Some(Reason::NoSpace | Reason::NoSpaceOutsideStripe) => {
                    result.lacking_space.add_chunk(chunk.len.into())
                }
                _ => {}
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use dfs_meta::state::spread::Place;
    use dfs_proto::InodeId;
    use dfs_proto::msg::admin::Liveness;
    use dfs_proto::msg::diagnose::Amount;
    use dfs_proto::placement::Rule;

    use super::*;
    use crate::repair::rebuild::tests as stripe;
    use crate::testing::{NODES, Rig};

    /// 50 chunks of 1000 bytes on the first three of four nodes; the last node has `free_bytes`.
    fn after(dead: &[usize], free_bytes: u64) -> (Forecast, u64) {
        under(Policy::default(), nodes(dead, free_bytes))
    }

    fn under(policy: Policy, nodes: Vec<NodeView>) -> (Forecast, u64) {
        let mut rig = Rig::new();
        for number in 0..50 {
            rig.write_new(InodeId::ROOT, &number.to_string(), 1000);
        }
        forecast(&rig.state, nodes, &policy, &BTreeSet::new(), &|_| {}).unwrap()
    }

    fn nodes(dead: &[usize], free_bytes: u64) -> Vec<NodeView> {
        let node = |(index, node)| NodeView {
            node,
            liveness: if dead.contains(&index) { Liveness::Dead } else { Liveness::Live },
            since_ms: 0,
            free_bytes,
            total_bytes: 1 << 30,
            most_free_bytes: free_bytes,
            writable: true,
            excused: false,
            scanned: true,
            place: Place::default(),
        };
        NODES.into_iter().enumerate().map(node).collect()
    }

    fn amount(chunks: u64) -> Amount {
        Amount { chunks, bytes: chunks * 1000 }
    }

    #[test]
    fn each_lost_replica_is_copied_within_the_budget_of_its_target() {
        let (forecast, passes) = after(&[0], 1 << 20);
        let expected =
            Forecast { degraded: amount(50), copies: amount(50), busiest_bytes: 50_000, ..Forecast::default() };
        assert_eq!((forecast, passes), (expected, 25));
        assert_eq!(after(&[3], 1 << 20), (Forecast::default(), 0));
        assert_eq!(after(&[0, 1, 2], 1 << 20), (Forecast::default(), 0), "nothing can be copied");
    }

    #[test]
    fn chunks_stay_degraded_without_enough_nodes_or_space() {
        let (two_dead, _) = after(&[0, 1], 1 << 20);
        assert_eq!([two_dead.one_replica, two_dead.copies, two_dead.lacking_nodes], [amount(50); 3]);
        let (full, _) = after(&[0], 20_500);
        assert_eq!((full.copies, full.lacking_space), (amount(20), amount(30)));
    }

    #[test]
    fn the_placement_rule_chooses_the_targets() {
        let mut nodes = nodes(&[0], 1 << 20);
        nodes.push(NodeView { node: NodeId(99), total_bytes: 1 << 60, ..nodes[3].clone() });
        let busiest = |rule| under(Policy { rule, ..Policy::default() }, nodes.clone()).0.busiest_bytes;
        assert!(busiest(Rule::Weighted) < 30_000);
        assert_eq!(busiest(Rule::Rendezvous), 50_000, "the hash selects the far larger datanode");
    }

    #[test]
    fn a_rebuild_reads_as_many_chunks_as_its_stripe_has_data_chunks() {
        let (nodes, window) = (stripe::nodes(&[1, 2, 3, 4, 5], &[1]), vec![stripe::member(1, &[1])]);
        let (policy, traffic, result) = Default::default();
        let mut run = Run { nodes, policy, window, traffic, passes: 0, result };
        run.pass();
        let traffic: Vec<_> = run.traffic.iter().map(|(node, bytes)| (node.0, bytes.sent, bytes.received)).collect();
        assert_eq!(traffic, [(2, 100, 0), (3, 100, 0), (5, 0, 200)]);
        assert_eq!(run.result.copies, Amount { chunks: 1, bytes: 100 });
    }
}
