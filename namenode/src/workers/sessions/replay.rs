//! Ends an expired session that has a journal. `CONSISTENCY.md`, section 17.

use dfs_meta::internal::AddedCommand;
use dfs_meta::internal::session_journals::{Record, ReplaySession, open_journal};
use dfs_proto::{Noted, SessionId, WireError, codec};
use tokio::time::Instant;
use tracing::{error, info};

use crate::namenode::Namenode;
use crate::server::losses;
use crate::workers::journals::collect;

pub(super) enum Progress {
    NoJournal,
    Collecting { is_overdue: bool },
    Ended,
}

pub(super) async fn advance(namenode: &Namenode, session: SessionId) -> Result<Progress, WireError> {
    let Some((journal, row)) = namenode.read(|view| open_journal(view, session))? else {
        return Ok(Progress::NoJournal);
    };
    let (journals, chunk) = (&namenode.term.journals, journal.chunk);
    let Some(notes) = collect(namenode, session, (chunk, &row), journal.next)? else {
        return Ok(Progress::Collecting { is_overdue: journals.is_overdue(chunk, Instant::now()) });
    };
    let encoded: Option<Vec<_>> = notes.iter().map(|noted| journals.steps(chunk, noted.note.version)).collect();
    // A new term has begun.
    let Some(encoded) = encoded else { return Ok(Progress::Collecting { is_overdue: false }) };
    let mut records: Vec<_> = notes.iter().zip(encoded).map_while(|(noted, steps)| decode(noted, &steps)).collect();

    losses::record_ends(namenode, &[session]).await?;
    loop {
        let replay = ReplaySession { session, chunk, records: records.clone() };
        match namenode.propose(AddedCommand::ReplaySession(replay).into()).await {
            Ok(_) => break,
            Err(error) if error.kind.retryable() || records.is_empty() => return Err(error),
            // The client has broken the rules, or a recovery of the quorum has lost what the records build on.
            Err(error) => {
                error!(%session, %error, records = records.len(), "a journal's records are invalid; replaying fewer")
            }
        }
        records.truncate(records.len() * 7 / 8);
    }
    info!(target: "audit", %session, %chunk, records = records.len(), "replayed the journal of a disconnected client");
    journals.ended(chunk);
    Ok(Progress::Ended)
}

fn decode(noted: &Noted, steps: &[u8]) -> Option<Record> {
    Some(Record { number: noted.note.version, end: noted.end().try_into().ok()?, steps: codec::decode(steps).ok()? })
}
