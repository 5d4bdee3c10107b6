//! Decides which compactions start now, and on which datanodes.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfs_meta::inspect::health::Known;
use dfs_meta::machine::compactable::Purpose;
use dfs_meta::state::rows::{self, CompactionRow};
use dfs_meta::{Fault, View};
use dfs_planner::compaction::{self, Backlog, Candidate, CompactionPlan, Conditions, Index, separate};
use dfs_planner::placement::{self, NodeView, Wanted};
use dfs_planner::pressure::Pressure;
use dfs_proto::limits::{CHUNK_MAX, REPLICATION_MAX};
use dfs_proto::placement::Rule;
use dfs_proto::{ChunkId, NodeId};
use tokio::time::Instant;

use super::regions::Regions;
use crate::config::Timers;
use crate::leader::Hinted;
use crate::namenode::Namenode;

/// The sources of an abandoned compaction are left alone for this long.
const GIVEN_UP: Duration = Duration::from_secs(60);
/// The same when writers get no chunk any more. The usual cause is then that a datanode's last free space was taken since
/// its heartbeat, and only compaction frees more.
const GIVEN_UP_WHEN_FULL: Duration = Duration::from_secs(4);

/// One compaction runs for each three live datanodes, so a datanode writes one chunk at a time on average.
const NODES_EACH: usize = 3;
/// The plans of all compactions in progress are read whenever one begins, and each has up to 100 KB.
const UNDER_WAY_MAX: usize = 64;
/// The most chunks that one datanode writes at a time.
pub(super) const PER_NODE_MAX: usize = 2;

/// A full backlog evicts the chunks that have not been compacted this long after their timers.
const EVICT_AFTER: Duration = Duration::from_secs(300);

/// Pages of the index that one look reads while a backlog catches up.
const PAGES_MAX: usize = 8;

/// A compaction to propose.
pub struct Start {
    pub purpose: Purpose,
    pub plan: CompactionPlan,
    pub targets: Targets,
}

/// The datanodes that write the new chunk.
pub enum Targets {
    Chosen(Vec<NodeId>),
    /// Rendezvous hashing needs the chunk's ID, which is known only just before the proposal.
    ToHash {
        nodes: Vec<NodeView>,
        avoid: Vec<NodeId>,
    },
}

impl Start {
    /// The datanodes for the new chunk if it gets this ID.
    pub fn nodes(&self, chunk: ChunkId) -> Vec<NodeId> {
        match &self.targets {
            Targets::Chosen(nodes) => nodes.clone(),
            Targets::ToHash { nodes, avoid } => placement::hashed(nodes, &wanted(&self.plan, avoid), chunk),
        }
    }
}

fn wanted<'a>(plan: &CompactionPlan, avoid: &'a [NodeId]) -> Wanted<'a> {
    let bytes = plan.pieces.iter().map(|piece| u64::from(piece.len)).sum();
    Wanted { bytes, avoid, ..Wanted::chunk(usize::from(plan.target)) }
}

/// The worker's search state during one term.
pub struct Search {
    began: Instant,
    mostly_dead: Backlog,
    /// Filled and used only while space is short.
    partly_dead: Backlog,
    small: Backlog,
    regions: Regions,
    mixed: separate::Walk,
    /// The purposes take turns, so that none starves.
    turns: [Purpose; 5],
    /// When each chunk was last the source of an abandoned compaction.
    given_up: BTreeMap<ChunkId, Instant>,
    /// Compactions abandoned since the last success.
    failures: u32,
    /// The rules under which the backlogs were filled. Newer rules can admit more sources.
    rules: Option<u32>,
}

impl Search {
    pub fn new(now: Instant) -> Search {
        Search {
            began: now,
            mostly_dead: Backlog::new(Purpose::Reclaim),
            partly_dead: Backlog::new(Purpose::ReclaimUrgently),
            small: Backlog::new(Purpose::Merge),
            regions: Regions::default(),
            mixed: separate::Walk::default(),
            turns: [Purpose::Reclaim, Purpose::ReclaimUrgently, Purpose::Merge, Purpose::Defragment, Purpose::Separate],
            given_up: BTreeMap::new(),
            failures: 0,
            rules: None,
        }
    }

    pub fn succeeded(&mut self) {
        self.failures = 0;
    }

    pub fn failed(&mut self, compaction: &CompactionRow, now: Instant) {
        self.given_up.extend(compaction.sources.iter().map(|(source, _)| (*source, now)));
        self.failures += 1;
    }

    /// Records that hints about changed chunks were lost, if they were.
    pub fn record_losses(&mut self, hinted: &Hinted) {
        if hinted.incomplete {
            self.mostly_dead.rescan();
            self.small.rescan();
        }
    }

    pub fn is_catching_up(&self) -> bool {
        self.mostly_dead.wants_scan() || self.small.wants_scan()
    }

    /// Processes the changes, and plans as many compactions as may start. `view` must be no older than `hinted` and
    /// `index`.
    pub fn look(
        &mut self,
        namenode: &Namenode,
        view: &dyn View,
        hinted: Hinted,
        index: Option<&Index>,
    ) -> Result<Vec<Start>, Fault> {
        let now = Instant::now();
        self.given_up.retain(|_, time| now < *time + GIVEN_UP);
        let Timers { compaction_after_ms, merge_after_ms, .. } = namenode.process.config.timers;
        for (backlog, timer_ms) in [
            (&mut self.mostly_dead, compaction_after_ms),
            (&mut self.partly_dead, compaction_after_ms),
            (&mut self.small, merge_after_ms),
        ] {
            if let Some(before) = (now - self.began).checked_sub(Duration::from_millis(timer_ms) + EVICT_AFTER) {
                backlog.evict(before);
            }
        }
        self.catch_up(view, hinted, index, now - self.began)?;
        let is_short = namenode.pressure(view)? > Pressure::Ample;
        let is_compressed = namenode.term.savings.total().saved_bytes() > 0;
        let runs = |purpose| may_run(purpose, is_short, is_compressed);
        if runs(Purpose::ReclaimUrgently) {
            self.partly_dead.find_shared(view, now - self.began)?;
        }

        let (roster, under_way) = (namenode.state.roster()?, rows::compactions(view)?);
        let live: BTreeSet<NodeId> = roster.ids.iter().copied().filter(|node| namenode.is_live(*node)).collect();
        let nodes = namenode.nodes.for_placement(&roster.ids, &roster.admin_states, now);
        let mut cluster = Cluster { nodes, live, busy: compaction::busy(&under_way), writing: BTreeMap::new() };
        for chunk in under_way.keys() {
            if let Some(row) = rows::chunk(view, *chunk)?.filter(|row| !row.is_sealed()) {
                cluster.charge(&row.replicas, row.len.into());
            }
        }
        let rule = rows::placement_rule(view)?;
        let (mut starts, mut misses) = (Vec::new(), 0);
        while under_way.len() + starts.len() < slots(cluster.live.len()) && misses < self.turns.len() {
            let purpose = self.turns[0];
            self.turns.rotate_left(1);
            let planned = if runs(purpose) { self.plan(namenode, view, &cluster, purpose, now)? } else { None };
            let Some((plan, nodes)) = planned else {
                misses += 1;
                continue;
            };
            let avoid = namenode.nodes.slow(&roster.ids, now);
            let wanted = wanted(&plan, &avoid);
            // The number of datanodes chosen does not depend on the chunk's ID.
            let chosen = namenode.term.placer.chooser.lock().choose(rule, &nodes, &wanted, ChunkId(0), rand::random());
            if chosen.len() < usize::from(plan.needed) {
                misses += 1;
                continue;
            }
            if rule == Rule::Rendezvous {
                // The next look starts another one, when the rows show which datanodes are busy with this one.
                starts.push(Start { purpose, plan, targets: Targets::ToHash { nodes, avoid } });
                break;
            }
            cluster.charge(&chosen, wanted.bytes);
            cluster.busy.extend(plan.sources.iter().map(|(source, _)| *source));
            starts.push(Start { purpose, plan, targets: Targets::Chosen(chosen) });
            misses = 0;
        }
        Ok(starts)
    }

    fn catch_up(
        &mut self,
        view: &dyn View,
        hinted: Hinted,
        index: Option<&Index>,
        elapsed: Duration,
    ) -> Result<(), Fault> {
        let rules = rows::rules(view)?;
        if self.rules.replace(rules).is_some_and(|before| before != rules) {
            self.mostly_dead.rescan();
            self.small.rescan();
        }
        for chunk in hinted.chunks {
            let source = compaction::source(view, chunk)?;
            self.mostly_dead.update(chunk, source.clone(), elapsed);
            self.small.update(chunk, source, elapsed);
        }
        if let Some(index) = index {
            for backlog in [&mut self.mostly_dead, &mut self.small] {
                (0..PAGES_MAX).try_for_each(|_| backlog.scan(view, index, elapsed))?;
            }
        }
        self.mostly_dead.find_shared(view, elapsed)?;
        self.regions.add(hinted.reads, elapsed);
        Ok(())
    }

    /// The next plan for a purpose, with the datanodes that may write its chunk.
    fn plan(
        &mut self,
        namenode: &Namenode,
        view: &dyn View,
        cluster: &Cluster,
        purpose: Purpose,
        now: Instant,
    ) -> Result<Option<(CompactionPlan, Vec<NodeView>)>, Fault> {
        let (timers, backups, elapsed) = (&namenode.process.config.timers, rows::backups(view)?, now - self.began);
        let mut nodes = cluster.available();
        let (ordinary, any_ripe) = (Rooms::of(&nodes), Cell::new(false));
        // The other purposes run only while there is ample free space.
        let failures = if purpose.frees_space() { self.failures } else { 0 };
        let is_ripe = |candidate: &Candidate, purpose: Purpose, waited: Duration| {
            let standing = Standing {
                waited,
                since_failure: self.given_up.get(&candidate.chunk).map(|time| now.saturating_duration_since(*time)),
                short: candidate.short,
                pinned: backups.covers(candidate.chunk),
                full: ordinary.get(candidate.target) < CHUNK_MAX,
            };
            let is_ripe = standing.is_ripe(purpose, timers);
            any_ripe.set(any_ripe.get() || is_ripe);
            is_ripe
        };
        let live = |node: NodeId| cluster.live.contains(&node);
        let bad = |chunk: ChunkId, node: NodeId| namenode.term.repair_state.is_bad(chunk, node);
        let space = |copies: u8| share(ordinary.get(copies), failures);
        let conditions = Conditions {
            known: Known { live: &live, bad: &bad },
            live_nodes: cluster.live.len(),
            busy: &cluster.busy,
            space: &space,
            is_ripe: &is_ripe,
        };
        let mut plan = match (purpose, elapsed.checked_sub(Duration::from_millis(timers.compaction_after_ms))) {
            (Purpose::Reclaim, _) => self.mostly_dead.plan(view, &conditions, elapsed)?,
            (Purpose::ReclaimUrgently, _) => self.partly_dead.plan(view, &conditions, elapsed)?,
            (Purpose::Merge, _) => self.small.plan(view, &conditions, elapsed)?,
            (Purpose::Defragment, Some(before)) => self.regions.plan(view, &conditions, before)?,
            (Purpose::Defragment, None) => None,
            (Purpose::Separate, _) => self.mixed.plan(view, &conditions, elapsed)?,
        };
        if plan.is_none() && purpose.frees_space() && ordinary.get(REPLICATION_MAX) < CHUNK_MAX {
            nodes = compaction::with_reserves(&nodes);
            let with_reserves = Rooms::of(&nodes);
            let space = |copies: u8| share(with_reserves.get(copies), failures);
            let backlog = if purpose == Purpose::Reclaim { &mut self.mostly_dead } else { &mut self.partly_dead };
            plan = backlog.plan(view, &Conditions { space: &space, ..conditions }, elapsed)?;
        }
        if plan.is_none() && failures > 0 && any_ripe.get() {
            // No candidate fits the share that the failures have left.
            self.failures = 0;
        }
        Ok(plan.map(|plan| (plan, nodes)))
    }
}

/// Whether compactions of this purpose suit the state of the disks.
fn may_run(purpose: Purpose, is_short: bool, is_compressed: bool) -> bool {
    match purpose {
        // The new chunk is plain, so it could take more space than compressed sources free.
        Purpose::ReclaimUrgently => is_short && !is_compressed,
        // It leaves dead bytes behind.
        Purpose::Defragment => !is_short,
        Purpose::Reclaim | Purpose::Merge | Purpose::Separate => true,
    }
}

/// How many compactions may be in progress.
fn slots(live_nodes: usize) -> usize {
    (live_nodes / NODES_EACH).clamp(1, UNDER_WAY_MAX)
}

/// How much of the free space a compaction may use: less after each failure, because the heartbeats may overstate it.
fn share(space: u32, failures: u32) -> u32 {
    space.checked_shr(failures.saturating_mul(2)).unwrap_or(0)
}

/// The datanodes, and what the compactions in progress take of them.
struct Cluster {
    nodes: Vec<NodeView>,
    live: BTreeSet<NodeId>,
    busy: BTreeSet<ChunkId>,
    /// The number of chunks and bytes that each datanode is to write.
    writing: BTreeMap<NodeId, (usize, u64)>,
}

impl Cluster {
    fn charge(&mut self, nodes: &[NodeId], bytes: u64) {
        for node in nodes {
            let writing = self.writing.entry(*node).or_default();
            *writing = (writing.0 + 1, writing.1 + bytes);
        }
    }

    /// The datanodes that can take another chunk, with the free space that will remain.
    fn available(&self) -> Vec<NodeView> {
        let available = |node: &NodeView| {
            let (chunks, bytes) = self.writing.get(&node.node).copied().unwrap_or_default();
            (chunks < PER_NODE_MAX).then(|| NodeView {
                free_bytes: node.free_bytes.saturating_sub(bytes),
                most_free_bytes: node.most_free_bytes.saturating_sub(bytes),
                ..node.clone()
            })
        };
        self.nodes.iter().filter_map(available).collect()
    }
}

/// [`compaction::space`] for each number of replicas.
struct Rooms(Vec<u32>);

impl Rooms {
    fn of(nodes: &[NodeView]) -> Rooms {
        Rooms((0..=REPLICATION_MAX).map(|copies| compaction::space(nodes, copies)).collect())
    }

    fn get(&self, copies: u8) -> u32 {
        self.0.get(usize::from(copies)).copied().unwrap_or(0)
    }
}

/// What decides whether a healthy chunk is used as a source now.
#[derive(Clone, Copy, Default)]
struct Standing {
    waited: Duration,
    since_failure: Option<Duration>,
    /// It waits for repair.
    short: bool,
    /// A backup keeps it, so a copy frees no space yet.
    pinned: bool,
    /// Writers get no chunk any more.
    full: bool,
}

impl Standing {
    fn is_ripe(self, purpose: Purpose, timers: &Timers) -> bool {
        let rested = |wait: Duration| self.since_failure.is_none_or(|since| since >= wait);
        if self.full {
            return purpose.frees_space() && !self.pinned && rested(GIVEN_UP_WHEN_FULL);
        }
        let is_due = match purpose {
            Purpose::Reclaim => self.waited >= Duration::from_millis(timers.compaction_after_ms),
            Purpose::Merge => self.waited >= Duration::from_millis(timers.merge_after_ms),
            Purpose::ReclaimUrgently | Purpose::Defragment => !self.pinned,
            Purpose::Separate => true,
        };
        is_due && !self.short && rested(GIVEN_UP)
    }
}

#[cfg(test)]
mod tests {
    use dfs_meta::state::spread::Place;
    use dfs_proto::msg::admin::Liveness;

    use super::*;

    /// Whether the chunk may be reclaimed, merged and defragmented.
    fn ripe(standing: Standing) -> [bool; 3] {
        [Purpose::Reclaim, Purpose::Merge, Purpose::Defragment]
            .map(|purpose| standing.is_ripe(purpose, &Timers::default()))
    }

    #[test]
    fn a_source_waits_for_its_timer_for_repair_and_after_a_failure() {
        let after = |secs| Standing { waited: Duration::from_secs(secs), ..Standing::default() };
        assert_eq!([0, 10, 60].map(after).map(ripe), [[false, false, true], [true, false, true], [true; 3]]);
        assert_eq!(ripe(Standing { short: true, ..after(60) }), [false; 3]);
        assert_eq!(ripe(Standing { since_failure: Some(GIVEN_UP_WHEN_FULL), ..after(60) }), [false; 3]);
        assert_eq!(ripe(Standing { since_failure: Some(GIVEN_UP), ..after(60) }), [true; 3]);
        assert_eq!(ripe(Standing { pinned: true, ..after(60) }), [true, true, false]);
    }

    #[test]
    fn on_full_disks_only_dead_bytes_are_reclaimed_and_without_waiting() {
        let full = Standing { full: true, short: true, ..Standing::default() };
        assert_eq!(ripe(full), [true, false, false]);
        assert_eq!(ripe(Standing { pinned: true, ..full }), [false; 3]);
        assert_eq!(ripe(Standing { since_failure: Some(Duration::ZERO), ..full }), [false; 3]);
        assert_eq!(ripe(Standing { since_failure: Some(GIVEN_UP_WHEN_FULL), ..full }), [true, false, false]);
        assert_eq!([0, 2, 99].map(|failures| share(64 << 20, failures)), [64 << 20, 4 << 20, 0]);
    }

    #[test]
    fn a_mostly_live_chunk_is_copied_at_once_unless_a_backup_would_keep_it() {
        for full in [false, true] {
            let is_ripe = |pinned| {
                Standing { full, pinned, ..Standing::default() }.is_ripe(Purpose::ReclaimUrgently, &Timers::default())
            };
            assert_eq!([false, true].map(is_ripe), [true, false]);
        }
    }

    #[test]
    fn a_shortage_starts_urgent_reclaiming_unless_replicas_are_compressed() {
        let running = |is_short, is_compressed| {
            [Purpose::Reclaim, Purpose::ReclaimUrgently, Purpose::Defragment]
                .map(|purpose| may_run(purpose, is_short, is_compressed))
        };
        assert_eq!(running(false, false), [true, false, true]);
        assert_eq!(running(true, false), [true, true, false]);
        assert_eq!(running(true, true), [true, false, false]);
    }

    #[test]
    fn concurrency_follows_the_cluster_and_is_limited_for_each_datanode() {
        assert_eq!([0, 3, 30, 100, 1000].map(slots), [1, 1, 10, 33, UNDER_WAY_MAX]);
        let node = |number| NodeView {
            node: NodeId(number),
            liveness: Liveness::Live,
            free_bytes: 1000,
            total_bytes: 2000,
            most_free_bytes: 1000,
            writable: true,
            load: 0,
            place: Place::default(),
        };
        let nodes = [1, 2, 3].map(node).to_vec();
        let mut cluster = Cluster { nodes, live: BTreeSet::new(), busy: BTreeSet::new(), writing: BTreeMap::new() };
        cluster.charge(&[NodeId(1), NodeId(2)], 100);
        cluster.charge(&[NodeId(1)], 100);
        let available: Vec<_> = cluster.available().iter().map(|node| (node.node.0, node.free_bytes)).collect();
        assert_eq!(available, [(2, 900), (3, 1000)]);
    }
}
