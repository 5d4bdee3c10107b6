//! Puts a new mount in the place of a dead one. If the dead one were removed first, programs could meanwhile write to the
//! local directory, where the new mount would hide their files.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use super::point::detach;
use super::staging::Staging;

/// Calls `mount` with a directory, and leaves the mount that it makes there on `path`.
pub fn replace_dead<T>(path: &Path, mount: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    tracing::info!(mountpoint = %path.display(), "replacing a stale mount");
    let Some(staging) = Staging::create().ok().filter(|staging| copy_mount(staging).is_ok()) else {
        // `fusermount3` cannot move a mount, and refuses to mount on a dead one.
        detach(path)?;
        return mount(path);
    };
    let mounted = mount(&staging.point())?;
    let copy = copy_mount(&staging)?;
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

/// Fails if this process may not move mounts.
fn copy_mount(staging: &Staging) -> io::Result<OwnedFd> {
    Ok(open_tree(CWD, staging.point(), OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?)
}

/// Whether the kernel can put a mount beneath another one. `None` if this process may not move mounts.
pub fn can_mount_beneath() -> Option<bool> {
    // The kernel checks the flags before it refuses the empty paths.
    match move_mount(CWD, "", CWD, "", MoveMountFlags::MOVE_MOUNT_BENEATH) {
        Err(Errno::NOENT) => Some(true),
        Err(Errno::INVAL | Errno::NOSYS) => Some(false),
        _ => None,
    }
}
