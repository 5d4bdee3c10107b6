//! Snapshots: which there are, and what rows were when they were taken.

use dfs_proto::{ChunkId, InodeId, Name, SnapshotId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Key, Row, collect_rows, get, number_at, row};
use crate::state::view::{Fault, Table, View};

/// Follows the values of `Table::past_code`.
const SETTINGS_CODE: u8 = 8;

/// About all snapshots. There is one from the first snapshot on.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SnapshotsRow {
    /// The number of the last one that was taken, whether or not it is still there.
    pub last: SnapshotId,
    /// How many there are.
    pub count: u32,
    /// The last of them.
    pub newest: SnapshotId,
    /// Where they have their names. It has none itself, and is found as `/.snapshots` all the same.
    pub directory: InodeId,
    /// Bytes of the extents that only snapshots have. Others may name some of these bytes.
    pub kept_bytes: u64,
    /// How many have been removed, and of how many of these it was looked what nobody needs any more.
    pub removed: u64,
    pub swept: u64,
}

row!(SnapshotsRow in Counters, key() = [b"snapshots"]);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SnapshotRow {
    pub name: Name,
    pub taken: Timestamp,
    /// Of the request for it, which may come again.
    pub mark: u64,
    /// Of so many clients and files what was done last may be missing.
    pub late: u32,
}

row!(SnapshotRow in Snapshots, key(snapshot: SnapshotId) = [snapshot]);

/// What a row was when a snapshot was taken; `None` if there was none. Written when it first changes after that.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PastRow(pub Option<Vec<u8>>);

impl Row for PastRow {
    const TABLE: Table = Table::Past;
}

impl PastRow {
    /// The table, the row's own key, the snapshot. Keys that begin alike and are not equally long have names at their ends, in
    /// which there is no zero, and no snapshot's number begins with anything else: so the order is that of the rows.
    pub fn key(table: Table, key: &[u8], snapshot: SnapshotId) -> Key<PastRow> {
        Key::new([&[table.past_code().unwrap_or(0)], key, &snapshot.0.to_be_bytes()[..]].concat())
    }

    /// The key under which a directory's quota and policy are saved. They have no table with past rows of its own.
    pub(crate) fn settings_key(directory: InodeId, snapshot: SnapshotId) -> Key<PastRow> {
        Key::new([&[SETTINGS_CODE][..], &super::pair(directory.0, snapshot.0)].concat())
    }

    pub(crate) fn key_of(bytes: Vec<u8>) -> Key<PastRow> {
        Key::new(bytes)
    }

    /// The row's own key, behind its table, and the snapshot.
    pub fn parts(key: &[u8]) -> Result<(&[u8], SnapshotId), Fault> {
        let split = key.len().checked_sub(8).filter(|split| *split > 0);
        let split = split.ok_or_else(|| Fault(format!("{} key {key:02x?} is too short", Table::Past.name())))?;
        Ok((&key[1..split], SnapshotId(number_at(Table::Past, key, split)?)))
    }
}

/// How many bytes of a chunk only snapshots have. They count as living.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeptRow {
    pub bytes: u64,
}

row!(KeptRow in Kept, key(chunk: ChunkId) = [chunk]);

/// `None` until the first one is taken.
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

/// Those that there are, in the order in which they were taken.
pub fn snapshots(view: &dyn View) -> Result<Vec<(SnapshotId, SnapshotRow)>, Fault> {
    collect_rows(view, &[], usize::MAX, |number, row: SnapshotRow| (SnapshotId(number), row))
}

/// What of a chunk snapshots have that no file has any more.
pub fn kept_of(view: &dyn View, chunk: ChunkId) -> Result<Option<KeptRow>, Fault> {
    get(view, &KeptRow::key(chunk))
}

/// Chunks of which snapshots have bytes that no file has any more, and how many.
pub fn kept(view: &dyn View) -> Result<Vec<(ChunkId, u64)>, Fault> {
    collect_rows(view, &[], usize::MAX, |chunk, row: KeptRow| (ChunkId(chunk), row.bytes))
}
