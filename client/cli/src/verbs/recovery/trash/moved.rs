//! Restores the entries that stayed in the trash of group 0 when their tree moved. No rename crosses groups, so they
//! return as copies.

use std::collections::HashSet;

use dfs_client::files::reserved::S3_HISTORY;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};
use dfs_trees::migration::copies;

use super::contents::{Contents, Kept};
use crate::error::{Failure, Result};
use crate::path::DfsPath;
use crate::remote::Remote;

/// Returns the copy. An existing directory is taken for it, because an earlier restore may have made that.
pub async fn copy_back(
    remote: &Remote,
    kept: &Kept,
    (parent, name): (InodeId, &Name),
    path: &DfsPath,
) -> Result<InodeId> {
    let refusal = |text: &str| Failure::of(ErrorKind::CrossQuota, text).at(path);
    if kept.is_link {
        return Err(refusal("this hard link was removed before its tree moved to another metadata group")
            .hint("link it again with `dfs ln`; `dfs trash list` shows the file if it was removed too"));
    }
    if path.names().iter().any(|name| name.as_bytes() == S3_HISTORY) {
        return Err(refusal("old S3 versions that were removed before their bucket moved cannot return to it")
            .hint("restore their content to a directory of metadata group 0 with `--to PATH`"));
    }
    match remote.lookup(parent, name).await? {
        Some(there) if [there.kind, kept.attr.kind] == [FileKind::Directory; 2] => return Ok(there.inode),
        Some(_) => {
            let failure = Failure::of(ErrorKind::Exists, "already exists").at(path);
            return Err(failure.hint("restore it to another path with `--to PATH`"));
        }
        None => {}
    }
    let copied = Box::pin(copies::copy_removed(&remote.dfs, &remote.caller, kept.attr.inode, (parent, name))).await;
    if !copied.map_err(|error| Failure::from(error).at(path))?.inexact.is_empty() {
        return Err(refusal("restored as a copy that lacks a group or attributes which only root can set")
            .hint("the original stays in the trash"));
    }
    let copy = remote.lookup(parent, name).await?;
    copy.map(|attr| attr.inode).ok_or_else(|| Failure::of(ErrorKind::NotFound, "the copy was removed").at(path))
}

/// Deletes the originals of copies from the trash. In `copied`, each directory precedes its entries. A directory stays
/// while the trash has other entries from it, because it gives them their paths.
pub async fn delete_originals(remote: &Remote, contents: &Contents, copied: &[&Kept]) -> Result {
    let mut deleted = HashSet::new();
    for kept in copied.iter().rev() {
        if contents.from(kept.attr.inode).all(|entry| deleted.contains(&entry.attr.inode)) {
            remote.remove(kept.bin, &kept.listed, kept.attr.kind).await?;
            if let Some(record) = &kept.name_record {
                remote.remove(kept.bin, record, FileKind::Symlink).await?;
            }
            deleted.insert(kept.attr.inode);
        }
    }
    Ok(())
}
