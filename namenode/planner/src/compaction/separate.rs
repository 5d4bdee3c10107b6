//! Separates the files of a chunk whose policies ask for different erasure coding or storage classes.
//!
//! The chunk's bytes form groups by the policies of the files that use them, so bytes that clones with different policies
//! share are a group of their own. Each compaction moves one group out. The new chunk has only that group and the source
//! has one fewer, so the separation ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfs_meta::machine::compactable::Purpose;
use dfs_meta::machine::stripes;
use dfs_meta::state::rows;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::policy::{Coding, Policy, Storage};
use dfs_proto::{ChunkId, Extent, InodeId};

use super::{CompactionPlan, Conditions, Pieces, source};

/// One step of the walk ends when it has read this many rows.
const STEP_ROWS: u32 = 2048;

/// The walk pauses for this long for each row that it has read in vain.
const ROW_PAUSE: Duration = Duration::from_millis(1);

/// A chunk stays as it is if this many extents of its files do not include all that it has.
const EXTENTS_MAX: u32 = 128 << 10;

/// A slow, endless walk over the chunks whose files have policies. A chunk that cannot be copied now is found again by
/// the next pass, and a new leader needs no state. All times are durations since a moment of the caller's choice.
#[derive(Default)]
pub struct Walk {
    next: ChunkId,
    paused_until: Duration,
}

impl Walk {
    /// Continues the walk, and plans a compaction for the first chunk that needs one.
    pub fn plan(
        &mut self,
        view: &dyn View,
        conditions: &Conditions<'_>,
        now: Duration,
    ) -> Result<Option<CompactionPlan>, Fault> {
        // While a policy spreads over a tree, only some of its files have it.
        if now < self.paused_until || rows::quota_domains(view)?.is_none_or(|row| row.walks > 0) {
            return Ok(None);
        }
        let mut read = 0;
        while read < STEP_ROWS {
            let Some(chunk) = rows::next_chunk_with_policy(view, self.next)? else {
                self.next = ChunkId::default();
                break;
            };
            (self.next, read) = (ChunkId(chunk.0 + 1), read + 2);
            if let Some(plan) = plan(view, chunk, conditions, &mut read)? {
                return Ok(Some(plan));
            }
        }
        self.paused_until = now + ROW_PAUSE * read.max(STEP_ROWS);
        Ok(None)
    }
}

/// Plans to move the smallest group of a chunk that has several. Adds the rows that it reads to `read`.
fn plan(
    view: &dyn View,
    chunk: ChunkId,
    conditions: &Conditions<'_>,
    read: &mut u32,
) -> Result<Option<CompactionPlan>, Fault> {
    // All files of such a chunk have asked for erasure coding.
    if stripes::wanted(view, chunk)?.is_some() {
        return Ok(None);
    }
    let files = files_of(view, chunk)?;
    *read += 2 * files.len() as u32;
    if files.iter().all(|file| file.policy == 0) {
        return Ok(None);
    }
    let candidate = source(view, chunk)?.and_then(|source| conditions.admit(&source, Purpose::Separate, Duration::MAX));
    let Some(candidate) = candidate else { return Ok(None) };
    let ranges = smallest_group(extents_of(view, chunk, &files, read)?);
    let mut pieces = Pieces::default();
    for range in ranges {
        let fits = pieces.bytes + range.len <= (conditions.space)(candidate.target);
        if !fits || range.chunk_end() > candidate.len || !pieces.add(0, &range) {
            break;
        }
    }
    Ok(CompactionPlan::of(&[candidate], pieces))
}

struct File {
    inode: InodeId,
    /// The bytes of the chunk that the file uses.
    bytes: u64,
    /// The number of its policy among those of the chunk, counted from 0.
    policy: usize,
}

/// Policies that differ only in their replication count as one, because a chunk can give all its files the highest.
fn files_of(view: &dyn View, chunk: ChunkId) -> Result<Vec<File>, Fault> {
    let (mut files, mut policies) = (Vec::new(), Vec::<(Option<Coding>, Storage)>::new());
    rows::chunk_files(view, chunk, &mut |inode, bytes| {
        files.push(File { inode, bytes, policy: 0 });
        true
    })?;
    for file in &mut files {
        let Policy { coding, storage, .. } = rows::member(view, file.inode)?.policy;
        let policy = (coding.filter(|coding| *coding != Coding::Replicated), storage.unwrap_or_default());
        file.policy = policies.iter().position(|known| *known == policy).unwrap_or(policies.len());
        if file.policy == policies.len() {
            policies.push(policy);
        }
    }
    Ok(files)
}

/// The extents in the chunk, each with the policy of its file. The result is empty if finding them would cost too much.
fn extents_of(view: &dyn View, chunk: ChunkId, files: &[File], read: &mut u32) -> Result<Vec<(Extent, usize)>, Fault> {
    let (mut found, limit) = (Vec::new(), *read + EXTENTS_MAX);
    for file in files {
        let Some(row) = rows::inode(view, file.inode)? else { return Ok(Vec::new()) };
        let mut bytes_left = file.bytes;
        rows::extents_back(view, row.span(file.inode), 0, &mut |extent| {
            if extent.chunk == chunk {
                bytes_left = bytes_left.saturating_sub(extent.len.into());
                found.push((extent, file.policy));
            }
            *read += 1;
            bytes_left > 0 && *read < limit
        })?;
        if bytes_left > 0 {
            return Ok(Vec::new());
        }
    }
    Ok(found)
}

/// The ranges of the group with the fewest bytes, or none if there is only one group. Extents that overlap form one range,
/// so that they go on sharing their bytes.
fn smallest_group(mut extents: Vec<(Extent, usize)>) -> Vec<Extent> {
    extents.sort_unstable_by_key(|(extent, _)| extent.chunk_offset);
    let mut ranges: Vec<(Extent, BTreeSet<usize>)> = Vec::new();
    for (extent, policy) in extents {
        match ranges.last_mut() {
            Some((range, policies)) if extent.chunk_offset < range.chunk_end() => {
                range.len = range.len.max(extent.chunk_end() - range.chunk_offset);
                policies.insert(policy);
            }
            _ => ranges.push((extent, BTreeSet::from([policy]))),
        }
    }
    let mut groups: BTreeMap<BTreeSet<usize>, Vec<Extent>> = BTreeMap::new();
    for (range, policies) in ranges {
        groups.entry(policies).or_default().push(range);
    }
    if groups.len() < 2 {
        return Vec::new();
    }
    groups.into_values().min_by_key(|group| group.iter().map(|range| range.len).sum::<u32>()).unwrap_or_default()
}

#[cfg(test)]
mod tests;
