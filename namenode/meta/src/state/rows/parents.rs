//! The three kinds of rows of the parent index. `crate::machine::parents` explains them.

use dfs_proto::{InodeId, Name};
use serde::{Deserialize, Serialize};

use super::{collect_rows, for_each, number_at, row, try_scan_prefix};
use crate::state::view::{Fault, Table, View};

/// The first byte of a key in `Table::Parents`. The inode follows it.
const INDEXED: u8 = 0;
const PARENT: u8 = 1;
const LAST_PLACE: u8 = 2;

/// Every name added to this directory gets a [`ParentRow`].
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct IndexedRow {
    /// Older names have one up to this cookie.
    pub through: u64,
}

row!(IndexedRow in Parents, key(directory: InodeId) = [INDEXED, directory]);

impl IndexedRow {
    pub const COMPLETE: IndexedRow = IndexedRow { through: u64::MAX };
}

/// The inode, which is not a directory, has this name.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ParentRow;

row! {
    ParentRow in Parents, key(inode: InodeId, parent: InodeId, name: &Name) = [PARENT, inode, parent, name.as_bytes()]
}

/// Where the name was that the inode lost last. It counts only while the inode has no name or is in the trash.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LastPlaceRow {
    /// The directory and its ancestors at that time. They may be removed while the file is still open.
    pub directories: Vec<InodeId>,
    pub in_trash: bool,
}

row!(LastPlaceRow in Parents, key(inode: InodeId) = [LAST_PLACE, inode]);

/// The directories of at most `limit` indexed names of an inode.
pub fn parents(view: &dyn View, inode: InodeId, limit: usize) -> Result<Vec<InodeId>, Fault> {
    collect_rows(view, &[&[PARENT][..], &inode.0.to_be_bytes()].concat(), limit, |parent, ParentRow| InodeId(parent))
}

/// One row of the index, for `fsck`.
pub(crate) enum ParentIndexEntry {
    Directory(InodeId, IndexedRow),
    Name { inode: InodeId, parent: InodeId, name: Vec<u8> },
    LastPlace(InodeId),
}

pub(crate) fn scan_parent_index(
    view: &dyn View,
    visit: &mut dyn FnMut(ParentIndexEntry) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let inode_at = |key: &[u8], at| number_at(Table::Parents, key, at).map(InodeId);
    for_each(view, &[INDEXED], InodeId, |directory, row| visit(ParentIndexEntry::Directory(directory, row)))?;
    try_scan_prefix::<ParentRow>(view, &[PARENT], &mut |key, _| {
        let (inode, parent) = (inode_at(key, 1)?, inode_at(key, 9)?);
        visit(ParentIndexEntry::Name { inode, parent, name: key[17..].to_vec() })
    })?;
    for_each(view, &[LAST_PLACE], InodeId, |inode, _: LastPlaceRow| visit(ParentIndexEntry::LastPlace(inode)))
}
