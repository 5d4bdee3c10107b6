//! Takes the locks of a mount's expired session again, unless another client has taken conflicting ones. See
//! `namenode/CONSISTENCY.md`, section 3.

use std::sync::Arc;

use dfs_proto::msg::locks::LockClaim;
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId};
use futures::stream::{self, StreamExt};
use tracing::{info, warn};

use super::lock_tables::SharedLockTable;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::Result;

/// Leaves streams of the connection for the renewal of the session.
const FILES_AT_ONCE: usize = 32;

pub(crate) type HeldLocks = Vec<(InodeId, Vec<LockClaim>)>;

/// The programs that use locks on a mount.
pub trait LockOwners: Send + Sync {
    /// Whether any program may hold a lock.
    fn any(&self) -> bool;

    /// Moves the owners from an expired session to its `heir`, except those of the `lost` files. Without an heir, all locks
    /// are lost. Returns whether a program has lost a lock.
    fn transfer(&self, from: SessionId, heir: Option<SessionId>, lost: &[InodeId]) -> bool;

    /// The replay has lost data of these files. Programs that hold locks on them must not continue, because they may never
    /// sync them.
    fn data_lost(&self, files: &[InodeId]);
}

/// The locks of a session at its expiry.
pub(crate) struct Reclaim {
    from: SessionId,
    owners: Arc<dyn LockOwners>,
    /// The client does not drop a lock table while it is listed here.
    lock_tables: Vec<(InodeId, SharedLockTable)>,
}

impl Reclaim {
    /// `None` if no program has a lock.
    pub fn begin(client: &Client, from: SessionId) -> Option<Reclaim> {
        let owners = client.losses.lock_owners().filter(|owners| owners.any())?;
        Some(Reclaim { from, owners, lock_tables: client.locks.all() })
    }

    /// Waits for the calls that the expiry has interrupted.
    pub async fn held(&self) -> HeldLocks {
        let mut files = Vec::new();
        for (inode, lock_table) in &self.lock_tables {
            let lock_table = lock_table.lock().await;
            if lock_table.session() == self.from && !lock_table.is_empty() {
                files.push((*inode, lock_table.held().collect()));
            }
        }
        files
    }

    /// Returns whether a program has lost a lock. Waits for as long as the cluster is unreachable.
    pub async fn run(&self, client: &Arc<Client>) -> bool {
        let files = self.held().await;
        loop {
            let heir = match client.session_during_replay(Deadline::NEVER).await {
                Ok(heir) => heir,
                Err(error) => {
                    warn!(%error, "cannot reclaim the locks of the expired session");
                    return self.owners.transfer(self.from, None, &[]);
                }
            };
            let outcomes = reclaim_all(client, &heir, self.from, &files).await;
            if outcomes.iter().any(|outcome| matches!(outcome, Err(error) if error.kind == ErrorKind::SessionExpired)) {
                client.session_expired(heir.id());
            }
            // If the heir expires from here on, its own reclaim finds these locks.
            let _dropping = client.losses.dropping.lock();
            if heir.expired.is_cancelled() {
                continue;
            }
            let mut lost = Vec::new();
            for ((inode, claims), outcome) in files.iter().zip(outcomes) {
                match outcome {
                    Ok(()) => client.locks.reclaimed(*inode, heir.id(), claims.clone()),
                    Err(error) => {
                        warn!(path = %client.losses.path(*inode), %error, "cannot reclaim a lock of the expired session");
                        lost.push(*inode);
                    }
                }
            }
            info!(files = files.len() - lost.len(), "reclaimed the locks of the expired session");
            return self.owners.transfer(self.from, Some(heir.id()), &lost);
        }
    }
}

/// Returns the outcome for each file.
pub(crate) async fn reclaim_all(
    client: &Client,
    heir: &Arc<Session>,
    from: SessionId,
    files: &HeldLocks,
) -> Vec<Result<()>> {
    let attempts: Vec<_> =
        files.iter().map(|(inode, claims)| reclaim_file(client, heir, from, *inode, claims)).collect();
    stream::iter(attempts).buffered(FILES_AT_ONCE).collect().await
}

/// Takes all locks on one file, or none.
async fn reclaim_file(
    client: &Client,
    heir: &Arc<Session>,
    from: SessionId,
    inode: InodeId,
    claims: &[LockClaim],
) -> Result<()> {
    let (root, qualifier) = (Caller::ROOT, Qualifier::Reclaim { from });
    for (index, claim) in claims.iter().enumerate() {
        let op = Op::Lock { inode, claim: *claim, fencing: None };
        let Err(failed) = client.send_mutation(heir, &root, op, Some(&qualifier), Deadline::NEVER).await else {
            continue;
        };
        for LockClaim { owner, range, .. } in &claims[..index] {
            let op = Op::Unlock { inode, owner: *owner, range: *range };
            client.mutate_in(heir, &root, op, Deadline::NEVER).await?;
        }
        return Err(failed.error);
    }
    Ok(())
}
