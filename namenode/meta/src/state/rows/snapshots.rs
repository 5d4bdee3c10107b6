//! Snapshots, and the pre-images that keep the earlier values of rows for them.

use dfs_proto::{ChunkId, Extent, InodeId, Name, SnapshotId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{ExtentRow, Key, Row, collect_rows, decode, get, number_at, row, scan_prefix};
use crate::state::view::{Fault, Table, View};

/// Follows the values of `Table::pre_image_code`.
const SETTINGS_CODE: u8 = 8;

/// A summary of all snapshots. The row exists from the first snapshot on.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SnapshotsRow {
    /// The number of the last snapshot that was taken, even if it has been removed.
    pub last: SnapshotId,
    /// The number of existing snapshots.
    pub count: u32,
    /// The newest existing snapshot.
    pub newest: SnapshotId,
    /// The directory that lists the snapshots. It has no directory entry, but look-ups find it as `/.snapshots`.
    pub directory: InodeId,
    /// The total length of the extents that only snapshots have. Other extents may refer to some of the same bytes.
    pub kept_bytes: u64,
    /// The number of removed snapshots. `swept` counts those whose obsolete pre-images have been deleted.
    pub removed: u64,
    pub swept: u64,
}

row!(SnapshotsRow in Counters, key() = [b"snapshots"]);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SnapshotRow {
    pub name: Name,
    pub taken: Timestamp,
    /// Identifies the request for the snapshot, which may be repeated.
    pub mark: u64,
    /// The number of clients and files whose latest changes the snapshot may lack.
    pub late: u32,
}

row!(SnapshotRow in Snapshots, key(snapshot: SnapshotId) = [snapshot]);

/// A pre-image: the value of a row when a snapshot was taken, or `None` if the row did not exist. It is written when
/// the row first changes after the snapshot.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PreImageRow(pub Option<Vec<u8>>);

impl Row for PreImageRow {
    const TABLE: Table = Table::PreImages;
}

impl PreImageRow {
    /// The key consists of the table's code, the row's own key and the snapshot. Pre-images sort in the order of their
    /// rows: if one row's key is a prefix of another's, both end in names, which contain no zero byte, while every
    /// snapshot number begins with one.
    pub fn key(table: Table, key: &[u8], snapshot: SnapshotId) -> Key<PreImageRow> {
        Key::new([&[table.pre_image_code().unwrap_or(0)], key, &snapshot.0.to_be_bytes()[..]].concat())
    }

    /// The key under which a directory's quota and policy are saved. Their table has no pre-images of its own.
    pub(crate) fn settings_key(directory: InodeId, snapshot: SnapshotId) -> Key<PreImageRow> {
        Key::new([&[SETTINGS_CODE][..], &super::pair(directory.0, snapshot.0)].concat())
    }

    pub(crate) fn key_of(bytes: Vec<u8>) -> Key<PreImageRow> {
        Key::new(bytes)
    }

    /// Splits a key into the row's own key, without the table's code, and the snapshot.
    pub fn parts(key: &[u8]) -> Result<(&[u8], SnapshotId), Fault> {
        let split = key.len().checked_sub(8).filter(|split| *split > 0);
        let split = split.ok_or_else(|| Fault(format!("{} key {key:02x?} is too short", Table::PreImages.name())))?;
        Ok((&key[1..split], SnapshotId(number_at(Table::PreImages, key, split)?)))
    }
}

/// Identifies the pre-image of an extent.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ExtentPreImage {
    pub inode: InodeId,
    /// The end of the extent's file range.
    pub end: u64,
    /// The snapshot that the pre-image was saved for.
    pub snapshot: SnapshotId,
}

impl ExtentPreImage {
    pub(crate) fn key(self) -> Key<PreImageRow> {
        PreImageRow::key(Table::Extents, ExtentRow::key_at(self.inode, self.end).bytes(), self.snapshot)
    }

    /// The extent that the pre-image holds, or `None` if it records that there was none.
    pub(crate) fn extent(self, PreImageRow(row): PreImageRow) -> Result<Option<Extent>, Fault> {
        row.map(|row| decode::<ExtentRow>(self.key().bytes(), &row)?.extent(self.end)).transpose()
    }
}

/// Visits the pre-images of one file's extents, or of all extents, until `visit` returns false.
pub fn extent_pre_images(
    view: &dyn View,
    file: Option<InodeId>,
    visit: &mut dyn FnMut(ExtentPreImage, Option<Extent>) -> bool,
) -> Result<(), Fault> {
    let code = Table::Extents.pre_image_code().into_iter();
    let prefix: Vec<u8> = code.chain(file.into_iter().flat_map(|file| file.0.to_be_bytes())).collect();
    scan_prefix::<PreImageRow>(view, &prefix, |key, row| {
        let number = |at| number_at(Table::PreImages, key, at);
        let pre_image =
            ExtentPreImage { inode: InodeId(number(1)?), end: number(9)?, snapshot: SnapshotId(number(17)?) };
        Ok(visit(pre_image, pre_image.extent(row)?))
    })
}

/// The bytes of a chunk that only snapshots use. They count as live.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeptRow {
    pub bytes: u64,
}

row!(KeptRow in Kept, key(chunk: ChunkId) = [chunk]);

/// `None` until the first snapshot is taken.
pub fn snapshots_row(view: &dyn View) -> Result<Option<SnapshotsRow>, Fault> {
    get(view, &SnapshotsRow::key())
}

pub fn snapshot(view: &dyn View, snapshot: SnapshotId) -> Result<Option<SnapshotRow>, Fault> {
    get(view, &SnapshotRow::key(snapshot))
}

/// The snapshot of this name that was taken by the request with this mark.
pub fn snapshot_of(view: &dyn View, name: &Name, mark: u64) -> Result<Option<SnapshotRow>, Fault> {
    let there = snapshots(view)?.into_iter().map(|(_, row)| row);
    Ok(there.rev().find(|row| row.name == *name && row.mark == mark))
}

/// The existing snapshots, oldest first.
pub fn snapshots(view: &dyn View) -> Result<Vec<(SnapshotId, SnapshotRow)>, Fault> {
    collect_rows(view, &[], usize::MAX, |number, row: SnapshotRow| (SnapshotId(number), row))
}

/// The bytes of a chunk that only snapshots use.
pub fn kept_of(view: &dyn View, chunk: ChunkId) -> Result<Option<KeptRow>, Fault> {
    get(view, &KeptRow::key(chunk))
}

/// The chunks with bytes that only snapshots use, and the number of those bytes.
pub fn kept(view: &dyn View) -> Result<Vec<(ChunkId, u64)>, Fault> {
    collect_rows(view, &[], usize::MAX, |chunk, row: KeptRow| (ChunkId(chunk), row.bytes))
}
