//! The directories that mirrors are changing. See `client/MIRROR.md`, section 3.8.

use std::collections::BTreeSet;

use dfs_proto::{InodeId, NodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{Key, Row};
use crate::state::view::Table;

/// The number of [`TrackedRow`]s. The row exists only while there are any.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TrackedCountRow(pub u64);

impl Row for TrackedCountRow {
    const TABLE: Table = Table::Counters;
}

impl TrackedCountRow {
    pub fn key() -> Key<TrackedCountRow> {
        Key::new(b"mirror targets".to_vec())
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TrackedRow {
    /// The mirror's session.
    pub session: SessionId,
    /// The key and the description of that session, which a later session of the same process has too.
    pub process: Option<(NodeId, String)>,
    /// The inodes below the directory whose attributes other clients have changed.
    pub changed: BTreeSet<InodeId>,
}

impl Row for TrackedRow {
    const TABLE: Table = Table::Counters;
}

impl TrackedRow {
    pub fn key(directory: InodeId) -> Key<TrackedRow> {
        Key::new([&b"mirror target/"[..], &directory.0.to_be_bytes()].concat())
    }
}
