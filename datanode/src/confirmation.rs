//! The datanode's copy of the list of keys that work after a restore. See `client/backup/FORMAT.md`, section 5.
//!
//! The leader's list takes precedence. The copy is stored in the data directory, and applies while no leader responds.

use std::io;
use std::path::Path;
use std::time::Duration;

use dfs_proto::msg::calls;
use dfs_proto::msg::confirmation::ConfirmedKeys;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{NodeId, WireError, codec};
use dfs_rpc::{Connection, RpcError, Tls, call_namenode};
use parking_lot::RwLock;
use tracing::warn;

use crate::credentials::{CALL_DEADLINE, replace_file};
use crate::node::Node;

const FILE: &str = "CONFIRMED";
const VERSION: u32 = 1;

/// Shorter than an administrator waits for the datanode.
const CONFIRMATION_DEADLINE: Duration = Duration::from_secs(1);

pub struct Confirmations(RwLock<ConfirmedKeys>);

impl Confirmations {
    /// With a damaged file, no administrator's key works until the leader responds.
    pub fn load(data_dir: &Path, tls: &Tls) -> Confirmations {
        let keys = match std::fs::read(data_dir.join(FILE)).map(|bytes| codec::decode::<(u32, ConfirmedKeys)>(&bytes)) {
            Ok(Ok((VERSION, keys))) => keys,
            Err(error) if error.kind() == io::ErrorKind::NotFound => ConfirmedKeys::ALL,
            _ => {
                warn!("cannot read the confirmed keys; fetching them from the leader");
                ConfirmedKeys::only([])
            }
        };
        tls.admit_only(keys.nodes.clone());
        Confirmations(RwLock::new(keys))
    }

    pub fn disables_keys(&self) -> bool {
        *self.0.read() != ConfirmedKeys::ALL
    }
}

/// Stores the keys that a datanode accepts from its next start until it reaches the leader.
pub async fn save_confirmed_keys(data_dir: &Path, keys: &ConfirmedKeys) -> io::Result<()> {
    let bytes = codec::encode(&(VERSION, keys)).map_err(|error| io::Error::other(error.to_string()))?;
    replace_file(&data_dir.join(FILE), bytes).await
}

async fn ask(leader: &Connection) -> Option<ConfirmedKeys> {
    call_namenode(leader, &calls::ConfirmedKeys, CALL_DEADLINE).await.ok()
}

/// Sends the copy to a new leader of group 0, whose rows may come from a backup that is older than the last restore.
pub async fn report(node: &Node, leader: &Connection) -> Result<(), RpcError> {
    let keys = node.confirmations.0.read().clone();
    if keys == ConfirmedKeys::ALL {
        return Ok(());
    }
    call_namenode(leader, &MetaRequest::KnownConfirmations(keys), CALL_DEADLINE).await.map(drop)
}

/// Replaces the copy with the leader's list. Returns whether the leader has responded.
pub async fn fetch(node: &Node, leader: &Connection) -> bool {
    let Some(keys) = ask(leader).await else { return false };
    node.pool.endpoint().tls().admit_only(keys.nodes.clone());
    let earlier = std::mem::replace(&mut *node.confirmations.0.write(), keys.clone());
    if earlier != keys
        && let Err(error) = save_confirmed_keys(&node.config.data_dir, &keys).await
    {
        warn!(%error, "cannot save the confirmed keys; they are fetched again after a restart");
    }
    true
}

/// Refuses an administrator's key that is disabled. The copy decides if the leader does not respond, so that disks stay
/// manageable without a leader.
pub async fn require(node: &Node, key: NodeId) -> Result<(), WireError> {
    let asked = async { ask(&node.pool.get(&node.approvals.leader(GroupId::FIRST)?).await.ok()?).await };
    match tokio::time::timeout(CONFIRMATION_DEADLINE, asked).await {
        Ok(Some(keys)) => keys.require(key),
        _ => node.confirmations.0.read().require(key),
    }
}
