//! The dfs mounts of this machine: which cluster and directory each one shows.

use std::collections::HashMap;
use std::path::Path;
use std::sync::OnceLock;

pub use dfs_client::discovery::Origin;
use dfs_fuse::mountinfo::Mounted;

use super::kernel::Table;
use crate::error::{Failure, Result};

pub(super) fn origin_of(mount: &Mounted) -> Result<Origin> {
    Origin::at(&mount.mountpoint).ok_or_else(|| {
        Failure::usage(format!("cannot find the cluster of the mount on {}", mount.mountpoint.display()))
            .cause("the mount does not answer, belongs to another user, or was made by an older version")
            .hint("give the path in the cluster, starting with `/`")
    })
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
            *is_own.get_or_init(|| Origin::at(&mount.mountpoint).is_none_or(|origin| origin.cluster == self.cluster))
        })
    }
}

/// The type of a dfs mount in the mount table.
pub const FUSE_TYPE: &str = "fuse.dfs";
