//! The lease that lets one process at a time change a repository: `FORMAT.md`, section 4.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use dfs_client::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::failed;
use crate::format::BACKUPS;
use crate::repository::Repository;
use crate::store::{Listing, Store};

const LOCKS: &str = "locks";
const HEARTBEATS: &str = "heartbeats";
const HEARTBEAT: Duration = Duration::from_secs(5);
const LEASE: Duration = Duration::from_secs(60);
/// A lock that the holder cannot remove in this time expires by itself.
const RELEASE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize, Default)]
struct Holder {
    host: String,
    /// Identifies the boot and the PID namespace.
    namespace: Option<String>,
    pid: i32,
}

impl Holder {
    fn this_process() -> Holder {
        let (boot, pids) = (fs::read_to_string("/proc/sys/kernel/random/boot_id"), fs::read_link("/proc/self/ns/pid"));
        Holder {
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            namespace: boot.ok().zip(pids.ok()).map(|(boot, pids)| format!("{} {}", boot.trim(), pids.display())),
            pid: rustix::process::getpid().as_raw_nonzero().get(),
        }
    }

    fn has_exited(&self) -> bool {
        let is_visible = self.namespace.is_some() && self.namespace == Holder::this_process().namespace;
        is_visible
            && Pid::from_raw(self.pid.max(0)).is_some_and(|pid| test_kill_process(pid) == Err(rustix::io::Errno::SRCH))
    }
}

/// The right to change a repository. It expires if it is dropped without [`Lock::release`].
pub struct Lock {
    pub(crate) repository: Repository,
    key: String,
    heartbeat: AbortOnDropHandle<()>,
    /// The manifests at the start, until the store has accepted the lock. Meanwhile the process may only free space.
    unstored: Mutex<Option<Listing>>,
}

impl Repository {
    /// Waits for the lease of a dead holder to expire, and fails if the holder is alive.
    pub async fn lock(&self) -> Result<Lock> {
        let store = &self.store;
        for key in store.list(LOCKS).await?.into_keys() {
            await_expiry(store, &key).await?;
            store.delete(&[heartbeat_of(&key), key]).await?;
        }
        let key = format!("{LOCKS}/{:016x}", rand::random::<u64>());
        let unstored = Mutex::new(Some(store.list(BACKUPS).await?));
        let heartbeat = AbortOnDropHandle::new(tokio::spawn(beat(store.clone(), heartbeat_of(&key))));
        let lock = Lock { repository: self.clone(), key, heartbeat, unstored };
        let Err(error) = lock.confirm().await else { return Ok(lock) };
        lock.release().await;
        Err(error)
    }
}

impl Lock {
    /// Fails if another process may have changed the repository.
    pub(crate) async fn confirm(&self) -> Result<()> {
        match self.require_stored().await {
            Err(error) if error.kind == ErrorKind::NoSpace => Ok(()),
            confirmed => confirmed,
        }
    }

    /// As [`Lock::confirm`], but also fails with `NoSpace` while the store refuses the lock.
    pub(crate) async fn require_stored(&self) -> Result<()> {
        let (store, unstored) = (&self.repository.store, self.unstored.lock().clone());
        let Some(manifests) = unstored else {
            let lost = || busy("the lock on the repository expired, and another process took it");
            return store.get(&self.key).await?.map(drop).ok_or_else(lost);
        };
        let written = match self.write().await {
            Err(error) if error.kind != ErrorKind::NoSpace => return Err(error),
            written => written,
        };
        let locks = store.list(LOCKS).await?;
        if locks.keys().any(|key| *key != self.key) {
            return Err(busy("the repository is locked by another process"));
        }
        if store.list(BACKUPS).await?.keys().any(|key| !manifests.contains_key(key)) {
            return Err(busy("another process has written a backup meanwhile"));
        }
        written?;
        if locks.is_empty() {
            return Err(failed("the store does not list an object that it has just accepted"));
        }
        *self.unstored.lock() = None;
        Ok(())
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.unstored.lock().is_none()
    }

    async fn write(&self) -> Result<()> {
        let store = &self.repository.store;
        match store.put(&self.key, serde_json::to_vec(&Holder::this_process()).map_err(failed)?.into()).await {
            // An empty object often fits in a full store.
            Err(error) if error.kind == ErrorKind::NoSpace => store.put(&self.key, Bytes::new()).await,
            written => written,
        }
    }

    pub async fn release(self) {
        drop(self.heartbeat);
        let removed = timeout(RELEASE, self.repository.store.delete(&[heartbeat_of(&self.key), self.key])).await;
        if let Err(error) = removed.unwrap_or_else(|elapsed| Err(failed(elapsed))) {
            warn!(%error, "cannot remove the lock; it will expire");
        }
    }
}

fn busy(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Unavailable, message).with_hint("try again when that process has finished")
}

fn heartbeat_of(lock: &str) -> String {
    lock.replacen(LOCKS, HEARTBEATS, 1)
}

async fn beat(store: Store, key: String) {
    for count in 0..u64::MAX {
        sleep(HEARTBEAT).await;
        if let Err(error) = store.put(&key, count.to_string().into()).await {
            warn!(%error, "cannot renew the lock on the repository");
        }
    }
}

async fn await_expiry(store: &Store, key: &str) -> Result<()> {
    let (first, start) = (store.get(&heartbeat_of(key)).await?, Instant::now());
    while let Some(bytes) = store.get(key).await? {
        let (holder, has_expired) =
            (serde_json::from_slice::<Holder>(&bytes).unwrap_or_default(), start.elapsed() >= LEASE);
        if store.get(&heartbeat_of(key)).await?.is_some_and(|latest| Some(latest) != first) {
            let message = format!("the repository is locked by process {} on {:?}", holder.pid, holder.host);
            return Err(busy(message));
        }
        if has_expired || holder.has_exited() {
            break;
        }
        sleep(POLL).await;
    }
    Ok(())
}
