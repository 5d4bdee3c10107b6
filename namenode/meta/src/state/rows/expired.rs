//! The locks and inode numbers of expired sessions, which their mounts can reclaim. `CONSISTENCY.md`, section 3.

use std::ops::Range;

use dfs_proto::msg::locks::LockClaim;
use dfs_proto::{InodeId, NodeId, SessionId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{collect_rows, row};
use crate::state::view::{Fault, View};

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
    collect_rows(view, SESSIONS, usize::MAX, |session, row| (SessionId(session), row))
}

/// The mount of the session in the key can reclaim nothing. The row lasts as long as the session.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ForfeitRow;

row!(ForfeitRow in Counters, key(session: SessionId) = [b"forfeit/", session]);
