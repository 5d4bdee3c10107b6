//! The three kinds of rows of the parent index. `crate::parents` explains them.

use dfs_proto::{InodeId, Name};
use serde::{Deserialize, Serialize};

use super::{Key, Row, number_at, scan_prefix};
use crate::view::{Fault, Table, View};

/// The first byte of a key in `Table::Parents`. The inode follows it.
const INDEXED: u8 = 0;
const PARENT: u8 = 1;
const LAST_PLACE: u8 = 2;

fn key_of(kind: u8, inode: InodeId) -> Vec<u8> {
    [&[kind][..], &inode.0.to_be_bytes()].concat()
}

/// Every name added to this directory gets a [`ParentRow`].
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct IndexedRow {
    /// Older names have one up to this cookie.
    pub through: u64,
}

impl Row for IndexedRow {
    const TABLE: Table = Table::Parents;
}

impl IndexedRow {
    pub const COMPLETE: IndexedRow = IndexedRow { through: u64::MAX };

    pub fn key(directory: InodeId) -> Key<IndexedRow> {
        Key::new(key_of(INDEXED, directory))
    }
}

/// The inode, which is not a directory, has this name.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ParentRow;

impl Row for ParentRow {
    const TABLE: Table = Table::Parents;
}

impl ParentRow {
    pub fn key(inode: InodeId, parent: InodeId, name: &Name) -> Key<ParentRow> {
        Key::new([&key_of(PARENT, inode)[..], &parent.0.to_be_bytes(), name.as_bytes()].concat())
    }
}

/// Where the name was that the inode lost last. It counts only while the inode has no name or is in the trash.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LastPlaceRow {
    /// The directory and its ancestors at that time. They may be removed while the file is still open.
    pub directories: Vec<InodeId>,
    pub in_trash: bool,
}

impl Row for LastPlaceRow {
    const TABLE: Table = Table::Parents;
}

impl LastPlaceRow {
    pub fn key(inode: InodeId) -> Key<LastPlaceRow> {
        Key::new(key_of(LAST_PLACE, inode))
    }
}

/// The directories of at most `limit` indexed names of an inode.
pub fn parents(view: &dyn View, inode: InodeId, limit: usize) -> Result<Vec<InodeId>, Fault> {
    let mut found = Vec::new();
    scan_prefix::<ParentRow>(view, &key_of(PARENT, inode), &mut |key, _| {
        found.push(number_at(Table::Parents, key, 9).map(InodeId));
        found.len() < limit
    })?;
    found.into_iter().collect()
}

/// The keys of the whole index, for `fsck`.
#[derive(Default)]
pub(crate) struct ParentIndex {
    pub directories: Vec<(InodeId, IndexedRow)>,
    /// Inode, directory and name.
    pub names: Vec<(InodeId, InodeId, Vec<u8>)>,
    pub last_places: Vec<InodeId>,
}

pub(crate) fn parent_index(view: &dyn View) -> Result<ParentIndex, Fault> {
    let inode_at = |key: &[u8], at| number_at(Table::Parents, key, at).map(InodeId);
    let (mut directories, mut names, mut last_places) = (Vec::new(), Vec::new(), Vec::new());
    scan_prefix::<IndexedRow>(view, &[INDEXED], &mut |key, row| {
        directories.push(inode_at(key, 1).map(|directory| (directory, row)));
        true
    })?;
    scan_prefix::<ParentRow>(view, &[PARENT], &mut |key, _| {
        names.push(inode_at(key, 9).and_then(|parent| Ok((inode_at(key, 1)?, parent, key[17..].to_vec()))));
        true
    })?;
    scan_prefix::<LastPlaceRow>(view, &[LAST_PLACE], &mut |key, _| {
        last_places.push(inode_at(key, 1));
        true
    })?;
    Ok(ParentIndex {
        directories: directories.into_iter().collect::<Result<_, _>>()?,
        names: names.into_iter().collect::<Result<_, _>>()?,
        last_places: last_places.into_iter().collect::<Result<_, _>>()?,
    })
}
