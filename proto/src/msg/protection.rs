//! Locks and holds on snapshots and files. `AddedRequest::Protection` carries the requests. See CONSISTENCY.md, 15.7.

use serde::{Deserialize, Serialize};

use crate::msg::gateway::FilePermissions;
use crate::msg::history::Retention;
use crate::{InodeId, Name, SnapshotId, Timestamp, XattrName, XattrValue};

/// The hold that a mirror puts on the base of its next pass.
pub const MIRROR_HOLD: &str = "mirror";

/// The hold that stands for the legal hold of an S3 version.
pub const LEGAL_HOLD: &str = "s3-legal-hold";

/// The inodes in one `ProtectionRequest::Files`.
pub const FILES_MAX: usize = 256;

/// A directory and one of its snapshots. Scheduled snapshots of different directories can share a number.
pub type SnapshotRef = (InodeId, SnapshotId);

#[derive(Clone, Serialize, Deserialize, Debug)]
pub enum ProtectionRequest {
    /// Reply: `Done`.
    Change(ProtectionChange),
    /// The snapshots with a lock or a hold that the caller can reach. Reply: `Snapshots`.
    Snapshots { from: SnapshotRef },
    /// The lock periods of the schedules that the caller can reach. Reply: `Schedules`.
    Schedules,
    /// Which of these files are locked or held, and which of these directories have such a file below them. Reply: `Files`.
    Files(Vec<InodeId>),
    /// The directories above this one that some user may not search, also outside the key's subtree. Only root may ask.
    /// Reply: `ClosedParents`.
    ClosedParents(InodeId),
}

/// Each change can be repeated.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ProtectionChange {
    /// Sets or extends a lock. Without a mode, a lock keeps its mode, and a new one gets `Governance`.
    Lock {
        snapshot: SnapshotRef,
        end: RetentionEnd,
        mode: Option<RetentionMode>,
    },
    /// Lifts a governance lock.
    Unlock {
        snapshot: SnapshotRef,
    },
    Hold {
        snapshot: SnapshotRef,
        name: String,
    },
    Release {
        snapshot: SnapshotRef,
        name: String,
    },
    /// Adds [`MIRROR_HOLD`] in the name of the snapshot's creator, if the setting `hold-mirror-base` is on.
    HoldForMirror {
        snapshot: SnapshotRef,
    },
    /// Sets a schedule together with the lock of its future snapshots.
    Schedule {
        directory: InodeId,
        retention: Retention,
        lock: Option<ScheduleLock>,
    },
    File {
        file: InodeId,
        change: FileChange,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum FileChange {
    /// Sets or extends a lock.
    Lock(RetentionMode, RetentionEnd),
    /// Like `Lock`, but it can shorten a governance lock.
    Replace(RetentionMode, RetentionEnd),
    /// Lifts a governance lock.
    Unlock,
    Hold(String),
    Release(String),
}

impl FileChange {
    pub fn protects(&self) -> bool {
        !matches!(self, FileChange::Unlock | FileChange::Release(_))
    }
}

/// A nameless file of the session that becomes a protected version in a bucket's history.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LockedCopy {
    pub file: InodeId,
    pub directory: InodeId,
    pub name: Name,
    pub xattrs: Vec<(XattrName, XattrValue)>,
    pub lock: Option<(RetentionMode, RetentionEnd)>,
    pub has_legal_hold: bool,
    /// The leader overwrites this with the time on which the machines' clocks agree.
    pub agreed: Timestamp,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RetentionEnd {
    At(Timestamp),
    AfterSeconds(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RetentionMode {
    /// An administrator can lift the lock.
    Governance,
    /// No key can lift it.
    Compliance,
}

impl RetentionMode {
    pub fn name(self) -> &'static str {
        match self {
            RetentionMode::Governance => "governance",
            RetentionMode::Compliance => "compliance",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ScheduleLock {
    pub period_s: u64,
    pub mode: RetentionMode,
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub enum ProtectionReply {
    Done,
    Snapshots {
        list: Vec<(SnapshotRef, Protection)>,
        next: Option<SnapshotRef>,
    },
    Schedules(Vec<(InodeId, ScheduleLock)>),
    /// `None` if no file of the cluster is protected.
    Files(Option<Vec<(InodeId, FileProtection)>>),
    ClosedParents(Vec<FilePermissions>),
}

/// It is empty for a directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct FileProtection {
    pub state: Protection,
    /// The end of the lock as it was set.
    pub until: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Protection {
    /// The mode, and the expected end. That includes the downtime so far.
    pub lock: Option<(RetentionMode, Timestamp)>,
    pub holds: Vec<String>,
}
