//! Compaction copies live data into a new chunk: to free dead bytes, to merge small chunks, to defragment a file, or to
//! separate files with different policies. This module plans what is copied and where it lies in the new chunk.
//!
//! See CONSISTENCY.md, section 9.2. `apply` checks whether a plan still holds.

mod backlog;
pub mod defragment;
mod index;
mod merge;
mod pre_images;
pub mod separate;
mod shared;
pub mod source;
#[cfg(test)]
pub(crate) mod testing;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfs_meta::inspect::health::Known;
use dfs_meta::machine::compactable::Purpose;
use dfs_meta::machine::ops::compact::{Moves, relocates_pre_images};
use dfs_meta::state::rows::{self, CompactionRow, ExtentPreImage};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::limits::{CHUNK_MAX, COMPACTION_PIECES_MAX, COMPACTION_SOURCES_MAX, RESERVE_SHARE};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::node::Piece;
use dfs_proto::{ChunkId, Epoch, Extent, InodeId};

use crate::placement;

pub use backlog::Backlog;
pub use index::Index;
pub use source::{Form, Source, source};

/// A compaction must free at least this many bytes for each replica. Less is not worth a chunk and two log entries.
const GAIN_BYTES_MIN: u64 = 1 << 20;

/// The most space that a chunk's file takes besides its data.
const INDEX_BYTES: u64 = 2 << 20;

/// The most extents that a plan holds in memory. It is somewhat more than one chunk can have.
const EXTENTS_MAX: usize = if cfg!(test) { 40 } else { 128 << 10 };

/// The most pieces in a plan. It is small in tests, so that they reach the limit.
const PIECES_MAX: usize = if cfg!(test) { 12 } else { COMPACTION_PIECES_MAX };

/// A source whose replicas are healthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Candidate {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub len: u32,
    /// At most `len`.
    pub live_bytes: u32,
    pub target: u8,
    /// How many replicas count.
    pub replicas: u8,
    /// It has fewer replicas than it should and could have. Repair comes first, if there is space for it.
    pub short: bool,
}

impl Candidate {
    fn dead_bytes(&self) -> u64 {
        u64::from(self.len - self.live_bytes)
    }
}

/// The sources and pieces of a new chunk, for `Command::BeginCompaction`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompactionPlan {
    pub sources: Vec<(ChunkId, Epoch)>,
    pub pieces: Vec<Piece>,
    /// The new chunk's target number of replicas.
    pub target: u8,
    /// The replicas that it needs so that no data has fewer than before.
    pub needed: u8,
}

impl CompactionPlan {
    /// `None` if there are no pieces.
    fn of(chosen: &[Candidate], pieces: Pieces) -> Option<CompactionPlan> {
        (!pieces.list.is_empty()).then(|| CompactionPlan {
            sources: chosen.iter().map(|candidate| (candidate.chunk, candidate.epoch)).collect(),
            pieces: pieces.list,
            target: chosen.iter().map(|candidate| candidate.target).max().unwrap_or(1),
            needed: chosen.iter().map(|candidate| candidate.replicas.min(candidate.target)).max().unwrap_or(1),
        })
    }
}

/// What the leader knows beyond the rows when it plans.
#[derive(Clone, Copy)]
pub struct Conditions<'a> {
    pub known: Known<'a>,
    pub live_nodes: usize,
    /// The sources and targets of the compactions in progress.
    pub busy: &'a BTreeSet<ChunkId>,
    /// The maximum length of a new chunk with this many replicas.
    pub space: &'a dyn Fn(u8) -> u32,
    /// Whether a candidate that has waited for this long may be used now.
    pub is_ripe: &'a dyn Fn(&Candidate, Purpose, Duration) -> bool,
}

impl Conditions<'_> {
    fn admit(&self, source: &Source, purpose: Purpose, waited: Duration) -> Option<Candidate> {
        if self.busy.contains(&source.chunk) || !source.suits(purpose) {
            return None;
        }
        source.candidate(self.known, self.live_nodes).filter(|candidate| (self.is_ripe)(candidate, purpose, waited))
    }
}

/// The sources and targets of these compactions.
pub fn busy(compactions: &BTreeMap<ChunkId, CompactionRow>) -> BTreeSet<ChunkId> {
    compactions.iter().flat_map(|(chunk, row)| row.sources.iter().map(|(source, _)| *source).chain([*chunk])).collect()
}

/// Leaves the `limit` candidates with the most dead bytes, in any order.
pub(crate) fn keep_deadest(candidates: &mut Vec<Candidate>, limit: usize) {
    if candidates.len() > limit {
        candidates.select_nth_unstable_by_key(limit, |candidate| (Reverse(candidate.dead_bytes()), candidate.chunk));
        candidates.truncate(limit);
    }
}

/// The length of a new chunk that fits on `copies` datanodes, or on all of them if there are fewer. It is at most a
/// full chunk. On nearly full disks a small chunk is enough, because it frees space for the next one.
pub fn space(nodes: &[placement::NodeView], copies: u8) -> u32 {
    let takes = |node: &&placement::NodeView| node.liveness == Liveness::Live && node.writable;
    let mut free: Vec<u64> = nodes.iter().filter(takes).map(|node| node.free_bytes.min(node.most_free_bytes)).collect();
    free.sort_unstable_by(|a, b| b.cmp(a));
    let least = free.get(usize::from(copies).saturating_sub(1)).or(free.last()).copied().unwrap_or(0);
    least.saturating_sub(INDEX_BYTES).min(u64::from(CHUNK_MAX)) as u32
}

/// The datanodes with their free space increased by the reserve that compactions may use. Datanodes do not report
/// their reserve, and other files may have taken some, so a compaction can fail. The next one is then smaller.
pub fn with_reserves(nodes: &[placement::NodeView]) -> Vec<placement::NodeView> {
    let with_reserve = |node: &placement::NodeView| {
        let lent = node.total_bytes / RESERVE_SHARE;
        let (free_bytes, most_free_bytes) = (node.free_bytes + lent, node.most_free_bytes + lent);
        placement::NodeView { free_bytes, most_free_bytes, ..node.clone() }
    };
    nodes.iter().map(with_reserve).collect()
}

/// Chooses the candidates for one new chunk. They all have the same target, and those with the smallest live share come
/// first, for as long as they fit the `space` for that target. The result is empty if it would free too little.
///
/// If there are more candidates than a chunk may have sources, those with the fewest dead bytes are dropped first, so
/// that many small chunks cannot starve the large ones.
pub fn choose(mut candidates: Vec<Candidate>, space: &dyn Fn(u8) -> u32) -> Vec<Candidate> {
    // The live share in thousandths, so that the order does not depend on the size.
    let share = |candidate: &Candidate| u64::from(candidate.live_bytes) * 1000 / u64::from(candidate.len.max(1));
    candidates.sort_by_key(|candidate| candidate.target);
    let groups = candidates.chunk_by(|a, b| a.target == b.target).map(|group| {
        let (space, mut bytes) = (space(group[0].target), 0);
        let mut group: Vec<_> = group.iter().filter(|candidate| candidate.live_bytes <= space).copied().collect();
        keep_deadest(&mut group, COMPACTION_SOURCES_MAX);
        group.sort_by_key(|candidate| (share(candidate), candidate.chunk));
        let fits = |candidate: &Candidate| {
            bytes += u64::from(candidate.live_bytes);
            bytes <= u64::from(space)
        };
        group.into_iter().take_while(fits).collect::<Vec<_>>()
    });
    let gain = |group: &Vec<Candidate>| group.iter().map(Candidate::dead_bytes).sum::<u64>();
    groups.max_by_key(gain).filter(|group| gain(group) >= GAIN_BYTES_MIN).unwrap_or_default()
}

/// Plans to copy the live bytes of the chosen chunks, in the order of files and offsets. If that makes too many pieces,
/// the last sources are left out. With a single source, its last pieces are left for the next compaction. Returns
/// `None` if nothing is live any more.
pub fn plan(view: &dyn View, chosen: &[Candidate]) -> Result<Option<CompactionPlan>, Fault> {
    let mut chosen = chosen.to_vec();
    let (ranges, all) = loop {
        let ids: BTreeSet<ChunkId> = chosen.iter().map(|candidate| candidate.chunk).collect();
        let (ranges, all) = live_ranges(view, &ids)?;
        if all || chosen.len() <= 1 {
            break (ranges, all);
        }
        chosen.truncate(chosen.len() / 2);
    };
    // Keep as many sources as fit, assuming one piece for each range.
    let mut total = 0;
    let count = |chunk: ChunkId| ranges.iter().filter(|range| range.chunk == chunk).count();
    let fitting = chosen.iter().take_while(|candidate| {
        total += count(candidate.chunk);
        total <= PIECES_MAX
    });
    let fitting = fitting.count().max(1);
    chosen.truncate(fitting);
    debug_assert!(all || chosen.len() <= 1);

    let mut pieces = Pieces::default();
    for extent in &ranges {
        let Some(source) = chosen.iter().position(|candidate| candidate.chunk == extent.chunk) else { continue };
        if extent.chunk_end() <= chosen[source].len && !pieces.add(source as u16, extent) {
            break;
        }
    }
    Ok(CompactionPlan::of(&chosen, pieces))
}

/// The ranges of the chunks that files and snapshots use, in the order of their first files and offsets. Also returns
/// whether the list is complete.
///
/// Extents that overlap in a chunk form one range. Each extent therefore stays contiguous in the new chunk, and those that
/// share bytes move in the same compaction.
fn live_ranges(view: &dyn View, chunks: &BTreeSet<ChunkId>) -> Result<(Vec<Extent>, bool), Fault> {
    let (mut users, mut all) = users_of(view, chunks, EXTENTS_MAX, &|_| true)?;
    if all && relocates_pre_images(view)? {
        all = pre_images::visit(view, chunks, &mut |pre_image, extent| {
            users.push((pre_image.inode, extent));
            users.len() <= EXTENTS_MAX
        })?;
    }
    users.sort_unstable_by_key(|(_, extent)| (extent.chunk, extent.chunk_offset));
    let mut ranges: Vec<((InodeId, u64), Extent)> = Vec::new();
    for (inode, extent) in users {
        let place = (inode, extent.file_offset);
        match ranges.last_mut() {
            Some((first, range)) if range.chunk == extent.chunk && extent.chunk_offset < range.chunk_end() => {
                range.len = range.len.max(extent.chunk_end() - range.chunk_offset);
                *first = place.min(*first);
            }
            _ => ranges.push((place, extent)),
        }
    }
    ranges.sort_by_key(|(first, _)| *first);
    Ok((ranges.into_iter().map(|(_, range)| range).collect(), all))
}

/// At most `limit` pre-images that a compaction must still relocate.
pub fn pre_images_left(
    view: &dyn View,
    chunk: ChunkId,
    row: &CompactionRow,
    limit: usize,
) -> Result<Vec<ExtentPreImage>, Fault> {
    let mut found = Vec::new();
    if relocates_pre_images(view)? {
        let moves = Moves::of(chunk, row);
        let sources = row.sources.iter().map(|(source, _)| *source).collect();
        pre_images::visit(view, &sources, &mut |pre_image, extent| {
            found.extend(moves.moved_whole(&extent).map(|_| pre_image));
            found.len() < limit
        })?;
    }
    Ok(found)
}

/// At most `limit` extents that a compaction must still relocate, in the form that `Command::Relocate` takes.
pub fn left(view: &dyn View, chunk: ChunkId, row: &CompactionRow, limit: usize) -> Result<Vec<(InodeId, u64)>, Fault> {
    let moves = Moves::of(chunk, row);
    let sources = row.sources.iter().map(|(source, _)| *source).collect();
    let (users, _) = users_of(view, &sources, limit, &|extent| moves.moved(extent).is_some())?;
    Ok(users.iter().map(|(inode, extent)| (*inode, extent.file_end())).collect())
}

/// At most `limit` extents that refer to one of the chunks and are `wanted`, by inode and offset. Also returns whether
/// the list is complete.
fn users_of(
    view: &dyn View,
    chunks: &BTreeSet<ChunkId>,
    limit: usize,
    wanted: &dyn Fn(&Extent) -> bool,
) -> Result<(Vec<(InodeId, Extent)>, bool), Fault> {
    let mut found = Vec::new();
    let all = visit_users(view, chunks, &mut |inode, extent| {
        let (is_wanted, fits) = (wanted(&extent), found.len() < limit);
        if is_wanted && fits {
            found.push((inode, extent));
        }
        fits || !is_wanted
    })?;
    found.sort_unstable_by_key(|(inode, extent)| (*inode, extent.file_offset));
    Ok((found, all))
}

/// Visits the extents that refer to one of the chunks until `visit` returns false. Returns whether it visited all.
///
/// It reads each file from its end, and only until it has seen all bytes that the file has in these chunks. For a log,
/// that is the latest extents.
fn visit_users(
    view: &dyn View,
    chunks: &BTreeSet<ChunkId>,
    visit: &mut dyn FnMut(InodeId, Extent) -> bool,
) -> Result<bool, Fault> {
    let mut files: BTreeMap<InodeId, u64> = BTreeMap::new();
    for chunk in chunks {
        rows::chunk_files(view, *chunk, &mut |inode, bytes| {
            *files.entry(inode).or_default() += bytes;
            true
        })?;
    }
    for (inode, mut bytes_left) in files {
        let Some(row) = rows::inode(view, inode)? else { continue };
        let mut goes_on = true;
        rows::extents_back(view, row.span(inode), 0, &mut |extent| {
            if chunks.contains(&extent.chunk) {
                bytes_left = bytes_left.saturating_sub(extent.len.into());
                goes_on = visit(inode, extent);
            }
            goes_on && bytes_left > 0
        })?;
        if !goes_on {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Collects the pieces of a plan. Each byte of a source is included once, even if files share it.
#[derive(Default)]
struct Pieces {
    list: Vec<Piece>,
    bytes: u32,
    /// The end of each range in `list`, by source and offset.
    covered: BTreeMap<(u16, u32), u32>,
}

impl Pieces {
    /// Adds the parts of the extent that are not included yet. Returns `false` if the plan is full.
    fn add(&mut self, source: u16, extent: &Extent) -> bool {
        let mut at = extent.chunk_offset;
        while at < extent.chunk_end() {
            let before =
                self.covered.range(..=(source, at)).next_back().filter(|((of, _), end)| *of == source && **end > at);
            if let Some((_, end)) = before {
                at = *end;
                continue;
            }
            let next = self.covered.range((source, at)..=(source, u32::MAX)).next();
            let end = next.map_or(extent.chunk_end(), |((_, next), _)| extent.chunk_end().min(*next));
            if !self.push(Piece { source, offset: at, len: end - at }) {
                return false;
            }
            at = end;
        }
        true
    }

    fn push(&mut self, piece: Piece) -> bool {
        let Some(bytes) = self.bytes.checked_add(piece.len).filter(|bytes| *bytes <= CHUNK_MAX) else { return false };
        let full = self.list.len() == PIECES_MAX;
        match self.list.last_mut() {
            Some(last) if last.source == piece.source && last.offset + last.len == piece.offset => {
                last.len += piece.len;
            }
            _ if full => return false,
            _ => self.list.push(piece),
        }
        self.bytes = bytes;
        self.covered.insert((piece.source, piece.offset), piece.offset + piece.len);
        true
    }
}

#[cfg(test)]
mod tests;
