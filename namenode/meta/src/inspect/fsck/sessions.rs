//! Checks sessions, and the rows that belong to them.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::{ChunkId, InodeId, SessionId};

use super::tree::number_at;
use super::{Findings, each_chunk, each_inode};
use crate::state::rows::{
    self, ChunkState, Content, HolderRow, JournalRow, OrphanRow, RECLAIM_QUEUE, ReplyRow, SessionChunkRow,
    SessionInodesRow, SessionRow, UNDECIDED,
};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let sessions: BTreeMap<SessionId, SessionRow> = rows::sessions(view)?.into_iter().collect();
    check_open_chunks(view, &sessions, found)?;
    check_journals(view, found)?;
    check_orphans(view, &sessions, found)?;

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

/// Reserved inode numbers belong to a live session, were reserved only once, and are not in use.
fn check_reserved(
    view: &dyn View,
    sessions: &BTreeMap<SessionId, SessionRow>,
    found: &mut Findings,
) -> Result<(), Fault> {
    let next_inode = rows::totals(view)?.next_inode;
    rows::try_scan_all::<SessionInodesRow>(view, &mut |key, SessionInodesRow { next, end }| {
        if !number_at(key, 0).is_some_and(|session| sessions.contains_key(&SessionId(session))) {
            found.broken(format!("inode numbers are reserved for a session that has ended: {key:02x?}"));
            return Ok(());
        }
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
        Ok(())
    })
}

/// Each journal belongs to a file, and no two share a chunk. An open chunk belongs to the journal's session.
fn check_journals(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let mut chunks = BTreeSet::new();
    for (inode, JournalRow { session, chunk }) in rows::journals(view)? {
        if !rows::inode(view, inode)?.is_some_and(|row| matches!(row.content, Content::File { .. })) {
            found.broken_inode(inode, format!("inode {inode} has a journal but is not a regular file"));
        }
        let Some(chunk) = chunk else { continue };
        let state = rows::chunk(view, chunk)?.map(|row| row.state);
        if matches!(state, Some(ChunkState::Open { session: other }) if other != session) || !chunks.insert(chunk) {
            found.broken_chunk(chunk, format!("journal chunk {chunk} of inode {inode} has a second owner"));
        }
    }
    Ok(())
}

fn check_open_chunks(
    view: &dyn View,
    sessions: &BTreeMap<SessionId, SessionRow>,
    found: &mut Findings,
) -> Result<(), Fault> {
    let journals: BTreeSet<ChunkId> =
        rows::journals(view)?.into_iter().filter_map(|(_, journal)| journal.chunk).collect();
    each_chunk(view, &mut |chunk, row| {
        let ChunkState::Open { session } = row.state else { return Ok(()) };
        if !sessions.contains_key(&session) && !journals.contains(&chunk) {
            found.broken_chunk(chunk, format!("chunk {chunk} is open for session {session}, which has ended"));
        }
        if rows::get(view, &SessionChunkRow::key(session, chunk))?.is_none() {
            found.broken_chunk(chunk, format!("chunk {chunk} is open, but session {session} does not list it"));
        }
        Ok(())
    })?;
    rows::try_scan_all::<SessionChunkRow>(view, &mut |key, _| {
        let is_open = match number_at(key, 0).map(SessionId).zip(number_at(key, 8).map(ChunkId)) {
            Some((session, chunk)) => {
                rows::chunk(view, chunk)?.is_some_and(|row| row.state == ChunkState::Open { session })
            }
            None => false,
        };
        if !is_open {
            found.broken(format!("a session lists a chunk that is not open for it: {key:02x?}"));
        }
        Ok(())
    })
}

/// `Orphans`, `Holders` and the inodes' own records agree.
fn check_orphans(
    view: &dyn View,
    sessions: &BTreeMap<SessionId, SessionRow>,
    found: &mut Findings,
) -> Result<(), Fault> {
    rows::try_scan_all::<OrphanRow>(view, &mut |key, _| {
        let Some((session, inode)) = number_at(key, 0).map(SessionId).zip(number_at(key, 8).map(InodeId)) else {
            found.broken(format!("orphan key {key:02x?} is too short"));
            return Ok(());
        };
        let problem = match rows::inode(view, inode)? {
            None => "does not exist",
            Some(row) if row.orphan.is_none() => "records no holder",
            Some(_) if session == RECLAIM_QUEUE && !rows::holders(view, inode, 1)?.is_empty() => "is still held",
            Some(_) if session != RECLAIM_QUEUE && rows::get(view, &HolderRow::key(inode, session))?.is_none() => {
                "is not held by it"
            }
            Some(_) => return Ok(()),
        };
        found.broken_inode(inode, format!("inode {inode} is an orphan of session {session} but {problem}"));
        Ok(())
    })?;
    rows::try_scan_all::<HolderRow>(view, &mut |key, _| {
        let Some((inode, session)) = number_at(key, 0).map(InodeId).zip(number_at(key, 8).map(SessionId)) else {
            found.broken(format!("holder key {key:02x?} is too short"));
            return Ok(());
        };
        if rows::get(view, &OrphanRow::key(session, inode))?.is_none() {
            found.broken_inode(inode, format!("inode {inode} is held by session {session} but is not its orphan"));
        }
        if session != UNDECIDED && !sessions.contains_key(&session) {
            found.broken_inode(inode, format!("inode {inode} is held by session {session}, which has ended"));
        }
        Ok(())
    })?;
    each_inode(view, &mut |inode, row| {
        let Some(recorded) = row.orphan else { return Ok(()) };
        let first = match rows::get(view, &OrphanRow::key(RECLAIM_QUEUE, inode))? {
            Some(OrphanRow) => Some(RECLAIM_QUEUE),
            None => rows::holders(view, inode, 1)?.pop(),
        };
        if first != Some(recorded) {
            found.broken_inode(inode, format!("inode {inode} records holder {recorded} but is an orphan of {first:?}"));
        }
        Ok(())
    })
}
