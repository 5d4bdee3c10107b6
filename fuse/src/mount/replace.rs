//! Puts a new mount in the place of a dead one. If the dead one were removed first, programs could meanwhile write to the
//! local directory, where the new mount would hide their files.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use super::point::detach;

/// Calls `mount` with a directory, and leaves the mount that it makes there on `path`.
pub fn replace_dead<T>(path: &Path, mount: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    tracing::info!(mountpoint = %path.display(), "replacing a stale mount");
    let Ok(staging) = Staging::create() else {
        // `fusermount3` cannot move a mount, and refuses to mount on a dead one.
        detach(path)?;
        return mount(path);
    };
    let mounted = mount(&staging.point())?;
    let copy = staging.copy_mount()?;
    detach(&staging.point())?;
    let attach = |flags| move_mount(&copy, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | flags);
    // Linux before 6.5 does not know this flag.
    let is_attached = attach(MoveMountFlags::MOVE_MOUNT_BENEATH).is_ok();
    detach(path)?;
    if !is_attached {
        attach(MoveMountFlags::empty())?;
    }
    Ok(mounted)
}

/// A directory that hides a temporary mount point from other users.
struct Staging(PathBuf);

impl Staging {
    /// Fails if this process may not move mounts.
    fn create() -> io::Result<Staging> {
        let name = format!("dfs-mount-{:016x}", rand::random::<u64>());
        let create = |dir: PathBuf| DirBuilder::new().mode(0o700).create(&dir).map(|()| Staging(dir));
        let staging = create(Path::new("/run").join(&name)).or_else(|_| create(std::env::temp_dir().join(&name)))?;
        fs::create_dir(staging.point())?;
        staging.copy_mount()?;
        Ok(staging)
    }

    fn point(&self) -> PathBuf {
        self.0.join("point")
    }

    fn copy_mount(&self) -> io::Result<OwnedFd> {
        Ok(open_tree(CWD, self.point(), OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Not recursive, because the cluster may still be mounted there.
        _ = fs::remove_dir(self.point());
        _ = fs::remove_dir(&self.0);
    }
}
