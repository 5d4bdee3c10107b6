//! Recovery of a lost quorum: one namenode continues alone, with a log that may be shorter than the others' were.
//! `CONSISTENCY.md`, section 11.6.

use std::collections::BTreeSet;

use dfs_proto::{ChunkId, Epoch, NodeId, SessionId};

use crate::machine::ops::{expired, lock, namenode, session};
use crate::machine::tx::{Failure, Tx};
use crate::machine::{feed, groups, rules};
use crate::state::rows::session_journals::{SessionJournalRow, session_journals};
use crate::state::rows::{self, ChunkRow, NamenodeIds, SafeModeRow};

/// How many chunk IDs, session IDs and fencing tokens are skipped. It is far more than a group can issue while one of
/// its members lags, however long that lasts.
pub(crate) const PASSED_OVER: u64 = 1 << 40;

/// The same for inode numbers, which old programs need to fit into 32 bits.
const INODES_PASSED_OVER: u64 = 1 << 28;

/// The same for the epochs of chunks that were open.
pub const EPOCHS_PASSED_OVER: u64 = 1 << 10;

/// Retires all namenodes but the `survivor`: those in the rows, and `others`.
pub(crate) fn apply(tx: &mut Tx<'_>, survivor: NodeId, others: &[NodeId]) -> Result<(), Failure> {
    tx.config()?;
    let NamenodeIds(known) = rows::namenode_ids(tx.view())?;
    let all: BTreeSet<NodeId> = known.iter().map(|row| row.node).chain(others.iter().copied()).collect();
    for node in all.into_iter().filter(|node| *node != survivor) {
        namenode::retire(tx, node)?;
    }
    end_sessions_and_skip_ids(tx, Epoch(0))?;
    // The survivor may lack chunks that the datanodes have, and would have them deleted.
    if rules::hold(tx.view(), 7)? && rows::safe_mode(tx.view())?.is_none() {
        tx.put(SafeModeRow::key(), &SafeModeRow { backup: String::new(), taken: tx.now })?;
        crate::machine::backup::credentials::disable(tx)?;
    }
    Ok(())
}

/// An epoch above any that the lost namenodes gave to an open chunk, and at least `floor`.
pub(crate) fn later_epoch(epoch: Epoch, floor: Epoch) -> Epoch {
    Epoch(epoch.0 + EPOCHS_PASSED_OVER).max(floor)
}

/// Ends all sessions, and skips the numbers that the lost namenodes may have used.
pub(crate) fn end_sessions_and_skip_ids(tx: &mut Tx<'_>, epoch_floor: Epoch) -> Result<(), Failure> {
    let sessions: Vec<SessionId> = rows::sessions(tx.view())?.into_iter().map(|(session, _)| session).collect();
    let mut journals: BTreeSet<ChunkId> =
        rows::journals(tx.view())?.into_iter().filter_map(|(_, journal)| journal.chunk).collect();
    for (session, journal) in session_journals(tx.view())? {
        journals.insert(journal.chunk);
        tx.put(SessionJournalRow::key(session), &SessionJournalRow { is_ending: true, ..journal })?;
    }
    // The lost namenodes may have granted conflicting locks, and used reserved inode numbers.
    expired::forget_oldest(tx, 0)?;
    for session in &sessions {
        expired::forfeit(tx, *session)?;
        for chunk in rows::session_chunks(tx.view(), *session)? {
            if let Some(row) = rows::chunk(tx.view(), chunk)?.filter(|_| !journals.contains(&chunk)) {
                // Its datanodes may have sealed it already, at a greater length.
                let epoch = later_epoch(row.epoch, epoch_floor);
                tx.put(ChunkRow::key(chunk), &ChunkRow { epoch, ..row })?;
            }
        }
    }
    session::expire(tx, &sessions)?;
    if rules::hold(tx.view(), 3)? {
        lock::advance_fencing(tx, PASSED_OVER)?;
    }
    if tx.has_feed {
        feed::begin_generation(tx)?;
    }
    groups::skip_inodes(tx, INODES_PASSED_OVER)?;
    let totals = &mut tx.totals;
    totals.next_chunk = ChunkId(totals.next_chunk.0 + PASSED_OVER);
    totals.next_session = SessionId(totals.next_session.0 + PASSED_OVER);
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_proto::InodeId;

    use super::*;
    use crate::machine::command::Command;
    use crate::testing::Rig;

    #[test]
    fn nothing_that_the_others_may_have_given_out_is_given_out_again() {
        let mut rig = Rig::new();
        rig.apply(Command::AdmitNamenode { node: NodeId(1), disk: 7 }).unwrap();
        rig.apply(Command::AdmitNamenode { node: NodeId(2), disk: 8 }).unwrap();
        let file = rig.create(InodeId::ROOT, "a").inode;
        let chunk = rig.allocate(1)[0];
        rig.commit_at(file, chunk, 0, 500, false).unwrap();
        let before = rows::totals(&rig.state).unwrap();

        rig.apply(Command::Recover { survivor: NodeId(1), others: vec![NodeId(2), NodeId(3)] }).unwrap();

        let NamenodeIds(ids) = rows::namenode_ids(&rig.state).unwrap();
        let retired: Vec<_> = ids.iter().map(|row| (row.node.0, row.retired)).collect();
        assert_eq!(retired, [(1, false), (2, true), (3, true)]);
        let row = rows::chunk(&rig.state, chunk).unwrap().unwrap();
        assert!(row.is_sealed() && row.len == 500 && row.epoch > Epoch(EPOCHS_PASSED_OVER));
        assert!(rows::sessions(&rig.state).unwrap().is_empty());
        assert_eq!(rows::get(&rig.state, &rows::FencingRow::key()), Ok(Some(rows::FencingRow(PASSED_OVER))));
        let after = rows::totals(&rig.state).unwrap();
        assert!(after.next_chunk.0 >= before.next_chunk.0 + PASSED_OVER);
        assert!(after.next_inode.0 >= before.next_inode.0 + INODES_PASSED_OVER);
        assert!(after.next_session.0 >= before.next_session.0 + PASSED_OVER);
    }
}
