//! Compares the content of two files by their extents. A chunk's bytes never change, so equal extents mean equal data.

use std::collections::BTreeSet;
use std::ops::Range;

use dfs_client::{Dfs, Result};
use dfs_proto::msg::history::present;
use dfs_proto::{Attr, Caller, Extent, FileKind};

/// Returns the ranges of `after` that must be written over `before`, once that has been cut or extended to the new
/// size. It reads no data, so a range can have equal bytes if it was rewritten or compacted. Both should be regular
/// files in snapshots.
pub async fn changed_ranges(dfs: &Dfs, before: &Attr, after: &Attr) -> Result<Vec<Range<u64>>> {
    if is_same_version(before, after) {
        return Ok(Vec::new());
    }
    let (old, new) = (dfs.admin().file_info(before.inode).await?, dfs.admin().file_info(after.inode).await?);
    Ok(differing(&old.extents, &new.extents, after.size_bytes))
}

/// Whether two inodes other than directories are known to have the same content.
pub(crate) async fn is_same_content(dfs: &Dfs, caller: &Caller, a: &Attr, b: &Attr) -> Result<bool> {
    Ok(match a.kind {
        _ if (a.kind, a.size_bytes, a.rdev) != (b.kind, b.size_bytes, b.rdev) => false,
        _ if is_same_version(a, b) => true,
        // A restored file has its old mtime, so the time saves most of the requests.
        FileKind::File => a.mtime == b.mtime && changed_ranges(dfs, a, b).await?.is_empty(),
        FileKind::Symlink => dfs.readlink(caller, a.inode).await? == dfs.readlink(caller, b.inode).await?,
        _ => true,
    })
}

fn is_same_version(a: &Attr, b: &Attr) -> bool {
    present(a.inode) == present(b.inode) && a.version == b.version
}

fn differing(old: &[Extent], new: &[Extent], size_bytes: u64) -> Vec<Range<u64>> {
    let edges = old.iter().chain(new).flat_map(|extent| [extent.file_offset, extent.file_end()]);
    let edges: BTreeSet<u64> = edges.map(|edge| edge.min(size_bytes)).collect();
    let source = |extents: &[Extent], at: u64| {
        let extent = extents.get(extents.partition_point(|extent| extent.file_end() <= at))?;
        Some((extent.chunk, u64::from(extent.chunk_offset) + at.checked_sub(extent.file_offset)?))
    };
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for (start, end) in edges.iter().zip(edges.iter().skip(1)).filter(|(at, _)| source(old, **at) != source(new, **at))
    {
        match ranges.last_mut().filter(|last| last.end == *start) {
            Some(last) => last.end = *end,
            None => ranges.push(*start..*end),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use dfs_proto::ChunkId;

    use super::*;

    #[test]
    fn overwrites_and_holes_differ_but_split_extents_and_a_cut_end_do_not() {
        let at = |offset: u32, len, chunk| Extent {
            file_offset: offset.into(),
            chunk: ChunkId(chunk),
            chunk_offset: offset,
            len,
        };
        let new = [at(0, 10, 1), at(10, 5, 2), at(15, 5, 3), at(20, 10, 1), at(40, 10, 1)];
        assert_eq!(differing(&[at(0, 100, 1)], &new, 50), [10..20, 30..40]);
        assert_eq!(differing(&new, &[at(0, 100, 1)], 200), [10..20, 30..40, 50..100]);
    }
}
