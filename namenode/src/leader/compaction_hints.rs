//! What has happened since the compaction worker last looked: chunks that changed, and files that were read.

use std::collections::BTreeSet;

use dfs_proto::{ChunkId, InodeId};
use parking_lot::Mutex;

/// The most changed chunks that are kept between two runs of the worker. A scan finds any others.
const CHUNKS_MAX: usize = 64 << 10;
/// The most reads that are kept. Clients report the others again when they next read.
const READS_MAX: usize = 1024;

#[derive(Default)]
pub struct CompactionHints(Mutex<Hinted>);

#[derive(Default)]
pub struct Hinted {
    pub chunks: BTreeSet<ChunkId>,
    /// Some changed chunks are not in `chunks`.
    pub incomplete: bool,
    /// Files and offsets at which a sequential reader found many short extents.
    pub reads: BTreeSet<(InodeId, u64)>,
}

impl CompactionHints {
    pub fn chunk_changed(&self, chunk: ChunkId) {
        let mut hinted = self.0.lock();
        if hinted.chunks.len() < CHUNKS_MAX {
            hinted.chunks.insert(chunk);
        } else {
            hinted.incomplete = true;
        }
    }

    pub fn changes_lost(&self) {
        self.0.lock().incomplete = true;
    }

    pub fn read_sequentially(&self, inode: InodeId, offset: u64) {
        let mut hinted = self.0.lock();
        if hinted.reads.len() < READS_MAX && inode.snapshot().is_none() {
            hinted.reads.insert((inode, offset));
        }
    }

    pub fn take(&self) -> Hinted {
        std::mem::take(&mut *self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_are_bounded_and_an_overflow_is_reported_once() {
        let hints = CompactionHints::default();
        for number in 0..=CHUNKS_MAX as u64 {
            hints.chunk_changed(ChunkId(number));
            hints.read_sequentially(InodeId(number), 0);
        }
        let Hinted { chunks, incomplete, reads } = hints.take();
        assert_eq!((chunks.len(), incomplete, reads.len()), (CHUNKS_MAX, true, READS_MAX));
        assert!(!hints.take().incomplete);
    }
}
