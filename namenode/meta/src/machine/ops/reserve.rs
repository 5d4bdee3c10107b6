//! Reserve: gives a session inode numbers for the inodes that it creates in its delegated directories.

use dfs_proto::limits::RESERVE_MAX;
use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, InodeId, SessionId};

use crate::machine::apply::Client;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{self, SessionInodesRow};
use crate::state::view::Fault;

pub(crate) fn apply(tx: &mut Tx<'_>, client: &Client<'_>, count: u32) -> Result<OpReply, Failure> {
    if !(1..=RESERVE_MAX).contains(&count) {
        let message = format!("a session can reserve 1 to {RESERVE_MAX} inode numbers, not {count}");
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    let reserved = rows::session_inodes(tx.view(), client.session)?;
    let left: u64 = reserved.iter().map(|(_, row)| row.end.0 - row.next.0).sum();
    if left + u64::from(count) > u64::from(RESERVE_MAX) {
        // A session that asks with this many left never got the earlier reply, or has abandoned those numbers.
        for (first, _) in reserved {
            tx.delete(SessionInodesRow::key(client.session, first));
        }
    }
    let first = crate::machine::groups::take_inodes(tx, count.into())?;
    let end = tx.totals.next_inode;
    tx.put(SessionInodesRow::key(client.session, first), &SessionInodesRow { next: first, end })?;
    Ok(OpReply::Reserved { first })
}

/// Uses up a number, and the lower ones of its range, so that none is used twice.
pub(crate) fn take(tx: &mut Tx<'_>, session: SessionId, chosen: InodeId) -> Result<InodeId, Failure> {
    let Some((first, row)) = reserved_with(tx, session, chosen)? else {
        let message = format!("session {session} has not reserved inode {chosen}, or has already used it");
        return Err(refuse(ErrorKind::Malformed, message));
    };
    tx.taken_from = Some((session, first));
    let next = InodeId(chosen.0 + 1);
    let key = SessionInodesRow::key(session, first);
    tx.put_or_delete(key, (next != row.end).then_some(&SessionInodesRow { next, ..row }))?;
    Ok(chosen)
}

/// Uses up all numbers up to this one.
pub(crate) fn pass(tx: &mut Tx<'_>, session: SessionId, last: InodeId) -> Result<(), Fault> {
    for (first, row) in rows::session_inodes(tx.view(), session)? {
        let next = InodeId(last.0.saturating_add(1));
        if next >= row.end {
            tx.delete(SessionInodesRow::key(session, first));
        } else if next > row.next {
            tx.put(SessionInodesRow::key(session, first), &SessionInodesRow { next, ..row })?;
        }
    }
    Ok(())
}

/// The reserved range that contains this number, with its first number. It is usually the range that was used last, so
/// that one is tried first. A scan of all ranges would take longer than the rest of creating a file, because RocksDB
/// steps over the old versions of these rows, and each used number leaves one.
fn reserved_with(
    tx: &Tx<'_>,
    session: SessionId,
    number: InodeId,
) -> Result<Option<(InodeId, SessionInodesRow)>, Fault> {
    let has_it = |row: &SessionInodesRow| (row.next..row.end).contains(&number);
    if let Some((_, first)) = tx.taken_from.filter(|(whose, _)| *whose == session)
        && let Some(row) = tx.get(&SessionInodesRow::key(session, first))?.filter(has_it)
    {
        return Ok(Some((first, row)));
    }
    Ok(rows::session_inodes(tx.view(), session)?.into_iter().find(|(_, row)| has_it(row)))
}
