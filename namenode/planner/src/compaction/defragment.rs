//! Plans the defragmentation of a range of a file: a compaction whose pieces are the file's scattered extents, in order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use dfs_meta::machine::compactable::Purpose;
use dfs_meta::state::rows;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::limits::COMPACTION_SOURCES_MAX;
use dfs_proto::{ChunkId, Extent, InodeId};

use super::source::{Form, source};
use super::{Candidate, CompactionPlan, Conditions, PIECES_MAX, Pieces, visit_users};

/// Extents of this length stay where they are.
const LONG_BYTES: u32 = 4 << 20;

/// A run of extents is fragmented if it has this many fragments, and they are this short on average.
const FRAGMENTS_MIN: u64 = if cfg!(test) { 3 } else { 16 };
const FRAGMENT_BYTES_MAX: u64 = 256 << 10;

/// Extents that the search for shared bytes holds, at 16 bytes each.
const USERS_MAX: usize = if cfg!(test) { 200 } else { 2 << 20 };

/// What to do about the front of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Another compaction uses some of its chunks.
    Wait,
    /// After this compaction, if there is one, the rest of the range begins at `next`.
    Advance { plan: Option<CompactionPlan>, next: u64 },
}

/// Plans the first part of `range`. `next` is always greater than its start.
pub fn step(view: &dyn View, inode: InodeId, range: Range<u64>, conditions: &Conditions<'_>) -> Result<Step, Fault> {
    let (mut extents, mut next) = (Vec::new(), range.end);
    if let Some(row) = rows::inode(view, inode)?.filter(|row| row.nlink > 0) {
        rows::extents_past(view, row.span(inode), range.start, &mut |extent| {
            let is_inside = extent.file_offset < range.end;
            if is_inside && extents.len() == PIECES_MAX {
                next = extent.file_offset;
                return false;
            }
            extents.extend(is_inside.then_some(extent));
            is_inside
        })?;
    }
    if fragmented(&extents, |extent| extent.len < LONG_BYTES).is_empty() {
        return Ok(Step::Advance { plan: None, next });
    }
    if extents.iter().any(|extent| conditions.busy.contains(&extent.chunk)) {
        return Ok(Step::Wait);
    }
    let (sources, fitting) = admit(view, &extents, conditions)?;
    if let Some(first_left_out) = extents.get(fitting.max(1)) {
        next = first_left_out.file_offset;
    }
    let extents = &extents[..fitting];
    let is_admitted = |extent: &Extent| extent.len < LONG_BYTES && sources.contains_key(&extent.chunk);
    let chunks: BTreeSet<ChunkId> = fragmented(extents, is_admitted).iter().map(|extent| extent.chunk).collect();
    let Some(shared) = Shared::find(view, &chunks)? else { return Ok(Step::Advance { plan: None, next }) };
    let moved =
        fragmented(extents, |extent| is_admitted(extent) && chunks.contains(&extent.chunk) && !shared.touches(extent));

    let (mut chosen, mut pieces): (Vec<Candidate>, _) = (Vec::new(), Pieces::default());
    for extent in &moved {
        let position = chosen.iter().position(|candidate| candidate.chunk == extent.chunk).unwrap_or(chosen.len());
        if position == chosen.len() {
            chosen.push(sources[&extent.chunk]);
        }
        if !pieces.add(position as u16, extent) {
            break;
        }
    }
    Ok(Step::Advance { plan: CompactionPlan::of(&chosen, pieces), next })
}

/// The chunks that may be copied from, and how many of the extents fit into one compaction.
fn admit(
    view: &dyn View,
    extents: &[Extent],
    conditions: &Conditions<'_>,
) -> Result<(BTreeMap<ChunkId, Candidate>, usize), Fault> {
    let (mut sources, mut seen) = (BTreeMap::new(), BTreeSet::new());
    let (mut form, mut bytes): (Option<Form>, u64) = (None, 0);
    for (position, extent) in extents.iter().enumerate().filter(|(_, extent)| extent.len < LONG_BYTES) {
        if seen.insert(extent.chunk)
            && let Some(source) = source(view, extent.chunk)?
            && let Some(candidate) = conditions.admit(&source, Purpose::Defragment, Duration::MAX)
            && *form.get_or_insert_with(|| source.form.clone()) == source.form
        {
            if sources.len() == COMPACTION_SOURCES_MAX {
                return Ok((sources, position));
            }
            sources.insert(extent.chunk, candidate);
        }
        if let Some(target) = sources.get(&extent.chunk).map(|candidate| candidate.target) {
            bytes += u64::from(extent.len);
            if bytes > u64::from((conditions.space)(target)) {
                return Ok((sources, position));
            }
        }
    }
    Ok((sources, extents.len()))
}

/// The extents of all fragmented runs of consecutive movable extents.
fn fragmented(extents: &[Extent], is_movable: impl Fn(&Extent) -> bool) -> Vec<Extent> {
    let is_fragmented = |run: &&[Extent]| {
        // Neighbours in one chunk are read together, even with a hole in the file between them.
        let fragments = run.chunk_by(|a, b| a.chunk == b.chunk && a.chunk_end() == b.chunk_offset).count() as u64;
        fragments >= FRAGMENTS_MIN && dfs_meta::state::extents::mapped_bytes(run) < fragments * FRAGMENT_BYTES_MAX
    };
    extents.split(|extent| !is_movable(extent)).filter(is_fragmented).flatten().copied().collect()
}

/// The extents whose bytes another extent also uses, by chunk and offset. Moving one would store those bytes twice.
struct Shared(BTreeSet<(ChunkId, u32)>);

impl Shared {
    /// `None` if the chunks have too many extents to tell.
    fn find(view: &dyn View, chunks: &BTreeSet<ChunkId>) -> Result<Option<Shared>, Fault> {
        let mut ranges = Vec::new();
        let is_complete = visit_users(view, chunks, &mut |_, extent| {
            ranges.push((extent.chunk, extent.chunk_offset, extent.chunk_end()));
            ranges.len() < USERS_MAX
        })?;
        if !is_complete {
            return Ok(None);
        }
        ranges.sort_unstable();
        let mut shared = BTreeSet::new();
        for of_chunk in ranges.chunk_by(|a, b| a.0 == b.0) {
            let mut reached = 0;
            for (position, &(chunk, start, end)) in of_chunk.iter().enumerate() {
                if start < reached || of_chunk.get(position + 1).is_some_and(|next| next.1 < end) {
                    shared.insert((chunk, start));
                }
                reached = end.max(reached);
            }
        }
        Ok(Some(Shared(shared)))
    }

    fn touches(&self, extent: &Extent) -> bool {
        self.0.contains(&(extent.chunk, extent.chunk_offset))
    }
}

#[cfg(test)]
mod tests;
