//! Locks and holds on snapshots and files. `MetaRequest::Protection` carries the requests. See CONSISTENCY.md, 15.7.

use serde::{Deserialize, Serialize};

use crate::msg::gateway::FilePermissions;
use crate::msg::history::{Retention, present};
use crate::tags::tagged;
use crate::{Attr, InodeId, Name, SnapshotId, Timestamp, XattrName, XattrValue, codec};

/// The hold that a mirror puts on the base of its next pass.
pub const MIRROR_HOLD: &str = "mirror";

/// The hold that stands for the legal hold of an S3 version.
pub const LEGAL_HOLD: &str = "s3-legal-hold";

/// The inodes in one `ProtectionRequest::Files` or `VersionTimes`.
pub const FILES_MAX: usize = 256;

/// A directory and one of its snapshots. Scheduled snapshots of different directories can share a number.
pub type SnapshotRef = (InodeId, SnapshotId);

#[tagged]
#[derive(Clone, Debug)]
pub enum ProtectionRequest {
    /// Reply: `Done`.
    Change(ProtectionChange) = 0,
    /// The snapshots with a lock or a hold that the caller can reach. Reply: `Snapshots`.
    Snapshots { from: SnapshotRef } = 1,
    /// The lock periods of the schedules that the caller can reach. Reply: `Schedules`.
    Schedules = 2,
    /// Which of these files are locked or held, and which of these directories have such a file below them. Reply: `Files`.
    Files(Vec<InodeId>) = 3,
    /// The directories above this one that some user may not search, also outside the key's subtree. Only root may ask.
    /// Reply: `ClosedParents`.
    ClosedParents(InodeId) = 4,
    /// What the leader has recorded about the times of these S3 objects. Unless the list is empty, only root may ask, with an
    /// unrestricted key. Reply: `VersionTimes`.
    VersionTimes(Vec<InodeId>) = 5,
    /// The name that `/.hdfs-names` has for this ID, also if that is outside the key's subtree. Only root may ask. Reply:
    /// `HdfsName`.
    HdfsName(u32) = 6,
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

#[tagged]
#[derive(Clone, Debug)]
pub enum ProtectionReply {
    Done = 0,
    Snapshots {
        list: Vec<(SnapshotRef, Protection)>,
        next: Option<SnapshotRef>,
    } = 1,
    Schedules(Vec<(InodeId, ScheduleLock)>) = 2,
    /// `None` if no file of the cluster is protected.
    Files(Option<Vec<(InodeId, FileProtection)>>) = 3,
    ClosedParents(Vec<FilePermissions>) = 4,
    /// For each inode, its stamp and the second of the last move of a directory between it and its bucket, or 0.
    VersionTimes(Vec<(Option<VersionStamp>, i64)>) = 5,
    HdfsName {
        has_registry: bool,
        name: Option<Vec<u8>>,
    } = 6,
}

/// Since when a file has been a version of its key, or a directory has had its name. See CONSISTENCY.md, section 15.11.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct VersionStamp {
    pub inode: InodeId,
    /// The version of a file's content.
    pub version: u64,
    pub time_s: i64,
    /// Moves of the file's directories up to this second do not change its time.
    pub ignores_moves_s: i64,
    /// When the original of a copied directory was created, or 0. Unlike `time_s`, it does not apply to the files below it.
    pub created_s: i64,
}

impl VersionStamp {
    pub fn new(attr: &Attr, time_s: i64) -> VersionStamp {
        VersionStamp { inode: present(attr.inode), version: attr.version, time_s, ignores_moves_s: 0, created_s: 0 }
    }

    /// The stored stamp if it describes the file, and otherwise one with the file's change time.
    pub fn of_file(attr: &Attr, stored: Option<VersionStamp>) -> VersionStamp {
        let own = VersionStamp::new(attr, attr.ctime.secs);
        stored.filter(|stored| (stored.inode, stored.version) == (own.inode, own.version)).unwrap_or(own)
    }

    /// For the copy of a directory that has never moved.
    pub fn of_creation(original: &Attr) -> VersionStamp {
        VersionStamp { version: 0, created_s: original.crtime.secs, ..VersionStamp::new(original, 0) }
    }

    /// The stamp of a directory's own key.
    pub fn of_directory(attr: &Attr, stored: Option<VersionStamp>) -> VersionStamp {
        let stamp = stored.unwrap_or(VersionStamp::of_creation(attr));
        VersionStamp { time_s: stamp.time_s.max(stamp.created_s), ..stamp }
    }

    /// The time of a version whose directories last moved at `moved_s`.
    pub fn after_move(self, moved_s: i64) -> i64 {
        if moved_s > self.ignores_moves_s { self.time_s.max(moved_s) } else { self.time_s }
    }

    pub fn decode(value: &XattrValue) -> Option<VersionStamp> {
        codec::decode(value.as_bytes()).ok()
    }

    pub fn encode(self) -> XattrValue {
        XattrValue::new(codec::encode(&self).expect("numbers can be encoded")).expect("the value is short")
    }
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
