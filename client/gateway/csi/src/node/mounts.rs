//! System calls on mount points. Each can wait for a mount whose cluster is unreachable, so it runs on another thread.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dfs_fuse::mountinfo::{self, Mounted};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount, unmount};
use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use crate::status::{Result, missing};

/// Longer than the default deadline of a mount, whose error says more.
const DEADLINE: Duration = Duration::from_secs(45);

/// A path from a request, as the mount table would show it. This does not touch a mount on it.
pub fn mount_point(path: &str, field: &str) -> Result<PathBuf> {
    let given = Path::new(path);
    match given.parent().zip(given.file_name()).filter(|_| given.is_absolute()) {
        Some((parent, name)) => Ok(parent.canonicalize().unwrap_or_else(|_| parent.to_owned()).join(name)),
        None if path.is_empty() => Err(missing(field)),
        None => Err(Status::invalid_argument(format!("the {field} {path:?} is not the absolute path of a directory"))),
    }
}

pub fn at(path: &Path) -> Result<Option<Mounted>> {
    mountinfo::mounted_at(path).map_err(|error| Status::internal(format!("cannot read the mount table: {error}")))
}

pub fn has_flag(mounted: &Mounted, flag: &str) -> bool {
    mounted.options.split(',').any(|option| option == flag)
}

/// The inode number of a mount's root, or `None` if the mount's processes have ended.
pub async fn root_inode(path: &Path) -> Result<Option<u64>> {
    blocking("examine", path, |path| {
        // The kernel may have cached the attributes of a dead mount, but not its free space.
        match rustix::fs::statvfs(path).map_err(io::Error::from).and_then(|_| fs::metadata(path)) {
            Ok(root) => Ok(Some(root.ino())),
            Err(error) if error.kind() == ErrorKind::NotConnected => Ok(None),
            Err(error) => Err(error),
        }
    })
    .await
}

/// Whether the mount's processes have ended. A running mount answers without the cluster. The call holds `turn` until
/// the mount has answered.
pub async fn is_dead(path: &Path, turn: OwnedMutexGuard<()>) -> Result<bool> {
    blocking("examine", path, move |path| {
        let answer = rustix::fs::getxattr(path, dfs_fuse::LOSSES_ATTRIBUTE, &mut [0; 1][..]);
        drop(turn);
        Ok(matches!(answer, Err(Errno::NOTCONN | Errno::CONNABORTED)))
    })
    .await
}

pub async fn bind(staged: Mounted, target: &Path) -> Result {
    blocking("mount on", target, move |target| bind_new(&staged.mountpoint, target)).await
}

/// A remount does not propagate to the kubelet's mount namespace, but a bind of a read-only mount does.
pub async fn bind_read_only(staged: Mounted, temporary: PathBuf, target: &Path) -> Result {
    let mut flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    flags.set(MountFlags::NOEXEC, has_flag(&staged, "noexec"));
    blocking("mount on", target, move |target| {
        // A killed plugin may have left one.
        let _ = unmount(&temporary, UnmountFlags::DETACH);
        bind_new(&staged.mountpoint, &temporary)?;
        let bound =
            mount_remount(&temporary, flags, "").map_err(io::Error::from).and_then(|()| bind_new(&temporary, target));
        unmount(&temporary, UnmountFlags::DETACH)?;
        bound.and(fs::remove_dir(&temporary))
    })
    .await
}

fn bind_new(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    Ok(mount_bind(source, target)?)
}

pub async fn detach(path: &Path) -> Result {
    blocking("unmount", path, |path| Ok(unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?)).await
}

pub async fn remove_dir(path: &Path) -> Result {
    blocking("remove", path, |path| match fs::remove_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    })
    .await
}

async fn blocking<T: Send + 'static>(
    action: &str,
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let owned = path.to_owned();
    let cause = match tokio::time::timeout(DEADLINE, tokio::task::spawn_blocking(move || work(&owned))).await {
        Ok(Ok(Ok(done))) => return Ok(done),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(panic)) => panic.to_string(),
        Err(_) => "the mount is not responding".to_owned(),
    };
    Err(Status::unavailable(format!("cannot {action} {path:?}: {cause}")))
}
