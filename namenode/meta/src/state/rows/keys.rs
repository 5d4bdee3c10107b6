//! The records of keys, their renewed certificates, and the secrets that sign chunk capabilities.

use dfs_proto::msg::keys::{KeyInfo, Renewal};
use dfs_proto::{CapabilityKey, InodeId, NodeId, SnapshotId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Key, Row, get, scan};
use crate::state::view::{Fault, Table, View};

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

pub(super) fn key_of(kind: u8, id: NodeId) -> Vec<u8> {
    [&[kind][..], &id.0.to_be_bytes()].concat()
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeyRow(pub KeyInfo);

impl Row for KeyRow {
    const TABLE: Table = Table::Keys;
}

impl KeyRow {
    pub fn key(id: NodeId) -> Key<KeyRow> {
        Key::new(key_of(RECORD, id))
    }
}

/// The supplementary groups of a key for one user. It is written with the key's record, and never changes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeyGroupsRow(pub Vec<u32>);

impl Row for KeyGroupsRow {
    const TABLE: Table = Table::Keys;
}

impl KeyGroupsRow {
    pub fn key(id: NodeId) -> Key<KeyGroupsRow> {
        Key::new(key_of(GROUPS, id))
    }
}

/// Where the history of a subtree key begins. A key without this row has the default, and so all history.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct KeyStartRow {
    pub first_snapshot: SnapshotId,
    pub at: Timestamp,
}

impl Row for KeyStartRow {
    const TABLE: Table = Table::Keys;
}

impl KeyStartRow {
    pub fn key(id: NodeId) -> Key<KeyStartRow> {
        Key::new(key_of(START, id))
    }

    pub fn of(view: &dyn View, id: NodeId) -> Result<KeyStartRow, Fault> {
        Ok(get(view, &KeyStartRow::key(id))?.unwrap_or_default())
    }
}

/// The removed directories from which restores have moved a subtree key, oldest first. Older snapshots still name them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct FormerSubtreesRow(pub Vec<InodeId>);

impl Row for FormerSubtreesRow {
    const TABLE: Table = Table::Keys;
}

impl FormerSubtreesRow {
    pub fn key(id: NodeId) -> Key<FormerSubtreesRow> {
        Key::new(key_of(FORMER, id))
    }
}

/// The newest certificate of a node or key that has been renewed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RenewalRow(pub Renewal);

impl Row for RenewalRow {
    const TABLE: Table = Table::Keys;
}

impl RenewalRow {
    pub fn key(id: NodeId) -> Key<RenewalRow> {
        Key::new(key_of(RENEWAL, id))
    }
}

/// Exists once a restricted key has been recorded. Until then `apply` checks no scopes and keeps no parent index.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ScopedRow;

impl Row for ScopedRow {
    const TABLE: Table = Table::Counters;
}

impl ScopedRow {
    pub fn key() -> Key<ScopedRow> {
        Key::new(b"scoped".to_vec())
    }
}

/// The secrets for chunk capabilities, oldest first, each with the time of its creation. See `crate::machine::chunk_keys`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkKeysRow(pub Vec<(CapabilityKey, Timestamp)>);

impl Row for ChunkKeysRow {
    const TABLE: Table = Table::Counters;
}

impl ChunkKeysRow {
    pub fn key() -> Key<ChunkKeysRow> {
        Key::new(b"chunk keys".to_vec())
    }
}

pub fn key_info(view: &dyn View, id: NodeId) -> Result<Option<KeyInfo>, Fault> {
    Ok(get(view, &KeyRow::key(id))?.map(|row| row.0))
}

/// `None` for a key that was recorded without supplementary groups.
pub fn key_groups(view: &dyn View, id: NodeId) -> Result<Option<Vec<u32>>, Fault> {
    Ok(get(view, &KeyGroupsRow::key(id))?.map(|row| row.0))
}

/// At most `limit` recorded keys, from the ID `first` on.
pub fn key_infos(view: &dyn View, first: NodeId, limit: usize) -> Result<Vec<KeyInfo>, Fault> {
    let mut found = Vec::new();
    scan::<KeyRow>(view, &key_of(RECORD, first), &[RECORD + 1], &mut |_, row| {
        found.push(row.0);
        found.len() < limit
    })?;
    Ok(found)
}

pub fn renewal(view: &dyn View, id: NodeId) -> Result<Option<Renewal>, Fault> {
    Ok(get(view, &RenewalRow::key(id))?.map(|row| row.0))
}
