//! The truncations that have needed more than one step.

use dfs_proto::InodeId;
use serde::{Deserialize, Serialize};

use super::{number_at, row, try_scan_prefix};
use crate::state::view::{Fault, Table, View};

const PREFIX: &[u8] = b"truncation/";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TruncationRow {
    pub size_bytes: u64,
    /// The file's version after the last partial step. With any other version the truncation is complete or superseded.
    pub version: u64,
}

row!(TruncationRow in Counters, key(inode: InodeId) = [PREFIX, inode]);

pub fn truncations(view: &dyn View) -> Result<Vec<(InodeId, TruncationRow)>, Fault> {
    let mut found = Vec::new();
    try_scan_prefix::<TruncationRow>(view, PREFIX, &mut |key, row| {
        found.push((InodeId(number_at(Table::Counters, key, PREFIX.len())?), row));
        Ok(())
    })?;
    Ok(found)
}
