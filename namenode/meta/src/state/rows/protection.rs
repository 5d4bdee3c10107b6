//! Locks and holds on snapshots and files.

use dfs_proto::msg::protection::{RetentionMode, ScheduleLock, SnapshotRef};
use dfs_proto::{InodeId, SnapshotId, Timestamp};
use serde::{Deserialize, Serialize};

use super::history::{Creator, FILE_PROTECTION, LOCK_END, PINNED, PROTECTION, SCHEDULE_LOCK, key_of};
use super::{Key, Row, collect_range, count, for_each, get, pair, row};
use crate::state::view::{Fault, Table, View};

/// Exists from the first lock on.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct LockClockRow {
    /// The time that leaders have measured on their monotonic clocks while locks existed.
    pub elapsed_ms: u64,
    pub locks: u64,
    /// How many of them are compliance locks.
    pub compliance: u64,
}

row!(LockClockRow in Counters, key() = [b"retention clock"]);

pub fn lock_clock(view: &dyn View) -> Result<LockClockRow, Fault> {
    Ok(get(view, &LockClockRow::key())?.unwrap_or_default())
}

/// It ends when the cluster time has reached `until` and the lock clock has reached `due_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Lock {
    pub mode: RetentionMode,
    pub until: Timestamp,
    pub due_ms: u64,
}

/// What a lock or a hold protects. A file is stored as its inode with the number 0, which no snapshot has.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(from = "SnapshotRef", into = "SnapshotRef")]
pub enum Subject {
    Snapshot(SnapshotRef),
    File(InodeId),
}

impl From<SnapshotRef> for Subject {
    fn from(stored: SnapshotRef) -> Subject {
        if stored.1 == SnapshotId(0) { Subject::File(stored.0) } else { Subject::Snapshot(stored) }
    }
}

impl From<Subject> for SnapshotRef {
    fn from(subject: Subject) -> SnapshotRef {
        match subject {
            Subject::Snapshot(snapshot) => snapshot,
            Subject::File(file) => (file, SnapshotId(0)),
        }
    }
}

impl Subject {
    pub fn key(self) -> Key<ProtectionRow> {
        match self {
            Subject::Snapshot(snapshot) => ProtectionRow::key(snapshot),
            Subject::File(file) => key_of(FILE_PROTECTION, file.0, &[]),
        }
    }
}

/// A directory is *pinned* while a protected file lies below it. The row counts its protected and pinned entries.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PinnedRow(pub u64);

row!(PinnedRow in History, key(directory: InodeId) = [PINNED, directory]);

pub fn is_pinned(view: &dyn View, directory: InodeId) -> Result<bool, Fault> {
    Ok(get(view, &PinnedRow::key(directory))?.is_some())
}

pub fn of_file(view: &dyn View, file: InodeId) -> Result<Option<ProtectionRow>, Fault> {
    get(view, &Subject::File(file).key())
}

pub fn pinned(view: &dyn View) -> Result<Vec<(InodeId, PinnedRow)>, Fault> {
    super::history::all(view, PINNED, InodeId)
}

pub fn visit_files(
    view: &dyn View,
    visit: impl FnMut(InodeId, ProtectionRow) -> Result<(), Fault>,
) -> Result<(), Fault> {
    for_each(view, &[FILE_PROTECTION], InodeId, visit)
}

/// Exists while a snapshot or a file has a lock or a hold.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ProtectionRow {
    pub lock: Option<Lock>,
    pub holds: Vec<(String, Creator)>,
}

row!(ProtectionRow in History, key((directory, snapshot): SnapshotRef) = [PROTECTION, directory, snapshot]);

/// Orders the locks by their `due_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LockEndRow(pub Subject);

impl Row for LockEndRow {
    const TABLE: Table = Table::History;
}

impl LockEndRow {
    pub fn key(due_ms: u64, subject: Subject) -> Key<LockEndRow> {
        let (inode, snapshot) = SnapshotRef::from(subject);
        key_of(LOCK_END, due_ms, &pair(inode.0, snapshot.0))
    }
}

/// The lock that a schedule gives its snapshots. The row ends with the schedule.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ScheduleLockRow(pub ScheduleLock);

row!(ScheduleLockRow in History, key(directory: InodeId) = [SCHEDULE_LOCK, directory]);

pub fn schedule_locks(view: &dyn View) -> Result<Vec<(InodeId, ScheduleLockRow)>, Fault> {
    super::history::all(view, SCHEDULE_LOCK, InodeId)
}

pub fn protections(
    view: &dyn View,
    from: SnapshotRef,
    limit: usize,
) -> Result<Vec<(SnapshotRef, ProtectionRow)>, Fault> {
    collect_range(view, ProtectionRow::key(from).bytes(), &[PROTECTION + 1], limit, |key, row| {
        let (directory, snapshot) = super::links::position_at(Table::History, key, 1)?;
        Ok(((directory, SnapshotId(snapshot)), row))
    })
}

/// The subjects whose locks have a `due_ms` below this value.
pub fn due_before(view: &dyn View, elapsed_ms: u64, limit: usize) -> Result<Vec<Subject>, Fault> {
    let end = key_of::<LockEndRow>(LOCK_END, elapsed_ms, &[]);
    collect_range(view, &[LOCK_END], end.bytes(), limit, |_, LockEndRow(subject)| Ok(subject))
}

pub fn count_ends(view: &dyn View) -> Result<u64, Fault> {
    count::<LockEndRow>(view, &[LOCK_END])
}
