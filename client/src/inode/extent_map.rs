//! A cache of a file's extents, with the ranges for which it is complete.

use dfs_meta::state::extents::ExtentSet;
use dfs_proto::Extent;
use dfs_proto::msg::meta::FileMap;
use dfs_proto::ranges::RangeSet;

/// The most extents that are cached for one file, about 3 MiB. A map that grows larger is cleared.
const EXTENTS_MAX: usize = 64 << 10;

#[derive(Default, Debug)]
pub(crate) struct ExtentMap {
    /// The file version that the map describes. It has no meaning while `known` is empty.
    version: u64,
    extents: ExtentSet,
    /// The ranges for which `extents` is complete. A gap between extents within these ranges is a hole.
    known: RangeSet,
}

impl ExtentMap {
    pub fn clear(&mut self) {
        self.extents.clear();
        self.known.clear();
    }

    /// The extents in `[start, end)`, clipped to that range, if all are known.
    pub fn get(&self, start: u64, end: u64) -> Option<Vec<Extent>> {
        if !self.known.covers(start, end) {
            return None;
        }
        Some(self.extents.within(start, end).collect())
    }

    /// Returns at most `limit` extents from `start` on, clipped to `[start, end)`, and the offset up to which that list
    /// is complete. The offset is `start` if nothing is known there.
    pub fn front(&self, start: u64, end: u64, limit: usize) -> (Vec<Extent>, u64) {
        let end = self.known_to(start).min(end);
        let mut found = self.extents.within(start, end);
        let front: Vec<Extent> = found.by_ref().take(limit).collect();
        let complete_to = found.next().map_or(end, |next| next.file_offset);
        (front, complete_to.max(start))
    }

    /// The end of the known range that contains `start`, or `start` if there is none.
    pub fn known_to(&self, start: u64) -> u64 {
        self.known.containing(start).map_or(start, |(_, end)| end)
    }

    /// Caches the leader's answer for `[start, end)`.
    pub fn learn(&mut self, start: u64, end: u64, map: &FileMap) {
        if map.version != self.version || self.extents.len() + map.extents.len() > EXTENTS_MAX {
            self.clear();
            self.version = map.version;
        }
        let end = end.min(map.complete_to);
        for extent in &map.extents {
            if let Some(extent) = extent.clip(start, end) {
                self.extents.put(extent);
            }
        }
        self.known.insert(start, end);
    }

    /// Applies this client's own commit, which took the file from version `from` to version `to`.
    pub fn overwrite(&mut self, from: u64, to: u64, extents: &[Extent]) {
        if self.known.is_empty() || self.version != from {
            self.clear();
        }
        self.version = to;
        if self.extents.len() + extents.len() > EXTENTS_MAX {
            self.clear();
        }
        for extent in extents {
            self.extents.put(*extent);
            self.known.insert(extent.file_offset, extent.file_end());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::ChunkId;
    use proptest::prelude::*;

    fn extent(file_offset: u64, chunk: u64, chunk_offset: u32, len: u32) -> Extent {
        Extent { file_offset, chunk: ChunkId(chunk), chunk_offset, len }
    }

    #[test]
    fn what_is_not_known_is_not_taken_for_a_hole() {
        let mut map = ExtentMap::default();
        assert_eq!(map.get(0, 10), None);
        let answer = FileMap {
            version: 3,
            size_bytes: 100,
            extents: vec![extent(10, 1, 0, 20)],
            chunks: Vec::new(),
            complete_to: 40,
        };
        map.learn(0, 100, &answer);
        assert_eq!(map.get(0, 40), Some(vec![extent(10, 1, 0, 20)]));
        assert_eq!(map.get(0, 41), None);
        map.learn(50, 60, &FileMap { version: 4, complete_to: 60, extents: Vec::new(), ..answer });
        assert_eq!(map.get(0, 10), None, "the map of older content is gone");
    }

    #[test]
    fn the_front_of_a_map_says_how_far_it_goes() {
        let mut map = ExtentMap::default();
        assert_eq!(map.front(5, 90, 9), (vec![], 5));
        let extents = vec![extent(10, 1, 0, 20), extent(40, 1, 50, 10), extent(60, 2, 0, 10)];
        map.learn(0, 80, &FileMap { version: 3, size_bytes: 100, extents, chunks: Vec::new(), complete_to: 80 });
        assert_eq!(map.front(15, 99, 1), (vec![extent(15, 1, 5, 15)], 40));
        assert_eq!(map.front(15, 99, 2), (vec![extent(15, 1, 5, 15), extent(40, 1, 50, 10)], 60));
        assert_eq!(map.front(30, 45, 9), (vec![extent(40, 1, 50, 5)], 45));
        assert_eq!(map.front(70, 99, 9), (vec![], 80));
        assert_eq!(map.front(85, 99, 9), (vec![], 85));
    }

    #[test]
    fn a_commit_on_top_of_another_version_forgets_the_rest() {
        let mut map = ExtentMap::default();
        map.overwrite(1, 2, &[extent(0, 1, 0, 10)]);
        map.overwrite(2, 3, &[extent(10, 1, 10, 10)]);
        assert_eq!(map.get(0, 20), Some(vec![extent(0, 1, 0, 20)]));
        map.overwrite(7, 8, &[extent(5, 2, 0, 1)]);
        assert_eq!(map.get(0, 5), None);
        assert_eq!(map.get(5, 6), Some(vec![extent(5, 2, 0, 1)]));
    }

    proptest! {
        #[test]
        fn the_latest_extent_wins_for_every_byte(writes in prop::collection::vec((0u64..200, 1u32..50), 1..40)) {
            let mut map = ExtentMap::default();
            let mut model = vec![None; 256];
            for (number, (offset, len)) in writes.into_iter().enumerate() {
                let chunk = number as u64;
                map.overwrite(number as u64, number as u64 + 1, &[extent(offset, chunk, 7, len)]);
                for i in 0..u64::from(len) {
                    model[(offset + i) as usize] = Some((chunk, 7 + i as u32));
                }
                let mut found = vec![None; 256];
                for (start, end) in map.known.iter() {
                    for extent in map.get(start, end).unwrap() {
                        for i in 0..u64::from(extent.len) {
                            let byte = &mut found[(extent.file_offset + i) as usize];
                            prop_assert!(byte.is_none());
                            *byte = Some((extent.chunk.0, extent.chunk_offset + i as u32));
                        }
                    }
                }
                prop_assert_eq!(&found, &model);
            }
        }
    }
}
