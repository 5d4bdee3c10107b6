//! Replays the journal of a session whose client is gone. `CONSISTENCY.md`, section 17.

use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::meta::Step;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Caller, ChunkId, ErrorKind, SessionId};
use serde::{Deserialize, Serialize};

use crate::machine::apply::Client;
use crate::machine::ops::{batch, session};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::ChunkRow;
use crate::state::rows::session_journals::{SessionJournalRow, open_journal};

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct Record {
    pub number: u64,
    /// The record's end in the chunk, which lies after its data.
    pub end: u32,
    pub steps: Vec<Step>,
}

/// Applies the records that the session has not sent, and ends the session.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct ReplaySession {
    pub session: SessionId,
    pub chunk: ChunkId,
    pub records: Vec<Record>,
}

impl ReplaySession {
    pub(crate) fn apply(&self, tx: &mut Tx<'_>) -> Result<(), Failure> {
        let &ReplaySession { session, chunk, ref records } = self;
        let Some((journal, row)) = open_journal(tx.view(), session)?.filter(|(journal, _)| journal.chunk == chunk)
        else {
            return Err(refuse(
                ErrorKind::Unavailable,
                format!("chunk {chunk} is not the journal of session {session}"),
            ));
        };
        let len = records.iter().map(|record| record.end.min(CHUNK_MAX)).fold(row.len, u32::max);
        tx.put(ChunkRow::key(chunk), &ChunkRow { len, ..row })?;

        let mut next = journal.next;
        for record in records {
            if record.number == next {
                next = next.wrapping_add(1);
                let qualifier = Some(&Qualifier::Journaled { chunk, next });
                let client =
                    Client { session, caller: &Caller::ROOT, now: tx.now, knowledge: None, chosen: None, qualifier };
                batch::apply(tx, &client, &record.steps)?;
            }
        }
        tx.delete(SessionJournalRow::key(session));
        session::expire(tx, &[session])
    }
}
