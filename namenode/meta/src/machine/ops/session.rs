//! Opens, closes and expires sessions, and cleans up after them.

use std::collections::BTreeSet;

use dfs_proto::msg::meta::OpReply;
use dfs_proto::msg::requests::SessionGrant;
use dfs_proto::{ChunkId, ErrorKind, NodeId, SessionId, Timestamp};

use crate::machine::chunks;
use crate::machine::command::{Event, HolderChange, Reply};
use crate::machine::history::mounts;
use crate::machine::ops::{delegate, expired, lock, reclaim, release};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::shifted;
use crate::state::rows::expired::ForfeitRow;
use crate::state::rows::heirs::HeirRow;
use crate::state::rows::session_journals::{SessionJournalRow, open_journal};
use crate::state::rows::{self, ReplyRow, SessionInodesRow, SessionRow};
use crate::state::view::Fault;

/// The longest description, in bytes. It is shown to users, and stored for the life of the session.
const DESCRIPTION_MAX: usize = 255;

pub(crate) fn open(tx: &mut Tx<'_>, now: Timestamp, description: &str, holder: NodeId) -> Result<Reply, Failure> {
    let config = tx.config()?;
    if description.len() > DESCRIPTION_MAX {
        let message = format!("the session description exceeds {DESCRIPTION_MAX} bytes");
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    crate::machine::scope::of_key(tx.view(), holder)??;
    let session = tx.totals.next_session;
    tx.totals.next_session = SessionId(session.0 + 1);
    tx.totals.counts.sessions += 1;
    let row = SessionRow { description: description.to_owned(), holder, opened: now, acked_below: 1 };
    tx.put(SessionRow::key(session), &row)?;
    Ok(Reply::Session(SessionGrant {
        session,
        lease_ms: config.lease_ms,
        min_copies: config.min_copies,
        default_replication: config.default_replication,
    }))
}

/// `Qualifier::InheritLocks`.
pub(crate) fn inherit(tx: &mut Tx<'_>, heir: SessionId, from: SessionId) -> Result<OpReply, Failure> {
    let reply = lock::inherit(tx, heir, from)?;
    tx.put(HeirRow::key(from), &HeirRow(heir))?;
    Ok(reply)
}

/// The session's own request to end.
pub(crate) fn close(tx: &mut Tx<'_>, session: SessionId) -> Result<OpReply, Failure> {
    end(tx, session)?;
    Ok(OpReply::Done)
}

/// Ends sessions that were not renewed. Skips those that have ended already, and those with a journal, which
/// `ReplaySession` ends.
pub(crate) fn expire(tx: &mut Tx<'_>, sessions: &[SessionId]) -> Result<(), Failure> {
    for session in sessions {
        if rows::session(tx.view(), *session)?.is_some() && open_journal(tx.view(), *session)?.is_none() {
            expired::keep(tx, *session)?;
            end(tx, *session)?;
        }
    }
    expired::forget_oldest(tx, expired::SESSIONS_MAX)?;
    Ok(())
}

/// Seals the session's open chunks at their committed lengths, releases what it held, and deletes its replies. Journals
/// stay open, because their length is not known until `RollForward`.
fn end(tx: &mut Tx<'_>, session: SessionId) -> Result<(), Failure> {
    let journals: BTreeSet<Option<ChunkId>> = {
        let journals = rows::journals(tx.view())?.into_iter();
        journals.filter(|(_, journal)| journal.session == session).map(|(_, journal)| journal.chunk).collect()
    };
    if !journals.is_empty() {
        tx.event(Event::JournalLeft);
    }
    for chunk in rows::session_chunks(tx.view(), session)? {
        if journals.contains(&Some(chunk)) {
            continue;
        }
        let row = rows::chunk(tx.view(), chunk)?
            .ok_or_else(|| Fault(format!("session {session} lists open chunk {chunk}, which does not exist")))?;
        chunks::seal_everywhere(tx, chunk, row)?;
    }
    let heir = tx.get(&HeirRow::key(session))?;
    if heir.is_some() {
        tx.delete(HeirRow::key(session));
    }
    for inode in rows::orphans(tx.view(), session, usize::MAX)? {
        if let Some(HeirRow(heir)) = heir {
            release::change_holders(tx, &[HolderChange { inode, join: vec![heir], leave: Vec::new() }])?;
        }
        reclaim::leave(tx, inode, session, false)?;
    }
    lock::forget_session(tx, session)?;
    tx.delete_if_present(ForfeitRow::key(session))?;
    delegate::forget_session(tx, session)?;
    mounts::forget_session(tx, session)?;
    tx.delete_if_present(SessionJournalRow::key(session))?;
    for number in rows::replies_below(tx.view(), session, 0, u64::MAX)? {
        tx.delete(ReplyRow::key(session, number));
    }
    for (first, _) in rows::session_inodes(tx.view(), session)? {
        tx.delete(SessionInodesRow::key(session, first));
    }
    tx.delete(SessionRow::key(session));
    tx.totals.counts.sessions = shifted(tx.totals.counts.sessions, -1, "sessions")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::Op;
    use dfs_proto::{Epoch, InodeId};

    use super::*;
    use crate::machine::command::Command;
    use crate::state::rows::RECLAIM_QUEUE;
    use crate::testing::{Rig, kind_of};

    #[test]
    fn an_expired_writer_leaves_its_chunk_sealed_at_the_committed_length() {
        let mut rig = Rig::new();
        let file = rig.create(InodeId::ROOT, "a").inode;
        let chunk = rig.allocate(1)[0];
        rig.commit_at(file, chunk, 0, 500, false).unwrap();

        rig.apply(Command::ExpireSessions { sessions: vec![rig.session] }).unwrap();

        let row = rows::chunk(&rig.state, chunk).unwrap().unwrap();
        assert!(row.is_sealed());
        assert_eq!((row.epoch, row.len, row.replicas.len()), (Epoch::FIRST.next(), 500, 3));
        let sealed = Event::Sealed { chunk, epoch: row.epoch, len: 500, replicas: row.replicas.clone() };
        assert!(rig.events.contains(&sealed));
        assert_eq!(kind_of(rig.op(Op::Release { inodes: vec![] })), Some(ErrorKind::SessionExpired));
    }

    #[test]
    fn a_chunk_that_nothing_was_committed_to_goes_with_its_session() {
        let mut rig = Rig::new();
        let chunk = rig.allocate(1)[0];
        rig.op(Op::CloseSession).unwrap();
        assert_eq!(rows::chunk(&rig.state, chunk).unwrap(), None);
        assert!(matches!(rig.events.last(), Some(Event::ChunkDeleted { .. })));
        assert_eq!(rig.totals().counts.chunks, 0);
    }

    #[test]
    fn what_a_session_held_goes_to_the_reclaim_queue_and_its_replies_go() {
        let mut rig = Rig::new();
        let file = rig.write_new(InodeId::ROOT, "a", 100);
        rig.unlink(InodeId::ROOT, "a", Some(file)).unwrap();
        let session = rig.session;
        rig.op(Op::CloseSession).unwrap();
        assert_eq!(rows::orphans(&rig.state, RECLAIM_QUEUE, 9).unwrap(), [file]);
        assert_eq!(rows::session(&rig.state, session).unwrap(), None);
        assert!(rows::replies_below(&rig.state, session, 0, u64::MAX).unwrap().is_empty());
        assert_eq!(rig.totals().counts.sessions, 0);
        assert_eq!(kind_of(rig.try_attr(file)), Some(ErrorKind::Stale));
    }

    #[test]
    fn expiring_twice_is_expiring_once() {
        let mut rig = Rig::new();
        let mine = rig.session;
        rig.apply(Command::ExpireSessions { sessions: vec![mine, mine, SessionId(99)] }).unwrap();
        let before = rig.state.clone();
        rig.apply(Command::ExpireSessions { sessions: vec![mine] }).unwrap();
        assert_eq!(rig.state, before);
    }

    #[test]
    fn a_session_number_is_never_used_again() {
        let mut rig = Rig::new();
        let first = rig.session;
        rig.op(Op::CloseSession).unwrap();
        rig.open_session();
        assert!(rig.session > first);
        let long = Command::OpenSession { description: "x".repeat(256), holder: NodeId(1) };
        assert_eq!(kind_of(rig.apply(long)), Some(ErrorKind::InvalidArgument));
    }
}
