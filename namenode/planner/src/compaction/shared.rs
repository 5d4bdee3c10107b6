//! Counts the bytes of a chunk once, however many clones and snapshots use them. `ChunkRow::live_bytes` counts them for
//! each extent and each pre-image. After an overwrite, the pre-image has the whole old extent, and the file has its remains.

use dfs_meta::machine::compactable::{Purpose, SMALL_BYTES};
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::ChunkId;

use super::source::Source;

/// A chunk with more files is assumed to be a pack of small files.
const FILES_MAX: usize = 1024;
/// The extents that are read for one chunk, including those in other chunks. As many pre-images are read.
const EXTENTS_MAX: usize = 16 << 10;

/// The bytes of a chunk that files and snapshots use, if they are few enough for `purpose` although its row says more.
/// Adds the rows that it reads to `read`.
///
/// The result is an upper bound. Only the pre-images of the chunk's present files are read, and all others count in full.
pub(super) fn few_live_bytes(
    view: &dyn View,
    chunk: ChunkId,
    row: &ChunkRow,
    purpose: Purpose,
    read: &mut usize,
) -> Result<Option<u64>, Fault> {
    if !row.is_sealed() || row.len < SMALL_BYTES || row.live_bytes == 0 || purpose.selects(row) {
        return Ok(None);
    }
    let mut files = Vec::new();
    rows::chunk_files(view, chunk, &mut |inode, bytes| {
        files.push((inode, bytes));
        files.len() <= FILES_MAX
    })?;
    *read += files.len();
    if files.len() > FILES_MAX || files.iter().any(|(_, bytes)| !purpose.is_worthwhile(*bytes, row.len)) {
        return Ok(None);
    }
    let (mut ranges, mut extents) = (Vec::new(), 0);
    for &(inode, mut bytes_left) in &files {
        let Some(file) = rows::inode(view, inode)? else { return Ok(None) };
        rows::extents_back(view, file.span(inode), 0, &mut |extent| {
            if extent.chunk == chunk {
                bytes_left = bytes_left.saturating_sub(extent.len.into());
                ranges.push((extent.chunk_offset, extent.chunk_end()));
            }
            (extents, *read) = (extents + 1, *read + 1);
            bytes_left > 0 && extents < EXTENTS_MAX
        })?;
        if bytes_left > 0 {
            return Ok(None);
        }
    }
    let (mut unseen_bytes, mut pre_images) = (rows::kept_of(view, chunk)?.map_or(0, |kept| kept.bytes), 0);
    for (inode, _) in files {
        if unseen_bytes == 0 || pre_images >= EXTENTS_MAX {
            break;
        }
        rows::extent_pre_images(view, Some(inode), &mut |_, extent| {
            if let Some(extent) = extent.filter(|extent| extent.chunk == chunk) {
                unseen_bytes = unseen_bytes.saturating_sub(extent.len.into());
                ranges.push((extent.chunk_offset, extent.chunk_end()));
            }
            pre_images += 1;
            unseen_bytes > 0 && pre_images < EXTENTS_MAX
        })?;
    }
    *read += pre_images;
    ranges.sort_unstable();
    let (mut live_bytes, mut reached) = (unseen_bytes, 0);
    for (start, end) in ranges {
        live_bytes += u64::from(end.saturating_sub(start.max(reached)));
        reached = reached.max(end);
    }
    Ok(Some(live_bytes).filter(|live_bytes| purpose.is_worthwhile(*live_bytes, row.len)))
}

/// As [`super::source`], with shared bytes counted once if that makes the chunk a candidate for `purpose`.
pub(super) fn source(view: &dyn View, chunk: ChunkId, purpose: Purpose) -> Result<Option<Source>, Fault> {
    let Some(mut source) = super::source(view, chunk)? else { return Ok(None) };
    source.row.live_bytes = few_live_bytes(view, chunk, &source.row, purpose, &mut 0)?.unwrap_or(source.row.live_bytes);
    Ok(Some(source))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use dfs_meta::machine::compactable::Purpose;
    use dfs_meta::state::rows;
    use dfs_proto::msg::meta::Op;
    use dfs_proto::{InodeId, SetAttr};

    use crate::compaction::Backlog;
    use crate::compaction::testing::{all_well, carry_out};
    use crate::testing::Rig;

    const MIB: u64 = 1 << 20;

    #[test]
    fn bytes_that_clones_share_count_once() {
        for (purpose, clones, size_bytes, is_compacted) in [
            (Purpose::Reclaim, 3, 3 * MIB, true),
            (Purpose::Reclaim, 3, 5 * MIB, true),
            (Purpose::Reclaim, 9, 3 * MIB, true),
            (Purpose::Reclaim, 3, 10 * MIB, false),
            (Purpose::ReclaimUrgently, 0, 17 * MIB, true),
            (Purpose::ReclaimUrgently, 0, 18 * MIB, false),
            (Purpose::ReclaimUrgently, 3, 17 * MIB, true),
            (Purpose::ReclaimUrgently, 3, 18 * MIB, false),
        ] {
            let (mut rig, len) = (Rig::new(), 20 * MIB);
            let source = rig.write_new(InodeId::ROOT, "original", len as u32);
            let mut files = vec![source];
            for number in 0..clones {
                let inode = rig.create(InodeId::ROOT, &format!("clone{number}")).inode;
                let (source_grant, grant) = (rig.grant(source), rig.grant(inode));
                rig.op(Op::CloneRange { source, source_grant, source_offset: 0, inode, grant, offset: 0, len })
                    .unwrap();
                files.push(inode);
            }
            for file in &files {
                rig.set_attr(*file, SetAttr { size_bytes: Some(size_bytes), ..SetAttr::default() }).unwrap();
            }
            let (mut backlog, busy) = (Backlog::new(purpose), BTreeSet::new());
            backlog.find_shared(&rig.state, Duration::ZERO).unwrap();
            let plan = backlog.plan(&rig.state, &all_well(&busy), Duration::ZERO).unwrap();
            assert_eq!(plan.is_some(), is_compacted);
            let Some(plan) = plan else { continue };
            carry_out(&mut rig, plan);
            let mut lens = Vec::new();
            rows::chunks(&rig.state, &mut |_, row| lens.push(u64::from(row.len))).unwrap();
            assert_eq!(lens, [size_bytes]);
        }
    }
}
