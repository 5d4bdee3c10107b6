//! File delegations and their journals: a session gets one, and the journal of an ended session becomes part of the file.

use dfs_proto::limits::JOURNAL_RANGES_MAX;
use dfs_proto::msg::meta::OpReply;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Caller, ChunkId, ErrorKind, Extent, InodeId, SessionId, Timestamp};

use crate::machine::apply::Client;
use crate::machine::command::Event;
use crate::machine::ops::commit::{self, FileChange};
use crate::machine::ops::lease;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{chunks, rules, tree};
use crate::state::rows::{self, ChunkRow, ChunkState, Content, InodeRow, JournalRow, SessionChunkRow};
use crate::state::view::{Fault, View};

pub(crate) fn begin(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    inode: InodeId,
    chunk: Option<ChunkId>,
) -> Result<OpReply, Failure> {
    let row = tree::live_inode(tx.view(), inode)?;
    if !matches!(row.content, Content::File { .. }) {
        return Err(refuse(ErrorKind::InvalidArgument, format!("inode {inode} is not a regular file")));
    }
    if client.qualifier == Some(&Qualifier::Leased) && !lease::is_writer(tx.view(), client.session, inode)? {
        return Err(lease::lost(inode));
    }
    // The caller has checked that no other session holds the delegation.
    let journal = rows::journal(tx.view(), inode)?.and_then(|row| row.chunk);
    if chunk.is_none() && rules::hold(tx.view(), 4)? {
        if !rows::delegations_enabled(tx.view())? {
            return Err(refuse(ErrorKind::NotSupported, "delegations are turned off in this cluster"));
        }
    } else if let Some(chunk) = journal {
        return Err(refuse(ErrorKind::Exists, format!("inode {inode} already has a journal (chunk {chunk})")));
    } else {
        // Before rules 4, a request without a chunk is refused like one for an unknown chunk.
        let chunk = chunk.unwrap_or_default();
        if commit::open_chunk(tx, client.session, chunk)?.len > 0 {
            return Err(refuse(
                ErrorKind::InvalidArgument,
                format!("chunk {chunk} is in use and cannot become a journal"),
            ));
        }
    }
    tx.put(JournalRow::key(inode), &JournalRow { session: client.session, chunk: journal.or(chunk) })?;
    // Writing the row invalidates the file in other sessions' caches.
    tx.put(InodeRow::key(inode), &row)?;
    Ok(OpReply::Attr(row.attr(inode)))
}

/// The file's journal, if its session writes under the file's lease.
pub fn leased_journal(view: &dyn View, inode: InodeId) -> Result<Option<JournalRow>, Fault> {
    let Some(row) = rows::journal(view, inode)?.filter(|row| row.chunk.is_some()) else { return Ok(None) };
    Ok((lease::is_writer(view, row.session, inode)? && rules::hold(view, 7)?).then_some(row))
}

/// Takes a leased journal from its session, which can then neither commit to the file, seal the chunk nor end the journal.
/// The leader replays it like that of an ended session.
pub(crate) fn revoke(tx: &mut Tx<'_>, inode: InodeId, chunk: ChunkId) -> Result<(), Failure> {
    let Some(JournalRow { session, .. }) = leased_journal(tx.view(), inode)?.filter(|row| row.chunk == Some(chunk))
    else {
        return Ok(());
    };
    let revoked = SessionId(session.0 | JournalRow::REVOKED);
    lease::fence(tx, session, inode)?;
    tx.put(JournalRow::key(inode), &JournalRow { session: revoked, chunk: Some(chunk) })?;
    if let Some(row) = rows::chunk(tx.view(), chunk)?.filter(|row| row.state == ChunkState::Open { session }) {
        tx.put(ChunkRow::key(chunk), &ChunkRow { state: ChunkState::Open { session: revoked }, ..row })?;
        tx.delete(SessionChunkRow::key(session, chunk));
        tx.put(SessionChunkRow::key(revoked, chunk), &SessionChunkRow)?;
    }
    tx.event(Event::JournalLeft);
    Ok(())
}

/// Ends the journal of a deleted file.
pub(crate) fn forget(tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
    let Some(JournalRow { session, chunk }) = rows::journal(tx.view(), inode)? else { return Ok(()) };
    tx.delete(JournalRow::key(inode));
    let (Some(chunk), None) = (chunk, rows::session(tx.view(), session)?) else { return Ok(()) };
    // The end of the session has left the chunk open.
    match rows::chunk(tx.view(), chunk)?.filter(|row| row.state == ChunkState::Open { session }) {
        Some(row) => chunks::seal_everywhere(tx, chunk, row),
        None => Ok(()),
    }
}

/// Applies the journal records of an ended session to this version of the file.
pub(crate) struct RollForward<'a> {
    pub inode: InodeId,
    pub chunk: Option<ChunkId>,
    pub version: u64,
    /// Extents in the journal's chunk. They do not overlap.
    pub extents: &'a [Extent],
    pub mtime: Option<Timestamp>,
}

impl RollForward<'_> {
    /// Ends the journal. If its chunk is open, it is sealed after the last extent, on all of its datanodes. Replicas
    /// that have less are later found to be short, and repaired.
    pub fn apply(&self, tx: &mut Tx<'_>, now: Timestamp) -> Result<(), Failure> {
        let &RollForward { inode, chunk, version, extents, mtime } = self;
        let journal = rows::journal(tx.view(), inode)?.filter(|journal| journal.chunk == chunk);
        let Some(JournalRow { session, .. }) = journal else {
            return Err(refuse(ErrorKind::Stale, format!("inode {inode} has no such journal or delegation")));
        };
        if rows::session(tx.view(), session)?.is_some() {
            return Err(refuse(ErrorKind::Delegated, format!("session {session} has not ended")));
        }
        if extents.len() > 4 * JOURNAL_RANGES_MAX || extents.iter().any(|extent| Some(extent.chunk) != chunk) {
            return Err(refuse(ErrorKind::Malformed, "too many extents, or an extent outside the journal"));
        }
        if let Some(chunk) = chunk
            && let Some(mut row) =
                rows::chunk(tx.view(), chunk)?.filter(|row| row.state == ChunkState::Open { session })
        {
            let current = rows::inode(tx.view(), inode)?.is_some_and(|row| row.version == version);
            if !current {
                return Err(refuse(ErrorKind::Stale, format!("inode {inode} is not at version {version}")));
            }
            if !extents.is_empty() {
                row.len = extents.iter().map(Extent::chunk_end).fold(row.len, u32::max);
                tx.put(ChunkRow::key(chunk), &row)?;
                let client =
                    Client { session, caller: &Caller::ROOT, now, knowledge: None, chosen: None, qualifier: None };
                let change = FileChange { inode, extents, mtime, append: false, hashes: None };
                (tx.session, tx.writers) = (Some(session), [(inode, None)].into());
                commit::change_files(tx, &client, &[change])?;
                row = commit::open_chunk(tx, session, chunk)?;
            }
            chunks::seal_everywhere(tx, chunk, row)?;
        }
        tx.delete(JournalRow::key(inode));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
