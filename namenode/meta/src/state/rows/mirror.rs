//! The directories that mirrors are changing. See `client/MIRROR.md`, section 3.8.

use std::collections::BTreeSet;

use dfs_proto::{InodeId, NodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::row;

/// The number of [`TrackedRow`]s. The row exists only while there are any.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TrackedCountRow(pub u64);

row!(TrackedCountRow in Counters, key() = [b"mirror targets"]);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TrackedRow {
    /// The mirror's session.
    pub session: SessionId,
    /// The key and the description of that session, which a later session of the same process has too.
    pub process: Option<(NodeId, String)>,
    /// The inodes below the directory whose attributes other clients have changed.
    pub changed: BTreeSet<InodeId>,
}

row!(TrackedRow in Counters, key(directory: InodeId) = [b"mirror target/", directory]);
