//! Gives a dynamic volume to a pod's `fsGroup`.

use dfs_client::proto::attr::mode_bits::{SET_GID, SET_UID};
use dfs_client::proto::msg::meta::DirEntry;
use dfs_client::{Attr, Caller, Dfs, FileKind, SetAttr};
use futures::{StreamExt, TryStreamExt, stream};

use crate::capability::Access;
use crate::notes;
use crate::pages::{PARALLEL, Pages};
use crate::status::{Result, of_cluster, unless_missing};
use crate::volume::{VolumeId, directory};

const GROUP_READ: u16 = 0o040;

/// Limits the listing requests for one pod's start in a shared volume, which can be large and have many pods.
const SHARED_PAGES_MAX: usize = 1000;

pub async fn apply(dfs: &Dfs, id: &VolumeId, top: &Attr, access: &Access) -> Result {
    let Some(gid) = access.group.filter(|_| !id.is_static()) else { return Ok(()) };
    let outer = directory(dfs, &id.outer_path()?).await?.inode;
    let is_inherited = notes::read(dfs, outer, notes::INHERITED_GROUP).await?.is_some();
    let has_it = top.gid == gid && (gid != 0 || top.mode & SET_GID != 0);
    // A shared volume keeps its group, because pods on other machines may rely on it.
    if !has_it && (top.gid == 0 || is_inherited || access.is_single_node) {
        change_tree(dfs, top, gid).await?;
        tracing::info!(volume = id.as_str(), gid, "changed the group of a volume");
    } else if has_it {
        // An init container has probably written these. Other users can change their own files, and programs such as
        // PostgreSQL refuse a directory that the group may write.
        let is_from_root = |attr: &Attr| attr.uid == 0 && attr.gid == gid && attr.mode & GROUP_READ != 0;
        let pages_max = if access.is_single_node { usize::MAX } else { SHARED_PAGES_MAX };
        if !change_entries(dfs, top, gid, pages_max, &is_from_root).await? {
            tracing::warn!(
                volume = id.as_str(),
                gid,
                "the shared volume is too large to give all of root's files to its group"
            );
        }
    }
    if is_inherited {
        notes::remove(dfs, outer, notes::INHERITED_GROUP).await?;
    }
    Ok(())
}

/// The top directory has no group meanwhile, so that any later `fsGroup` repeats an interrupted change.
async fn change_tree(dfs: &Dfs, top: &Attr, gid: u32) -> Result {
    let unowned = SetAttr { gid: Some(0), mode: Some(top.mode & !SET_GID), ..SetAttr::default() };
    let top = dfs.setattr(&Caller::ROOT, top.inode, unowned, None).await.map_err(of_cluster)?;
    change_entries(dfs, &top, gid, usize::MAX, &|_| true).await?;
    change(dfs, &top, gid).await
}

type Filter<'a> = &'a (dyn Fn(&Attr) -> bool + Sync);

/// Returns whether `pages_max` listings have covered the tree.
async fn change_entries(dfs: &Dfs, top: &Attr, gid: u32, pages_max: usize, is_chosen: Filter<'_>) -> Result<bool> {
    let mut pages = Pages::of(top.inode);
    for _ in 0..pages_max {
        let Some((_, entries)) = pages.next(dfs).await? else { return Ok(true) };
        entries.iter().filter(|entry| entry.kind == FileKind::Directory).for_each(|entry| pages.add(entry.inode));
        let one =
            |entry: DirEntry| async move { unless_missing(change_entry(dfs, entry, gid, is_chosen).await).map(drop) };
        stream::iter(entries).map(Ok).try_for_each_concurrent(PARALLEL, one).await?;
    }
    Ok(false)
}

async fn change_entry(dfs: &Dfs, entry: DirEntry, gid: u32, is_chosen: Filter<'_>) -> Result {
    let attr = match entry.attr {
        Some(attr) => attr,
        None => dfs.getattr(&Caller::ROOT, entry.inode).await.map_err(of_cluster)?,
    };
    if is_chosen(&attr) { change(dfs, &attr, gid).await } else { Ok(()) }
}

async fn change(dfs: &Dfs, attr: &Attr, gid: u32) -> Result {
    let mode = match attr.kind {
        FileKind::Symlink => None,
        FileKind::Directory => Some(attr.mode | SET_GID | 0o770),
        _ => Some((attr.mode & !(SET_UID | SET_GID)) | 0o660),
    };
    if attr.gid != gid || mode.is_some_and(|mode| mode != attr.mode) {
        let set = SetAttr { gid: Some(gid), mode, ..SetAttr::default() };
        dfs.setattr(&Caller::ROOT, attr.inode, set, None).await.map_err(of_cluster)?;
    }
    Ok(())
}
