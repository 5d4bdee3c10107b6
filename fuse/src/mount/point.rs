//! Checks whether a mount point can be used, and releases it at the end.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::ending::Patience;
use super::mountinfo::{Mounted, all, mounted_at};

/// The type of dfs mounts in the mount table.
const FS_TYPE: &str = "fuse.dfs";

/// How long a mounted file system may take to respond to a liveness check.
const PROBE: Duration = Duration::from_secs(5);

/// The pause between two attempts to unmount while programs use the mount.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// The most dead mounts that may be stacked on one directory. Each crash since the last clean-up leaves one.
const DEAD_MOUNTS_MAX: usize = 16;

/// A mount point without a live FUSE file system.
#[derive(Debug)]
pub struct Claimed {
    /// Without symlinks.
    pub path: PathBuf,
    pub has_dead_mount: bool,
}

/// Checks `mountpoint`, and removes all dead dfs mounts but the lowest, which keeps the local directory covered.
pub async fn claim(mountpoint: &Path) -> anyhow::Result<Claimed> {
    let path = resolve(mountpoint)?;
    for _ in 0..DEAD_MOUNTS_MAX {
        match mounted_at(&path).context("cannot read the mount table")? {
            Some(mounted) if mounted.fs_type.starts_with("fuse") => {
                let Mounted { fs_type, source, .. } = &mounted;
                ensure!(
                    is_dead(&path).await,
                    "{} is in use: {source} ({fs_type}) is mounted there. Unmount it first: `umount {}`",
                    path.display(),
                    quoted(&path)
                );
                ensure!(
                    fs_type == FS_TYPE,
                    "{} has a stale mount of {source} ({fs_type}). Remove it first: `umount {}`",
                    path.display(),
                    quoted(&path)
                );
                let is_here = |other: &&Mounted| other.mountpoint == path && other.fs_type.starts_with("fuse");
                if all().context("cannot read the mount table")?.iter().filter(is_here).count() == 1 {
                    return Ok(Claimed { path, has_dead_mount: true });
                }
                tracing::info!(mountpoint = %path.display(), "removing a stale mount");
                detach(&path).with_context(|| format!("cannot remove the stale mount on {}", path.display()))?;
            }
            _ => {
                let metadata = fs::metadata(&path).with_context(|| format!("cannot use {}", path.display()))?;
                ensure!(metadata.is_dir(), "the mount point {} is not a directory", path.display());
                return Ok(Claimed { path, has_dead_mount: false });
            }
        }
    }
    bail!("{} has more than {DEAD_MOUNTS_MAX} stale mounts. Remove them: `umount {}`", path.display(), quoted(&path))
}

/// A path as one word of a suggested shell command.
fn quoted(path: &Path) -> String {
    shlex::Quoter::new().allow_nul(true).quote(&path.to_string_lossy()).unwrap_or_default().into_owned()
}

/// The mount ID and the `major:minor` of the file system that was just mounted on `path`.
pub fn identify(path: &Path) -> anyhow::Result<(u64, String)> {
    let mounted = mounted_at(path).context("cannot read the mount table")?;
    let mounted =
        mounted.with_context(|| format!("the mount on {} disappeared right after mounting", path.display()))?;
    Ok((mounted.id, mounted.device))
}

/// Where a mount is now. It may have been moved, or a directory above it renamed.
pub fn locate(id: u64, device: &str) -> Option<PathBuf> {
    let found = all().ok()?.into_iter().find(|mounted| mounted.id == id && mounted.device == device);
    found.map(|mounted| mounted.mountpoint)
}

/// Unmounts `device` from `path` if it is still there. If programs keep using it, detaches it: they keep what they have
/// open, and no other program gets in.
pub async fn release(
    path: &Path,
    device: &str,
    is_connected: &(dyn Fn() -> bool + Sync),
    patience: Patience,
) -> anyhow::Result<()> {
    if !is_ours(path, device, is_connected)? {
        return Ok(());
    }
    let end = Instant::now() + patience.users;
    let attempts = async {
        loop {
            let target = path.to_owned();
            let outcome = on_own_thread(move || plain_unmount(&target)).await;
            if !matches!(outcome, Some(Err(_))) || Instant::now() >= end {
                return outcome;
            }
            sleep(BUSY_PAUSE).await;
            if !is_ours(path, device, is_connected).unwrap_or(false) {
                return outcome;
            }
        }
    };
    match timeout(patience.unmount, attempts).await {
        Ok(Some(Ok(()))) => return Ok(()),
        Ok(Some(Err(error))) => {
            tracing::warn!(mountpoint = %path.display(), %error, "cannot unmount normally; detaching the mount")
        }
        Ok(None) | Err(_) => tracing::warn!(mountpoint = %path.display(), "unmount timed out; detaching the mount"),
    }
    if !is_ours(path, device, is_connected)? {
        return Ok(());
    }
    detach(path).with_context(|| format!("cannot unmount {}", path.display()))
}

/// After an unmount, the kernel gives the device number and the mount ID to the next mount of any type. They identify this
/// mount only if its connection has outlasted the reading of the table.
///
/// An aborted connection leaves a dead mount. It must stay, or programs would write to the local directory below it.
fn is_ours(path: &Path, device: &str, is_connected: &(dyn Fn() -> bool + Sync)) -> anyhow::Result<bool> {
    let mounted = mounted_at(path).context("cannot read the mount table")?;
    let has_number = mounted.is_some_and(|mounted| mounted.device == device && mounted.fs_type == FS_TYPE);
    Ok(has_number && is_connected())
}

/// Without symlinks. Only the parent is resolved when the mount point itself cannot be read any more.
fn resolve(mountpoint: &Path) -> anyhow::Result<PathBuf> {
    match fs::canonicalize(mountpoint) {
        Ok(path) => Ok(path),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!(
                "{} does not exist. Create the mount point first: `mkdir -p {}`",
                mountpoint.display(),
                quoted(mountpoint)
            )
        }
        Err(error) if is_connection_lost(&error) => {
            let name = mountpoint.file_name();
            let name = name.ok_or_else(|| anyhow!("{} is not the path of a directory", mountpoint.display()))?;
            let parent = mountpoint.parent().filter(|parent| !parent.as_os_str().is_empty());
            let parent = parent.unwrap_or(Path::new("."));
            let parent = fs::canonicalize(parent).with_context(|| format!("cannot use {}", parent.display()))?;
            Ok(parent.join(name))
        }
        Err(error) => Err(error).with_context(|| format!("cannot use {}", mountpoint.display())),
    }
}

/// "Transport endpoint is not connected": the process behind the mount is gone.
fn is_connection_lost(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOTCONN | libc::ECONNABORTED))
}

/// A mount that does not respond in time counts as alive, because its process may only be slow.
async fn is_dead(path: &Path) -> bool {
    let path = path.to_owned();
    // The kernel may have cached the attributes of a dead mount, but it never caches `statvfs`.
    let ask = move || rustix::fs::statvfs(&path).map_err(io::Error::from);
    let answer = timeout(PROBE, on_own_thread(ask)).await;
    matches!(answer, Ok(Some(Err(error))) if is_connection_lost(&error))
}

/// Runs a call that may hang in the kernel on its own thread, because a thread of tokio's pool would block the
/// runtime's shutdown. Returns `None` if no thread can be started.
pub(super) async fn on_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, result) = oneshot::channel();
    // The caller may have stopped waiting.
    let work = move || drop(done.send(work()));
    std::thread::Builder::new().name("mount-point".to_owned()).spawn(work).ok()?;
    result.await.ok()
}

fn plain_unmount(path: &Path) -> io::Result<()> {
    match unmount(path, UnmountFlags::NOFOLLOW) {
        Err(Errno::PERM) => fusermount(path, false),
        other => Ok(other?),
    }
}

pub fn detach(path: &Path) -> io::Result<()> {
    match unmount(path, UnmountFlags::NOFOLLOW | UnmountFlags::DETACH) {
        Err(Errno::PERM) => fusermount(path, true),
        other => Ok(other?),
    }
}

/// Unmounts through `fusermount3`, as users other than root must. `lazy` detaches a mount that is in use.
pub fn fusermount(path: &Path, lazy: bool) -> io::Result<()> {
    // These are the programs with which fuser mounts. RHEL can have FUSE 2's `fusermount` alone.
    let helpers = ["fusermount3", "fusermount", "/bin/fusermount3", "/bin/fusermount"].map(OsString::from);
    for helper in std::env::var_os("FUSERMOUNT_PATH").into_iter().chain(helpers) {
        let arguments = ["-u"].into_iter().chain(lazy.then_some("-z"));
        match Command::new(helper).args(arguments).arg("--").arg(path).stdin(Stdio::null()).output() {
            // The search for a missing program ends with EACCES if `PATH` has a directory that this user may not enter.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {}
            Err(error) => return Err(error),
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
        }
    }
    Err(io::Error::new(ErrorKind::NotFound, "fusermount3 is not installed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_mount_point_is_told_how_to_make() {
        let home = tempfile::tempdir().unwrap();
        let error = claim(&home.path().join("none")).await.unwrap_err();
        assert!(error.to_string().contains("mkdir -p"), "{error}");
    }

    #[tokio::test]
    async fn a_file_is_no_mount_point() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("file");
        fs::write(&file, b"").unwrap();
        let error = claim(&file).await.unwrap_err();
        assert!(error.to_string().contains("not a directory"), "{error}");
    }

    #[tokio::test]
    async fn a_mount_point_is_known_by_its_real_path() {
        let home = tempfile::tempdir().unwrap();
        let real = home.path().canonicalize().unwrap().join("real");
        fs::create_dir(&real).unwrap();
        std::os::unix::fs::symlink(&real, home.path().join("link")).unwrap();
        assert_eq!(claim(&home.path().join("link")).await.unwrap().path, real);
    }

    #[tokio::test]
    async fn what_is_not_ours_is_not_unmounted() {
        release(Path::new("/"), "not:this", &|| true, Patience::now().await).await.unwrap();
        assert!(mounted_at(Path::new("/")).unwrap().is_some());
    }
}
