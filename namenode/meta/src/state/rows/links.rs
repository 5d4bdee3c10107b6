//! The link index, which leads from an inode to its names. `crate::machine::links` maintains it.

use std::collections::BTreeSet;

use dfs_proto::{InodeId, SnapshotId};
use serde::{Deserialize, Serialize};

use super::{DirIndexRow, PreImageRow, collect_back, collect_range, number_at, pair, prefix_end, row};
use crate::state::view::{Fault, Table, View};

/// A directory and the cookie of one of its entries.
pub type Position = (InodeId, u64);

/// The inode has the name at this position.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LinkRow;

row!(LinkRow in Links, key(inode: InodeId, (parent, cookie): Position) = [inode, parent, cookie]);

/// Commands maintain the index if this row exists.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LinkIndexRow {
    /// Older names from this position on are missing.
    Building(Position),
    /// The index is exact now, and in the snapshots from this one on.
    Complete(SnapshotId),
}

row!(LinkIndexRow in Counters, key() = [b"links"]);

/// The positions of at most `limit` names of an inode, by directory.
pub fn of(view: &dyn View, inode: InodeId, limit: usize) -> Result<Vec<Position>, Fault> {
    let prefix = inode.0.to_be_bytes();
    collect_range(view, &prefix, &prefix_end(&prefix), limit, |key, LinkRow| position_at(Table::Links, key, 8))
}

/// The inodes of the at most `limit` names that come just before those of this inode.
pub(crate) fn before(view: &dyn View, inode: InodeId, limit: usize) -> Result<Vec<InodeId>, Fault> {
    collect_back(view, &[0], &inode.0.to_be_bytes(), limit, |key, LinkRow| number_at(Table::Links, key, 0).map(InodeId))
}

/// The positions of the at most `limit` names that follow those of this inode.
pub(crate) fn after(view: &dyn View, inode: InodeId, limit: usize) -> Result<Vec<Position>, Fault> {
    let start = prefix_end(&inode.0.to_be_bytes());
    collect_range(view, &start, &prefix_end(&[]), limit, |key, LinkRow| position_at(Table::Links, key, 8))
}

/// The directories in which an inode has a name now, or in which a pre-image records one.
pub fn parents_ever(view: &dyn View, inode: InodeId) -> Result<BTreeSet<InodeId>, Fault> {
    let mut found: BTreeSet<_> = of(view, inode, usize::MAX)?.into_iter().map(|(parent, _)| parent).collect();
    let prefix = [Table::Links.pre_image_code().as_slice(), &inode.0.to_be_bytes()].concat();
    super::for_each(view, &prefix, InodeId, |parent, PreImageRow(row)| {
        found.extend(row.map(|_| parent));
        Ok(())
    })?;
    Ok(found)
}

/// At most `limit` entries of all directories, from a position on.
pub fn entries_from(view: &dyn View, from: Position, limit: usize) -> Result<Vec<(Position, InodeId)>, Fault> {
    collect_range(view, &pair(from.0.0, from.1), &prefix_end(&[]), limit, |key, row: DirIndexRow| {
        Ok((position_at(Table::DirIndex, key, 0)?, row.inode))
    })
}

pub fn position_at(table: Table, key: &[u8], at: usize) -> Result<Position, Fault> {
    Ok((InodeId(number_at(table, key, at)?), number_at(table, key, at + 8)?))
}
