//! Tells the leader where a sequential reader meets many short extents, so that it defragments that region of the file.

use std::collections::HashMap;
use std::sync::Arc;

use dfs_proto::InodeId;
use dfs_proto::limits::DEFRAGMENT_REGION_BYTES;
use dfs_proto::msg::meta::LocateLen;

use crate::engine::client::Client;
use crate::inode::readahead::BLOCK;
use crate::inode::state::FileState;

/// A block with more extents than this is fragmented.
const EXTENTS_MAX: usize = 4;

/// The client reports a region after this many fragmented blocks. Random reads can cause a single prefetch by chance.
const REPORT_AT: u64 = 3;

/// Regions that are tracked. When there are more, all are forgotten.
const REGIONS_MAX: usize = 1024;

/// The fragmented blocks that were prefetched, by file and region.
#[derive(Default)]
pub(super) struct Fragmented(HashMap<(InodeId, u64), u64>);

impl Fragmented {
    /// Counts a fragmented block. Returns true once for each pass through a region.
    fn count(&mut self, inode: InodeId, offset: u64) -> bool {
        if self.0.len() >= REGIONS_MAX {
            self.0.clear();
        }
        let blocks = self.0.entry((inode, offset / DEFRAGMENT_REGION_BYTES)).or_default();
        *blocks += 1;
        *blocks % (DEFRAGMENT_REGION_BYTES / BLOCK) == REPORT_AT
    }
}

impl Client {
    /// The block at `offset` is being prefetched, and has this many extents.
    pub(super) fn note_prefetched(self: &Arc<Self>, file: &Arc<FileState>, offset: u64, extents: usize) {
        if extents <= EXTENTS_MAX || !self.reads.fragmented.lock().count(file.inode, offset) {
            return;
        }
        let (client, file) = (self.clone(), file.clone());
        tokio::spawn(async move {
            // The region may already have been defragmented: then the answer replaces the cached extents. No read depends
            // on it, so a failure is ignored.
            if let Ok(map) = client.locate(&file, offset, LocateLen::Sequential).await {
                client.learn(&file, offset, u64::MAX, map);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pass_reports_each_region_once() {
        let mut fragmented = Fragmented::default();
        for _ in 0..2 {
            let reported: Vec<u64> = (0..128).filter(|block| fragmented.count(InodeId(5), block * BLOCK)).collect();
            assert_eq!(reported, [2, 66]);
        }
        assert!((0..2 * REGIONS_MAX as u64).all(|inode| !fragmented.count(InodeId(inode + 6), 0)));
        assert!(fragmented.0.len() <= REGIONS_MAX);
    }
}
