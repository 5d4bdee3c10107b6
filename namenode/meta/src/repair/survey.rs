//! Chooses the chunks that the planner sees when the backlog is too large to hold in memory.
//!
//! The survey visits the whole backlog and sorts each chunk into bounded queues by what can be done for it now. A
//! repairable chunk joins the queue of every node that could serve the copy, so it is left out only if all of its
//! sources have a full queue of chunks that are at least as urgent.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::{ChunkId, NodeId};

use super::plan::{Need, Triage, Urgency};
use super::{ChunkView, NodeView, Policy};
use crate::rows;
use crate::view::{Fault, View};

/// The shortest queue of a source node: several times the copies that a node serves at once.
const SOURCE_QUEUE_MIN: usize = 32;
/// Rows of the attention table that are read at a time.
const ATTENTION_PAGE: usize = 1024;

/// The part of the backlog that is planned for until the next survey.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Shortlist {
    pub chunks: BTreeSet<ChunkId>,
    /// Chunks that need work or wait for a node, and are not among `chunks`.
    pub omitted: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    CopyFrom(NodeId),
    Trim,
    Verify,
    Wait,
    Idle,
}

/// Surveys the sealed chunks that have the wrong number of replicas or a replica on one of the `unwell` nodes (not
/// live, or being emptied). `annotate` adds what the leader knows beyond the rows.
///
/// The source queues share `limit` entries, but each holds at least 32. The four other queues hold `limit` each.
pub fn survey(
    view: &dyn View,
    unwell: &BTreeSet<NodeId>,
    nodes: &[NodeView],
    policy: &Policy,
    limit: usize,
    annotate: &mut dyn FnMut(&mut ChunkView) -> Result<(), Fault>,
) -> Result<Shortlist, Fault> {
    let per_source = (limit / nodes.len().max(1)).max(SOURCE_QUEUE_MIN);
    let mut triage = Triage::new(nodes, policy);
    let mut queues: BTreeMap<Queue, BinaryHeap<(Option<Urgency>, ChunkId)>> = BTreeMap::new();
    let mut needy = 0;
    backlog(view, unwell, &mut |mut chunk| {
        annotate(&mut chunk)?;
        let mut offer = |queue, urgency, capacity| {
            let queue = queues.entry(queue).or_default();
            queue.push((urgency, chunk.chunk));
            if queue.len() > capacity {
                queue.pop();
            }
        };
        let need = triage.need(&chunk);
        needy += u64::from(!matches!(need, Need::Nothing));
        match need {
            Need::Copy { urgency, sources } => {
                sources.into_iter().for_each(|node| offer(Queue::CopyFrom(node), Some(urgency), per_source));
            }
            Need::Trim => offer(Queue::Trim, None, limit),
            Need::Verify => offer(Queue::Verify, None, limit),
            Need::Wait => offer(Queue::Wait, None, limit),
            Need::Nothing => offer(Queue::Idle, None, limit),
        }
        Ok(())
    })?;
    let idle = queues.remove(&Queue::Idle).unwrap_or_default();
    let mut chunks: BTreeSet<ChunkId> = queues.into_values().flatten().map(|(_, chunk)| chunk).collect();
    let omitted = needy - chunks.len() as u64;
    // Listed so that the balancer leaves them alone.
    chunks.extend(idle.into_iter().map(|(_, chunk)| chunk));
    Ok(Shortlist { chunks, omitted })
}

/// Visits each chunk of the backlog once.
fn backlog(
    view: &dyn View,
    unwell: &BTreeSet<NodeId>,
    visit: &mut dyn FnMut(ChunkView) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut from = Some(ChunkId(0));
    while let Some(first) = from {
        let page = rows::attention_from(view, first, ATTENTION_PAGE)?;
        from = page.get(ATTENTION_PAGE - 1).and_then(|last| last.0.checked_add(1)).map(ChunkId);
        for id in page {
            ChunkView::load(view, id)?.map_or(Ok(()), &mut *visit)?;
        }
    }
    for node in unwell {
        if rows::node_chunks(view, *node, 1)?.is_empty() {
            continue;
        }
        for shard in 0..DIGEST_SHARDS {
            for id in rows::node_chunks_of_shard(view, *node, shard)? {
                let Some(chunk) = ChunkView::load(view, id)? else { continue };
                let has_attention = chunk.replicas.len() != usize::from(chunk.target);
                let first_unwell = chunk.replicas.iter().find(|holder| unwell.contains(holder));
                if !has_attention && first_unwell == Some(node) {
                    visit(chunk)?;
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use dfs_proto::msg::admin::Liveness;
    use dfs_proto::{Epoch, InodeId};

    use super::*;
    use crate::repair::{Plan, Risk, plan};
    use crate::rows::{AttentionRow, ChunkRow, Key, NodeChunkRow, Row};
    use crate::spread::Place;
    use crate::testing::Rig;
    use crate::view::Change;

    const LIMIT: usize = 64;

    struct Cluster {
        rig: Rig,
        template: ChunkRow,
        nodes: Vec<NodeView>,
    }

    impl Cluster {
        /// Live nodes 1 to 6.
        fn new() -> Cluster {
            let mut rig = Rig::new();
            let file = rig.write_new(InodeId::ROOT, "template", 1000);
            let template = rows::chunk(&rig.state, rig.extents(file)[0].chunk).unwrap().unwrap();
            let node = |id| NodeView {
                node: NodeId(id),
                liveness: Liveness::Live,
                since_ms: 0,
                free_bytes: 1 << 30,
                total_bytes: 1 << 31,
                roomiest_bytes: 1 << 30,
                writable: true,
                excused: false,
                scanned: true,
                place: Place::default(),
            };
            Cluster { rig, template, nodes: (1..=6).map(node).collect() }
        }

        fn add(&mut self, ids: Range<u64>, target: u8, replicas: &[u64]) {
            let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
            let row = ChunkRow { target, replicas, epoch: Epoch(2), ..self.template.clone() };
            for chunk in ids.map(ChunkId) {
                self.put(ChunkRow::key(chunk), &row);
                for node in &row.replicas {
                    self.put(NodeChunkRow::key(*node, chunk), &NodeChunkRow);
                }
                if row.needs_attention() {
                    self.put(AttentionRow::key(chunk), &AttentionRow);
                }
            }
        }

        fn put<R: Row>(&mut self, key: Key<R>, row: &R) {
            let value = Some(dfs_proto::codec::encode(row).unwrap());
            self.rig.state.write(vec![Change { table: R::TABLE, key: key.into_bytes(), value }]);
        }

        fn stop(&mut self, node: usize, in_maintenance: bool) {
            (self.nodes[node - 1].liveness, self.nodes[node - 1].excused) = (Liveness::Dead, in_maintenance);
        }

        fn plan(&self) -> (Shortlist, Plan) {
            let (view, policy) = (&self.rig.state, Policy::default());
            let unwell = self.nodes.iter().filter(|node| node.liveness != Liveness::Live).map(|node| node.node);
            let list = survey(view, &unwell.collect(), &self.nodes, &policy, LIMIT, &mut |_| Ok(())).unwrap();
            assert!(list.chunks.len() <= 4 * LIMIT + self.nodes.len() * SOURCE_QUEUE_MIN);
            let chunks: Vec<_> = list.chunks.iter().map(|id| ChunkView::load(view, *id).unwrap().unwrap()).collect();
            (list, plan(&chunks, &[], &self.nodes, &policy))
        }

        fn copied(&self) -> BTreeSet<u64> {
            self.plan().1.copies.iter().map(|copy| copy.chunk.0).collect()
        }
    }

    #[test]
    fn a_node_in_maintenance_hides_no_chunk() {
        let mut cluster = Cluster::new();
        cluster.add(1000..2000, 3, &[1, 2, 3]);
        cluster.add(9000..9001, 3, &[2, 3, 5]);
        cluster.stop(1, true);
        cluster.stop(5, false);
        assert_eq!(cluster.copied(), [9000].into());
    }

    #[test]
    fn unrepairable_chunks_hide_no_chunk_and_are_counted_once() {
        let mut cluster = Cluster::new();
        // More copies wanted than there are nodes; no live source; the only possible target is full.
        cluster.add(1000..2500, 8, &[1, 2, 3, 4, 5, 6]);
        cluster.add(3000..3500, 2, &[5, 6]);
        cluster.add(4000..4500, 4, &[1, 2, 3]);
        cluster.add(9000..9001, 4, &[1, 2, 4]);
        cluster.stop(5, false);
        cluster.stop(6, false);
        cluster.nodes[3].free_bytes = 999;
        assert_eq!(cluster.copied(), [9000].into());
        let (list, _) = cluster.plan();
        assert_eq!(list.chunks.len() as u64 + list.omitted, 2501);
    }

    #[test]
    fn the_chunk_with_the_fewest_copies_goes_first_whatever_its_id() {
        let mut cluster = Cluster::new();
        cluster.add(1000..3000, 3, &[1, 2, 5]);
        cluster.add(9000..9001, 3, &[1, 5, 6]);
        cluster.stop(5, false);
        cluster.stop(6, false);
        let first = &cluster.plan().1.copies[0];
        assert_eq!((first.chunk, first.why), (ChunkId(9000), Risk::OneCopyLeft));
    }

    #[test]
    fn a_backlog_on_one_source_delays_neither_other_sources_nor_drops() {
        let mut cluster = Cluster::new();
        cluster
            .nodes
            .extend((7..=12).map(|id| NodeView { node: NodeId(id), ..cluster.nodes[0].clone() }).collect::<Vec<_>>());
        cluster.add(1000..3000, 2, &[1]);
        cluster.add(9000..9001, 3, &[2, 3]);
        cluster.add(9001..9002, 1, &[2, 3]);
        assert!(cluster.copied().contains(&9000));
        assert_eq!(cluster.plan().1.drops.iter().map(|drop| drop.chunk.0).collect::<Vec<_>>(), [9001]);
    }
}
