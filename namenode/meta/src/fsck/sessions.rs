//! Sessions and what hangs on them.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::{ChunkId, InodeId, SessionId};

use super::Findings;
use super::storage::Storage;
use super::tree::{Tree, number_at};
use crate::rows::{
    self, ChunkState, Content, HolderRow, JournalRow, OrphanRow, RECLAIM_QUEUE, ReplyRow, SessionChunkRow,
    SessionInodesRow, SessionRow, UNDECIDED,
};
use crate::view::{Fault, View};

pub(super) fn check(view: &dyn View, tree: &Tree, storage: &Storage, found: &mut Findings) -> Result<(), Fault> {
    let sessions: BTreeMap<SessionId, SessionRow> = rows::sessions(view)?.into_iter().collect();
    check_open_chunks(view, &sessions, storage, found)?;
    check_journals(view, tree, storage, found)?;
    check_orphans(view, &sessions, tree, found)?;

    let next_session = rows::totals(view)?.next_session;
    for session in sessions.keys().filter(|session| **session >= next_session || **session == RECLAIM_QUEUE) {
        found.broken(format!("session {session} has an ID that was never allocated"));
    }
    check_reserved(view, &sessions, found)?;
    rows::scan_all::<ReplyRow>(view, &mut |key, _| {
        let Some((session, number)) = number_at(key, 0).map(SessionId).zip(number_at(key, 8)) else {
            return found.broken(format!("reply key {key:02x?} is too short"));
        };
        match sessions.get(&session) {
            None => found.broken(format!("a reply is stored for session {session}, which has ended")),
            Some(row) if number < row.acked_below => {
                found.broken(format!("reply {number} of session {session} was acknowledged but is still stored"))
            }
            Some(_) => {}
        }
    })
}

/// Reserved numbers belong to a session that lives, were given out once, and no inode has them.
fn check_reserved(
    view: &dyn View,
    sessions: &BTreeMap<SessionId, SessionRow>,
    found: &mut Findings,
) -> Result<(), Fault> {
    let next_inode = rows::totals(view)?.next_inode;
    let mut rows = Vec::new();
    rows::scan_all::<SessionInodesRow>(view, &mut |key, row| match number_at(key, 0).map(SessionId) {
        Some(session) if sessions.contains_key(&session) => rows.push(row),
        _ => found.broken(format!("inode numbers are reserved for a session that has ended: {key:02x?}")),
    })?;
    for SessionInodesRow { next, end } in rows {
        if next >= end || end > next_inode {
            found.broken(format!(
                "the reserved inode range {next} to {end} is invalid; the next free number is {next_inode}"
            ));
        }
        for number in next.0..end.0.min(next_inode.0) {
            if rows::inode(view, InodeId(number))?.is_some() {
                found.broken_inode(InodeId(number), format!("inode {number} exists, but its number is still reserved"));
            }
        }
    }
    Ok(())
}

/// A journal is of a file, and no two have one chunk. If that is open it is so for the session that keeps the journal.
fn check_journals(view: &dyn View, tree: &Tree, storage: &Storage, found: &mut Findings) -> Result<(), Fault> {
    let mut chunks = BTreeSet::new();
    for (inode, JournalRow { session, chunk }) in rows::journals(view)? {
        if !tree.inodes.get(&inode).is_some_and(|row| matches!(row.content, Content::File { .. })) {
            found.broken_inode(inode, format!("inode {inode} has a journal but is not a regular file"));
        }
        if chunk == ChunkId::NONE {
            continue;
        }
        let state = storage.chunks.get(&chunk).map(|row| row.state);
        if matches!(state, Some(ChunkState::Open { session: other }) if other != session) || !chunks.insert(chunk) {
            found.broken_chunk(chunk, format!("journal chunk {chunk} of inode {inode} has a second owner"));
        }
    }
    Ok(())
}

fn check_open_chunks(
    view: &dyn View,
    sessions: &BTreeMap<SessionId, SessionRow>,
    storage: &Storage,
    found: &mut Findings,
) -> Result<(), Fault> {
    let journals: BTreeSet<ChunkId> = rows::journals(view)?.into_iter().map(|(_, journal)| journal.chunk).collect();
    let mut open: BTreeSet<(SessionId, ChunkId)> = BTreeSet::new();
    for (chunk, row) in &storage.chunks {
        if let ChunkState::Open { session } = row.state {
            open.insert((session, *chunk));
            if !sessions.contains_key(&session) && !journals.contains(chunk) {
                found.broken_chunk(*chunk, format!("chunk {chunk} is open for session {session}, which has ended"));
            }
        }
    }
    rows::scan_all::<SessionChunkRow>(view, &mut |key, _| {
        let parts = number_at(key, 0).map(SessionId).zip(number_at(key, 8).map(ChunkId));
        if !parts.is_some_and(|parts| open.remove(&parts)) {
            found.broken(format!("a session lists a chunk that is not open for it: {key:02x?}"));
        }
    })?;
    for (session, chunk) in open {
        found.broken_chunk(chunk, format!("chunk {chunk} is open, but session {session} does not list it"));
    }
    Ok(())
}

fn check_orphans(
    view: &dyn View,
    sessions: &BTreeMap<SessionId, SessionRow>,
    tree: &Tree,
    found: &mut Findings,
) -> Result<(), Fault> {
    // By inode: who is noted to hold it, in the one table and in the other.
    let mut noted: BTreeMap<InodeId, BTreeSet<SessionId>> = BTreeMap::new();
    let mut holders: BTreeMap<InodeId, BTreeSet<SessionId>> = BTreeMap::new();
    rows::scan_all::<OrphanRow>(view, &mut |key, _| match number_at(key, 0)
        .map(SessionId)
        .zip(number_at(key, 8).map(InodeId))
    {
        Some((session, inode)) => drop(noted.entry(inode).or_default().insert(session)),
        None => found.broken(format!("orphan key {key:02x?} is too short")),
    })?;
    rows::scan_all::<HolderRow>(view, &mut |key, _| match number_at(key, 0)
        .map(InodeId)
        .zip(number_at(key, 8).map(SessionId))
    {
        Some((inode, session)) => drop(holders.entry(inode).or_default().insert(session)),
        None => found.broken(format!("holder key {key:02x?} is too short")),
    })?;
    for (inode, row) in &tree.inodes {
        let noted = noted.remove(inode).unwrap_or_default();
        let holders = holders.remove(inode).unwrap_or_default();
        if row.orphan != noted.first().copied() {
            found.broken_inode(
                *inode,
                format!("inode {inode} records holder {:?} but is an orphan of {noted:?}", row.orphan),
            );
        }
        if noted.contains(&RECLAIM_QUEUE) && noted.len() > 1 {
            found.broken_inode(*inode, format!("inode {inode} is queued for deletion but is held by {noted:?}"));
        }
        if !noted.iter().filter(|session| **session != RECLAIM_QUEUE).eq(&holders) {
            found.broken_inode(*inode, format!("inode {inode} is an orphan of {noted:?} but is held by {holders:?}"));
        }
        for session in holders {
            if session != UNDECIDED && !sessions.contains_key(&session) {
                found.broken_inode(*inode, format!("inode {inode} is held by session {session}, which has ended"));
            }
        }
    }
    for inode in noted.keys().chain(holders.keys()) {
        found.broken(format!("inode {inode} is listed as an orphan but does not exist"));
    }
    Ok(())
}
