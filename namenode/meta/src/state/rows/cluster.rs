//! Singleton rows, such as the configuration, the keys and the totals.

use dfs_proto::msg::admin::{Balance, Counts, Trash};
use dfs_proto::{CapabilityKey, ChunkId, ClusterId, InodeId, NodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{get, row};
use crate::state::view::{Fault, View};

/// The configuration from genesis. The row exists if and only if the cluster does.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Config {
    pub cluster: ClusterId,
    /// The default replication of new files.
    pub default_replication: u8,
    /// The replicas that a write must reach before it is acknowledged.
    pub min_copies: u8,
    /// A session ends if it is not renewed for this long.
    pub lease_ms: u64,
}

row!(Config in Counters, key() = [b"config"]);

/// The newest keys for grants, newest last. Chunk capabilities have their own: see `crate::machine::chunk_keys`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct CapabilityKeys(pub Vec<CapabilityKey>);

row!(CapabilityKeys in Counters, key() = [b"keys"]);

impl CapabilityKeys {
    /// The key to sign with.
    pub fn newest(&self) -> Result<&CapabilityKey, Fault> {
        self.0.last().ok_or_else(|| Fault("the capability key is missing".into()))
    }
}

/// The current counts, and the next ID of each kind. IDs only increase, so none is used twice.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Totals {
    pub counts: Counts,
    pub next_inode: InodeId,
    pub next_chunk: ChunkId,
    pub next_session: SessionId,
}

impl Default for Totals {
    fn default() -> Totals {
        Totals {
            counts: Counts::default(),
            next_inode: InodeId(InodeId::ROOT.0 + 1),
            next_chunk: ChunkId(1),
            next_session: SessionId(1),
        }
    }
}

row!(Totals in Counters, key() = [b"totals"]);

/// Every namenode ID that this cluster has used, in order.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct NamenodeIds(pub Vec<NamenodeIdRow>);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NamenodeIdRow {
    pub node: NodeId,
    /// The random ID of its data directory, which distinguishes that directory from an empty one at the same path.
    pub disk: u64,
    /// It was removed from the group.
    pub retired: bool,
}

row!(NamenodeIds in Counters, key() = [b"namenodes"]);

/// The administrator's settings for balancing.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct BalanceRow(pub Balance);

row!(BalanceRow in Counters, key() = [b"balance"]);

/// The administrator's settings for the trash, and the inode of `/.trash`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TrashRow {
    pub wanted: Trash,
    pub directory: Option<InodeId>,
}

row!(TrashRow in Counters, key() = [b"trash"]);

/// The rules that are in force (`crate::machine::rules`).
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct RulesRow(pub u32);

row!(RulesRow in Counters, key() = [b"rules"]);

/// The last fencing token that was granted.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct FencingRow(pub u64);

row!(FencingRow in Counters, key() = [b"fencing"]);

/// The IDs of revoked certificates, in order.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct RevokedRow(pub Vec<NodeId>);

row!(RevokedRow in Counters, key() = [b"revoked"]);

/// The rules in force. They are 0 until a leader sets later ones.
pub fn rules(view: &dyn View) -> Result<u32, Fault> {
    Ok(get(view, &RulesRow::key())?.unwrap_or_default().0)
}

pub fn revoked(view: &dyn View) -> Result<Vec<NodeId>, Fault> {
    Ok(get(view, &RevokedRow::key())?.unwrap_or_default().0)
}

/// The settings for balancing, or the defaults if none were set.
pub fn balance(view: &dyn View) -> Result<Balance, Fault> {
    Ok(get(view, &BalanceRow::key())?.map(|BalanceRow(balance)| balance).unwrap_or_default())
}

/// `None` until the trash has been turned on.
pub fn trash(view: &dyn View) -> Result<Option<TrashRow>, Fault> {
    get(view, &TrashRow::key())
}

/// The founding members are missing until they have reported their disks.
pub fn namenode_ids(view: &dyn View) -> Result<NamenodeIds, Fault> {
    Ok(get(view, &NamenodeIds::key())?.unwrap_or_default())
}

/// `None` before genesis.
pub fn config(view: &dyn View) -> Result<Option<Config>, Fault> {
    get(view, &Config::key())
}

/// Newest last; empty before genesis.
pub fn capability_keys(view: &dyn View) -> Result<CapabilityKeys, Fault> {
    Ok(get(view, &CapabilityKeys::key())?.unwrap_or_default())
}

pub fn totals(view: &dyn View) -> Result<Totals, Fault> {
    Ok(get(view, &Totals::key())?.unwrap_or_default())
}
