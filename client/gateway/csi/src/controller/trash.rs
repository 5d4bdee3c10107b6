//! Deletes a volume's entries from the trash. An entry stays under its volume's quota directory while it is in the
//! trash.

use std::collections::HashMap;

use dfs_client::proto::msg::meta::DirEntry;
use dfs_client::proto::trash::{DIRECTORY, Removed};
use dfs_client::{Caller, Dfs, FileKind, InodeId};
use futures::{StreamExt, TryStreamExt, stream};

use crate::pages::{PARALLEL, Pages};
use crate::status::{Result, of_cluster, unless_missing};
use crate::volume::name;

/// Limits the cache that records whether an entry's former directory is in the volume. Entries of one directory are
/// mostly adjacent.
const KNOWN_MAX: usize = 1 << 16;

pub async fn purge(dfs: &Dfs, outer: InodeId) -> Result {
    let dfs = &dfs.group_handle_at(outer).await.map_err(of_cluster)?;
    let trash = dfs.lookup(&Caller::ROOT, InodeId::ROOT, &name(DIRECTORY)?).await.map_err(of_cluster);
    let Some(trash) = unless_missing(trash)?.filter(|trash| trash.kind == FileKind::Directory) else { return Ok(()) };
    let (mut pages, mut known, mut directories) = (Pages::of(trash.inode), HashMap::new(), Vec::new());
    while let Some((bin, entries)) = pages.next(dfs).await? {
        let mut files = Vec::new();
        for entry in entries {
            let is_directory = entry.kind == FileKind::Directory;
            if bin == trash.inode && is_directory {
                pages.add(entry.inode);
            } else if came_from(dfs, outer, &entry, &mut known).await? {
                let list = if is_directory { &mut directories } else { &mut files };
                list.push((bin, entry));
            }
        }
        delete(dfs, files).await?;
    }
    // Last, because only its former directory ties the record of a link or a long name to the volume.
    delete(dfs, directories).await
}

async fn came_from(dfs: &Dfs, outer: InodeId, entry: &DirEntry, known: &mut HashMap<InodeId, bool>) -> Result<bool> {
    let Some(Removed { parent, .. }) = Removed::parse(&entry.name) else { return Ok(false) };
    if let Some(is_inside) = known.get(&parent) {
        return Ok(*is_inside);
    }
    let Some(is_inside) = lies_in(dfs, outer, parent).await? else {
        return Ok(lies_in(dfs, outer, entry.inode).await? == Some(true));
    };
    if known.len() == KNOWN_MAX {
        known.clear();
    }
    known.insert(parent, is_inside);
    Ok(is_inside)
}

/// `None` if the inode has been deleted.
async fn lies_in(dfs: &Dfs, outer: InodeId, inode: InodeId) -> Result<Option<bool>> {
    let effective_policy = unless_missing(dfs.effective_policy(inode).await.map_err(of_cluster))?;
    Ok(effective_policy
        .map(|effective_policy| effective_policy.directories.iter().any(|above| above.directory == outer)))
}

async fn delete(dfs: &Dfs, entries: Vec<(InodeId, DirEntry)>) -> Result {
    let one = |(bin, entry): (InodeId, DirEntry)| async move {
        let deleted = match entry.kind {
            FileKind::Directory => dfs.rmdir(&Caller::ROOT, bin, &entry.name).await,
            _ => dfs.unlink(&Caller::ROOT, bin, &entry.name).await.map(drop),
        };
        unless_missing(deleted.map_err(of_cluster)).map(drop)
    };
    stream::iter(entries).map(Ok).try_for_each_concurrent(PARALLEL, one).await
}
