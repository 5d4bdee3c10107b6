//! The disks of each datanode, which backups record so that a restore can print them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dfs_cli::cluster_status;
use dfs_cli::error::Result;
use dfs_client::Dfs;
use dfs_proto::{ClusterId, NodeId};

use crate::durable;

/// The arguments that `dfs join` needs for each datanode. A datanode whose disks are unknown has no entry.
pub type DiskList = BTreeMap<NodeId, Vec<PathBuf>>;

pub async fn ask(dfs: &Dfs) -> Result<DiskList> {
    let mut list = DiskList::new();
    // The leader knows the volumes only of the datanodes that it has heard.
    for node in cluster_status::ask_leader(dfs).await?.datanodes.iter().filter(|node| !node.volumes.is_empty()) {
        let working = node.volumes.iter().filter(|volume| volume.failed.is_none());
        list.insert(node.node, working.filter_map(|volume| disk_of(Path::new(&volume.path))).collect());
    }
    Ok(list)
}

/// `None` for the volume in the node's own directory.
fn disk_of(volume: &Path) -> Option<PathBuf> {
    if volume.is_relative() || volume.ends_with("data/volume1") {
        return None;
    }
    Some(volume.parent().filter(|_| volume.ends_with("dfs")).unwrap_or(volume).to_owned())
}

/// The file is hidden, because scripts take every listed name in the directory for a backup.
fn file(dir: &Path, cluster: ClusterId) -> PathBuf {
    dir.join(format!(".disks-{cluster}.json"))
}

/// The list in a directory of metadata backups.
pub fn load(dir: &Path, cluster: ClusterId) -> Result<DiskList> {
    Ok(durable::load(&file(dir, cluster))?.unwrap_or_default())
}

/// Updates the list in a directory of metadata backups. A cluster without data disks needs none.
pub async fn save(dfs: &Dfs, dir: &Path, cluster: ClusterId) -> Result {
    // A damaged list is replaced.
    let earlier = load(dir, cluster).unwrap_or_default();
    let mut list = earlier.clone();
    list.extend(ask(dfs).await?);
    if earlier.values().chain(list.values()).all(Vec::is_empty) {
        return Ok(());
    }
    durable::save(&file(dir, cluster), &list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_named_as_join_expects_it() {
        assert_eq!(disk_of(Path::new("/mnt/a/dfs")), Some("/mnt/a".into()));
        assert_eq!(disk_of(Path::new("/mnt/my-dfs")), Some("/mnt/my-dfs".into()));
        assert_eq!(disk_of(Path::new("/var/lib/dfs/dn1/data/volume1")), None);
    }
}
