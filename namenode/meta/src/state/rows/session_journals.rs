//! The journals of sessions. `CONSISTENCY.md`, section 17.

use dfs_proto::{ChunkId, SessionId};
use serde::{Deserialize, Serialize};

use super::{ChunkRow, ChunkState, collect_rows, row};
use crate::state::view::{Fault, View};

const PREFIX: &[u8] = b"session-journal/";

/// It stays until its session ends, and means nothing once the chunk is sealed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionJournalRow {
    pub chunk: ChunkId,
    /// The first record that has not been applied.
    pub next: u64,
    /// A recovery of the quorum has ended the session, which exists only for the replay.
    pub is_ending: bool,
}

row!(SessionJournalRow in Counters, key(session: SessionId) = [PREFIX, session]);

/// The session's journal and its chunk, if that may have records which are not applied.
pub fn open_journal(view: &dyn View, session: SessionId) -> Result<Option<(SessionJournalRow, ChunkRow)>, Fault> {
    let Some(journal) = super::get(view, &SessionJournalRow::key(session))? else { return Ok(None) };
    let chunk = super::chunk(view, journal.chunk)?.filter(|row| row.state == ChunkState::Open { session });
    Ok(chunk.map(|chunk| (journal, chunk)))
}

pub fn session_journals(view: &dyn View) -> Result<Vec<(SessionId, SessionJournalRow)>, Fault> {
    collect_rows(view, PREFIX, usize::MAX, |session, row| (SessionId(session), row))
}
