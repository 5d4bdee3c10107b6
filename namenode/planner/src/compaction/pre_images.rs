//! Finds the extents that only snapshots have in a set of chunks. No table leads from a chunk to its pre-images, but
//! `Kept` has their total length, so a search knows when it has found them all.

use std::collections::BTreeSet;

use dfs_meta::state::rows::{self, ExtentPreImage};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::{ChunkId, Extent, InodeId};

/// Visits the pre-images that refer to one of the chunks until `visit` returns false. Returns whether it visited all.
///
/// It begins with the pre-images of the files that still use the chunks, which is enough after overwrites. Otherwise it
/// scans the pre-images of all extents.
pub(super) fn visit(
    view: &dyn View,
    chunks: &BTreeSet<ChunkId>,
    visit: &mut dyn FnMut(ExtentPreImage, Extent) -> bool,
) -> Result<bool, Fault> {
    let (mut bytes_left, mut files) = (0_u64, BTreeSet::<InodeId>::new());
    for chunk in chunks {
        let Some(kept) = rows::kept_of(view, *chunk)? else { continue };
        bytes_left += kept.bytes;
        rows::chunk_files(view, *chunk, &mut |inode, _| {
            files.insert(inode);
            true
        })?;
    }
    let mut goes_on = true;
    for file in files.iter().copied().map(Some).chain([None]) {
        if bytes_left == 0 || !goes_on {
            break;
        }
        rows::extent_pre_images(view, file, &mut |pre_image, extent| {
            if let Some(extent) = extent.filter(|extent| chunks.contains(&extent.chunk))
                && (file.is_some() || !files.contains(&pre_image.inode))
            {
                bytes_left = bytes_left.saturating_sub(extent.len.into());
                goes_on = visit(pre_image, extent);
            }
            goes_on && bytes_left > 0
        })?;
    }
    Ok(goes_on)
}
