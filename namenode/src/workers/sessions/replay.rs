//! Ends an expired session that has a journal. `CONSISTENCY.md`, section 17.

use std::collections::BTreeSet;

use dfs_meta::Command;
use dfs_meta::machine::effects::Effects;
use dfs_meta::machine::ops::session_journal::{Record, ReplaySession};
use dfs_meta::state::rows::session_journals::open_journal;
use dfs_proto::{FoundRecord, InodeId, SessionId, WireError, codec};
use tokio::time::Instant;
use tracing::{error, info};

use crate::namenode::Namenode;
use crate::server::{losses, opens};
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
    let Some(collected) = collect(namenode, session, (chunk, &row), journal.next)? else {
        return Ok(Progress::Collecting { is_overdue: journals.is_overdue(chunk, Instant::now()) });
    };
    let encoded: Option<Vec<_>> = collected.iter().map(|found| journals.steps(chunk, found.record.version)).collect();
    // A new term has begun.
    let Some(encoded) = encoded else { return Ok(Progress::Collecting { is_overdue: false }) };
    let mut records: Vec<_> = collected.iter().zip(encoded).map_while(|(found, steps)| decode(found, &steps)).collect();

    losses::record_ends(namenode, &[session]).await?;
    opens::release_before_end(namenode, session, &named_inodes(&records)).await?;
    loop {
        let replay = ReplaySession { session, chunk, records: records.clone() };
        match namenode.propose(Command::ReplaySession(replay)).await {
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

/// The inodes that the replay needs. A step can write to an unlinked file, or give it a name.
fn named_inodes(records: &[Record]) -> BTreeSet<InodeId> {
    let mut inodes = BTreeSet::new();
    for step in records.iter().flat_map(|record| &record.steps) {
        let Effects { subject, inode, touched, commits, .. } = Effects::of(&step.op);
        inodes.extend(subject.into_iter().chain(inode));
        inodes.extend(touched.names.iter().map(|(parent, _)| *parent).chain(commits.iter().map(|file| file.inode)));
    }
    inodes
}

fn decode(found: &FoundRecord, steps: &[u8]) -> Option<Record> {
    Some(Record { number: found.record.version, end: found.end().try_into().ok()?, steps: codec::decode(steps).ok()? })
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::{Op, Step};
    use dfs_proto::{Caller, Name, Timestamp};

    use super::*;

    #[test]
    fn a_nameless_file_that_a_record_links_is_kept_for_the_replay() {
        let op = Op::Link { inode: InodeId(7), parent: InodeId(5), name: Name::new("kept").unwrap() };
        let steps = vec![Step { at: Timestamp::default(), caller: Caller::ROOT, inode: None, op }];
        assert_eq!(named_inodes(&[Record { number: 1, end: 1, steps }]), BTreeSet::from([InodeId(5), InodeId(7)]));
    }
}
