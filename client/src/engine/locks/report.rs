//! Tells the leader who uses this client's locks, for `dfs locks`.

use std::collections::HashMap;
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfs_proto::msg::clients::{ClientsRequest, HOST_MAX, LOCKS_LISTED_MAX, LockReport, LockUser, PROGRAM_MAX};
use dfs_proto::msg::locks::LockOwner;
use dfs_proto::{InodeId, SessionId};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use super::delegation::decides;
use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;

/// How long a report waits for the lock operations in progress. The leader waits two seconds.
const PATIENCE: Duration = Duration::from_secs(1);

/// A process that holds a lock on a mount, or waits for one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Locker {
    /// The locked file.
    pub inode: InodeId,
    /// The kernel's name for the holder.
    pub owner: LockOwner,
    /// The process ID, or 0 if the mount cannot see the process.
    pub process: u32,
    /// The user who asked for the lock.
    pub uid: u32,
}

pub(crate) type Lockers = Arc<dyn Fn() -> Vec<Locker> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Reporter {
    pub lockers: OnceLock<Lockers>,
    /// The last session that has sent a report without an inquiry.
    introduced: AtomicU64,
}

/// The leader cannot ask a client that has no invalidation stream, so such a client reports its own process at a
/// session's first lock.
pub(crate) fn introduce(client: &Arc<Client>, session: SessionId) {
    if !client.options.cache_metadata
        && client.locks.reporter.introduced.swap(session.0, Ordering::Relaxed) != session.0
    {
        send_soon(client, session, None);
    }
}

/// Repeats `introduce` for a new leader.
pub(crate) fn introduce_again(client: &Arc<Client>, session: SessionId) {
    if client.locks.reporter.introduced.load(Ordering::Relaxed) == session.0 {
        send_soon(client, session, None);
    }
}

pub(crate) fn send_soon(client: &Arc<Client>, session: SessionId, only: Option<InodeId>) {
    let reporter = client.clone();
    client.spawn(async move {
        let report = compose(&reporter, session, only).await;
        let request = ClientsRequest::ReportLocks { session, report };
        if let Err(failed) = reporter.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await {
            debug!(error = %failed.error, "failed to report the users of locks");
        }
    });
}

async fn compose(client: &Client, session: SessionId, only: Option<InodeId>) -> LockReport {
    let is_wanted = |inode: InodeId| only.is_none_or(|only| only == inode);
    let (until, mut listed) = (Instant::now() + PATIENCE, 0);
    let (mut delegated, mut owners) = (Vec::new(), HashMap::new());
    for (inode, lock_table) in client.locks.all() {
        if is_wanted(inode)
            && let Ok(lock_table) = timeout_at(until, lock_table.lock()).await
            && lock_table.session() == session
        {
            // After a hand-over, only the lock table knows the process.
            owners.extend(lock_table.held().map(|claim| ((inode, claim.owner), (claim.process, None))));
            if decides(client, inode, &lock_table) {
                listed += lock_table.held().count().max(1);
                delegated.extend((listed <= LOCKS_LISTED_MAX).then(|| (inode, lock_table.held().collect())));
            }
        }
    }
    let lockers = client.locks.reporter.lockers.get();
    for Locker { inode, owner, process, uid } in lockers.map(|list| list()).unwrap_or_default() {
        owners.extend(is_wanted(inode).then_some(((inode, owner), (process, Some(uid)))));
    }
    let mut processes = HashMap::new();
    let users = owners.into_iter().take(LOCKS_LISTED_MAX).filter_map(|((inode, owner), (process, uid))| {
        let found = processes.entry(process).or_insert_with(|| user_of(process)).clone();
        let uid = uid.or(found.as_ref().map(|found| found.uid))?;
        Some((inode, owner, LockUser { uid, program: found.map(|found| found.program).unwrap_or_default() }))
    });
    LockReport {
        only,
        host: shortened(&fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default(), HOST_MAX),
        own: if lockers.is_none() { user_of(std::process::id()) } else { None },
        users: users.collect(),
        delegated,
    }
}

/// Unlike `cmdline`, this file can be read while the process waits for a page of the mount.
fn user_of(process: u32) -> Option<LockUser> {
    let status = fs::read(format!("/proc/{process}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
    let uid = field("Uid:")?.split_whitespace().last()?.parse().ok()?;
    Some(LockUser { uid, program: shortened(field("Name:")?, PROGRAM_MAX) })
}

fn shortened(text: &str, bytes_max: usize) -> String {
    let text = text.trim();
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}
