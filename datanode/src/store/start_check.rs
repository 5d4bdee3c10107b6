//! Finds the disks that already hang when the store opens, so that the datanode can start without them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};

use anyhow::{Context, ensure};
use rustix::fs::{Advice, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, fadvise, futimens};
use tracing::warn;

use super::watch::{ROUND, UNRESPONSIVE_S, Watchdog};

/// Accesses each directory on a thread of its own, and waits for at most `wait_s` rounds. Returns the directories whose
/// threads are still blocked, each with a watchdog on which that access is pending.
///
/// # Errors
/// Fails if all of them hang, as in an outage of shared storage.
pub fn find_hanging(dirs: &[PathBuf], wait_s: u64) -> anyhow::Result<BTreeMap<PathBuf, Arc<Watchdog>>> {
    // Nothing is sent. The channel closes when the last thread has ended.
    let (running, ended) = mpsc::channel::<Infallible>();
    let mut checks = Vec::new();
    for dir in dirs {
        let watch = Arc::new(Watchdog::default());
        let (own_dir, own_watch, running) = (dir.clone(), watch.clone(), running.clone());
        let check = move || {
            let (_running, _pending) = (running, own_watch.begin());
            // Opening the volume reports any error.
            let _ = access(&own_dir);
        };
        checks.push((dir, watch, std::thread::Builder::new().spawn(check).context("cannot start a thread")?));
    }
    drop(running);
    for waited_s in 1..=wait_s {
        if ended.recv_timeout(ROUND) == Err(RecvTimeoutError::Disconnected) {
            return Ok(BTreeMap::new());
        }
        checks.retain(|(.., thread)| !thread.is_finished());
        if waited_s == UNRESPONSIVE_S {
            checks.iter().for_each(|(dir, ..)| warn!(volume = %dir.display(), "volume is not responding"));
        }
    }
    ensure!(
        checks.len() < dirs.len(),
        "no volume's disk has responded for {wait_s} s; check the disks, then restart the datanode"
    );
    Ok(checks.into_iter().map(|(dir, watch, _)| (dir.clone(), watch)).collect())
}

/// Reads from the disk, and then sets an access time, because a frozen file system still serves reads. Nothing else may
/// change: the volume may be locked, or belong to another datanode.
fn access(dir: &Path) -> io::Result<()> {
    let mut identity = File::open(dir.join("IDENTITY"))?;
    fadvise(&identity, 0, None, Advice::DontNeed)?;
    identity.read_exact(&mut [0])?;
    let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
    Ok(futimens(&identity, &Timestamps { last_access: time(UTIME_NOW), last_modification: time(UTIME_OMIT) })?)
}
