//! The roots of partial snapshots, schedules, and the sessions that a snapshot waits for.

use dfs_proto::msg::history::Retention;
use dfs_proto::{InodeId, Name, NodeId, SessionId, SnapshotId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{InodeRow, Key, Row, XattrRow, collect_range, collect_rows, row};
use crate::state::view::{Fault, Table, View};

/// The first byte of a key in `Table::History`.
const PARTIAL: u8 = 0;
const ROOT: u8 = 1;
const NAME: u8 = 2;
const SCHEDULE: u8 = 3;
const MOUNT: u8 = 4;
const TOMBSTONE: u8 = 5;
const TOMBSTONE_CHILD: u8 = 6;
pub(super) const PROTECTION: u8 = 7;
pub(super) const LOCK_END: u8 = 8;
pub(super) const SCHEDULE_LOCK: u8 = 9;
pub(super) const FILE_PROTECTION: u8 = 10;
pub(super) const PINNED: u8 = 11;
pub(super) const TARGET: u8 = 12;
pub(super) const SPAN: u8 = 13;
pub(super) const GATES: u8 = 14;
pub(super) const FORMER_GATES: u8 = 15;

pub(super) fn key_of<R: Row>(kind: u8, number: u64, rest: &[u8]) -> Key<R> {
    Key::new([&[kind][..], &number.to_be_bytes(), rest].concat())
}

/// The key and the user that created a snapshot or a schedule.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Creator {
    pub key: NodeId,
    pub uid: u32,
    pub is_admin: bool,
}

/// The snapshot covers only its roots.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PartialRow {
    pub roots: u32,
    /// `None` if schedules took it.
    pub creator: Option<Creator>,
}

row!(PartialRow in History, key(snapshot: SnapshotId) = [PARTIAL, snapshot]);

/// The directory is a root of the snapshot. The row outlasts the directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RootRow {
    pub name: Name,
    pub creator: Creator,
}

row!(RootRow in History, key(directory: InodeId, snapshot: SnapshotId) = [ROOT, directory, snapshot]);

/// Finds a [`RootRow`] by its name.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RootNameRow(pub SnapshotId);

row!(RootNameRow in History, key(directory: InodeId, name: &Name) = [NAME, directory, name.as_bytes()]);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ScheduleRow {
    pub retention: Retention,
    pub creator: Creator,
    pub last: Option<Timestamp>,
    /// The first snapshot is due in the period after this time, or else at once.
    pub waits_since: Option<Timestamp>,
    /// The counts have not been applied since the last change.
    pub needs_expiry: bool,
}

row!(ScheduleRow in History, key(directory: InodeId) = [SCHEDULE, directory]);

/// A directory at its latest removal. It has snapshots, or is the parent of another tombstone.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TombstoneRow {
    pub parent: InodeId,
    pub name: Name,
    pub inode: InodeRow,
    pub acl: Option<XattrRow>,
}

row!(TombstoneRow in History, key(directory: InodeId) = [TOMBSTONE, directory]);

/// Finds a [`TombstoneRow`] by its parent.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TombstoneChildRow;

row!(TombstoneChildRow in History, key(parent: InodeId, directory: InodeId) = [TOMBSTONE_CHILD, parent, directory]);

pub fn has_tombstones_in(view: &dyn View, parent: InodeId) -> Result<bool, Fault> {
    let prefix = key_of::<TombstoneChildRow>(TOMBSTONE_CHILD, parent.0, &[]);
    let first: Vec<_> = collect_rows(view, prefix.bytes(), 1, |child, TombstoneChildRow| child)?;
    Ok(!first.is_empty())
}

/// The session belongs to a mount. The row ends with the session.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MountRow {
    pub is_writable: bool,
}

row!(MountRow in History, key(session: SessionId) = [MOUNT, session]);

pub fn partials(view: &dyn View) -> Result<Vec<(SnapshotId, PartialRow)>, Fault> {
    all(view, PARTIAL, SnapshotId)
}

pub fn schedules(view: &dyn View) -> Result<Vec<(InodeId, ScheduleRow)>, Fault> {
    all(view, SCHEDULE, InodeId)
}

pub(super) fn all<I, R: Row>(view: &dyn View, kind: u8, id: fn(u64) -> I) -> Result<Vec<(I, R)>, Fault> {
    collect_rows(view, &[kind], usize::MAX, |number, row| (id(number), row))
}

/// At most `limit` roots by directory and snapshot, up to those of the directory `last`.
pub fn roots(
    view: &dyn View,
    from: (InodeId, SnapshotId),
    last: InodeId,
    limit: usize,
) -> Result<Vec<(InodeId, SnapshotId, RootRow)>, Fault> {
    let (start, end) = (RootRow::key(from.0, from.1), RootRow::key(last, SnapshotId(u64::MAX)));
    if start.bytes() >= end.bytes() {
        return Ok(Vec::new());
    }
    collect_range(view, start.bytes(), end.bytes(), limit, |key, row| {
        let (directory, snapshot) = super::links::position_at(Table::History, key, 1)?;
        Ok((directory, SnapshotId(snapshot), row))
    })
}
