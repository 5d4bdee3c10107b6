//! Finds the delegations that block a request: those of directories, of files with a journal, and of a file's locks.
//!
//! A directory that a session creates can be delegated to it until it returns the delegation (`Op::Undelegate`) or ends. The
//! session keeps a copy of the directory's contents, changes that copy locally, and sends the changes later
//! (`Op::Batch`). The rows here may therefore be older than what its programs have seen, so no other session may
//! read or change them. The same holds for a file for which a session keeps a journal (`Op::BeginJournal`), even after
//! the session has ended, until the journal is replayed.
//!
//! `Op::Delegate` delegates an existing directory. Other sessions may know the numbers of its files, so each of them is
//! delegated with a row of its own.

use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::{ErrorKind, FileKind, InodeId, Name, SessionId};

use crate::machine::ops::journal::leased_journal;
use crate::machine::tx::{Failure, refuse};
use crate::state::rows::{self, Content, InodeRow};
use crate::state::view::{Fault, View};

/// The inodes and names that a request uses. Those of an operation are part of its `Effects`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Touched<'a> {
    pub inodes: Vec<InodeId>,
    /// Names with their directories. The request touches both the directory and the name's inode.
    pub names: Vec<(InodeId, &'a Name)>,
    /// Files of which only the data is touched. Data is committed as it arrives, even if another session has the
    /// directory.
    pub bytes: Vec<InodeId>,
    /// Files whose locks are used.
    pub locks: Vec<InodeId>,
}

impl<'a> Touched<'a> {
    pub(super) fn inode(inode: InodeId) -> Touched<'a> {
        Touched { inodes: vec![inode], ..Touched::default() }
    }

    pub(super) fn name(parent: InodeId, name: &'a Name) -> Touched<'a> {
        Touched { names: vec![(parent, name)], ..Touched::default() }
    }

    pub(super) fn locks(inode: InodeId) -> Touched<'a> {
        Touched { locks: vec![inode], ..Touched::inode(inode) }
    }

    pub fn by_query(query: &'a Query) -> Touched<'a> {
        match query {
            Query::Lookup { parent, name } => Touched::name(*parent, name),
            Query::TestLock { inode, .. } => Touched::locks(*inode),
            Query::Summarize { inode, rest, .. } => Touched {
                inodes: rest.iter().map(|part| part.directory).chain([*inode]).collect(),
                ..Touched::default()
            },
            query => query.inode().map_or_else(Touched::default, Touched::inode),
        }
    }
}

/// The touched directories and files that are delegated to other sessions, each with its holder.
pub fn in_the_way(
    view: &dyn View,
    session: SessionId,
    touched: &Touched<'_>,
) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let mut found = Vec::new();
    for inode in &touched.inodes {
        found.extend(match rows::inode(view, *inode)? {
            Some(row) if matches!(row.content, Content::Directory { .. }) => owned(view, session, *inode, &row)?,
            _ => held_by_another(view, session, *inode)?,
        });
    }
    for inode in &touched.bytes {
        found.extend(held_by_another(view, session, *inode)?.filter(|(_, holder)| *holder != session));
    }
    for inode in &touched.locks {
        let delegated = rows::locks(view, *inode)?.into_iter().find(|lock| lock.is_delegation());
        found.extend(delegated.filter(|lock| lock.session != session).map(|lock| (*inode, lock.session)));
    }
    for (parent, name) in &touched.names {
        found.extend(delegated_to_another(view, session, *parent)?);
        found.extend(match rows::dentry(view, *parent, name)? {
            Some(entry) if entry.kind == FileKind::Directory => delegated_to_another(view, session, entry.inode)?,
            Some(entry) => held_by_another(view, session, entry.inode)?,
            None => None,
        });
    }
    Ok(found)
}

/// As `in_the_way`, for the inodes whose attributes an answer shows.
pub fn shown(view: &dyn View, session: SessionId, answer: &Answer) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let Answer::Page(page) = answer else {
        return in_the_way(view, session, &Touched { inodes: reached(answer), ..Touched::default() });
    };
    let mut found = Vec::new();
    for entry in page.entries.iter().filter(|entry| entry.attr.is_some()) {
        found.extend(match entry.kind {
            FileKind::Directory => delegated_to_another(view, session, entry.inode)?,
            _ => held_by_another(view, session, entry.inode)?,
        });
    }
    Ok(found)
}

/// The inodes that a query over several names has reached, beyond those that it names.
pub fn reached(answer: &Answer) -> Vec<InodeId> {
    match answer {
        Answer::Resolved { resolved, .. } => resolved.attrs.iter().map(|attr| attr.inode).collect(),
        Answer::Names(page) => page.entries.iter().map(|entry| entry.attr.inode).collect(),
        Answer::Keys(page) => page.delegated.clone(),
        Answer::Summary(part) => part.delegated.clone(),
        _ => Vec::new(),
    }
}

/// A refusal that is not stored, because the same request is proposed again after the recall.
pub(crate) fn refusal(inode: InodeId, session: SessionId) -> Failure {
    refuse(ErrorKind::Delegated, format!("session {session} has exclusive access to inode {inode}"))
}

/// Refuses a command of the leader that must not change a delegated directory. The leader recalls it and tries again.
pub(crate) fn require_undelegated(view: &dyn View, directory: InodeId) -> Result<(), Failure> {
    delegated_to_another(view, rows::RECLAIM_QUEUE, directory)?
        .map_or(Ok(()), |(inode, session)| Err(refusal(inode, session)))
}

fn delegated_to_another(
    view: &dyn View,
    session: SessionId,
    inode: InodeId,
) -> Result<Option<(InodeId, SessionId)>, Fault> {
    rows::inode(view, inode)?.map_or(Ok(None), |row| owned(view, session, inode, &row))
}

fn owned(
    view: &dyn View,
    session: SessionId,
    inode: InodeId,
    row: &InodeRow,
) -> Result<Option<(InodeId, SessionId)>, Fault> {
    let Some(owner) = row.delegated_to().filter(|owner| *owner != session) else { return Ok(None) };
    // A delegation ends with its session, although the row may still name it.
    Ok(rows::session(view, owner)?.map(|_| (inode, owner)))
}

/// The file and the other session that has its journal or its delegation, if there is one. A leased journal also counts against
/// its own session, because a gateway's other requests are those of other users.
pub fn held_by_another(
    view: &dyn View,
    session: SessionId,
    inode: InodeId,
) -> Result<Option<(InodeId, SessionId)>, Fault> {
    match rows::delegation(view, inode)?.filter(|holder| *holder != session) {
        Some(holder) => Ok(Some((inode, holder))),
        None => Ok(match rows::journal(view, inode)? {
            Some(row) if row.session != session || leased_journal(view, inode)?.is_some() => Some((inode, row.session)),
            _ => None,
        }),
    }
}
