use std::cell::Cell;
use std::ops::Range;

use dfs_meta::inspect::health::{Known, count};
use dfs_meta::machine::compactable;
use dfs_meta::state::rows::{AttentionRow, ChunkState, Key, NodeChunkRow, Row};
use dfs_meta::state::view::{Change, MemoryView};
use dfs_proto::Epoch;
use dfs_proto::msg::admin::ChunkHealth;
use dfs_proto::msg::admin::Liveness;
use proptest::prelude::*;

use super::*;
use crate::repair::{Plan, Risk, plan};
use crate::testing::place;

/// Counts the chunk rows that are read.
struct Counting<'a>(&'a MemoryView, &'a Cell<usize>);

type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

impl View for Counting<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.1.set(self.1.get() + usize::from(table == Table::Chunks));
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        self.0.scan(table, start, end, &mut |key, value| {
            self.1.set(self.1.get() + usize::from(table == Table::Chunks));
            visit(key, value)
        })
    }

    fn scan_back(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        self.0.scan_back(table, start, end, visit)
    }
}

struct Cluster {
    state: MemoryView,
    nodes: Vec<NodeView>,
    bad: BTreeSet<(ChunkId, NodeId)>,
    changes: Changes,
    survey: Survey,
    rows_read: Cell<usize>,
}

impl Cluster {
    /// Live nodes from 1 to `count`, in one rack.
    fn new(count: u64, budget: usize, capacity: usize) -> Cluster {
        let node = |id| NodeView {
            node: NodeId(id),
            liveness: Liveness::Live,
            since_ms: 0,
            free_bytes: 1 << 30,
            total_bytes: 1 << 31,
            most_free_bytes: 1 << 30,
            writable: true,
            excused: false,
            scanned: true,
            place: Default::default(),
        };
        Cluster {
            state: MemoryView::new(),
            nodes: (1..=count).map(node).collect(),
            bad: BTreeSet::new(),
            changes: Changes::default(),
            survey: Survey::new(budget, capacity),
            rows_read: Cell::new(0),
        }
    }

    /// Writes sealed chunks, or deletes them if `replicas` is empty.
    fn put(&mut self, ids: Range<u64>, target: u8, replicas: &[u64]) {
        let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
        let row = ChunkRow { state: ChunkState::Sealed, epoch: Epoch(2), len: 1000, live_bytes: 900, target, replicas };
        let row = Some(&row).filter(|row| !row.replicas.is_empty());
        for chunk in ids.map(ChunkId) {
            for node in rows::chunk(&self.state, chunk).unwrap().into_iter().flat_map(|row| row.replicas) {
                self.write(NodeChunkRow::key(node, chunk), None);
            }
            for node in row.iter().flat_map(|row| &row.replicas) {
                self.write(NodeChunkRow::key(*node, chunk), Some(&NodeChunkRow));
            }
            self.write(ChunkRow::key(chunk), row);
            self.write(AttentionRow::key(chunk), row.filter(|row| row.needs_attention()).map(|_| &AttentionRow));
        }
    }

    fn write<R: Row>(&mut self, key: Key<R>, row: Option<&R>) {
        self.changes.note(R::TABLE, key.bytes(), self.state.get(R::TABLE, key.bytes()).unwrap().as_deref());
        let value = row.map(|row| rows::encode(row).unwrap());
        self.state.write(vec![Change { table: R::TABLE, key: key.into_bytes(), value }]);
    }

    fn stop(&mut self, node: usize, in_maintenance: bool) {
        (self.nodes[node - 1].liveness, self.nodes[node - 1].excused) = (Liveness::Dead, in_maintenance);
    }

    fn step_and<T>(&mut self, then: impl FnOnce(&mut Survey, &mut Examiner<'_>) -> Result<T, Fault>) -> T {
        let (view, policy) = (Counting(&self.state, &self.rows_read), Policy::default());
        let mut annotate = |chunk: &mut ChunkView| {
            let is_bad = |node: &NodeId| self.bad.contains(&(chunk.chunk, *node));
            chunk.bad = chunk.replicas.iter().copied().filter(is_bad).collect();
            Ok(())
        };
        let mut at = Examiner::new(&view, &self.nodes, &policy, &mut annotate);
        let troubles = self.bad.iter().map(|(chunk, node)| Trouble::Bad(*chunk, *node)).collect();
        self.survey.step(&mut at, Some(std::mem::take(&mut self.changes)), &BTreeMap::new(), troubles).unwrap();
        then(&mut self.survey, &mut at).unwrap()
    }

    fn catch_up(&mut self) -> Summary {
        loop {
            let summary = self.step_and(|survey, at| survey.summary(at));
            if !self.survey.is_behind() {
                assert!(self.survey.is_current());
                return summary.unwrap();
            }
        }
    }

    fn pass(&mut self) -> (Window, Plan) {
        let window = self.step_and(|survey, at| survey.window(at, BTreeSet::new()));
        let plan = plan(&window.chunks, &[], &self.nodes, &Policy::default());
        (window, plan)
    }

    fn copied(&mut self) -> BTreeSet<u64> {
        self.catch_up();
        self.pass().1.copies.iter().map(|copy| copy.chunk.0).collect()
    }

    /// 20 nodes with 300 of 2,000 chunks each.
    fn filled(budget: usize) -> Cluster {
        let mut cluster = Cluster::new(20, budget, 1 << 20);
        for id in 0..2000 {
            cluster.put(id..id + 1, 3, &[id % 20 + 1, (id + 1) % 20 + 1, (id + 2) % 20 + 1]);
        }
        cluster.catch_up();
        cluster.rows_read.set(0);
        cluster
    }
}

#[test]
fn a_pass_reads_only_the_chunks_that_changed_or_lost_a_holder() {
    let mut cluster = Cluster::filled(64);
    cluster.pass();
    cluster.step_and(|survey, at| survey.crowded(at));
    assert_eq!(cluster.rows_read.get(), 0);
    cluster.put(5000..5007, 3, &[1, 2, 3]);
    assert_eq!((cluster.catch_up().health.healthy, cluster.rows_read.take()), (2007, 7));
    cluster.stop(10, false);
    let summary = cluster.catch_up();
    assert_eq!((summary.health.under_replicated, cluster.rows_read.take()), (300, 300));
    assert_eq!((summary.needed_bytes, summary.by_node[&NodeId(11)].under_replicated), (300_000, 200));
    assert_eq!(summary.down, [NodeId(10)].into());
}

#[test]
fn the_first_pass_after_a_death_orders_copies_and_the_last_replica_goes_first() {
    let mut cluster = Cluster::filled(64);
    // In the last shard that the walks reach.
    cluster.put(5119..5120, 3, &[1, 10, 15]);
    cluster.catch_up();
    cluster.stop(10, false);
    assert!(!cluster.pass().1.copies.is_empty());
    assert!(!cluster.survey.is_current(), "most of the node's chunks are still to be examined");

    let mut cluster = Cluster::filled(320);
    cluster.put(5119..5120, 3, &[1, 10, 15]);
    cluster.stop(10, false);
    cluster.stop(15, false);
    cluster.changes = Changes::default();
    let first = &cluster.pass().1.copies[0];
    assert_eq!((first.chunk, first.why), (ChunkId(5119), Risk::OneCopyLeft));
    assert!(cluster.survey.is_behind());
}

#[test]
fn repair_does_not_wait_for_the_initial_count() {
    let mut cluster = Cluster::filled(16);
    cluster.put(9000..9001, 3, &[1, 2]);
    (cluster.survey, cluster.changes) = (Survey::new(16, 64), Changes::default());
    assert_eq!(cluster.pass().1.copies.len(), 1);
    assert_eq!(cluster.step_and(|survey, at| survey.summary(at)), None);
}

#[test]
fn chunks_that_wait_for_a_node_are_counted_but_not_read_again_and_hide_no_chunk() {
    let mut cluster = Cluster::new(6, 4096, 64);
    cluster.put(1000..2000, 3, &[1, 2, 3]);
    cluster.put(9000..9001, 3, &[2, 3, 5]);
    cluster.stop(1, true);
    cluster.stop(5, false);
    assert_eq!(cluster.copied(), [9000].into());
    cluster.rows_read.set(0);
    let (window, _) = cluster.pass();
    assert_eq!((window.awaited, cluster.rows_read.get()), (vec![(Reason::InMaintenance(NodeId(1)), 64)], 1));
    assert!(window.others >= 1000);
    cluster.nodes[0].liveness = Liveness::Live;
    cluster.catch_up();
    cluster.catch_up();
    assert_eq!(cluster.pass().0.others, 0);
}

#[test]
fn unrepairable_chunks_hide_no_chunk_and_are_repaired_once_that_is_possible() {
    let mut cluster = Cluster::new(6, 4096, 64);
    // More copies wanted than there are nodes; no live source; the only possible target is full.
    cluster.put(3000..3500, 2, &[5, 6]);
    cluster.put(4000..4500, 8, &[1, 2, 3, 4, 5, 6]);
    cluster.put(1000..1010, 4, &[1, 2, 3]);
    cluster.put(9000..9001, 4, &[1, 2, 4]);
    cluster.stop(5, false);
    cluster.stop(6, false);
    cluster.nodes[3].free_bytes = 999;
    assert_eq!(cluster.copied(), [9000].into());
    cluster.nodes[3].free_bytes = 1 << 30;
    assert!(cluster.copied().contains(&1000));
}

#[test]
fn a_backlog_on_one_source_delays_neither_other_sources_nor_drops() {
    let mut cluster = Cluster::new(12, 4096, 64);
    cluster.put(1000..3000, 2, &[1]);
    cluster.put(9000..9001, 3, &[2, 3]);
    cluster.put(9001..9002, 1, &[2, 3]);
    assert!(cluster.copied().contains(&9000));
    assert_eq!(cluster.pass().1.drops.iter().map(|drop| drop.chunk.0).collect::<Vec<_>>(), [9001]);
}

#[test]
fn a_backlog_that_exceeds_the_queues_is_repaired_completely() {
    let mut cluster = Cluster::new(4, 4096, 8);
    cluster.put(0..150, 2, &[1, 2]);
    cluster.stop(2, false);
    for _ in 0..100 {
        for copy in cluster.pass().1.copies {
            cluster.put(copy.chunk.0..copy.chunk.0 + 1, 2, &[1, copy.target.0]);
        }
    }
    assert_eq!((cluster.catch_up().health.healthy, cluster.pass().0.others), (150, 0));
}

#[test]
fn crowded_chunks_are_counted_and_found_a_page_at_a_time() {
    let mut cluster = Cluster::new(4, 4096, 64);
    cluster.put(0..300, 3, &[1, 2, 3]);
    let mut crowded = |places: [(u8, u8); 4], last_is_writable| {
        for (node, (rack, machine)) in cluster.nodes.iter_mut().zip(places) {
            node.place = place(rack, machine);
        }
        cluster.nodes[3].writable = last_is_writable;
        let count = cluster.catch_up().health.crowded;
        (count, [(); 2].map(|()| cluster.step_and(|survey, at| survey.crowded(at)).len()))
    };
    assert_eq!(crowded([(1, 1), (1, 2), (1, 3), (1, 4)], true), (0, [0, 0]), "there is only one rack");
    assert_eq!(crowded([(1, 1), (1, 1), (1, 2), (1, 3)], true), (300, [256, 44]), "two are on one machine");
    assert_eq!(crowded([(1, 1), (1, 2), (1, 3), (2, 1)], false).0, 0, "the other rack accepts no copies");
    assert_eq!(crowded([(1, 1), (1, 2), (1, 3), (2, 1)], true).0, 300);
}

#[test]
fn exposed_chunks_are_known_without_reading_a_row() {
    let mut cluster = Cluster::filled(4096);
    cluster.put(5000..5001, 1, &[4]);
    cluster.put(5001..5002, 2, &[7, 17]);
    (cluster.nodes[6].place, cluster.nodes[16].place) = (place(1, 1), place(1, 2));
    cluster.catch_up();
    assert_eq!(cluster.survey.exposed(), Some([ChunkId(5000), ChunkId(5001)].into()));
    assert_eq!(held_by_several(&cluster.state, &[NodeId(7), NodeId(17)].into()), Ok(Some(vec![ChunkId(5001)])));
}

#[derive(Clone, Debug)]
enum Event {
    Put(u64, u8, BTreeSet<u64>),
    Liveness(usize, Liveness),
    Rack(usize, u8),
    ToggleBad(u64, u64),
    Step,
}

fn any_event() -> impl Strategy<Value = Event> {
    let liveness = prop::sample::select(vec![Liveness::Live, Liveness::Live, Liveness::Suspect, Liveness::Dead]);
    let replicas = prop::collection::btree_set(1..=5u64, 0..4);
    prop_oneof![
        3 => (0..60u64, 1..4u8, replicas).prop_map(|(id, target, replicas)| Event::Put(id, target, replicas)),
        1 => (0..5usize, liveness).prop_map(|(node, liveness)| Event::Liveness(node, liveness)),
        1 => (0..5usize, 0..3u8).prop_map(|(node, rack)| Event::Rack(node, rack)),
        1 => (0..60u64, 1..=5u64).prop_map(|(id, node)| Event::ToggleBad(id, node)),
        3 => Just(Event::Step),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_counts_equal_a_recount_whatever_happens_during_the_walks(events in prop::collection::vec(any_event(), 0..80)) {
        let mut cluster = Cluster::new(5, 2, 1 << 20);
        cluster.put(0..50, 3, &[1, 2, 3]);
        for event in events {
            match event {
                Event::Put(id, target, replicas) => cluster.put(id..id + 1, target, &Vec::from_iter(replicas)),
                Event::Liveness(node, liveness) => cluster.nodes[node].liveness = liveness,
                Event::Rack(node, rack) => cluster.nodes[node].place = place(rack, 1),
                Event::ToggleBad(id, node) => cluster.bad = &cluster.bad ^ &[(ChunkId(id), NodeId(node))].into(),
                Event::Step => cluster.step_and(|_, _| Ok(())),
            }
        }
        cluster.survey.budget = 4096;
        let kept = (cluster.catch_up(), cluster.survey.exposed(), cluster.survey.missing(usize::MAX), cluster.survey.backlog.awaited());

        let is_live = |node: NodeId| cluster.nodes[node.0 as usize - 1].liveness == Liveness::Live;
        let known = Known { live: &is_live, bad: &|chunk, node| cluster.bad.contains(&(chunk, node)) };
        let live = cluster.nodes.iter().filter(|view| is_live(view.node)).count();
        let mut health = ChunkHealth { crowded: kept.0.health.crowded, ..ChunkHealth::default() };
        rows::chunks(&cluster.state, &mut |chunk, row| count(&mut health, chunk, &row, known, live, None)).unwrap();
        prop_assert_eq!(kept.0.health, health);

        cluster.survey = Survey::default();
        prop_assert_eq!(kept, (cluster.catch_up(), cluster.survey.exposed(), cluster.survey.missing(usize::MAX), cluster.survey.backlog.awaited()));
    }
}

#[test]
fn the_candidates_for_compaction_follow_the_rows_during_and_after_the_initial_count() {
    let mut cluster = Cluster::new(3, 2, 100);
    cluster.put(1..100, 3, &[1, 2, 3]);
    assert_eq!(cluster.step_and(|survey, _| Ok(survey.compactable())), None);
    cluster.put(1..5, 3, &[]);
    cluster.put(90..95, 3, &[]);
    cluster.catch_up();
    cluster.put(50..52, 3, &[]);
    cluster.put(200..202, 3, &[1, 2, 3]);
    cluster.rows_read.set(0);
    let index = cluster.step_and(|survey, _| Ok(survey.compactable())).unwrap();
    assert_eq!(*index, compaction::Index::of(&cluster.state));
    assert_eq!(index.chunks_from(compactable::Purpose::Merge, ChunkId(0)).count(), 90);
    assert!(cluster.rows_read.get() <= 8, "{} rows were read for 4 changes", cluster.rows_read.get());
}
