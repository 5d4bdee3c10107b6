//! Locks and holds on snapshots. `AddedRequest::Protection` carries the requests. See CONSISTENCY.md, section 15.7.

use serde::{Deserialize, Serialize};

use crate::msg::history::Retention;
use crate::{InodeId, SnapshotId, Timestamp};

/// The hold that a mirror puts on the base of its next pass.
pub const MIRROR_HOLD: &str = "mirror";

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
    Snapshots { list: Vec<(SnapshotRef, SnapshotProtection)>, next: Option<SnapshotRef> },
    Schedules(Vec<(InodeId, ScheduleLock)>),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct SnapshotProtection {
    /// The mode, and the expected end. That includes the downtime so far.
    pub lock: Option<(RetentionMode, Timestamp)>,
    pub holds: Vec<String>,
}
