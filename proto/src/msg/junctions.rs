//! Junctions, which assign directories to metadata groups. `namenode/consistency/groups.md`, sections 18.7 to 18.10.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::msg::backup::BackupManifest;
use crate::msg::groups::{GROUP_INODES, GroupId};
use crate::msg::history::present;
use crate::msg::policy::Policy;
use crate::tags::tagged;
use crate::{Caller, InodeId, Name, Timestamp};

pub const JUNCTIONS_MAX: usize = 1024;

/// The inodes in one `JunctionRequest::Containing`.
pub const CONTAINING_MAX: usize = 1024;

/// A snapshot or a backup of several groups follows its flush within this time. Meanwhile clients sync through the leaders,
/// because a session's journal is in no snapshot.
pub const FLUSH_VALID_S: u64 = 30;

/// The numbers of such flushes in `InvalidateInodes::store` begin here.
pub const SPANNING_FLUSHES: u64 = u64::MAX << 48;

/// A shared lock on this byte of a directory yields a fencing token. It lies beyond the bytes that `fcntl` and copies lock.
pub const FENCING_BYTE: u64 = (1 << 63) + (1 << 32);

/// The client and the leader refuse such a rename with the same text.
pub const MAPPED_RENAME: &str =
    "a key that maps users can rename a junction only within a directory that is not sticky";

/// Stubs and targets have the last 2^35 numbers of a group's range: three bits for the group, and a serial number.
const RESERVED_FROM: u64 = GROUP_INODES - (1 << 35);

const TARGET_PREFIX: &str = "junction-";

/// The target's group in the upper half, and a serial number in the lower.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct JunctionId(pub u64);

impl JunctionId {
    pub fn new(group: GroupId, serial: u32) -> JunctionId {
        JunctionId((group.index() as u64) << 32 | u64::from(serial))
    }

    /// Group 0 for an invalid ID.
    pub fn group(self) -> GroupId {
        GroupId::new(self.0 >> 32).unwrap_or_default()
    }

    /// The empty directory in group 0.
    pub fn stub(self) -> InodeId {
        InodeId(RESERVED_FROM + self.0 % (GROUP_INODES - RESERVED_FROM))
    }

    /// The directory that users see.
    pub fn target(self) -> InodeId {
        InodeId(self.group().inode_base() + self.stub().0)
    }

    /// Like `of_target`, it ignores a snapshot's tag, and means nothing in a cluster with one group.
    pub fn of_stub(inode: InodeId) -> Option<JunctionId> {
        JunctionId::of_number(inode).filter(|id| id.stub() == present(inode))
    }

    pub fn of_target(inode: InodeId) -> Option<JunctionId> {
        JunctionId::of_number(inode).filter(|id| id.target() == present(inode))
    }

    fn of_number(inode: InodeId) -> Option<JunctionId> {
        (inode.0 % GROUP_INODES).checked_sub(RESERVED_FROM).map(JunctionId).filter(|id| !id.group().is_first())
    }

    /// The target's name in the root of its group.
    pub fn target_name(self) -> Name {
        Name::new(format!("{TARGET_PREFIX}{self}")).expect("the name is valid")
    }

    pub fn of_target_name(name: &[u8]) -> Option<JunctionId> {
        str::from_utf8(name).ok()?.strip_prefix(TARGET_PREFIX)?.parse().ok().map(JunctionId)
    }
}

impl fmt::Display for JunctionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The target of a stub, in the same snapshot.
pub fn target_of(stub: InodeId) -> Option<InodeId> {
    JunctionId::of_stub(stub).map(|id| InodeId(stub.0 + id.group().inode_base()))
}

/// The stub of a target, in the same snapshot.
pub fn stub_of(target: InodeId) -> Option<InodeId> {
    JunctionId::of_target(target).map(|id| InodeId(target.0 - id.group().inode_base()))
}

/// Each request can be repeated. It goes to group 0 unless it says otherwise.
#[tagged]
#[derive(Clone, Debug)]
pub enum JunctionRequest {
    /// Creates a directory in `group`, as `mkdir` would. A repeated request has the same random `mark`. Reply: `Added`.
    Add { caller: Caller, parent: InodeId, name: Name, group: u8, mode: u16, umask: u16, mark: u64 } = 0,
    /// Gives a stub to a target that has none. Reply: `Added`.
    Attach { parent: InodeId, name: Name, junction: JunctionId } = 1,
    /// Removes an empty junction, as `rmdir` would. Reply: `Done`.
    Remove { caller: Caller, junction: JunctionId } = 2,
    /// The junctions at or below a directory, which can be in a snapshot, from the ID `from` on. Reply: `List`.
    List { caller: Caller, below: InodeId, from: JunctionId } = 3,
    /// To another group: its targets from this ID on. Reply: `Targets`.
    Targets { from: JunctionId } = 4,
    /// To another group: the junction in which each directory is, or was before its removal. Reply: `Containing`.
    Containing(Vec<InodeId>) = 5,
    /// `BackupRequest::Begin` in all groups at one instant, with a location for each in their order. Reply: `Begun`.
    BeginBackup { name: String, locations: Vec<String> } = 6,
    /// From group 0's leader to another group: an encoded step of a transaction. Reply: `Step`.
    Step(Vec<u8>) = 7,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum JunctionReply {
    Done = 0,
    Added(JunctionId) = 1,
    List { list: Vec<Junction>, next: Option<JunctionId> } = 2,
    Targets { list: Vec<Target>, next: Option<JunctionId> } = 3,
    Containing(Vec<Option<JunctionId>>) = 4,
    Begun(Vec<BackupManifest>) = 5,
    Step(Vec<u8>) = 6,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Junction {
    pub id: JunctionId,
    /// The stub's directory, without a snapshot's tag.
    pub parent: InodeId,
    /// Relative to the directory of the request. `None` if the caller may not search every directory on the way.
    pub path: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Target {
    pub id: JunctionId,
    pub state: TargetState,
    /// The junction's absolute path when it was last added, attached or removed, cut at `limits::PATH_MAX`.
    pub path: Vec<u8>,
    /// The stub's directory and name at that time.
    pub place: (InodeId, Name),
    /// The parts of its policy that it does not inherit.
    pub own_policy: Policy,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum TargetState {
    /// A transaction is adding or attaching it.
    Opening,
    Open,
    /// A transaction is removing it.
    Closing,
    /// It is empty, and stays for the entries that the trash has from it.
    Removed(Timestamp),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SnapshotId;

    #[test]
    fn a_stub_and_its_target_give_each_other_in_any_snapshot() {
        for id in GroupId::all().skip(1).flat_map(|group| [0, u32::MAX].map(|serial| JunctionId::new(group, serial))) {
            assert_eq!(JunctionId::of_target_name(id.target_name().as_bytes()), Some(id));
            for tag in [SnapshotId(0), SnapshotId(6), SnapshotId::LAST] {
                let [stub, target] = [id.stub(), id.target()].map(|inode| inode.in_snapshot(tag));
                assert_eq!([stub, target].map(GroupId::of_inode), [GroupId::FIRST, id.group()]);
                assert_eq!([stub, target].map(target_of), [Some(target), None]);
                assert_eq!([stub, target].map(stub_of), [None, Some(stub)]);
            }
        }
        assert_eq!([1, RESERVED_FROM, GROUP_INODES + 2].map(InodeId).map(JunctionId::of_number), [None; 3]);
    }
}
