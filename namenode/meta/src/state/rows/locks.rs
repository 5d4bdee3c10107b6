//! Advisory locks, and the number that each session has.

use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{Key, Row, collect_range, collect_rows, get, number_at, pair, prefix_end, row};
use crate::state::locks::Held;
use crate::state::view::{Fault, Table, View};

/// In the key of a [`SessionLocksRow`], selects the session's total. No inode has this number.
pub const ALL_INODES: InodeId = InodeId(0);

/// One locked range of one owner, without the fields in its key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LockRow {
    pub last: u64,
    pub mode: LockMode,
    pub process: u32,
}

impl Row for LockRow {
    const TABLE: Table = Table::Locks;
}

impl LockRow {
    pub fn of(claim: &LockClaim) -> LockRow {
        LockRow { last: claim.range.last, mode: claim.mode, process: claim.process }
    }

    pub fn key(inode: InodeId, session: SessionId, owner: LockOwner, first: u64) -> Key<LockRow> {
        let mut key = pair(inode.0, session.0);
        key.push(match owner.space {
            LockSpace::Range => 0,
            LockSpace::Whole => 1,
            LockSpace::Delegation => 2,
        });
        key.extend_from_slice(&owner.number.to_be_bytes());
        key.extend_from_slice(&first.to_be_bytes());
        Key::new(key)
    }

    /// Combines a row and its key into the inode and its lock.
    pub fn held(&self, key: &[u8]) -> Result<(InodeId, Held), Fault> {
        let number = |at| number_at(Table::Locks, key, at);
        let space = match key.get(16) {
            Some(0) => LockSpace::Range,
            Some(1) => LockSpace::Whole,
            Some(2) => LockSpace::Delegation,
            _ => return Err(Fault(format!("lock key {key:02x?} has an unknown lock type"))),
        };
        let owner = LockOwner { space, number: number(17)? };
        let range = LockRange { first: number(25)?, last: self.last };
        let claim = LockClaim { owner, range, mode: self.mode, process: self.process };
        Ok((InodeId(number(0)?), Held { session: SessionId(number(8)?), claim }))
    }
}

/// The number of locks that a session has on one inode, or on all of them for `ALL_INODES`. The row is deleted at 0.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionLocksRow {
    pub locks: u64,
}

row!(SessionLocksRow in SessionLocks, key(session: SessionId, inode: InodeId) = [session, inode]);

/// Every lock of an inode, by session, owner and range. `limits::LOCKS_PER_INODE_MAX` bounds them.
pub fn locks(view: &dyn View, inode: InodeId) -> Result<Vec<Held>, Fault> {
    let prefix = inode.0.to_be_bytes();
    collect_range(view, &prefix, &prefix_end(&prefix), usize::MAX, |key, row: LockRow| Ok(row.held(key)?.1))
}

/// The number of locks that a session has on an inode, or in total.
pub fn session_locks(view: &dyn View, session: SessionId, inode: InodeId) -> Result<u64, Fault> {
    Ok(get(view, &SessionLocksRow::key(session, inode))?.map_or(0, |row| row.locks))
}

/// The inodes that a session has locks on.
pub fn locked_inodes(view: &dyn View, session: SessionId) -> Result<Vec<InodeId>, Fault> {
    let found: Vec<_> = collect_rows(view, &session.0.to_be_bytes(), usize::MAX, |inode, _: SessionLocksRow| inode)?;
    Ok(found.into_iter().map(InodeId).filter(|inode| *inode != ALL_INODES).collect())
}
