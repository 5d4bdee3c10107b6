//! Rows of which there is one: configuration, keys, totals.

use dfs_proto::msg::admin::{Balance, Counts, Trash};
use dfs_proto::{CapabilityKey, ChunkId, ClusterId, InodeId, NodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{get, row};
use crate::state::view::{Fault, View};

/// What genesis fixed. Its row exists exactly if the cluster does.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Config {
    pub cluster: ClusterId,
    /// Copies that new files get unless they say otherwise.
    pub default_replication: u8,
    /// Copies that a write must have before it is acknowledged.
    pub min_copies: u8,
    /// A session ends when it has not been renewed for so long.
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

/// Live counters and the next id of each kind. Ids are only counted up, so none is used twice.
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

/// Every number that a namenode of this cluster has or had, in order.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct NamenodeIds(pub Vec<NamenodeIdRow>);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NamenodeIdRow {
    pub node: NodeId,
    /// The number drawn when its data folder was made: tells that folder from an empty one under the same name.
    pub disk: u64,
    /// It was removed from the group.
    pub retired: bool,
}

row!(NamenodeIds in Counters, key() = [b"namenodes"]);

/// What an administrator has said about moving chunks from full datanodes to empty ones.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct BalanceRow(pub Balance);

row!(BalanceRow in Counters, key() = [b"balance"]);

/// What an administrator has said about what is removed, and the directory `/.trash`, where it is kept.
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

/// 0 until a leader has put later ones in force.
pub fn rules(view: &dyn View) -> Result<u32, Fault> {
    Ok(get(view, &RulesRow::key())?.unwrap_or_default().0)
}

pub fn revoked(view: &dyn View) -> Result<Vec<NodeId>, Fault> {
    Ok(get(view, &RevokedRow::key())?.unwrap_or_default().0)
}

/// The default until somebody has said otherwise.
pub fn balance(view: &dyn View) -> Result<Balance, Fault> {
    Ok(get(view, &BalanceRow::key())?.map(|BalanceRow(balance)| balance).unwrap_or_default())
}

/// `None` until somebody has wanted a trash.
pub fn trash(view: &dyn View) -> Result<Option<TrashRow>, Fault> {
    get(view, &TrashRow::key())
}

/// Without those that the group was formed with until they have told their disks.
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
