//! The locks and inode numbers of expired sessions, which their mounts can reclaim. `CONSISTENCY.md`, section 3.

use std::ops::Range;

use dfs_proto::msg::meta::LockClaim;
use dfs_proto::{InodeId, NodeId, SessionId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{number_at, row, try_scan_prefix};
use crate::state::view::{Fault, Table, View};

const SESSIONS: &[u8] = b"expired-session/";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ExpiredLock {
    pub session: SessionId,
    pub claim: LockClaim,
}

/// The expired locks on one file. It is never empty.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ExpiredLocksRow(pub Vec<ExpiredLock>);

row!(ExpiredLocksRow in Counters, key(inode: InodeId) = [b"expired-locks/", inode]);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ExpiredSessionRow {
    pub holder: NodeId,
    pub expired: Timestamp,
    /// Those on which it had locks.
    pub files: Vec<InodeId>,
    /// The reserved inode numbers that are unused.
    pub numbers: Vec<Range<InodeId>>,
}

row!(ExpiredSessionRow in Counters, key(session: SessionId) = [SESSIONS, session]);

pub fn expired_sessions(view: &dyn View) -> Result<Vec<(SessionId, ExpiredSessionRow)>, Fault> {
    let mut found = Vec::new();
    try_scan_prefix::<ExpiredSessionRow>(view, SESSIONS, &mut |key, row| {
        found.push((SessionId(number_at(Table::Counters, key, SESSIONS.len())?), row));
        Ok(())
    })?;
    Ok(found)
}

/// The mount of the session in the key can reclaim nothing. The row lasts as long as the session.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ForfeitRow;

row!(ForfeitRow in Counters, key(session: SessionId) = [b"forfeit/", session]);
