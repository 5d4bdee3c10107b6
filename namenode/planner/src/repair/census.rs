//! The health counts of all chunks, kept up to date one chunk at a time.
//!
//! A chunk's share of the counts depends on its row, its [`Note`] and the [`Site`] of each holder. Before one of these
//! changes, the census subtracts the chunk, and afterwards it adds the chunk again. It keeps a site per datanode and
//! digest shard, so a datanode's chunks can be recounted a shard at a time while rows go on changing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use dfs_meta::state::rows::{ChunkRow, ChunkState};
use dfs_proto::chunk::digest_shard;
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::admin::{ChunkHealth, Drain};
use dfs_proto::{ChunkId, NodeId};
use smallvec::SmallVec;

use super::{ChunkView, NodeView};

/// The number of exposed chunks whose ids are kept. With more, `dfs risk` pages through the chunk table.
pub(super) const EXPOSED_MAX: usize = 1 << 18;

/// The counts at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    /// `age_ms` is 0. Every chunk is exactly one of open, healthy, under-replicated or missing; `over_replicated` and
    /// `crowded` count some of them again.
    pub health: ChunkHealth,
    pub held: BTreeMap<NodeId, Drain>,
    pub by_node: BTreeMap<NodeId, NodeChunks>,
    /// The datanodes none of whose replicas count as live.
    pub down: BTreeSet<NodeId>,
    /// What repair has to copy.
    pub needed_copies: u64,
    pub needed_bytes: u64,
    /// Members of stripes that have no good replica and can be decoded.
    pub rebuildable: u64,
}

/// The chunks that have a replica on one datanode, by the health of the whole chunk. Each counts once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeChunks {
    pub healthy: u64,
    pub open: u64,
    pub under_replicated: u64,
    pub one_copy: u64,
    pub missing: u64,
}

/// What the leader knows about a sealed chunk's health beyond its row. Nearly all chunks have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Note {
    pub bad: Vec<NodeId>,
    /// For a chunk that lacks replicas and can be decoded from its stripe: how many more members may be lost.
    pub spare: Option<u8>,
    /// The chunk lacks replicas, and serves only to decode others. It is never missing, because it holds no data.
    pub only_decodes: bool,
}

impl Note {
    pub fn of(chunk: &ChunkView, only_decodes: bool) -> Note {
        let is_short = chunk.rebuildable().is_some() || chunk.replicas.len() < usize::from(chunk.target);
        Note { bad: chunk.bad.clone(), spare: chunk.margin().filter(|_| is_short), only_decodes }
    }
}

/// The state of a datanode that the counts depend on. Rack 0 is the unnamed one; machine 0 is shared with no other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Site {
    pub live: bool,
    rack: u32,
    machine: u32,
}

/// The number of different racks and machines in a set of datanodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Spread {
    racks: usize,
    machines: usize,
}

impl Spread {
    fn of(sites: &[Site]) -> Spread {
        let distinct = |mut numbers: SmallVec<u32, 8>| {
            numbers.sort_unstable();
            numbers.dedup();
            numbers.len()
        };
        let shared: SmallVec<u32, 8> = sites.iter().map(|site| site.machine).filter(|id| *id != 0).collect();
        let unshared = sites.len() - shared.len();
        Spread { racks: distinct(sites.iter().map(|site| site.rack).collect()), machines: unshared + distinct(shared) }
    }

    /// Whether `copies` replicas with this spread could lie further apart in a cluster that has `possible`.
    fn is_crowded(self, copies: usize, possible: Spread) -> bool {
        copies > 1 && (self.racks < copies.min(possible.racks) || self.machines < copies.min(possible.machines))
    }
}

struct Holder {
    /// By digest shard.
    sites: Vec<Site>,
    held: Drain,
    chunks: NodeChunks,
}

impl Default for Holder {
    fn default() -> Holder {
        Holder { sites: vec![Site::default(); DIGEST_SHARDS], held: Drain::default(), chunks: NodeChunks::default() }
    }
}

#[derive(Default)]
pub(super) struct Census {
    racks: BTreeMap<Arc<str>, u32>,
    machines: BTreeMap<IpAddr, u32>,
    holders: BTreeMap<NodeId, Holder>,
    notes: BTreeMap<ChunkId, Note>,
    /// Without the counts that depend on the cluster as a whole, which follow from the next two.
    health: ChunkHealth,
    /// Under-replicated chunks by the number of copies wanted.
    short: BTreeMap<u8, u64>,
    /// Sealed chunks by their number of replicas and the spread of those.
    spreads: BTreeMap<(usize, Spread), u64>,
    needed_copies: u64,
    needed_bytes: u64,
    rebuildable: u64,
    /// Accepted losses. They count as healthy, because nothing is left to repair.
    pub written_off: u64,
    /// The chunks that one failure could make unreadable, and as many of their ids as fit.
    exposed_count: u64,
    exposed: BTreeSet<ChunkId>,
    /// The same for the chunks whose data is unreadable now, including open ones.
    missing_count: u64,
    missing: BTreeSet<ChunkId>,
}

impl Census {
    pub fn site(&mut self, node: &NodeView) -> Site {
        fn number<K: Ord>(numbers: &mut BTreeMap<K, u32>, key: K) -> u32 {
            let next = numbers.len() as u32 + 1;
            *numbers.entry(key).or_insert(next)
        }
        let place = &node.place;
        Site {
            live: node.is_live(),
            rack: if place.rack.is_empty() { 0 } else { number(&mut self.racks, place.rack.clone()) },
            machine: place.machine.map_or(0, |machine| number(&mut self.machines, machine)),
        }
    }

    /// The number of counted chunks that have a replica on the datanode.
    pub fn held(&self, node: NodeId) -> u64 {
        self.holders.get(&node).map_or(0, |holder| holder.held.chunks)
    }

    pub fn total(&self) -> u64 {
        self.health.total
    }

    /// Recounts one shard of a datanode under a new site. `counted` are all its chunks that the census has counted.
    pub fn move_shard(&mut self, node: NodeId, shard: usize, site: Site, counted: &[(ChunkId, ChunkRow)]) {
        if self.holders.entry(node).or_default().sites[shard] != site {
            counted.iter().for_each(|(chunk, row)| self.subtract(*chunk, row));
            self.holders.entry(node).or_default().sites[shard] = site;
            counted.iter().for_each(|(chunk, row)| self.add(*chunk, row));
        }
    }

    /// Sets the site of a datanode that holds no counted chunk.
    pub fn place_empty(&mut self, node: NodeId, site: Site) {
        self.holders.entry(node).or_default().sites.fill(site);
    }

    /// Replaces a chunk's note. `counted` is its row if the census has counted it.
    pub fn note(&mut self, chunk: ChunkId, counted: Option<&ChunkRow>, note: Note) {
        let note = Some(note).filter(|note| *note != Note::default());
        if self.notes.get(&chunk) == note.as_ref() {
            return;
        }
        counted.into_iter().for_each(|row| self.subtract(chunk, row));
        match note {
            Some(note) => self.notes.insert(chunk, note),
            None => self.notes.remove(&chunk),
        };
        counted.into_iter().for_each(|row| self.add(chunk, row));
    }

    pub fn add(&mut self, chunk: ChunkId, row: &ChunkRow) {
        let (is_exposed, is_missing) = self.count(chunk, row, |count, by| *count += by);
        for (applies, ids) in [(is_exposed, &mut self.exposed), (is_missing, &mut self.missing)] {
            if applies && ids.len() < EXPOSED_MAX {
                ids.insert(chunk);
            }
        }
    }

    pub fn subtract(&mut self, chunk: ChunkId, row: &ChunkRow) {
        let (is_exposed, is_missing) = self.count(chunk, row, |count, by| *count = count.saturating_sub(by));
        for (applies, ids) in [(is_exposed, &mut self.exposed), (is_missing, &mut self.missing)] {
            if applies {
                ids.remove(&chunk);
            }
        }
    }

    fn sites(&self, chunk: ChunkId, row: &ChunkRow) -> SmallVec<Site, 8> {
        let site = |node| self.holders.get(node).map(|holder| holder.sites[digest_shard(chunk)]).unwrap_or_default();
        row.replicas.iter().map(site).collect()
    }

    /// Applies `shift` to every count that the chunk is part of. Returns whether the chunk is exposed, and whether it
    /// has data that is missing.
    fn count(&mut self, chunk: ChunkId, row: &ChunkRow, shift: impl Fn(&mut u64, u64)) -> (bool, bool) {
        if row.is_written_off() {
            for count in [&mut self.health.total, &mut self.health.healthy, &mut self.written_off] {
                shift(count, 1);
            }
            return (false, false);
        }
        let (sites, note) = (self.sites(chunk, row), self.notes.get(&chunk));
        let is_good = |(node, site): &(&NodeId, &Site)| site.live && note.is_none_or(|note| !note.bad.contains(node));
        let good: SmallVec<Site, 8> = row.replicas.iter().zip(&sites).filter(is_good).map(|(_, site)| *site).collect();
        let spare = note.and_then(|note| note.spare);
        let (target, len, health) = (usize::from(row.target), u64::from(row.len), &mut self.health);
        let is_unreadable = good.is_empty() && spare.is_none();
        let is_missing = is_unreadable && !note.is_some_and(|note| note.only_decodes);
        let lacking = if row.is_sealed() && !is_missing { target.saturating_sub(good.len()) as u64 } else { 0 };
        let is_last = spare.map_or(good.len() == 1, |spare| spare == 0 && good.len() <= 1);

        shift(&mut health.total, 1);
        if row.is_sealed() {
            shift(&mut health.over_replicated, u64::from(row.replicas.len() > target));
            shift(&mut health.dead_bytes, len.saturating_sub(row.live_bytes));
            shift(self.spreads.entry((sites.len(), Spread::of(&sites))).or_default(), 1);
        }
        let column: fn(&mut NodeChunks) -> &mut u64 = if !row.is_sealed() {
            shift(&mut health.open, 1);
            |chunks| &mut chunks.open
        } else if is_missing {
            shift(&mut health.missing, 1);
            |chunks| &mut chunks.missing
        } else if lacking == 0 {
            shift(&mut health.healthy, 1);
            |chunks| &mut chunks.healthy
        } else {
            shift(&mut health.under_replicated, 1);
            shift(&mut health.one_copy, u64::from(is_last));
            shift(self.short.entry(row.target).or_default(), 1);
            shift(&mut self.rebuildable, u64::from(good.is_empty() && !is_unreadable));
            shift(&mut self.needed_copies, lacking);
            shift(&mut self.needed_bytes, lacking * len);
            if is_last { |chunks| &mut chunks.one_copy } else { |chunks| &mut chunks.under_replicated }
        };
        for node in &row.replicas {
            let holder = self.holders.entry(*node).or_default();
            shift(column(&mut holder.chunks), 1);
            shift(&mut holder.held.chunks, 1);
            shift(&mut holder.held.bytes, len);
            shift(&mut holder.held.open, u64::from(!row.is_sealed()));
        }
        let share = |of: fn(&Site) -> u32| good.iter().all(|site| of(site) != 0 && of(site) == of(&good[0]));
        let is_exposed = row.live_bytes > 0
            && row.state != ChunkState::Compacting
            && (good.len() < 2 || share(|site| site.rack) || share(|site| site.machine));
        shift(&mut self.exposed_count, u64::from(is_exposed));
        let has_missing_data = is_missing && row.live_bytes > 0 && row.state != ChunkState::Compacting;
        shift(&mut self.missing_count, u64::from(has_missing_data));
        (is_exposed, has_missing_data)
    }

    /// At most `limit` chunks whose data is unreadable, and whether those are all.
    pub fn missing(&self, limit: usize) -> (Vec<ChunkId>, bool) {
        let chunks: Vec<_> = self.missing.iter().copied().take(limit).collect();
        let are_all = chunks.len() as u64 == self.missing_count;
        (chunks, are_all)
    }

    /// The chunks that the failure of one datanode, machine or named rack could make unreadable; `None` if too many.
    pub fn exposed(&self) -> Option<&BTreeSet<ChunkId>> {
        (self.exposed.len() as u64 == self.exposed_count).then_some(&self.exposed)
    }

    /// The spread of the datanodes that accept copies.
    pub fn possible_spread(&mut self, nodes: &[NodeView]) -> Spread {
        let targets = nodes.iter().filter(|node| node.takes_copies());
        Spread::of(&targets.map(|node| self.site(node)).collect::<Vec<_>>())
    }

    pub fn crowded(&self, possible: Spread) -> u64 {
        let crowded = self.spreads.iter().filter(|((copies, spread), _)| spread.is_crowded(*copies, possible));
        crowded.map(|(_, chunks)| chunks).sum()
    }

    pub fn is_crowded(&self, chunk: ChunkId, row: &ChunkRow, possible: Spread) -> bool {
        row.is_sealed() && Spread::of(&self.sites(chunk, row)).is_crowded(row.replicas.len(), possible)
    }

    /// The counts, without `lost_ends` and `down`.
    pub fn summary(&mut self, nodes: &[NodeView]) -> Summary {
        let possible = self.possible_spread(nodes);
        let live = nodes.iter().filter(|node| node.is_live()).count();
        let lacking_nodes = self.short.iter().filter(|(target, _)| usize::from(**target) > live);
        let lacking_nodes = lacking_nodes.map(|(_, chunks)| chunks).sum();
        let holders = || self.holders.iter().filter(|(_, holder)| holder.held.chunks > 0);
        Summary {
            health: ChunkHealth { crowded: self.crowded(possible), lacking_nodes, ..self.health },
            held: holders().map(|(node, holder)| (*node, holder.held)).collect(),
            by_node: holders().map(|(node, holder)| (*node, holder.chunks)).collect(),
            down: BTreeSet::new(),
            needed_copies: self.needed_copies,
            needed_bytes: self.needed_bytes,
            rebuildable: self.rebuildable,
        }
    }
}
