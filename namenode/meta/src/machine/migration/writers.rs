//! The clients that, according to the rows, may have acknowledged changes which a tree lacks, or rely on a lock in it.

use dfs_proto::{InodeId, SessionId, Timestamp};

use super::{busy, contains, shown};
use crate::machine::ops::lease;
use crate::machine::tx::{Failure, Tx};
use crate::state::rows::{self, LeaseRow};
use crate::state::view::{Fault, View};

/// Those of the inodes that are in the tree.
pub fn within(
    view: &dyn View,
    top: InodeId,
    held: Vec<(InodeId, SessionId)>,
) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let mut found = Vec::new();
    for (inode, session) in held {
        found.extend(contains(view, top, inode)?.then_some((inode, session)));
    }
    Ok(found)
}

/// The delegations and journals in the tree. A directory that was created as delegated has no such row.
pub fn recallable(view: &dyn View, top: InodeId) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let mut held = rows::delegations(view, usize::MAX)?;
    held.extend(rows::journals(view)?.into_iter().map(|(inode, row)| (inode, row.session)));
    for (inode, session) in locks(view, top)? {
        held.extend(rows::locks(view, inode)?.iter().any(|lock| lock.is_delegation()).then_some((inode, session)));
    }
    within(view, top, held)
}

fn locks(view: &dyn View, top: InodeId) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let mut held = Vec::new();
    for (session, _) in rows::sessions(view)? {
        held.extend(rows::locked_inodes(view, session)?.into_iter().map(|inode| (inode, session)));
    }
    within(view, top, held)
}

/// A sentence that names the inode and the client.
pub fn describe(view: &dyn View, (inode, session): (InodeId, SessionId), state: &str) -> Result<String, Fault> {
    let client = rows::session(view, session)?.map_or("ended".into(), |row| row.description);
    Ok(format!("{} {state} session {session} ({})", shown(view, inode)?, client.escape_debug()))
}

/// Describes one of them.
pub fn first(view: &dyn View, top: InodeId, now: Timestamp) -> Result<Option<String>, Fault> {
    if let Some(held) = recallable(view, top)?.pop() {
        return describe(view, held, "is delegated to").map(Some);
    }
    if let Some(held) = locks(view, top)?.pop() {
        return describe(view, held, "is locked by").map(Some);
    }
    let mut files: Vec<_> =
        rows::truncations::truncations(view)?.into_iter().map(|(file, _)| (file, "is being truncated")).collect();
    rows::for_each(view, &[], InodeId, |file, _: LeaseRow| {
        let lease = lease::current(view, file, now)?.filter(|lease| !lease.expired);
        files.extend(lease.map(|_| (file, "is being written under a lease")));
        Ok(())
    })?;
    for (file, state) in files {
        if contains(view, top, file)? {
            return Ok(Some(format!("{} {state}", shown(view, file)?)));
        }
    }
    Ok(None)
}

pub(super) fn require_none(tx: &Tx<'_>, top: InodeId) -> Result<(), Failure> {
    first(tx.view(), top, tx.now)?.map_or(Ok(()), |writer| Err(busy(writer)))
}
