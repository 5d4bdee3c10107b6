//! Chooses the acknowledged data for a commit, and handles the leader's reply.

use std::collections::BTreeMap;

use bytes::Bytes;
use dfs_proto::{ChunkId, Extent};

use super::{Commit, Mark, Place, Segment, WriteState};

/// The limits on one commit of one file.
pub(crate) struct Limits<F> {
    pub extents_max: usize,
    /// The size of the file at the namenode.
    pub size_bytes: u64,
    /// The offset up to which the bytes of a chunk are durable.
    pub durable: F,
}

impl Segment {
    fn is_committing(&self) -> bool {
        matches!(self.place, Place::Acked { committing: true, .. })
    }
}

impl WriteState {
    /// For each chunk with acknowledged bytes of the file, where the last of them ends.
    pub fn acked_ends(&self) -> BTreeMap<ChunkId, u32> {
        let mut ends = BTreeMap::new();
        for segment in self.segments.values() {
            if let Place::Acked { chunk, at, committing: false } = segment.place {
                let end: &mut u32 = ends.entry(chunk).or_default();
                *end = (*end).max(at + segment.len() as u32);
            }
        }
        ends
    }

    /// Starts a commit of acknowledged, durable bytes. Returns no extents if there are no such bytes, or if a commit is
    /// in flight.
    ///
    /// The commit does not extend the file past an earlier write that it leaves out: after a crash, that write would
    /// read as zeros.
    pub fn take_commit(&mut self, limits: Limits<impl Fn(ChunkId) -> u32>) -> Vec<Extent> {
        let mut extents: Vec<Extent> = Vec::new();
        let Some(extents_max) = self.journaled.room_beside(limits.extents_max) else { return extents };
        if self.commit.is_some() || !self.has_committable() {
            return extents;
        }
        let mut oldest = self.sequence;
        // The earliest write that is left out and reaches past the end of the file.
        let mut left_out = u64::MAX;
        for (&file_offset, segment) in &mut self.segments {
            let len = segment.len() as u32;
            let (chunk, at) = match segment.place {
                Place::Acked { chunk, at, .. }
                    if segment.sequence < left_out && at + len <= (limits.durable)(chunk) =>
                {
                    (chunk, at)
                }
                _ => {
                    if file_offset + segment.len() > limits.size_bytes {
                        left_out = left_out.min(segment.first_write);
                    }
                    continue;
                }
            };
            let extent = Extent { file_offset, chunk, chunk_offset: at, len };
            if let Some(last) = extents.last_mut().filter(|last| last.continues_with(&extent)) {
                last.len += len;
            } else if extents.len() < extents_max {
                extents.push(extent);
            } else {
                break;
            }
            segment.place = Place::Acked { chunk, at, committing: true };
            oldest = oldest.min(segment.sequence);
            self.acked_bytes -= u64::from(len);
        }
        let journaled = std::mem::take(&mut self.journaled);
        if !journaled.is_empty() {
            oldest = oldest.min(journaled.since);
        }
        let extents = journaled.under(extents);
        if !extents.is_empty() {
            self.commit = Some(Commit { extents: extents.clone(), oldest, journaled, is_discarded: false });
            self.recording = None;
            self.record_sent_time();
        }
        extents
    }

    /// The bytes of the commit in flight, by file offset. `None` if it includes journaled bytes that are no longer in
    /// memory.
    pub fn commit_bytes(&self) -> Option<Vec<(u64, Bytes)>> {
        let committing = self.segments.iter().filter(|(_, segment)| segment.is_committing());
        let pieces: Vec<_> = committing.map(|(at, segment)| (*at, segment.data.slice(0, segment.data.len()))).collect();
        let expected: u64 = self.commit.as_ref()?.extents.iter().map(|extent| u64::from(extent.len)).sum();
        (pieces.iter().map(|(_, bytes)| bytes.len() as u64).sum::<u64>() == expected).then_some(pieces)
    }

    /// Whether everything written up to the mark is committed, or is part of the commit in flight.
    pub fn is_taken(&self, mark: Mark) -> bool {
        self.segments.values().all(|segment| segment.sequence > mark.0 || segment.is_committing())
            && !self.journaled.are_older_than(mark)
    }

    /// The oldest write in `[start, end)` that no commit has taken.
    pub(super) fn first_write_in(&self, start: u64, end: u64) -> Option<u64> {
        let before_end = self.segments.range(..end).rev();
        let overlapping = before_end.take_while(|(at, segment)| **at + segment.len() > start);
        overlapping.filter(|(_, segment)| !segment.is_committing()).map(|(_, segment)| segment.first_write).min()
    }

    /// Handles a successful commit. Returns the number of bytes freed and the extents that were committed.
    pub fn handle_committed(&mut self) -> (u64, Vec<Extent>) {
        let Some(commit) = self.commit.take() else { return (0, Vec::new()) };
        self.sent_times = Vec::new();
        let before = self.bytes;
        self.segments.retain(|_, segment| {
            let done = segment.is_committing();
            if done {
                self.bytes -= segment.len();
            }
            !done
        });
        (before - self.bytes, commit.extents)
    }

    /// The commit was refused: its bytes wait again. If they were overwritten meanwhile, a caller that waits for them
    /// waits for the new bytes.
    pub fn handle_refused(&mut self) {
        if let Some(commit) = self.commit.take().filter(|commit| !commit.is_discarded) {
            // The next commit includes the journaled data, even where newer writes cover it.
            for extent in commit.extents.iter().filter(|extent| !commit.journaled.are_in(extent.chunk)) {
                self.inherit(extent.file_offset, extent.file_end(), commit.oldest);
            }
            // The client writes no journal record while a commit is in flight.
            self.journaled = commit.journaled;
        }
        for segment in self.segments.values_mut() {
            let len = segment.len();
            if let Place::Acked { committing: committing @ true, .. } = &mut segment.place {
                *committing = false;
                self.acked_bytes += len;
            }
        }
    }

    /// Writes to `[start, end)` during a refused commit replace its bytes, and count as old as those.
    fn inherit(&mut self, start: u64, end: u64, oldest: u64) {
        let first = self.segments.range(..=start).next_back().map_or(start, |(&first, _)| first);
        for (&at, segment) in self.segments.range_mut(first..end) {
            let is_newer = !segment.is_committing() && segment.sequence > oldest;
            if at + segment.len() <= start || !is_newer {
                continue;
            }
            (segment.sequence, segment.heirs) = (oldest, segment.heirs.max(1));
            segment.first_write = segment.first_write.min(oldest);
            if segment.place == Place::Dirty {
                self.due.insert(at, at + segment.len());
            }
        }
    }
}
