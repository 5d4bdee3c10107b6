//! Recognises the copy of a move after the restore of only one metadata group.

use dfs_client::files::reserved::MOVE_IN_PROGRESS;
use dfs_client::{Dfs, Result};
use dfs_proto::InodeId;

use super::ROOT;
use super::stage::{Stage, number};
use crate::mirror::Record;
use crate::mirror::migrated::{Copier, Suspects};

/// The original tree, if a move created the junction. `first_path` is the path that the junction's group has recorded.
pub fn original_of(first_path: &[u8]) -> Option<InodeId> {
    number(first_path.strip_prefix(b"/")?.strip_prefix(MOVE_IN_PROGRESS.as_bytes())?.strip_suffix(b"/copy")?, 16)
}

/// Whether the copy has the snapshots of a move that group 0 has completed. A move removes them before its stage.
pub async fn is_unfinished(dfs: &Dfs, top: InodeId, copy: InodeId) -> Result<bool> {
    // The last check rules out a move that has ended since the first.
    Ok(has_snapshots(dfs, top, copy).await?
        && Stage::find(dfs, top).await?.is_none()
        && has_snapshots(dfs, top, copy).await?)
}

async fn has_snapshots(dfs: &Dfs, top: InodeId, copy: InodeId) -> Result<bool> {
    let snapshots = dfs.list_snapshots(&ROOT, Some(copy)).await?;
    let copier = Copier::new(dfs, top, copy, Suspects::default());
    Ok(snapshots.into_iter().filter_map(Record::parse).any(|record| copier.owns(&record)))
}

/// Removes those snapshots, and leaves the files as they are.
pub async fn accept(dfs: &Dfs, top: InodeId, copy: InodeId) -> Result<()> {
    let copier = Copier::new(dfs, top, copy, Suspects::default());
    Box::pin(copier.clean_up()).await
}
