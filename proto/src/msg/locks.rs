//! File locks: their owners, ranges and modes.

use serde::{Deserialize, Serialize};

/// The owner of a lock within a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct LockOwner {
    pub space: LockSpace,
    /// The client's own number: one for each process, or for each open file description.
    pub number: u64,
}

/// Locks in different spaces do not conflict, as on a local Linux file system. The exception is a delegation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum LockSpace {
    /// `fcntl` locks on byte ranges.
    Range,
    /// `flock` locks on whole files.
    Whole,
    /// The *delegation* of the file's locks. The session's owner 0 holds it exclusively, and the session then manages
    /// the locks in the other spaces locally. No other session gets a lock on the file until the delegation is
    /// returned.
    Delegation,
}

/// The bytes from `first` to `last`, inclusive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct LockRange {
    pub first: u64,
    pub last: u64,
}

impl LockOwner {
    /// The owner that stands for the session itself, when it holds a file's delegation.
    pub const DELEGATION: LockOwner = LockOwner { space: LockSpace::Delegation, number: 0 };
}

impl LockRange {
    pub const ALL: LockRange = LockRange { first: 0, last: u64::MAX };

    pub fn overlaps(&self, other: &LockRange) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub enum LockMode {
    /// Any number of owners.
    Shared,
    /// One owner.
    Exclusive,
}

/// A request for a lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct LockClaim {
    pub owner: LockOwner,
    pub range: LockRange,
    pub mode: LockMode,
    /// The process ID, for display and for `F_GETLK`. It is meaningful only on the client's machine.
    pub process: u32,
}

/// Asks for a new fencing token with a lock.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Fencing;

impl LockClaim {
    /// The claim that requests the delegation of a file's locks ([`LockSpace::Delegation`]).
    pub const DELEGATION: LockClaim =
        LockClaim { owner: LockOwner::DELEGATION, range: LockRange::ALL, mode: LockMode::Exclusive, process: 0 };
}
