//! Splits a [`Status`] into replies that fit a control frame, and joins them again.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::ids::NodeId;
use crate::limits::{STATUS_PAGE_BYTES, STATUS_PAGE_DATANODES, STATUS_WAITS_MAX};
use crate::msg::admin::{CopyStatus, Status};

/// Where a page of a status begins; the default is the first page. It names a key rather than a position, so entries
/// that come or go between two pages do not shift the others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
pub struct StatusCursor {
    list: List,
    key: (u64, u64),
}

/// The lists of a status that grow with the cluster, in the order in which they are sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
enum List {
    #[default]
    Datanodes,
    Copying,
    Moving,
    Removed,
}

impl StatusCursor {
    /// Whether this datanode belongs to the page that begins here or to a later one.
    pub fn includes(self, datanode: NodeId) -> bool {
        self <= StatusCursor { list: List::Datanodes, key: (datanode.0, 0) }
    }
}

/// A page that is being filled.
struct Page {
    from: StatusCursor,
    bytes: usize,
    /// The first entry that did not fit.
    next: Option<StatusCursor>,
}

impl Page {
    /// Leaves in `entries` what belongs to this page, at most `limit`.
    fn keep<T: Serialize>(&mut self, list: List, entries: &mut Vec<T>, limit: usize, key: fn(&T) -> (u64, u64)) {
        entries.sort_by_key(key);
        let mut kept = 0;
        entries.retain(|entry| {
            let at = StatusCursor { list, key: key(entry) };
            if at < self.from || self.next.is_some() {
                return false;
            }
            let bytes = codec::encode(entry).map_or(STATUS_PAGE_BYTES, |encoded| encoded.len());
            // The first entry is always taken, so that every page advances.
            if kept == limit || (self.bytes > 0 && self.bytes + bytes > STATUS_PAGE_BYTES) {
                self.next = Some(at);
                return false;
            }
            self.bytes += bytes;
            kept += 1;
            true
        });
    }
}

impl Status {
    /// Cuts the lists down to the page that begins at `from`, and returns where the next page begins. Of the datanodes
    /// that `from` includes, the first `STATUS_PAGE_DATANODES + 1` are enough.
    pub fn cut_to_page(&mut self, from: StatusCursor) -> Option<StatusCursor> {
        let copy_key: fn(&CopyStatus) -> (u64, u64) = |copy| (copy.chunk.0, copy.target.0);
        let mut page = Page { from, bytes: 0, next: None };
        page.keep(List::Datanodes, &mut self.datanodes, STATUS_PAGE_DATANODES, |node| (node.node.0, 0));
        page.keep(List::Copying, &mut self.repair.copying, usize::MAX, copy_key);
        page.keep(List::Moving, &mut self.balance.moving, usize::MAX, copy_key);
        page.keep(List::Removed, &mut self.removed, usize::MAX, |node| (node.0, 0));
        self.repair.waits.truncate(STATUS_WAITS_MAX);
        page.next
    }

    /// Appends the lists of the next page. All other fields stay those of the first page.
    pub fn join_page(&mut self, page: Status) {
        self.datanodes.extend(page.datanodes);
        self.repair.copying.extend(page.repair.copying);
        self.balance.moving.extend(page.balance.moving);
        self.removed.extend(page.removed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ChunkId;
    use crate::limits::CONTROL_FRAME_MAX;
    use crate::msg::admin::{BalanceStatus, DatanodeStatus, Liveness, RepairStatus};
    use crate::msg::node::VolumeStatus;

    fn status(datanodes: u64, path_len: usize, copies: u64) -> Status {
        let path = "d".repeat(path_len);
        let volume = VolumeStatus { path, total_bytes: 2, free_bytes: 1, chunks: 1, failed: None, draining: false };
        let datanode = |id| DatanodeStatus {
            node: NodeId(id),
            addr: ([127, 0, 0, 1], 1).into(),
            liveness: Liveness::Live,
            silent_ms: 0,
            volumes: vec![volume.clone(); 24],
            replicas: 0,
            digest_agrees: true,
            skew_ms: 0,
            admin_state: Default::default(),
            drain: None,
            scrub: None,
            sync_latency: Default::default(),
            slow: false,
            rack: String::new(),
        };
        let copy = |id: u64| CopyStatus { chunk: ChunkId(id / 3), target: NodeId(id % 3), len: 1, since_ms: 0 };
        Status {
            cluster: None,
            from: NodeId(1),
            leader: Some(NodeId(1)),
            term: 1,
            namenodes: Vec::new(),
            datanodes: (0..datanodes).map(datanode).collect(),
            counts: Default::default(),
            chunks: Default::default(),
            repair: RepairStatus { copying: (0..copies).map(copy).collect(), ..Default::default() },
            compaction: Default::default(),
            balance: BalanceStatus { moving: (0..copies / 20).map(copy).collect(), ..Default::default() },
            trash: None,
            trash_is_short: false,
            snapshots: 0,
            kept_bytes: 0,
            default_replication: 3,
            min_copies: 2,
            removed: (5000..5100).map(NodeId).collect(),
        }
    }

    #[test]
    fn every_page_fits_a_frame_and_the_pages_add_up_to_the_status() {
        for whole in [status(0, 0, 0), status(2000, 20, 0), status(30, 4000, 0), status(3, 20, 40_000)] {
            let mut joined = whole.clone();
            let mut next = joined.cut_to_page(StatusCursor::default());
            assert!(codec::encode(&joined).unwrap().len() < CONTROL_FRAME_MAX);
            while let Some(from) = next {
                let mut page = whole.clone();
                next = page.cut_to_page(from);
                assert!(codec::encode(&page).unwrap().len() < CONTROL_FRAME_MAX);
                joined.join_page(page);
            }
            assert!(codec::encode(&joined).unwrap() == codec::encode(&whole).unwrap());
        }
    }
}
