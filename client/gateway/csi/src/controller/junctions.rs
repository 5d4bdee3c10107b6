//! Volumes whose outer directory is a junction to another metadata group.

use dfs_client::proto::limits::READDIR_PAGE_MAX;
use dfs_client::proto::msg::groups::GroupId;
use dfs_client::{Caller, ErrorKind, InodeId, RemoveOptions};
use tonic::Status;

use super::Controller;
use crate::notes;
use crate::status::{Result, of_cluster, unless_missing};
use crate::volume::{HOME, directory};

impl Controller {
    /// The value of the parameter `metadataGroup` that creates this outer directory.
    pub(super) fn group_parameter(&self, outer: InodeId) -> GroupId {
        if self.dfs.is_junction(outer) { GroupId::of_inode(outer) } else { GroupId::FIRST }
    }

    pub(super) async fn make_outer(&self, path: &str, group: GroupId) -> Result<InodeId> {
        let (dfs, root) = (&self.dfs, &Caller::ROOT);
        if !group.is_first() && unless_missing(directory(dfs, path).await)?.is_none() {
            if unless_missing(dfs.group_handle(group).await.map_err(of_cluster))?.is_none() {
                return Err(Status::invalid_argument(format!("the cluster has no metadata group {group}")));
            }
            dfs.mkdir_all(root, HOME, 0o700).await.map_err(of_cluster)?;
            let (home, name) = dfs.parent_and_name(root, path).await.map_err(of_cluster)?;
            dfs.admin().add_junction(root, home, &name, group, 0o700, 0).await.map_err(of_cluster)?;
        }
        let outer = dfs.mkdir_all(root, path, 0o700).await.map_err(of_cluster)?.inode;
        if !group.is_first() && notes::read(dfs, outer, notes::DELETED).await?.is_some()
            || self.group_parameter(outer) != group
        {
            return Err(Status::already_exists("a deleted volume of this name still has snapshots"));
        }
        Ok(outer)
    }

    /// Deletes the volume's files. Its snapshots are found by the junction's path, so the junction stays for them.
    pub(super) async fn empty_junction(&self, path: &str, outer: InodeId) -> Result {
        notes::write(&self.dfs, outer, notes::DELETED, "1".to_owned()).await?;
        let page = self.dfs.read_dir(&Caller::ROOT, outer, 0, READDIR_PAGE_MAX, false).await.map_err(of_cluster)?;
        for entry in page.entries {
            let options = RemoveOptions { skip_trash: true, wait: true };
            self.dfs.remove_tree_with(&Caller::ROOT, outer, &entry.name, options).await.map_err(of_cluster)?;
        }
        self.release_junction(path.as_bytes(), outer).await
    }

    /// Removes the junction of a deleted volume that has no snapshot left.
    pub(super) async fn release_junction(&self, path: &[u8], outer: InodeId) -> Result {
        let (dfs, root) = (&self.dfs, &Caller::ROOT);
        if !dfs.is_junction(outer)
            || notes::read(dfs, outer, notes::DELETED).await?.is_none()
            || !dfs.list_snapshots(root, Some(outer)).await.map_err(of_cluster)?.is_empty()
        {
            return Ok(());
        }
        let (home, name) = dfs.parent_and_name(root, path).await.map_err(of_cluster)?;
        match dfs.admin().remove_junction(root, home, &name).await {
            Err(error) if error.kind != ErrorKind::NotFound => Err(of_cluster(error)),
            _ => Ok(()),
        }
    }
}
