//! Existing files and directories that are delegated to a session.

use dfs_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{Key, Row, get, number_at, numbers, pair, scan_prefix};
use crate::state::view::{Fault, Table, View};

/// While this row exists, no other session may read or change the inode. Inodes that a session creates in its directories
/// have no row: other sessions can learn their numbers only from the directory. The exception is a directory that a
/// confined key creates.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DelegationRow(pub SessionId);

impl Row for DelegationRow {
    const TABLE: Table = Table::Delegations;
}

impl DelegationRow {
    pub fn key(inode: InodeId) -> Key<DelegationRow> {
        Key::new(inode.0.to_be_bytes().to_vec())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionDelegationRow;

impl Row for SessionDelegationRow {
    const TABLE: Table = Table::SessionDelegations;
}

impl SessionDelegationRow {
    pub fn key(session: SessionId, inode: InodeId) -> Key<SessionDelegationRow> {
        Key::new(pair(session.0, inode.0))
    }
}

/// The session to which the inode is delegated.
pub fn delegation(view: &dyn View, inode: InodeId) -> Result<Option<SessionId>, Fault> {
    Ok(get(view, &DelegationRow::key(inode))?.map(|DelegationRow(session)| session))
}

/// The first `limit` delegations, by inode.
pub fn delegations(view: &dyn View, limit: usize) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let mut found = Vec::new();
    scan_prefix::<DelegationRow>(view, &[], &mut |key, DelegationRow(session)| {
        found.push(number_at(Table::Delegations, key, 0).map(|inode| (InodeId(inode), session)));
        found.len() < limit
    })?;
    found.into_iter().collect()
}

pub fn session_delegations(view: &dyn View, session: SessionId) -> Result<Vec<InodeId>, Fault> {
    let inodes = numbers::<SessionDelegationRow>(view, &session.0.to_be_bytes(), 8, usize::MAX)?;
    Ok(inodes.into_iter().map(InodeId).collect())
}
