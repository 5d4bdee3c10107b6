//! Locks and holds on snapshots.

use dfs_proto::internal::protection::{RetentionMode, ScheduleLock, SnapshotRef};
use dfs_proto::{InodeId, SnapshotId, Timestamp};
use serde::{Deserialize, Serialize};

use super::history::{Creator, LOCK_END, PROTECTION, SCHEDULE_LOCK, key_of};
use super::{Key, Row, get, number_at, pair, scan};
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

impl Row for LockClockRow {
    const TABLE: Table = Table::Counters;
}

impl LockClockRow {
    pub fn key() -> Key<LockClockRow> {
        Key::new(b"retention clock".to_vec())
    }
}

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

/// Exists while a snapshot has a lock or a hold.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ProtectionRow {
    pub lock: Option<Lock>,
    pub holds: Vec<(String, Creator)>,
}

impl Row for ProtectionRow {
    const TABLE: Table = Table::History;
}

impl ProtectionRow {
    pub fn key((directory, snapshot): SnapshotRef) -> Key<ProtectionRow> {
        key_of(PROTECTION, directory.0, &snapshot.0.to_be_bytes())
    }
}

/// Orders the locks by their `due_ms`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LockEndRow(pub SnapshotRef);

impl Row for LockEndRow {
    const TABLE: Table = Table::History;
}

impl LockEndRow {
    pub fn key(due_ms: u64, (directory, snapshot): SnapshotRef) -> Key<LockEndRow> {
        key_of(LOCK_END, due_ms, &pair(directory.0, snapshot.0))
    }
}

/// The lock that a schedule gives its snapshots. The row ends with the schedule.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ScheduleLockRow(pub ScheduleLock);

impl Row for ScheduleLockRow {
    const TABLE: Table = Table::History;
}

impl ScheduleLockRow {
    pub fn key(directory: InodeId) -> Key<ScheduleLockRow> {
        key_of(SCHEDULE_LOCK, directory.0, &[])
    }
}

pub fn schedule_locks(view: &dyn View) -> Result<Vec<(InodeId, ScheduleLockRow)>, Fault> {
    super::history::all(view, SCHEDULE_LOCK, InodeId)
}

pub fn protections(
    view: &dyn View,
    from: SnapshotRef,
    limit: usize,
) -> Result<Vec<(SnapshotRef, ProtectionRow)>, Fault> {
    let mut found = Vec::new();
    scan::<ProtectionRow>(view, ProtectionRow::key(from).bytes(), &[PROTECTION + 1], &mut |key, row| {
        let number = |at| number_at(Table::History, key, at);
        found.push(number(1).and_then(|directory| Ok(((InodeId(directory), SnapshotId(number(9)?)), row))));
        found.len() < limit
    })?;
    found.into_iter().collect()
}

/// The snapshots whose locks have a `due_ms` below this value.
pub fn due_before(view: &dyn View, elapsed_ms: u64, limit: usize) -> Result<Vec<SnapshotRef>, Fault> {
    let (mut found, end) = (Vec::new(), key_of::<LockEndRow>(LOCK_END, elapsed_ms, &[]));
    scan::<LockEndRow>(view, &[LOCK_END], end.bytes(), &mut |_, LockEndRow(snapshot)| {
        found.push(snapshot);
        found.len() < limit
    })?;
    Ok(found)
}
