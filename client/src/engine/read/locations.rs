//! The cache of chunk locations and of the capabilities to read them.

use std::collections::{BTreeMap, HashMap};

use dfs_proto::msg::meta::ChunkLocation;
use dfs_proto::{Access, Capability, ChunkId, Extent, NodeId};

/// Entries of one map. A full map is cleared. About 20 MiB.
pub(super) const LOCATIONS_MAX: usize = 64 << 10;

/// Ranges from different answers can overlap, so a lookup tries this many.
const OVERLAPS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Locations {
    /// The leader's latest answer about each chunk. Its replicas count for all ranges.
    chunks: HashMap<ChunkId, ChunkLocation>,
    /// The capabilities of a restricted key, by the start of their range.
    ranges: BTreeMap<(ChunkId, u32), Capability>,
}

impl Locations {
    pub fn remember(&mut self, location: ChunkLocation) {
        if self.chunks.len().max(self.ranges.len()) >= LOCATIONS_MAX {
            *self = Locations::default();
        }
        if let Some(capability @ Capability { access: Access::Range { offset, .. }, .. }) = &location.capability {
            self.ranges.insert((location.chunk, *offset), capability.clone());
        }
        self.chunks.insert(location.chunk, location);
    }

    pub fn keep_replicas(&mut self, chunk: ChunkId, nodes: &[NodeId]) {
        if let Some(location) = self.chunks.get_mut(&chunk) {
            location.replicas.retain(|replica| nodes.contains(&replica.node));
        }
    }

    /// A location whose capability covers the extent, and possibly no more of its chunk.
    pub fn of(&self, extent: &Extent) -> Option<ChunkLocation> {
        let &Extent { chunk, chunk_offset: offset, len, .. } = extent;
        let mut location = self.chunks.get(&chunk)?.clone();
        if !location.covers(offset, len) {
            let near = self.ranges.range((chunk, 0)..=(chunk, offset)).rev().take(OVERLAPS_MAX).map(|(_, it)| it);
            let covering = near.filter(|capability| capability.access.allows(Access::Range { offset, len }));
            location.capability = Some(covering.max_by_key(|capability| capability.expires)?.clone());
        }
        Some(location)
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::ReplicaAt;
    use dfs_proto::{Epoch, Timestamp};

    use super::*;

    fn location(node: u64, offset: u32, len: u32) -> ChunkLocation {
        let (chunk, access, expires) = (ChunkId(1), Access::Range { offset, len }, Timestamp::default());
        let capability = Some(Capability { chunk, access, holder: NodeId(9), expires, key: 0, mac: [0; 32] });
        let replicas = vec![ReplicaAt { node: NodeId(node), addr: ([127, 0, 0, 1], 1).into() }];
        ChunkLocation { chunk, epoch: Epoch::FIRST, len: 1000, replicas, capability }
    }

    #[test]
    fn an_answer_about_one_range_updates_the_replicas_of_all_and_hides_no_longer_range() {
        let mut locations = Locations::default();
        locations.remember(location(1, 0, 100));
        locations.remember(location(2, 10, 10));
        let at = |chunk_offset| locations.of(&Extent { file_offset: 0, chunk: ChunkId(1), chunk_offset, len: 10 });
        assert_eq!(at(50), Some(location(2, 0, 100)));
        assert_eq!(at(95), None);
    }
}
