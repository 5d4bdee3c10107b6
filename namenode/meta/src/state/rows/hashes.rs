//! Recorded content hashes.

use dfs_proto::InodeId;
use dfs_proto::content_hash::Subtree;
use serde::{Deserialize, Serialize};

use super::{Key, Row};
use crate::state::view::Table;

/// The known parts of a file's BLAKE3 tree. A file without any has no row.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HashesRow {
    /// The values are used only while the file has this version.
    pub version: u64,
    /// Ordered by offset, not overlapping.
    pub subtrees: Vec<Subtree>,
}

impl Row for HashesRow {
    const TABLE: Table = Table::Hashes;
}

impl HashesRow {
    pub fn key(inode: InodeId) -> Key<HashesRow> {
        Key::new(inode.0.to_be_bytes().to_vec())
    }
}
