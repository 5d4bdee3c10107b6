//! The trees that are moving to another metadata group, and the directories at which mounts begin.

use dfs_proto::{InodeId, SessionId, SnapshotId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{get, row};
use crate::state::view::{Fault, View};

/// A killed command delays writers for at most this long, which is well within their default deadline.
const PAUSE_MS: i64 = 20_000;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Phase {
    /// New writers wait, and the others finish.
    Draining,
    /// Every snapshot after this one equals the tree.
    Sealed(SnapshotId),
    /// The tree is detached, and its copy has its name.
    Moved,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Migration {
    pub top: InodeId,
    pub phase: Phase,
    /// The start of the pause, or the time of the switch.
    pub since: Timestamp,
}

impl Migration {
    /// A step of the clock in either direction ends the period.
    pub fn is_recent(&self, now: Timestamp) -> bool {
        now.as_millis().saturating_sub(self.since.as_millis()).saturating_abs() < PAUSE_MS
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MigrationsRow(pub Vec<Migration>);

row!(MigrationsRow in Counters, key() = [b"migrations"]);

pub fn migrations(view: &dyn View) -> Result<Vec<Migration>, Fault> {
    Ok(get(view, &MigrationsRow::key())?.map(|row| row.0).unwrap_or_default())
}

/// The row ends with the session.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MountRootRow(pub InodeId);

row!(MountRootRow in Counters, key(session: SessionId) = [b"mount root/", session]);

/// The copy of a moved directory at which a mount may begin. The row stays, because that mount can return at any time.
/// An open file of a deleted old tree has the row of the tree's top until the file is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MovedRow(pub InodeId);

row!(MovedRow in Counters, key(directory: InodeId) = [b"moved/", directory]);

pub fn copy_of(view: &dyn View, directory: InodeId) -> Result<Option<InodeId>, Fault> {
    Ok(get(view, &MovedRow::key(directory))?.map(|row| row.0))
}

/// The copy of any directory of a moved tree. The row stays, because mounts, snapshots and the trash name the directory.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirectoryCopyRow {
    pub copy: InodeId,
    /// A time soon after the switch.
    pub recorded: Timestamp,
}

row!(DirectoryCopyRow in Counters, key(directory: InodeId) = [b"directory copy/", directory]);

/// A deleted directory of a moved tree. The row stays, because a program that is still in it must not find it empty.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OldDirectoryRow;

row!(OldDirectoryRow in Counters, key(directory: InodeId) = [b"old directory/", directory]);

/// Whether a row records that the inode was in a tree that has moved.
pub fn was_moved(view: &dyn View, inode: InodeId) -> Result<bool, Fault> {
    Ok(copy_of(view, inode)?.is_some() || get(view, &OldDirectoryRow::key(inode))?.is_some())
}
