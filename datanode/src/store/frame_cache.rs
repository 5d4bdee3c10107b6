//! Caches the frame indexes of sealed replicas, so that a read needs one disk read: that of its frames.

use std::collections::HashMap;

use bytes::Bytes;
use dfs_proto::ChunkId;
use dfs_proto::msg::data::SHORT_READ_MAX;
use parking_lot::Mutex;

use super::chunk_file::{ChunkFile, Stamp};
use super::format::ENTRY_LEN;

/// The indexes of about 16 GiB of large files.
const SHORT_READS: Limits = Limits { bytes_max: 64 << 20, sweep_reads: 8192 };

/// The indexes of about 30 full chunks. A stream leaves a chunk after 64 reads and does not come back.
const LONG_READS: Limits = Limits { bytes_max: 8 << 20, sweep_reads: 256 };

/// The memory that a cached index takes in addition to its entries.
const OVERHEAD_BYTES: usize = 128;

struct Limits {
    bytes_max: usize,
    /// An index is evicted only when it was not used during so many reads. Loading one costs as much as several reads,
    /// so random reads of more data than the cache covers must not keep replacing its content.
    sweep_reads: u32,
}

/// Long reads have a part of their own, so that streams cannot displace the indexes that short reads need.
pub struct FrameCache {
    short: Mutex<State>,
    long: Mutex<State>,
}

impl Default for FrameCache {
    fn default() -> FrameCache {
        FrameCache { short: Mutex::new(State::new(SHORT_READS)), long: Mutex::new(State::new(LONG_READS)) }
    }
}

struct State {
    limits: Limits,
    indexes: HashMap<ChunkId, Index>,
    bytes: usize,
    /// Since the last sweep.
    reads: u32,
}

struct Index {
    /// A replica that replaces this one can have other frames.
    stamp: Stamp,
    entries: Bytes,
    is_used: bool,
}

impl FrameCache {
    /// The encoded index entries of a sealed replica, for a read of `read_len` bytes. `None` if they do not fit or
    /// cannot be read.
    pub fn get_or_load(
        &self,
        chunk: ChunkId,
        file: &ChunkFile,
        stamp: Stamp,
        frames: u32,
        read_len: u32,
    ) -> Option<Bytes> {
        let len = frames as usize * ENTRY_LEN;
        let part = if read_len <= SHORT_READ_MAX { &self.short } else { &self.long };
        let mut state = part.lock();
        let cached = state.get(chunk, stamp, len);
        if cached.is_some() || !state.make_room(len) {
            return cached;
        }
        drop(state);
        let entries = file.entries(0, frames).ok()?;
        part.lock().insert(chunk, Index { stamp, entries: entries.clone(), is_used: true });
        Some(entries)
    }
}

impl State {
    fn new(limits: Limits) -> State {
        State { limits, indexes: HashMap::new(), bytes: 0, reads: 0 }
    }

    fn get(&mut self, chunk: ChunkId, stamp: Stamp, len: usize) -> Option<Bytes> {
        self.reads = self.reads.saturating_add(1);
        let index = self.indexes.get_mut(&chunk).filter(|index| (index.stamp, index.entries.len()) == (stamp, len))?;
        index.is_used = true;
        Some(index.entries.clone())
    }

    /// Returns whether an index of this length fits.
    fn make_room(&mut self, len: usize) -> bool {
        let Limits { bytes_max, sweep_reads } = self.limits;
        let fits = |bytes| bytes + OVERHEAD_BYTES + len <= bytes_max;
        if !fits(self.bytes) && self.reads >= sweep_reads {
            self.indexes.retain(|_, index| std::mem::take(&mut index.is_used));
            (self.bytes, self.reads) = (self.indexes.values().map(Index::bytes).sum(), 0);
        }
        fits(self.bytes)
    }

    fn insert(&mut self, chunk: ChunkId, index: Index) {
        if self.make_room(index.entries.len()) {
            self.bytes += index.bytes();
            self.bytes -= self.indexes.insert(chunk, index).map_or(0, |old| old.bytes());
        }
    }
}

impl Index {
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.entries.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_keeps_the_indexes_that_are_in_use_and_replaces_the_others() {
        let (mut state, entries, stamp) = (State::new(SHORT_READS), Bytes::from(vec![0; 1 << 20]), Stamp::default());
        let mut loads = |chunks: std::ops::Range<u64>| {
            let reads = chunks.map(ChunkId).cycle().take(3 * SHORT_READS.sweep_reads as usize);
            let is_loaded = |chunk: &ChunkId| {
                let is_loaded = state.get(*chunk, stamp, entries.len()).is_none() && state.make_room(entries.len());
                if is_loaded {
                    state.insert(*chunk, Index { stamp, entries: entries.clone(), is_used: true });
                }
                is_loaded
            };
            reads.filter(is_loaded).count()
        };
        assert_eq!([loads(0..200), loads(500..510)], [63, 10]);
    }
}
