//! Keeps the health counts, the repair backlog and the candidates for compaction up to date, with work in proportion to
//! what has changed.
//!
//! The survey *examines* a chunk when its row changes, when one of its holders changes state, and when the leader marks
//! one of its replicas. To examine a chunk is to load it, recount it and file it in the backlog. The survey reads all
//! chunk rows only once, after the process starts, and repair does not wait for that. Every step has a budget of rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfs_meta::machine::admin_state;
use dfs_meta::machine::backup::retention;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::view::{Fault, Table, View};
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::admin::AdminState;
use dfs_proto::{ChunkId, NodeId};

use super::backlog::{Backlog, Queue};
use super::census::{Census, EXPOSED_MAX, Note, Site, Summary};
use super::plan::{Need, Triage, reason_to_wait_for, used};
use super::{ChunkView, NodeView, Policy, Reason};
use crate::compaction;

/// Changed chunks that are kept between two steps. With more, the survey starts again.
const CHANGES_MAX: usize = 1 << 20;
/// Rows that a scan reads in the time of one lookup.
const SCANNED_PER_LOOKUP: usize = 8;
/// After an overflow, the survey offers all chunks again after this many steps, even if no queue has drained.
const REFILL_STEPS: u32 = 600;
/// Chunks that the sources contribute to one plan together, unless their copy limits call for more.
const HEADS: usize = 4096;
/// Chunks that each queue of waiting chunks contributes to one plan.
const POLLED: usize = 1024;
/// Crowded chunks that one search returns.
const CROWDED_MAX: usize = 256;

/// The other chunks whose health depends on this one.
fn related(chunk: &ChunkView) -> impl Iterator<Item = ChunkId> {
    chunk.stripe.iter().flat_map(|siblings| &siblings.lost).copied().filter(|other| *other != chunk.chunk)
}

/// The chunks that writes have touched since the survey's last step.
#[derive(Default, Debug)]
pub struct Changes {
    /// The encoded row before the first write; `None` for a new chunk.
    before: BTreeMap<ChunkId, Option<Vec<u8>>>,
    marked: BTreeSet<ChunkId>,
}

impl Changes {
    /// Notes a write to any row. `before` is the row's previous value.
    pub fn note(&mut self, table: Table, key: &[u8], before: Option<&[u8]>) {
        let Some(chunk) = key.first_chunk().map(|id| ChunkId(u64::from_be_bytes(*id))) else { return };
        if table == Table::Chunks {
            self.before.entry(chunk).or_insert_with(|| before.map(<[u8]>::to_vec));
        } else if table == Table::Attention {
            self.marked.insert(chunk);
        }
    }

    pub fn is_full(&self) -> bool {
        self.before.len() + self.marked.len() > CHANGES_MAX
    }
}

/// A mark that the leader has put on a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Trouble {
    Bad(ChunkId, NodeId),
    Unwanted(ChunkId, NodeId),
}

impl Trouble {
    pub fn chunk(&self) -> ChunkId {
        let (Trouble::Bad(chunk, _) | Trouble::Unwanted(chunk, _)) = self;
        *chunk
    }
}

/// The rows and the datanodes at one moment.
pub struct Examiner<'a> {
    view: &'a dyn View,
    nodes: &'a [NodeView],
    policy: &'a Policy,
    triage: Triage<'a>,
    annotate: &'a mut dyn FnMut(&mut ChunkView) -> Result<(), Fault>,
}

impl<'a> Examiner<'a> {
    /// `annotate` adds what the leader knows about a chunk beyond its row.
    pub fn new(
        view: &'a dyn View,
        nodes: &'a [NodeView],
        policy: &'a Policy,
        annotate: &'a mut dyn FnMut(&mut ChunkView) -> Result<(), Fault>,
    ) -> Examiner<'a> {
        Examiner { view, nodes, policy, triage: Triage::new(nodes, policy), annotate }
    }

    /// An annotated chunk, or `None` if it is open or gone.
    pub fn load(&mut self, chunk: ChunkId) -> Result<Option<ChunkView>, Fault> {
        let Some(mut chunk) = ChunkView::load(self.view, chunk)? else { return Ok(None) };
        (self.annotate)(&mut chunk)?;
        Ok(Some(chunk))
    }
}

/// The state of a datanode that the needs of its chunks depend on. The default is that of a live, serving one.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Condition {
    down: bool,
    awaited: Option<Reason>,
    leaves: bool,
    removing: bool,
}

/// A round of the digest shards that can be extended while it runs.
#[derive(Clone, Copy, Default)]
struct Round {
    next: usize,
    left: usize,
}

impl Round {
    fn restart(&mut self) {
        self.left = DIGEST_SHARDS;
    }

    fn advance(&mut self) -> usize {
        let shard = self.next;
        (self.next, self.left) = ((shard + 1) % DIGEST_SHARDS, self.left - 1);
        shard
    }
}

#[derive(Default)]
struct Datanode {
    site: Site,
    condition: Condition,
    round: Round,
    /// The number of shards of the round that the census still counts under an earlier site.
    stale: usize,
}

/// The chunks for one plan.
#[derive(Debug, Default)]
pub struct Window {
    pub chunks: Vec<ChunkView>,
    /// The number of other chunks that need work or wait.
    pub others: u64,
    /// Those of the others that wait for a datanode to return, by reason.
    pub awaited: Vec<(Reason, u64)>,
}

pub struct Survey {
    /// Chunk rows that each part of a step may look up.
    budget: usize,
    /// The length of a queue of the backlog.
    capacity: usize,
    census: Census,
    backlog: Backlog,
    /// Copied if it changes while the compaction worker reads it.
    compactable: Arc<compaction::Index>,
    /// The first chunk that the initial count has not reached.
    uncounted: Option<ChunkId>,
    datanodes: BTreeMap<NodeId, Datanode>,
    /// The search for chunks with several holders down.
    overlap: Round,
    /// Where the unfinished walk of the attention table continues. Its rows mark chunks that may need work.
    attention_from: Option<ChunkId>,
    troubles: BTreeSet<Trouble>,
    due: BTreeSet<ChunkId>,
    steps_since_refill: u32,
    crowded_from: ChunkId,
}

impl Default for Survey {
    /// A step takes some tenths of a second at most, and a full backlog some hundred megabytes.
    fn default() -> Survey {
        Survey::new(8192, 1 << 20)
    }
}

impl Survey {
    fn new(budget: usize, capacity: usize) -> Survey {
        Survey {
            budget,
            capacity,
            census: Census::default(),
            backlog: Backlog::default(),
            compactable: Arc::default(),
            uncounted: Some(ChunkId(0)),
            datanodes: BTreeMap::new(),
            overlap: Round::default(),
            attention_from: Some(ChunkId(0)),
            troubles: BTreeSet::new(),
            due: BTreeSet::new(),
            steps_since_refill: 0,
            crowded_from: ChunkId(0),
        }
    }

    /// Processes the changes, and continues the unfinished walks. `changes` must be exactly the writes between the view
    /// of the previous step and this one; if they are not known, the survey starts again.
    pub fn step(
        &mut self,
        at: &mut Examiner<'_>,
        changes: Option<Changes>,
        admin_states: &BTreeMap<NodeId, AdminState>,
        troubles: BTreeSet<Trouble>,
    ) -> Result<(), Fault> {
        let changes = changes.filter(|_| !self.is_quicker_to_start_again()).unwrap_or_else(|| {
            *self = Survey::new(self.budget, self.capacity);
            Changes::default()
        });
        self.backlog.resize(self.capacity, at.nodes.len());
        self.follow_datanodes(at, admin_states);
        self.follow_rows(at, changes)?;
        self.due.extend(troubles.symmetric_difference(&self.troubles).map(Trouble::chunk));
        self.troubles = troubles;
        self.refill();
        self.find_overlap(at)?;
        for _ in 0..self.budget {
            let Some(chunk) = self.due.pop_first() else { break };
            self.examine_with_related(at, chunk, rows::chunk(at.view, chunk)?)?;
        }
        self.walk_attention_table(at)?;
        self.walk_datanodes(at)?;
        self.count_more(at.view)
    }

    /// Whether so many datanodes have returned at once that a scan of all chunks is quicker than looking theirs up.
    fn is_quicker_to_start_again(&self) -> bool {
        let returned = self.datanodes.iter().filter(|(_, node)| node.condition == Condition::default());
        let lookups = returned.map(|(id, node)| self.census.held(*id) * node.round.left as u64 / DIGEST_SHARDS as u64);
        lookups.sum::<u64>() > self.census.total().max((SCANNED_PER_LOOKUP * self.budget) as u64)
    }

    fn follow_datanodes(&mut self, at: &Examiner<'_>, admin_states: &BTreeMap<NodeId, AdminState>) {
        for view in at.nodes {
            let (site, admin_state) = (self.census.site(view), admin_states.get(&view.node));
            let condition = Condition {
                down: !view.is_live(),
                awaited: reason_to_wait_for(view, at.policy),
                leaves: admin_state.is_some_and(admin_state::leaves),
                removing: matches!(admin_state, Some(AdminState::Removing { .. })),
            };
            let node = self.datanodes.entry(view.node).or_default();
            if site != node.site && self.census.held(view.node) == 0 {
                self.census.place_empty(view.node, site);
            } else if site != node.site {
                node.stale = DIGEST_SHARDS;
                node.round.restart();
            }
            if condition != node.condition {
                node.round.restart();
            }
            if condition.down && !node.condition.down {
                self.overlap.restart();
            }
            (node.site, node.condition) = (site, condition);
        }
    }

    fn is_counted(&self, chunk: ChunkId) -> bool {
        self.uncounted.is_none_or(|first| chunk < first)
    }

    fn follow_rows(&mut self, at: &mut Examiner<'_>, Changes { before, marked }: Changes) -> Result<(), Fault> {
        self.due.extend(marked.into_iter().filter(|chunk| !before.contains_key(chunk)));
        let mut changed = Vec::with_capacity(before.len());
        for (chunk, before) in before {
            let row = rows::chunk(at.view, chunk)?;
            if self.is_counted(chunk) {
                if let Some(before) = before {
                    self.census.subtract(chunk, &rows::decode::<ChunkRow>(&chunk.0.to_be_bytes(), &before)?);
                }
                row.iter().for_each(|row| self.census.add(chunk, row));
            }
            Arc::make_mut(&mut self.compactable).update(chunk, row.as_ref());
            changed.push((chunk, row));
        }
        // Only now does the census agree with the view, which examining a related chunk relies on.
        changed.into_iter().try_for_each(|(chunk, row)| self.examine_with_related(at, chunk, row))
    }

    /// Offers every chunk to the backlog again, if the backlog has turned some away and may have space for them now.
    fn refill(&mut self) {
        self.steps_since_refill = self.steps_since_refill.saturating_add(1);
        let is_time = self.backlog.has_drained() || self.steps_since_refill >= REFILL_STEPS;
        if !self.backlog.has_overflowed() || !is_time || self.is_walking() {
            return;
        }
        self.steps_since_refill = 0;
        self.backlog.forget_overflow();
        self.attention_from = Some(ChunkId(0));
        self.due.extend(self.troubles.iter().map(Trouble::chunk));
        for node in self.datanodes.values_mut().filter(|node| node.condition != Condition::default()) {
            node.round.restart();
        }
    }

    /// Examines the chunks that have lost several replicas ahead of all others. Finding them takes only the keys of the
    /// datanodes' lists.
    fn find_overlap(&mut self, at: &mut Examiner<'_>) -> Result<(), Fault> {
        let down = self.datanodes.iter().filter(|(_, node)| node.condition.down);
        let down: BTreeSet<NodeId> = down.map(|(id, _)| *id).collect();
        if down.len() < 2 {
            self.overlap.left = 0;
        }
        let mut scanned = 0;
        while self.overlap.left > 0 && scanned < 2 * SCANNED_PER_LOOKUP * self.budget {
            let (shared, keys) = shared_chunks(at.view, &down, self.overlap.advance())?;
            scanned += keys + SCANNED_PER_LOOKUP * (down.len() + shared.len());
            for chunk in shared {
                self.examine_with_related(at, chunk, rows::chunk(at.view, chunk)?)?;
            }
        }
        Ok(())
    }

    fn walk_attention_table(&mut self, at: &mut Examiner<'_>) -> Result<(), Fault> {
        let Some(first) = self.attention_from.take() else { return Ok(()) };
        let page = rows::attention_from(at.view, first, self.budget + 1)?;
        self.attention_from = page.get(self.budget).copied();
        for chunk in page.into_iter().take(self.budget) {
            self.examine_with_related(at, chunk, rows::chunk(at.view, chunk)?)?;
        }
        Ok(())
    }

    /// Examines the chunks of the datanodes that have changed state, those of lost datanodes first.
    fn walk_datanodes(&mut self, at: &mut Examiner<'_>) -> Result<(), Fault> {
        let mut looked_up = 0;
        while looked_up < self.budget {
            let unfinished = self.datanodes.iter_mut().filter(|(_, node)| node.round.left > 0);
            let is_lost = |node: &Datanode| node.condition.down && node.condition.awaited.is_none();
            let Some((&id, node)) = unfinished.max_by_key(|(_, node)| (is_lost(node), node.round.left)) else { break };
            let (shard, site) = (node.round.advance(), node.site);
            node.stale = node.stale.saturating_sub(1);
            let mut held = Vec::new();
            for chunk in rows::node_chunks_of_shard(at.view, id, shard)? {
                held.extend(rows::chunk(at.view, chunk)?.map(|row| (chunk, row)));
            }
            looked_up += 1 + held.len();
            let counted = held.partition_point(|(chunk, _)| self.is_counted(*chunk));
            self.census.move_shard(id, shard, site, &held[..counted]);
            held.into_iter().try_for_each(|(chunk, row)| self.examine_with_related(at, chunk, Some(row)))?;
        }
        Ok(())
    }

    fn count_more(&mut self, view: &dyn View) -> Result<(), Fault> {
        if let Some(first) = self.uncounted {
            let page;
            (page, self.uncounted) = rows::chunks_from(view, first, SCANNED_PER_LOOKUP * self.budget)?;
            let compactable = Arc::make_mut(&mut self.compactable);
            for (chunk, row) in &page {
                self.census.add(*chunk, row);
                compactable.update(*chunk, Some(row));
            }
        }
        Ok(())
    }

    fn examine_with_related(&mut self, at: &mut Examiner<'_>, id: ChunkId, row: Option<ChunkRow>) -> Result<(), Fault> {
        let Some(chunk) = self.examine(at, id, row)? else { return Ok(()) };
        for other in related(&chunk) {
            self.examine(at, other, rows::chunk(at.view, other)?)?;
        }
        Ok(())
    }

    fn examine(
        &mut self,
        at: &mut Examiner<'_>,
        id: ChunkId,
        row: Option<ChunkRow>,
    ) -> Result<Option<ChunkView>, Fault> {
        let Some(row) = row.filter(|row| row.is_sealed() && !row.is_written_off()) else {
            self.census.note(id, None, Note::default());
            self.backlog.remove(id);
            return Ok(None);
        };
        let mut chunk = ChunkView::of(id, row.clone());
        (at.annotate)(&mut chunk)?;
        let is_down = |node: NodeId| self.datanodes.get(&node).is_none_or(|node| node.condition.down);
        let only_decodes =
            row.live_bytes == 0 && chunk.unharmed().all(is_down) && retention::need(at.view, id, &row)?.only_decodes();
        self.census.note(id, self.is_counted(id).then_some(&row), Note::of(&chunk, only_decodes));
        match at.triage.need(&chunk) {
            Need::Nothing if chunk.is_undisturbed() && chunk.leaving.is_empty() => self.backlog.remove(id),
            need => self.backlog.file(id, need),
        }
        Ok(Some(chunk))
    }

    fn is_walking(&self) -> bool {
        let has_shards_left = self.overlap.left > 0 || self.datanodes.values().any(|node| node.round.left > 0);
        has_shards_left || self.attention_from.is_some() || !self.due.is_empty()
    }

    /// Whether another step has work to do even if nothing changes.
    pub fn is_behind(&self) -> bool {
        self.uncounted.is_some() || self.is_walking()
    }

    /// Whether the counts describe the moment of the last step.
    pub fn is_current(&self) -> bool {
        self.uncounted.is_none() && self.due.is_empty() && self.datanodes.values().all(|node| node.stale == 0)
    }

    /// The counts; `None` until the initial count is complete. Call it with the examiner of the last step.
    pub fn summary(&mut self, at: &Examiner<'_>) -> Result<Option<Summary>, Fault> {
        if self.uncounted.is_some() {
            return Ok(None);
        }
        let mut summary = self.census.summary(at.nodes);
        // Parity has no live bytes either.
        let parity_bytes = rows::stripe_counts(at.view)?.parity_bytes;
        summary.health.dead_bytes = summary.health.dead_bytes.saturating_sub(parity_bytes);
        summary.health.lost_ends = (rows::lost_ends(at.view)?.len() as u64).saturating_sub(self.census.written_off);
        let is_down = |node: &NodeId| self.datanodes.get(node).is_some_and(|node| !node.site.live && node.stale == 0);
        summary.down = at.nodes.iter().map(|view| view.node).filter(is_down).collect();
        Ok(Some(summary))
    }

    /// The chunks for the next plan: those `in_flight`, the most urgent ones of each source, and a page of those that
    /// are to be trimmed or wait. Call it with the examiner of the last step.
    pub fn window(&mut self, at: &mut Examiner<'_>, in_flight: BTreeSet<ChunkId>) -> Result<Window, Fault> {
        let mut chunks: BTreeMap<ChunkId, ChunkView> = BTreeMap::new();
        // These come first, so that they leave the heads of the queues to others.
        self.add_to_window(at, in_flight, &mut chunks)?;
        let (policy, share) = (at.policy, (HEADS / at.nodes.len().max(1)).max(1));
        let mut serving: BTreeMap<NodeId, u32> = BTreeMap::new();
        for source in chunks.values().flat_map(|chunk| &chunk.in_flight).filter_map(|flight| flight.source) {
            *serving.entry(source).or_default() += 1;
        }
        // Twice the free slots, because a chunk is in the queues of several sources.
        let mut wanted = self.backlog.heads(|source, urgency| {
            let free = policy.copies(urgency.is_urgent()).saturating_sub(used(&serving, source));
            share.max(2 * free as usize)
        });
        wanted.extend(self.backlog.page(Queue::Trim, policy.drops_per_pass as usize));
        for queue in [Queue::Verify, Queue::Wait, Queue::Idle] {
            wanted.extend(self.backlog.page(queue, POLLED));
        }
        self.add_to_window(at, wanted, &mut chunks)?;
        chunks.retain(|chunk, _| !self.backlog.awaits_node(*chunk));
        let others = self.backlog.needy_except(chunks.keys().copied());
        Ok(Window { chunks: chunks.into_values().collect(), others, awaited: self.backlog.awaited() })
    }

    fn add_to_window(
        &mut self,
        at: &mut Examiner<'_>,
        mut wanted: BTreeSet<ChunkId>,
        window: &mut BTreeMap<ChunkId, ChunkView>,
    ) -> Result<(), Fault> {
        wanted.retain(|chunk| !window.contains_key(chunk));
        for id in wanted {
            window.extend(self.examine(at, id, rows::chunk(at.view, id)?)?.map(|chunk| (id, chunk)));
        }
        Ok(())
    }

    /// Some chunks whose replicas could lie in more racks or on more machines. While the counts show any, successive
    /// calls go round the chunk table a page at a time.
    pub fn crowded(&mut self, at: &Examiner<'_>) -> Result<Vec<ChunkId>, Fault> {
        let possible = self.census.possible_spread(at.nodes);
        if self.census.crowded(possible) == 0 {
            return Ok(Vec::new());
        }
        let (page, next) = rows::chunks_from(at.view, self.crowded_from, self.budget)?;
        let crowded = page.iter().filter(|(chunk, row)| self.census.is_crowded(*chunk, row, possible));
        let mut found: Vec<ChunkId> = crowded.map(|(chunk, _)| *chunk).take(CROWDED_MAX + 1).collect();
        self.crowded_from = found.get(CROWDED_MAX).copied().or(next).unwrap_or(ChunkId(0));
        found.truncate(CROWDED_MAX);
        Ok(found)
    }

    /// The candidates for compaction at the last step; `None` until the initial count is complete.
    pub fn compactable(&self) -> Option<Arc<compaction::Index>> {
        self.uncounted.is_none().then(|| self.compactable.clone())
    }

    /// The chunks that a single failure could make unreadable; `None` if they are too many or not known right now.
    pub fn exposed(&self) -> Option<BTreeSet<ChunkId>> {
        self.census.exposed().filter(|_| self.is_current()).cloned()
    }

    /// At most `limit` chunks whose data is unreadable, and whether those are known to be all.
    pub fn missing(&self, limit: usize) -> (Vec<ChunkId>, bool) {
        let (chunks, are_all) = self.census.missing(limit);
        (chunks, are_all && self.is_current())
    }
}

/// The chunks that have replicas on at least two of `nodes`; `None` if they are too many to list.
pub fn held_by_several(view: &dyn View, nodes: &BTreeSet<NodeId>) -> Result<Option<Vec<ChunkId>>, Fault> {
    let mut found = Vec::new();
    for shard in (0..DIGEST_SHARDS).filter(|_| nodes.len() > 1) {
        found.extend(shared_chunks(view, nodes, shard)?.0);
        if found.len() > EXPOSED_MAX {
            return Ok(None);
        }
    }
    Ok(Some(found))
}

/// The chunks of one shard that have replicas on at least two of `nodes`, and the number of keys read.
fn shared_chunks(view: &dyn View, nodes: &BTreeSet<NodeId>, shard: usize) -> Result<(Vec<ChunkId>, usize), Fault> {
    let mut all = Vec::new();
    for node in nodes {
        all.extend(rows::node_chunks_of_shard(view, *node, shard)?);
    }
    all.sort_unstable();
    let shared = all.chunk_by(|one, other| one == other).filter(|run| run.len() > 1).map(|run| run[0]);
    Ok((shared.collect(), all.len()))
}

#[cfg(test)]
mod tests;
