//! Gives a dynamic volume to a pod's `fsGroup`, as the kubelet does with `fsGroupChangePolicy: OnRootMismatch`.

use dfs_client::proto::msg::meta::DirEntry;
use dfs_client::{Attr, Caller, Dfs, FileKind, SetAttr};
use futures::{StreamExt, TryStreamExt, stream};

use crate::capability::Access;
use crate::notes;
use crate::pages::{PARALLEL, Pages};
use crate::status::{Result, of_cluster, unless_missing};
use crate::volume::{VolumeId, directory};

const SET_UID: u16 = 0o4000;
const SET_GID: u16 = 0o2000;

pub async fn apply(dfs: &Dfs, id: &VolumeId, top: &Attr, access: &Access) -> Result {
    let Some(gid) = access.group.filter(|_| !id.is_static()) else { return Ok(()) };
    let outer = directory(dfs, &id.outer_path()?).await?.inode;
    let is_inherited = notes::read(dfs, outer, notes::INHERITED_GROUP).await?.is_some();
    let has_it = top.gid == gid && (gid != 0 || top.mode & SET_GID != 0);
    // A shared volume keeps its group, because pods on other machines may rely on it.
    if !has_it && (top.gid == 0 || is_inherited || access.is_single_node) {
        change_tree(dfs, top, gid).await?;
        tracing::info!(volume = id.as_str(), gid, "changed the group of a volume");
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
    let mut pages = Pages::of(top.inode);
    while let Some((_, entries)) = pages.next(dfs).await? {
        entries.iter().filter(|entry| entry.kind == FileKind::Directory).for_each(|entry| pages.add(entry.inode));
        let one = |entry: DirEntry| async move { unless_missing(change_entry(dfs, entry, gid).await).map(drop) };
        stream::iter(entries).map(Ok).try_for_each_concurrent(PARALLEL, one).await?;
    }
    change(dfs, &top, gid).await
}

async fn change_entry(dfs: &Dfs, entry: DirEntry, gid: u32) -> Result {
    let attr = match entry.attr {
        Some(attr) => attr,
        None => dfs.getattr(&Caller::ROOT, entry.inode).await.map_err(of_cluster)?,
    };
    change(dfs, &attr, gid).await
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
