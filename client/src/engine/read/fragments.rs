//! Reads the many short extents of a fragmented file together.

use std::sync::Arc;

use dfs_proto::Extent;
use dfs_proto::limits::READ_RANGES_MAX;
use dfs_proto::msg::meta::ChunkLocation;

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
                let mut of_chunk = reads.iter().filter(|read| read.chunk() == extent.chunk);
                match of_chunk.find_map(|read| read.get(extent.chunk_offset, extent.len)) {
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

    /// One read for each capability. Leaves out the extents of chunks whose location is unknown or whose tail is lost.
    pub(super) fn plan_fragments(&self, extents: &[Extent]) -> Vec<ChunkRead> {
        let mut reads: Vec<(ChunkLocation, Vec<(u32, u32)>)> = Vec::new();
        for extent in extents.iter().filter(|extent| is_short(extent)) {
            let &Extent { chunk, chunk_offset: offset, len, .. } = extent;
            match reads.iter_mut().find(|(location, _)| location.chunk == chunk && location.covers(offset, len)) {
                Some((_, ranges)) => ranges.push((offset, len)),
                None => reads.extend(self.reads.location_of(extent).map(|location| (location, vec![(offset, len)]))),
            }
        }
        reads.retain(|(at, _)| {
            !self.reads.reader.stripes.is_degraded(at.chunk) && self.reads.end_of(at.chunk).is_none()
        });
        reads.sort_by_key(|(location, _)| location.chunk);
        reads.into_iter().map(|(location, ranges)| ChunkRead::new(location, ranges)).collect()
    }
}

fn is_short(extent: &Extent) -> bool {
    u64::from(extent.len) < BLOCK
}
