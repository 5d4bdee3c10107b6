//! Lock delegations: the client grants the locks of a frequently locked file locally, until another session requests
//! one. `namenode/CONSISTENCY.md`, section 3, shows why applications cannot observe this.

use std::sync::Arc;

use dfs_proto::msg::locks::{LockClaim, LockOwner, LockRange};
use dfs_proto::msg::meta::Op;
use dfs_proto::{Caller, ErrorKind, InodeId};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use tracing::debug;

use super::lock_table::{LOCK_TURN, LockTable, SavedLockTable};
use crate::cluster::session::{Session, session_lost};
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::rights::{self, Asking, Steps};
use crate::error::{Error, Result};
use crate::rights::delegations::{Kind, Usage};
use crate::rights::{Cause, Return};
use crate::turn::Turn;

/// The most lock delegations at one time.
const DELEGATIONS_MAX: usize = 1024;

/// Whether the local lock table grants the file's locks. It does so until the return has replicated them, for which the
/// return locks the table.
pub(crate) fn decides(client: &Client, inode: InodeId, lock_table: &LockTable) -> bool {
    client.rights.with(|table| table.has_held(Kind::Locks, inode, lock_table.session()))
}

/// Whether the next lock has to wait until the delegation is returned. It would otherwise have to be replicated, and would keep
/// the next session from getting the delegation.
pub(crate) fn is_due(client: &Arc<Client>, inode: InodeId, lock_table: &LockTable) -> bool {
    rights::advance(client);
    client
        .rights
        .with(|table| table.is_returning(Kind::Locks, inode) || lock_table.is_full() && table.has(Kind::Locks, inode))
}

/// The caller must not have the file's lock table locked.
pub(crate) async fn give_back(client: &Arc<Client>, inode: InodeId) -> Result<()> {
    client.deadline().bound("returning the file's lock delegation", rights::give_back(client, Kind::Locks, inode)).await
}

/// Asks for a file's delegation. The request goes on if the caller stops waiting.
pub(crate) async fn ask(
    client: &Arc<Client>,
    session: Arc<Session>,
    inode: InodeId,
    mut lock_table: OwnedMutexGuard<LockTable>,
) -> Result<OwnedMutexGuard<LockTable>> {
    let has_room = client.rights.with(|table| table.inodes(Kind::Locks).count() < DELEGATIONS_MAX);
    let Some(asking) = has_room.then(|| Asking::begin(client, session.id(), Kind::Locks, inode)).flatten() else {
        lock_table.not_delegated(Usage::default());
        return Ok(lock_table);
    };
    lock_table.request_delegation();
    let (deadline, client) = (client.deadline(), client.clone());
    let asked = tokio::spawn(async move {
        let op = Op::Lock { inode, claim: LockClaim::DELEGATION, fencing: None };
        match client.stopped.run_until_cancelled(client.mutate_in(&session, &Caller::ROOT, op, Deadline::NEVER)).await {
            Some(Ok(_)) => {
                debug!(%inode, "received the lock delegation");
                lock_table.delegated();
                // The caller is about to take its lock.
                client.rights.with(|table| table.set_in_use(Kind::Locks, inode, true));
                asking.granted(Some(Turn::begin(Instant::now(), LOCK_TURN)));
            }
            Some(Err(failed)) if failed.error.kind == ErrorKind::WouldBlock => {
                lock_table.not_delegated(Usage::default());
                asking.refused();
            }
            _ => drop(asking),
        }
        lock_table
    });
    let lock_table = deadline.bound("acquiring the file's lock delegation", asked).await?;
    lock_table.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))
}

/// Records that the local lock table has granted a lock.
pub(crate) fn locked(client: &Client, inode: InodeId) {
    client.rights.with(|table| {
        table.used(Kind::Locks, inode, Instant::now());
        table.set_in_use(Kind::Locks, inode, true);
    });
}

pub(crate) fn unlocked(client: &Client, inode: InodeId, lock_table: &LockTable) {
    client.rights.with(|table| {
        table.set_in_use(Kind::Locks, inode, !lock_table.is_empty());
        table.turn(Kind::Locks, inode).into_iter().for_each(|turn| turn.call_ended(Instant::now()));
    });
}

/// A program that is opening or storing the file between two locks has not paused.
pub(crate) fn prolong_turns(client: &Client) {
    for inode in client.rights.with(|table| table.waiting(Kind::Locks)) {
        let is_storing = client.files.get(inode).is_some_and(|file| !file.inner.lock().commit_marks.is_empty());
        if is_storing || client.open_files.is_opening(inode) {
            client
                .rights
                .with(|table| table.turn(Kind::Locks, inode).map(|turn| turn.waits_for_leader(Instant::now())));
        }
    }
}

/// Returns all lock delegations, and lists the locks that the session then has.
pub(crate) async fn save(client: &Arc<Client>) -> Result<Vec<(InodeId, SavedLockTable)>> {
    let saved = client.locks.all().into_iter().map(|(inode, lock_table)| async move {
        // A request that is in flight has the lock table locked.
        drop(lock_table.lock().await);
        give_back(client, inode).await?;
        Ok::<_, Error>((inode, lock_table.lock().await.save()))
    });
    futures::future::try_join_all(saved).await
}

pub(crate) struct LockReturn {
    inode: InodeId,
    lock_table: OwnedMutexGuard<LockTable>,
}

impl Steps for LockReturn {
    async fn drain(client: &Arc<Client>, order: &Return) -> LockReturn {
        let (inode, session) = (order.inodes[0], order.session.expect("a delegation has a session"));
        if order.cause == Cause::Recall {
            // The next lock of another client would recall this delegation too.
            rights::give_up(client, Kind::Size, inode);
        }
        LockReturn { inode, lock_table: client.locks.of(inode, session).lock_owned().await }
    }

    /// The next holder of a lock has to find what was written under the earlier ones.
    async fn store(&self, client: &Arc<Client>, session: &Arc<Session>) -> Result<()> {
        let Some(file) = client.files.get(self.inode) else { return Ok(()) };
        // After an expiry the flush waits for the replay, which waits for the lock table.
        let flush = client.flush(&file, Deadline::after(client.options.op_deadline));
        match session.expired.run_until_cancelled(flush).await {
            None => Err(session_lost()),
            Some(Err(error)) if error.kind.retryable() => Err(error),
            // The file's descriptors report data that is lost for good.
            _ => Ok(()),
        }
    }

    async fn send(&self, client: &Arc<Client>, session: &Arc<Session>) -> Result<()> {
        let inode = self.inode;
        let held: Vec<_> = self.lock_table.held().map(|claim| Op::Lock { inode, claim, fencing: None }).collect();
        for op in held.into_iter().chain([Op::Unlock { inode, owner: LockOwner::DELEGATION, range: LockRange::ALL }]) {
            match client.mutate_in(session, &Caller::ROOT, op, Deadline::NEVER).await {
                // The file is gone, and its locks with it.
                Err(failed) if failed.error.kind == ErrorKind::Stale => {}
                done => drop(done?),
            }
        }
        Ok(())
    }

    fn finish(&mut self, client: &Arc<Client>) {
        self.lock_table.not_delegated(client.rights.with(|table| table.usage(Kind::Locks, self.inode, Instant::now())));
    }
}
