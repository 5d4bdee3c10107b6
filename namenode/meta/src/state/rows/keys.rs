//! The records of keys, their renewed certificates, and the secrets that sign chunk capabilities.

use dfs_proto::msg::keys::{KeyInfo, Renewal};
use dfs_proto::{CapabilityKey, InodeId, NodeId, SnapshotId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{collect_from, get, row};
use crate::state::view::{Fault, View};

/// The first byte of a key in `Table::Keys`.
const RECORD: u8 = 0;
const RENEWAL: u8 = 1;
pub(super) const CERTIFICATE: u8 = 2;
pub(super) const REPORT: u8 = 3;
pub(super) const ROOTS: u8 = 4;
const START: u8 = 16;
const FORMER: u8 = 17;
/// `access` has the kinds 18 to 20.
const GROUPS: u8 = 21;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeyRow(pub KeyInfo);

row!(KeyRow in Keys, key(id: NodeId) = [RECORD, id]);

/// The supplementary groups of a key for one user. It is written with the key's record, and never changes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeyGroupsRow(pub Vec<u32>);

row!(KeyGroupsRow in Keys, key(id: NodeId) = [GROUPS, id]);

/// Where the history of a subtree key begins. A key without this row has the default, and so all history.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct KeyStartRow {
    pub first_snapshot: SnapshotId,
    pub at: Timestamp,
}

row!(KeyStartRow in Keys, key(id: NodeId) = [START, id]);

impl KeyStartRow {
    pub fn of(view: &dyn View, id: NodeId) -> Result<KeyStartRow, Fault> {
        Ok(get(view, &KeyStartRow::key(id))?.unwrap_or_default())
    }
}

/// The removed directories from which restores have moved a subtree key, oldest first. Older snapshots still name them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct FormerSubtreesRow(pub Vec<InodeId>);

row!(FormerSubtreesRow in Keys, key(id: NodeId) = [FORMER, id]);

/// The newest certificate of a node or key that has been renewed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RenewalRow(pub Renewal);

row!(RenewalRow in Keys, key(id: NodeId) = [RENEWAL, id]);

/// Exists once a restricted key has been recorded. Until then `apply` checks no scopes and keeps no parent index.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ScopedRow;

row!(ScopedRow in Counters, key() = [b"scoped"]);

/// The secrets for chunk capabilities, oldest first, each with the time of its creation. See `crate::machine::chunk_keys`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkKeysRow(pub Vec<(CapabilityKey, Timestamp)>);

row!(ChunkKeysRow in Counters, key() = [b"chunk keys"]);

pub fn key_info(view: &dyn View, id: NodeId) -> Result<Option<KeyInfo>, Fault> {
    Ok(get(view, &KeyRow::key(id))?.map(|row| row.0))
}

/// `None` for a key that was recorded without supplementary groups.
pub fn key_groups(view: &dyn View, id: NodeId) -> Result<Option<Vec<u32>>, Fault> {
    Ok(get(view, &KeyGroupsRow::key(id))?.map(|row| row.0))
}

/// At most `limit` recorded keys, from the ID `first` on.
pub fn key_infos(view: &dyn View, first: NodeId, limit: usize) -> Result<Vec<KeyInfo>, Fault> {
    collect_from(view, &[RECORD], first.0, limit, |_, KeyRow(info)| info)
}

pub fn renewal(view: &dyn View, id: NodeId) -> Result<Option<Renewal>, Fault> {
    Ok(get(view, &RenewalRow::key(id))?.map(|row| row.0))
}
