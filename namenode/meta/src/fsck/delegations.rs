//! Delegations belong to live sessions and existing inodes, and match their reverse index.

use std::collections::BTreeSet;

use dfs_proto::{InodeId, SessionId};

use super::Findings;
use super::tree::{Tree, number_at};
use crate::rows::{self, SessionDelegationRow};
use crate::view::{Fault, View};

pub(super) fn check(view: &dyn View, tree: &Tree, found: &mut Findings) -> Result<(), Fault> {
    let mut delegations: BTreeSet<_> = rows::delegations(view, usize::MAX)?.into_iter().collect();
    for &(inode, session) in &delegations {
        let problem = match tree.inodes.get(&inode) {
            None => "does not exist",
            Some(row) if row.is_directory() && row.private() != Some(session) => "is not private to it",
            Some(_) if rows::session(view, session)?.is_none() => "that session has ended",
            Some(_) => continue,
        };
        found.broken_inode(inode, format!("inode {inode} is delegated to session {session}, but {problem}"));
    }
    rows::scan_all::<SessionDelegationRow>(view, &mut |key, _| {
        let parts = number_at(key, 8).map(InodeId).zip(number_at(key, 0).map(SessionId));
        if !parts.is_some_and(|parts| delegations.remove(&parts)) {
            found.broken(format!("the index entry {key:02x?} refers to no delegation"));
        }
    })?;
    for (inode, session) in delegations {
        found.broken_inode(inode, format!("the delegation of inode {inode} is not in the index of session {session}"));
    }
    Ok(())
}
