//! Recorded content hashes.

use dfs_proto::InodeId;
use dfs_proto::content_hash::Subtree;
use serde::{Deserialize, Serialize};

use super::row;

/// The known parts of a file's BLAKE3 tree. A file without any has no row.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HashesRow {
    /// The values are used only while the file has this version.
    pub version: u64,
    /// Ordered by offset, not overlapping.
    pub subtrees: Vec<Subtree>,
}

row!(HashesRow in Hashes, key(inode: InodeId) = [inode]);
