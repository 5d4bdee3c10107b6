//! Existing files and directories that are delegated to a session.

use dfs_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{collect_rows, get, row};
use crate::state::view::{Fault, View};

/// While this row exists, no other session may read or change the inode. Inodes that a session creates in its directories
/// have no row: other sessions can learn their numbers only from the directory. The exception is a directory that a
/// confined key creates.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DelegationRow(pub SessionId);

row!(DelegationRow in Delegations, key(inode: InodeId) = [inode]);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionDelegationRow;

row!(SessionDelegationRow in SessionDelegations, key(session: SessionId, inode: InodeId) = [session, inode]);

/// The session to which the inode is delegated.
pub fn delegation(view: &dyn View, inode: InodeId) -> Result<Option<SessionId>, Fault> {
    Ok(get(view, &DelegationRow::key(inode))?.map(|DelegationRow(session)| session))
}

/// The first `limit` delegations, by inode.
pub fn delegations(view: &dyn View, limit: usize) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    collect_rows(view, &[], limit, |inode, DelegationRow(session)| (InodeId(inode), session))
}

pub fn session_delegations(view: &dyn View, session: SessionId) -> Result<Vec<InodeId>, Fault> {
    collect_rows(view, &session.0.to_be_bytes(), usize::MAX, |inode, SessionDelegationRow| InodeId(inode))
}
