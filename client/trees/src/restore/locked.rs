//! Keeps a restore from stopping half way at a locked file.

use std::collections::HashSet;

use dfs_client::files::reserved::S3_HISTORY;
use dfs_client::{Dfs, Error, Result};
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{Caller, ErrorKind, FileKind};

use super::Restore;
use crate::diff::{DiffKind, Difference};
use crate::walk::shown;

/// The present entries whose differences a lock or a hold forbids.
pub(crate) async fn obstacles(dfs: &Dfs, caller: &Caller, differences: &[Difference]) -> Result<Vec<TreeEntry>> {
    let mut changed = Vec::new();
    for Difference { kind, before, .. } in differences {
        changed.extend(before.as_ref().filter(|it| *kind != DiffKind::Changed || it.attr.kind == FileKind::File));
    }
    let inodes: Vec<_> = changed.iter().map(|entry| present(entry.attr.inode)).collect();
    let mut locked: HashSet<_> = dfs.file_protections(caller, &inodes).await?.into_keys().collect();
    for Difference { kind, before, .. } in differences {
        if let (DiffKind::Renamed, Some(TreeEntry { attr, .. })) = (kind, before)
            && attr.kind == FileKind::Directory
            && dfs.knows_groups()
            && dfs.has_locked_junction(caller, present(attr.inode)).await?
        {
            locked.insert(present(attr.inode));
        }
    }
    Ok(changed.into_iter().filter(|entry| locked.contains(&present(entry.attr.inode))).cloned().collect())
}

impl Restore {
    /// Leaves the locked versions of buckets as they are, and fails for any other obstacle.
    pub(super) async fn spare_locked(&mut self) -> Result<()> {
        let mut spared = HashSet::new();
        for TreeEntry { path, attr, .. } in obstacles(&self.dfs, &self.caller, &self.differences).await? {
            if !path.split(|byte| *byte == b'/').any(|name| name == S3_HISTORY) {
                let what = if attr.kind == FileKind::File { "a locked file" } else { "the path of locked files" };
                let error = Error::new(ErrorKind::NotPermitted, format!("the restore would change {what}"))
                    .with_hint("`dfs retain list PATH` shows the locks; lift them, or restore other paths");
                return Err(if path.is_empty() { error } else { error.context(shown(&path)) });
            }
            spared.insert(path);
        }
        self.differences.retain(|it| !it.before.iter().chain(&it.after).any(|entry| spared.contains(&entry.path)));
        Ok(())
    }
}
