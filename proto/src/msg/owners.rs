//! Quotas of users and groups. `QuotaRequest::Owners` carries the requests. See CONSISTENCY.md, section 14.3.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::policy::{Allowance, Quota};
use crate::InodeId;
use crate::attr::mode_bits::SET_GID;
use crate::tags::tagged;

/// A limit with this value exempts an owner from the default.
pub const UNLIMITED: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum Owner {
    User(u32),
    Group(u32),
}

impl Owner {
    pub const FIRST: Owner = Owner::User(0);

    pub fn id(self) -> u32 {
        let (Owner::User(id) | Owner::Group(id)) = self;
        id
    }

    pub fn kind(self) -> &'static str {
        if matches!(self, Owner::User(_)) { "user" } else { "group" }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.id())
    }
}

/// The user and the group of an inode. The default is root's, which have no limits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug, Default)]
pub struct Ownership {
    pub uid: u32,
    pub gid: u32,
}

impl Ownership {
    /// That of an inode which this user creates in a directory with this mode and group.
    pub fn in_directory(self, mode: u16, gid: u32) -> Ownership {
        if mode & SET_GID == 0 { self } else { Ownership { gid, ..self } }
    }

    pub fn owners(self) -> [Owner; 2] {
        [Owner::User(self.uid), Owner::Group(self.gid)]
    }
}

/// What a limit applies to.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Subject {
    One(Owner),
    EachUser,
    EachGroup,
}

/// `Count` and `Set` make the directory count by owner.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum OwnerChange {
    Count,
    /// A part that is `None` stays as it is.
    Set(Subject, Quota),
    Clear(Subject),
    /// Also removes all limits.
    StopCounting,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum OwnerRequest {
    /// Only for administrators. Reply: `Done`.
    Change { directory: InodeId, change: OwnerChange } = 0,
    /// `Query::Allowance`, with the limits of these owners, or else of the inode's. Reply: `Allowance`.
    Allowance { inode: InodeId, ownership: Option<Ownership> } = 1,
    /// A page of all owners for an administrator, and otherwise the caller's user and groups. Reply: `Report`.
    Report { inode: InodeId, from: Owner } = 2,
    /// The user and the group of a file that the caller would create in this directory. Reply: `Report`.
    OfCaller { inode: InodeId } = 3,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum OwnerReply {
    Done = 0,
    Allowance(OwnerAllowance) = 1,
    /// `None` if no directory at or above the inode counts by owner.
    Report(Option<OwnerReport>) = 2,
}

/// A limit on bytes: that of a directory, or that of an owner in it.
pub type ByteLimit = (InodeId, Option<Owner>);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct OwnerAllowance {
    /// What all limits together leave.
    pub all: Allowance,
    /// The bytes that the directories, the user and the group each leave, if they have a limit.
    pub bytes: Vec<(ByteLimit, u64)>,
    pub counts_owners: bool,
}

impl From<Allowance> for OwnerAllowance {
    fn from(all: Allowance) -> OwnerAllowance {
        let bytes = Vec::from_iter(all.bytes.map(|(directory, free)| ((directory, None), free)));
        OwnerAllowance { all, bytes, counts_owners: false }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OwnerReport {
    pub directory: InodeId,
    /// The leader has not yet reached the whole tree.
    pub counting: bool,
    pub each_user: Quota,
    pub each_group: Quota,
    pub owners: Vec<OwnerUsage>,
    pub next: Option<Owner>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OwnerUsage {
    pub owner: Owner,
    pub bytes: u64,
    pub files: u64,
    /// With the parts that come from the default.
    pub quota: Quota,
}

impl OwnerUsage {
    pub fn free_bytes(&self) -> Option<u64> {
        self.quota.bytes.map(|limit| limit.saturating_sub(self.bytes))
    }

    pub fn free_files(&self) -> Option<u64> {
        self.quota.files.map(|limit| limit.saturating_sub(self.files))
    }
}
