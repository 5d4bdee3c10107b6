//! The revocation list and this node's new roots and certificate, which the datanode fetches from the leader.
//!
//! The revocation list only grows. It is stored on disk, so it also applies after a restart before a leader has
//! answered.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{NodeId, Role, WireError, refusals};
use dfs_rpc::{Connection, Pool, RpcError, call_namenode, small_file};
use parking_lot::RwLock;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::node::Node;

/// A revocation reaches the node within this time and one heartbeat.
const REFRESH_EVERY: Duration = Duration::from_secs(2);

pub const CALL_DEADLINE: Duration = Duration::from_secs(3);

/// Differs from the leader's digest, so that a datanode with a saved copy of the confirmed keys always fetches them.
const UNKNOWN_DIGEST: u64 = 1;

pub struct Revocations {
    /// The file has one ID per line. It keeps the list in force after a restart, until a leader has answered.
    path: PathBuf,
    ids: RwLock<BTreeSet<NodeId>>,
    /// The digest that the leader sent with the last list.
    digest: AtomicU64,
    /// When the last refresh began. Locked while one runs.
    refreshed: Mutex<Option<Instant>>,
}

impl Revocations {
    /// A file that cannot be read counts as empty: the leader sends the list again.
    pub fn load(data_dir: &Path, pool: &Pool) -> Revocations {
        let path = data_dir.join("REVOKED");
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let ids: BTreeSet<NodeId> = text.lines().filter_map(|line| line.parse().ok()).map(NodeId).collect();
        pool.set_revoked(GroupId::default(), Role::Datanode, &ids);
        Revocations { path, ids: RwLock::new(ids), digest: AtomicU64::new(0), refreshed: Mutex::new(None) }
    }

    pub fn check(&self, id: NodeId) -> Result<(), WireError> {
        if !self.ids.read().contains(&id) {
            return Ok(());
        }
        info!(target: "audit", key = %id, "request refused: the certificate was revoked");
        Err(refusals::revoked_key("this"))
    }

    /// Revocation is permanent, so the list only grows, whichever leader sends it.
    async fn add(&self, ids: Vec<NodeId>, pool: &Pool) {
        let text: String = {
            let mut known = self.ids.write();
            known.extend(ids);
            // This node must not forward appends to a revoked datanode either.
            pool.set_revoked(GroupId::default(), Role::Datanode, &known);
            known.iter().map(|id| format!("{id}\n")).collect()
        };
        if let Err(error) = replace_file(&self.path, text).await {
            warn!(%error, "cannot save the revocation list; it is fetched again after a restart");
        }
    }
}

/// A crash leaves the old or the new text.
pub async fn replace_file(path: &Path, text: impl AsRef<[u8]>) -> std::io::Result<()> {
    let (path, bytes) = (path.to_owned(), text.as_ref().to_vec());
    tokio::task::spawn_blocking(move || small_file::replace(&path, bytes, 0o666)).await?
}

/// Sends the list to a new leader, whose rows may come from a backup that is older than some revocations.
pub async fn report_revocations(node: &Node, leader: &Connection) -> Result<(), RpcError> {
    let ids = Vec::from_iter(node.revocations.ids.read().iter().copied());
    if ids.is_empty() {
        return Ok(());
    }
    call_namenode(leader, &MetaRequest::KnownRevocations(ids), CALL_DEADLINE).await.map(drop)
}

/// Fetches changes from the leader, unless the last refresh was very recent.
pub async fn refresh(node: &Node, leader: &Connection) {
    let Ok(mut refreshed) = node.revocations.refreshed.try_lock() else { return };
    if refreshed.is_some_and(|at| at.elapsed() < REFRESH_EVERY) {
        return;
    }
    if refreshed.is_none() && node.confirmations.disables_keys() {
        node.revocations.digest.store(UNKNOWN_DIGEST, Ordering::Relaxed);
    }
    *refreshed = Some(Instant::now());
    let (tls, revoked_digest) = (node.pool.endpoint().tls(), node.revocations.digest.load(Ordering::Relaxed));
    let ask = |request| async move { call_namenode(leader, &request, CALL_DEADLINE).await };
    let updates = match tls.check_in(revoked_digest, ask).await {
        Ok(updates) => updates,
        Err(error) => return debug!(%error, "cannot refresh the credentials"),
    };
    if let Some((ids, digest)) = updates.revoked {
        node.revocations.add(ids, &node.pool).await;
        if crate::confirmation::fetch(node, leader).await {
            node.revocations.digest.store(digest, Ordering::Relaxed);
        }
    }
    tls.apply_updates(updates.roots, updates.certificate).await;
}
