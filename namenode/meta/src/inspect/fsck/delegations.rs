//! Delegations belong to live sessions and existing inodes, and match their reverse index.

use dfs_proto::{InodeId, SessionId};

use super::Findings;
use super::tree::number_at;
use crate::state::rows::{self, DelegationRow, SessionDelegationRow};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    rows::for_each(view, &[], InodeId, |inode, DelegationRow(session)| {
        let problem = match rows::inode(view, inode)? {
            None => "does not exist",
            Some(row) if row.is_directory() && row.delegated_to() != Some(session) => "is not private to it",
            Some(_) if rows::session(view, session)?.is_none() => "that session has ended",
            Some(_) if rows::get(view, &SessionDelegationRow::key(session, inode))?.is_none() => "is not in its index",
            Some(_) => return Ok(()),
        };
        found.broken_inode(inode, format!("inode {inode} is delegated to session {session}, but {problem}"));
        Ok(())
    })?;
    rows::try_scan_all::<SessionDelegationRow>(view, &mut |key, _| {
        let exists = match number_at(key, 0).map(SessionId).zip(number_at(key, 8).map(InodeId)) {
            Some((session, inode)) => rows::delegation(view, inode)? == Some(session),
            None => false,
        };
        if !exists {
            found.broken(format!("the index entry {key:02x?} refers to no delegation"));
        }
        Ok(())
    })
}
