//! Locks do not conflict, belong to live sessions and existing inodes, and are counted correctly.

use dfs_proto::{InodeId, SessionId};

use super::Findings;
use super::tally::{self, Mismatch};
use super::tree::number_at;
use crate::state::locks::{Held, conflict};
use crate::state::rows::{self, ALL_INODES, LockRow, RECLAIM_QUEUE, SessionLocksRow};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let wrong = tally::compare::<(SessionId, InodeId)>(found, &mut |tally, found| {
        let (mut current, mut held) = (ALL_INODES, Vec::new());
        rows::try_scan_all::<LockRow>(view, &mut |key, row| {
            match row.held(key) {
                Ok((inode, lock)) => {
                    if inode != current {
                        check_inode(view, current, std::mem::take(&mut held), found)?;
                        current = inode;
                    }
                    if !found.is_partial() {
                        tally.counted((lock.session, inode), 1);
                        tally.counted((lock.session, ALL_INODES), 1);
                    }
                    held.push(lock);
                }
                Err(fault) => found.broken(fault.0),
            }
            Ok(())
        })?;
        check_inode(view, current, held, found)?;
        rows::scan_all::<SessionLocksRow>(view, &mut |key, row| match number_at(key, 0)
            .map(SessionId)
            .zip(number_at(key, 8).map(InodeId))
        {
            Some(parts) if row.locks > 0 => tally.stored(parts, row.locks),
            _ => found.broken(format!("the lock count under key {key:02x?} is wrong: {}", row.locks)),
        })
    })?;
    for Mismatch { key: (session, inode), stored, counted } in wrong {
        found.broken(format!("session {session} has {counted} locks on inode {inode}, but {stored} are recorded"));
    }
    Ok(())
}

fn check_inode(view: &dyn View, inode: InodeId, mut held: Vec<Held>, found: &mut Findings) -> Result<(), Fault> {
    if held.is_empty() {
        return Ok(());
    }
    held.sort_by_key(|lock| lock.claim.range.first);
    // A lock in a removed snapshot stays until its session ends.
    if inode.snapshot().is_none() && rows::inode(view, inode)?.is_none_or(|row| row.orphan == Some(RECLAIM_QUEUE)) {
        found.broken_inode(inode, format!("inode {inode} is locked but does not exist"));
    }
    if let Some(delegated) = held.iter().find(|lock| lock.is_delegation())
        && held.iter().any(|lock| lock.session != delegated.session)
    {
        found.broken_inode(inode, format!("inode {inode} is delegated to one session but locked by another"));
    }
    for (at, lock) in held.iter().enumerate() {
        let session = lock.session;
        if rows::session(view, session)?.is_none() {
            found.broken_inode(inode, format!("inode {inode} is locked by session {session}, which has ended"));
        }
        // The locks are sorted by their first byte, so none overlaps this one after the first that begins past it.
        for other in held[at + 1..].iter().take_while(|other| other.claim.range.first <= lock.claim.range.last) {
            let held_twice = other.holder() == lock.holder() && other.claim.range.overlaps(&lock.claim.range);
            if held_twice || conflict((other.holder(), &other.claim), (lock.holder(), &lock.claim)) {
                found.broken_inode(inode, format!("inode {inode} has conflicting locks"));
            }
        }
    }
    Ok(())
}
