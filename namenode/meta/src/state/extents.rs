//! Computes the extents of a file after a write or a truncation. It works on plain lists, and reads no rows.

use std::collections::BTreeMap;

use dfs_proto::Extent;

/// Non-overlapping extents of one file. A new extent replaces the parts of older ones that it overlaps.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ExtentSet {
    by_offset: BTreeMap<u64, Extent>,
}

impl ExtentSet {
    /// Inserts an extent, replacing whatever it overlaps.
    pub fn put(&mut self, mut new: Extent) {
        let (start, end) = (new.file_offset, new.file_end());
        // Go backwards from the last extent that starts before the new one's end, for as long as they overlap it.
        while let Some((&offset, &old)) = self.by_offset.range(..end).next_back() {
            if old.file_end() <= start {
                break;
            }
            self.by_offset.remove(&offset);
            if let Some(after) = old.clip(end, u64::MAX) {
                self.by_offset.insert(after.file_offset, after);
            }
            if let Some(before) = old.clip(0, start) {
                self.by_offset.insert(before.file_offset, before);
                break;
            }
        }
        // Sequential writes arrive as many short extents that can be merged.
        if let Some((&offset, before)) = self.by_offset.range(..start).next_back()
            && before.continues_with(&new)
            && before.len.checked_add(new.len).is_some()
        {
            new = Extent { len: before.len + new.len, ..*before };
            self.by_offset.remove(&offset);
        }
        self.by_offset.insert(new.file_offset, new);
    }

    /// The extents in `[start, end)`, in order and clipped to that range.
    pub fn within(&self, start: u64, end: u64) -> impl Iterator<Item = Extent> {
        let first = self.by_offset.range(..=start).next_back().map_or(start, |(&first, _)| first);
        self.by_offset.range(first..end.max(first)).filter_map(move |(_, extent)| extent.clip(start, end))
    }

    /// By file offset.
    pub fn iter(&self) -> impl Iterator<Item = &Extent> {
        self.by_offset.values()
    }

    pub fn len(&self) -> usize {
        self.by_offset.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_offset.is_empty()
    }

    pub fn clear(&mut self) {
        self.by_offset.clear();
    }
}

impl FromIterator<Extent> for ExtentSet {
    fn from_iter<I: IntoIterator<Item = Extent>>(extents: I) -> ExtentSet {
        let mut set = ExtentSet::default();
        extents.into_iter().for_each(|extent| set.put(extent));
        set
    }
}

/// The extents that result from writing `new` over `touching`, in order. `touching` must be sorted and without
/// overlaps, and include every extent of the file that overlaps or adjoins `new`. The neighbours are merged with `new`
/// if they are contiguous in the same chunk.
pub(crate) fn replace(touching: &[Extent], new: &Extent) -> Vec<Extent> {
    let before = touching.iter().filter_map(|old| old.clip(0, new.file_offset));
    let behind = touching.iter().filter_map(|old| old.clip(new.file_end(), u64::MAX));
    coalesce(before.chain([*new]).chain(behind))
}

/// Whether two extents map the offsets that they have in common to the same bytes.
pub(crate) fn are_aligned(a: &Extent, b: &Extent) -> bool {
    let origin = |extent: &Extent| (extent.chunk, extent.file_offset.wrapping_sub(extent.chunk_offset.into()));
    origin(a) == origin(b)
}

/// The parts of `extent` that no extent of `others`, which are in order, maps to the same bytes.
pub(crate) fn without(extent: &Extent, others: &[Extent]) -> Vec<Extent> {
    let (mut left, mut at) = (Vec::new(), extent.file_offset);
    let behind = &others[others.partition_point(|other| other.file_end() <= at)..];
    let overlapping = behind.iter().take_while(|other| other.file_offset < extent.file_end());
    for same in overlapping.filter(|other| are_aligned(other, extent)) {
        left.extend(extent.clip(at, same.file_offset));
        at = at.max(same.file_end());
    }
    left.extend(extent.clip(at, u64::MAX));
    left
}

/// What is left of `extents` outside of `[start, end)`.
pub(crate) fn punch(extents: &[Extent], start: u64, end: u64) -> Vec<Extent> {
    extents.iter().flat_map(|extent| [extent.clip(0, start), extent.clip(end, u64::MAX)]).flatten().collect()
}

/// Merges neighbours that are contiguous both in the file and in the chunk.
pub fn coalesce(ordered: impl IntoIterator<Item = Extent>) -> Vec<Extent> {
    let mut joined: Vec<Extent> = Vec::new();
    for extent in ordered {
        match joined.last_mut() {
            Some(last) if last.continues_with(&extent) => last.len += extent.len,
            _ => joined.push(extent),
        }
    }
    joined
}

/// Sum of the lengths.
pub fn mapped_bytes(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| u64::from(extent.len)).sum()
}

/// Checks an extent that follows one which ends at `end`. `committed` is the length of its chunk, if that exists.
pub(crate) fn check_next(extent: &Extent, end: u64, size_bytes: u64, committed: Option<u32>) -> Result<(), String> {
    if !extent.is_sound() {
        return Err(format!("{extent:?} is invalid"));
    }
    if extent.file_offset < end {
        return Err(format!("{extent:?} overlaps the previous extent, which ends at {end}"));
    }
    if extent.file_end() > size_bytes {
        return Err(format!("{extent:?} ends beyond the file size of {size_bytes} bytes"));
    }
    match committed {
        None => Err(format!("{extent:?} refers to a chunk that does not exist")),
        Some(len) if extent.chunk_end() > len => {
            Err(format!("{extent:?} ends beyond the chunk's {len} committed bytes"))
        }
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::ChunkId;
    use proptest::prelude::*;

    use super::*;

    fn check(extents: &[Extent], size_bytes: u64, committed: &dyn Fn(ChunkId) -> Option<u32>) -> Result<(), String> {
        let next = |end, extent: &Extent| {
            check_next(extent, end, size_bytes, committed(extent.chunk)).map(|()| extent.file_end())
        };
        extents.iter().try_fold(0, next).map(drop)
    }

    fn extent(file_offset: u64, chunk: u64, chunk_offset: u32, len: u32) -> Extent {
        Extent { file_offset, chunk: ChunkId(chunk), chunk_offset, len }
    }

    #[test]
    fn a_write_into_the_middle_leaves_both_ends() {
        let old = [extent(0, 1, 100, 30)];
        let new = extent(10, 2, 0, 5);
        assert_eq!(replace(&old, &new), [extent(0, 1, 100, 10), new, extent(15, 1, 115, 15)]);
    }

    #[test]
    fn appends_to_file_and_chunk_together_stay_one_extent() {
        let old = [extent(0, 1, 0, 10), extent(20, 1, 20, 5)];
        assert_eq!(replace(&old, &extent(10, 1, 10, 10)), [extent(0, 1, 0, 25)]);
    }

    #[test]
    fn the_check_finds_each_kind_of_damage() {
        let len = |chunk: ChunkId| (chunk.0 == 1).then_some(50);
        assert_eq!(check(&[extent(0, 1, 0, 10), extent(10, 1, 40, 10)], 20, &len), Ok(()));
        for bad in [
            &[extent(0, 1, 0, 0)][..],
            &[extent(0, 1, 0, 10), extent(9, 1, 20, 5)],
            &[extent(15, 1, 0, 10)],
            &[extent(0, 2, 0, 10)],
            &[extent(0, 1, 45, 10)],
        ] {
            assert!(check(bad, 20, &len).is_err(), "{bad:?}");
        }
    }

    /// Writes to a file that is modelled as a list of extents, with the functions above.
    fn write(file: &mut Vec<Extent>, new: Extent) {
        let touches = |old: &Extent| old.file_end() >= new.file_offset && old.file_offset <= new.file_end();
        let first =
            file.iter().position(touches).unwrap_or(file.iter().filter(|e| e.file_end() < new.file_offset).count());
        let count = file.iter().filter(|old| touches(old)).count();
        let replaced = replace(&file[first..first + count], &new);
        file.splice(first..first + count, replaced);
    }

    proptest! {
        #[test]
        fn extents_agree_with_a_map_of_bytes(
            steps in prop::collection::vec((0u64..200, 1u32..60, 1u64..4, any::<bool>()), 1..60)
        ) {
            let mut file: Vec<Extent> = Vec::new();
            let mut model: Vec<Option<(u64, u32)>> = vec![None; 300];
            let mut filled = [0u32; 4];
            for (offset, len, chunk, is_cut) in steps {
                if is_cut && len % 5 == 0 {
                    file = punch(&file, offset, u64::MAX);
                    model[offset as usize..].fill(None);
                } else if is_cut && len % 5 == 1 {
                    let end = offset + u64::from(len);
                    file = punch(&file, offset, end);
                    model[offset as usize..end as usize].fill(None);
                } else {
                    let at = filled[chunk as usize];
                    filled[chunk as usize] += len;
                    write(&mut file, extent(offset, chunk, at, len));
                    for i in 0..len {
                        model[offset as usize + i as usize] = Some((chunk, at + i));
                    }
                }
                let mut read = vec![None; 300];
                for e in &file {
                    for i in 0..e.len {
                        read[e.file_offset as usize + i as usize] = Some((e.chunk.0, e.chunk_offset + i));
                    }
                }
                prop_assert_eq!(&read, &model);
                prop_assert_eq!(check(&file, 300, &|_| Some(u32::MAX)), Ok(()));
                prop_assert_eq!(&coalesce(file.iter().copied()), &file);
                prop_assert_eq!(mapped_bytes(&file), model.iter().flatten().count() as u64);
            }
        }
    }
}
