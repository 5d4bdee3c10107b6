//! Running as a systemd service: readiness, the watchdog, and the ownership of a node's files.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::{fs, io};

use dfs_cli::error::{Failure, Result};
use sd_notify::NotifyState;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Reports to systemd that the process is ready once the returned sender is used, and that it is stopping at `stop`.
/// The watchdog's pings come from a task, so they end if the runtime hangs. Does nothing outside a `Type=notify` unit.
pub fn supervise(stop: &CancellationToken) -> oneshot::Sender<()> {
    let (started, ready) = oneshot::channel();
    let stop = stop.clone();
    tokio::spawn(async move {
        if ready.await.is_ok() {
            notify(NotifyState::Ready);
            stop.cancelled().await;
            notify(NotifyState::Stopping);
        }
    });
    if let Some(timeout) = sd_notify::watchdog_enabled() {
        tokio::spawn(async move {
            loop {
                notify(NotifyState::Watchdog);
                tokio::time::sleep(timeout / 4).await;
            }
        });
    }
    started
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "cannot notify systemd");
    }
}

/// After root has written to a node's data directory, gives the files to the node's user. That is the owner of the data
/// directory or, if root has just created it, of the directory that holds the configuration file.
pub fn inherit_owner(config: &Path, dir: &Path) -> Result {
    if !rustix::process::geteuid().is_root() || !dir.join("IDENTITY").exists() {
        return Ok(());
    }
    let config = std::path::absolute(config).map_err(|error| Failure::local(config, &error))?;
    let mut owners = [Some(dir), config.parent()].into_iter().flatten().filter_map(|dir| fs::metadata(dir).ok());
    owners.find(|owner| owner.uid() != 0).map_or(Ok(()), |owner| change_owner(dir, owner.uid(), owner.gid()))
}

/// Changes the owner of a tree, and of its top last. Follows a symbolic link only at the top.
pub fn change_owner(top: &Path, uid: u32, gid: u32) -> Result {
    fn walk(path: &Path, uid: u32, gid: u32) -> Result {
        let failed = |error: io::Error| Failure::io(format!("cannot change the owner of {}", path.display()), &error);
        let found = fs::symlink_metadata(path).map_err(failed)?;
        if found.is_dir() {
            for entry in fs::read_dir(path).map_err(failed)? {
                walk(&entry.map_err(failed)?.path(), uid, gid)?;
            }
        }
        if found.uid() == uid { Ok(()) } else { lchown(path, Some(uid), Some(gid)).map_err(failed) }
    }
    walk(&top.canonicalize().map_err(|error| Failure::local(top, &error))?, uid, gid)
}
