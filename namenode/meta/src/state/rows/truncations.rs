//! The truncations that have needed more than one step.

use dfs_proto::InodeId;
use serde::{Deserialize, Serialize};

use super::{collect_rows, row};
use crate::state::view::{Fault, View};

const PREFIX: &[u8] = b"truncation/";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TruncationRow {
    pub size_bytes: u64,
    /// The file's version after the last partial step. With any other version the truncation is complete or superseded.
    pub version: u64,
}

row!(TruncationRow in Counters, key(inode: InodeId) = [PREFIX, inode]);

pub fn truncations(view: &dyn View) -> Result<Vec<(InodeId, TruncationRow)>, Fault> {
    collect_rows(view, PREFIX, usize::MAX, |inode, row| (InodeId(inode), row))
}
