//! The dfs mounts of this machine: which cluster and directory each one shows.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use dfs_client::ClusterConfig;
use dfs_fuse::mountinfo::Mounted;

use super::kernel::{Table, unless_stuck};
use crate::error::{Failure, Result};

/// What a mount shows. The mount process publishes it as the attribute `dfs_fuse::origin::NAME`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    pub cluster: String,
    pub cluster_file: PathBuf,
    pub subdir: PathBuf,
}

impl Origin {
    /// The three fields, separated by NUL.
    pub fn encode(&self) -> Vec<u8> {
        [self.cluster.as_bytes(), self.cluster_file.as_os_str().as_bytes(), self.subdir.as_os_str().as_bytes()].join(&0)
    }

    fn decode(bytes: &[u8]) -> Option<Origin> {
        let mut fields = bytes.split(|byte| *byte == 0).map(OsStr::from_bytes);
        let cluster = fields.next()?.to_str()?.to_owned();
        Some(Origin { cluster, cluster_file: fields.next()?.into(), subdir: fields.next()?.into() })
    }

    pub(super) fn of(mount: &Mounted) -> Result<Origin> {
        let mountpoint = mount.mountpoint.clone();
        let read = move || {
            let mut value = vec![0; 3 * dfs_proto::limits::PATH_MAX];
            let len = rustix::fs::getxattr(&mountpoint, dfs_fuse::origin::NAME, &mut value[..]).ok()?;
            Origin::decode(&value[..len])
        };
        unless_stuck(read).flatten().ok_or_else(|| {
            Failure::usage(format!("cannot find the cluster of the mount on {}", mount.mountpoint.display()))
                .cause("the mount does not answer, belongs to another user, or was made by an older version")
                .hint("give the path in the cluster, starting with `/`")
        })
    }

    /// A mount of `dfs up` has its own key. Commands use the cluster file that lists the mount, if they can read it.
    pub(super) fn file_for_commands(&self) -> PathBuf {
        let lists_mounts = |file: &PathBuf| {
            ClusterConfig::load(file).is_ok_and(|it| it.cluster.to_string() == self.cluster && !it.mounts.is_empty())
        };
        let mut nearby = self.cluster_file.ancestors().skip(1).take(2).map(|dir| dir.join("cluster.toml"));
        nearby.find(lists_mounts).unwrap_or_else(|| self.cluster_file.clone())
    }
}

/// The cluster file of the mount that holds the working directory.
pub fn cluster_file_here() -> Option<PathBuf> {
    let table = Table::read();
    let mount = table.covering(&std::env::current_dir().ok()?)?;
    Some(Origin::of(mount).ok()?.file_for_commands())
}

/// Whether an absolute local path without symbolic links is in a dfs mount.
pub fn is_mounted(path: &Path) -> bool {
    Table::read().covering(path).is_some()
}

/// Tells from the device number of a local file whether it is a file of a cluster.
pub struct Devices {
    cluster: String,
    /// A mount is asked for its cluster only when the command meets one of its files.
    mounts: HashMap<u64, (Mounted, OnceLock<bool>)>,
}

impl Devices {
    pub fn read(cluster: String) -> Devices {
        let with_device = |mount: &Mounted| {
            let (major, minor) = mount.device.split_once(':')?;
            Some((rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?), (mount.clone(), OnceLock::new())))
        };
        let table = Table::read();
        let mut mounts: Vec<_> = table.dfs_mounts().collect();
        // The last one of each device is kept, and it should not be a bind mount of a subdirectory.
        mounts.sort_by_key(|mount| mount.root.parent().is_none());
        Devices { cluster, mounts: mounts.into_iter().filter_map(with_device).collect() }
    }

    pub fn mountpoint(&self, device: u64) -> Option<&Path> {
        self.mounts.get(&device).map(|(mount, _)| mount.mountpoint.as_path())
    }

    pub fn is_dfs(&self, device: u64) -> bool {
        self.mounts.contains_key(&device)
    }

    /// Whether the device shows the command's cluster. A mount that does not name its cluster may do so.
    pub fn is_own_cluster(&self, device: u64) -> bool {
        self.mounts.get(&device).is_some_and(|(mount, is_own)| {
            *is_own.get_or_init(|| Origin::of(mount).ok().is_none_or(|origin| origin.cluster == self.cluster))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_survives_its_encoding() {
        let origin = Origin { cluster: "1f".into(), cluster_file: "/a,b/c.toml".into(), subdir: "/x y".into() };
        assert_eq!(Origin::decode(&origin.encode()), Some(origin));
        assert_eq!(Origin::decode(b"1f"), None);
    }
}
