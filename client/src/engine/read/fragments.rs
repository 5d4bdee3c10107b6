//! Reads the many short extents of a fragmented file together.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_proto::limits::READ_RANGES_MAX;
use dfs_proto::{ChunkId, Extent};

use crate::chunk::reader::ChunkRead;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::inode::readahead::BLOCK;
use crate::inode::state::FileState;

/// Fewer short extents than this get a request each.
const FRAGMENTS_MIN: usize = 3;

impl Client {
    /// Copies short extents into `buffer`, which starts at the file offset `start`. Returns the extents that are still to
    /// be read, in order.
    pub(super) async fn read_fragments(
        self: &Arc<Self>,
        file: &FileState,
        extents: &[Extent],
        start: u64,
        buffer: &mut [u8],
        deadline: Deadline,
    ) -> Vec<Extent> {
        if extents.iter().filter(|extent| is_short(extent)).count() < FRAGMENTS_MIN {
            return extents.to_vec();
        }
        let (mut left, mut read_bytes) = (Vec::new(), 0);
        for window in extents.chunks(READ_RANGES_MAX) {
            let mut reads = self.plan_fragments(window);
            // After a timeout, the caller's next attempt reports it.
            let _ = deadline.bound("reading from the datanodes", self.reads.reader.fetch_ranges(&mut reads)).await;
            for extent in window {
                let read = reads.iter().find(|read| read.chunk() == extent.chunk);
                match read.and_then(|read| read.get(extent.chunk_offset, extent.len)) {
                    Some(bytes) => {
                        buffer[(extent.file_offset - start) as usize..][..bytes.len()].copy_from_slice(bytes);
                        read_bytes += bytes.len();
                    }
                    None => left.push(*extent),
                }
            }
        }
        self.count_read(file.inode, read_bytes);
        left
    }

    /// Leaves out the extents of chunks whose location is unknown or whose tail is lost.
    fn plan_fragments(&self, extents: &[Extent]) -> Vec<ChunkRead> {
        let mut by_chunk: BTreeMap<ChunkId, Vec<(u32, u32)>> = BTreeMap::new();
        for extent in extents.iter().filter(|extent| is_short(extent)) {
            by_chunk.entry(extent.chunk).or_default().push((extent.chunk_offset, extent.len));
        }
        by_chunk.retain(|chunk, _| !self.reads.reader.stripes.is_degraded(*chunk));
        let whole = by_chunk.into_iter().filter(|(chunk, _)| self.reads.end_of(*chunk).is_none());
        whole.filter_map(|(chunk, ranges)| Some(ChunkRead::new(self.reads.location(chunk)?, ranges))).collect()
    }
}

fn is_short(extent: &Extent) -> bool {
    u64::from(extent.len) < BLOCK
}
