//! Lock and unlock, with the semantics of `fcntl` and `flock`, and the release of locks when their session or inode
//! goes away.

use std::collections::BTreeSet;

use dfs_proto::limits::{LOCKS_PER_INODE_MAX, LOCKS_PER_SESSION_MAX};
use dfs_proto::msg::locks::{LockClaim, LockOwner, LockRange, LockSpace};
use dfs_proto::msg::meta::OpReply;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{ErrorKind, InodeId, SessionId};

use crate::machine::apply::Client;
use crate::machine::command::Event;
use crate::machine::ops::expired;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::shifted;
use crate::machine::{pre_images, tree};
use crate::state::locks::{self, Change, Held};
use crate::state::rows::{self, ALL_INODES, FencingRow, LockRow, SessionLocksRow};
use crate::state::view::{Fault, View};

pub(crate) fn lock(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    inode: InodeId,
    claim: &LockClaim,
) -> Result<OpReply, Failure> {
    require_sound(claim.owner, &claim.range)?;
    require_there(tx.view(), inode)?;
    let from = if let Some(&Qualifier::Reclaim { from }) = client.qualifier { Some(from) } else { None };
    // A refusal below undoes this.
    expired::admit_lock(tx, client.session, inode, claim, from)?;
    let held = rows::locks(tx.view(), inode)?;
    if claim.owner.space == LockSpace::Delegation {
        return delegate(tx, client.session, inode, &held);
    }
    if let Some(other) = locks::in_the_way(&held, client.session, claim).next() {
        let message = format!("session {} holds a conflicting lock on inode {inode}", other.session);
        return Err(refuse(ErrorKind::WouldBlock, message));
    }
    let own = own(&held, client.session, claim.owner);
    let change = locks::lock(&own, *claim);
    // Changing the mode of an existing lock can unblock other owners.
    let weaker = own.iter().any(|old| old.range.overlaps(&claim.range) && old.mode != claim.mode);
    write(tx, client.session, inode, claim.owner, &held, change)?;
    if weaker {
        tx.event(Event::LocksReleased(inode));
    }
    Ok(OpReply::Done)
}

pub(crate) fn lock_fenced(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    inode: InodeId,
    claim: &LockClaim,
) -> Result<OpReply, Failure> {
    lock(tx, client, inode, claim)?;
    Ok(OpReply::Fenced { token: advance_fencing(tx, 1)? })
}

/// Raises the counter of fencing tokens and returns its new value.
pub(crate) fn advance_fencing(tx: &mut Tx<'_>, by: u64) -> Result<u64, Fault> {
    let token = tx.get(&FencingRow::key())?.unwrap_or_default().0 + by;
    tx.put(FencingRow::key(), &FencingRow(token))?;
    Ok(token)
}

/// An inode in a snapshot can be locked too, because programs that only read take locks.
pub(crate) fn require_there(view: &dyn View, inode: InodeId) -> Result<(), Failure> {
    pre_images::within(view, inode, |view, inode| tree::live_inode(view, inode).map(|_| ()))
}

/// Delegates the locks of a file to a session. Its existing locks are deleted, because it knows them and sends them
/// back when it returns the delegation.
fn delegate(tx: &mut Tx<'_>, session: SessionId, inode: InodeId, held: &[Held]) -> Result<OpReply, Failure> {
    if let Some(other) = held.iter().find(|lock| lock.session != session) {
        return Err(refuse(ErrorKind::WouldBlock, format!("session {} holds locks on inode {inode}", other.session)));
    }
    for lock in held {
        tx.delete(LockRow::key(inode, session, lock.claim.owner, lock.claim.range.first));
    }
    count(tx, session, inode, -(held.len() as i64))?;
    let change = Change { removed: Vec::new(), added: vec![LockClaim::DELEGATION] };
    write(tx, session, inode, LockOwner::DELEGATION, &[], change)?;
    // Waiters for those locks must now recall the delegation.
    tx.event(Event::LocksReleased(inode));
    Ok(OpReply::Done)
}

pub(crate) fn unlock(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    inode: InodeId,
    owner: LockOwner,
    range: LockRange,
) -> Result<OpReply, Failure> {
    require_sound(owner, &range)?;
    let held = rows::locks(tx.view(), inode)?;
    let change = locks::unlock(&own(&held, client.session, owner), range);
    if !change.removed.is_empty() {
        write(tx, client.session, inode, owner, &held, change)?;
        tx.event(Event::LocksReleased(inode));
    }
    Ok(OpReply::Done)
}

/// Moves all locks and lock delegations of `from` to `heir`, which has none.
pub(crate) fn inherit(tx: &mut Tx<'_>, heir: SessionId, from: SessionId) -> Result<OpReply, Failure> {
    let key_of = |session| rows::session(tx.view(), session).map(|row| row.map(|row| row.holder));
    if key_of(from)? != key_of(heir)? || rows::session_locks(tx.view(), heir, ALL_INODES)? > 0 {
        return Err(refuse(ErrorKind::NoLocks, format!("session {heir} cannot take over the locks of session {from}")));
    }
    for inode in rows::locked_inodes(tx.view(), from)? {
        for Held { claim, .. } in rows::locks(tx.view(), inode)?.iter().filter(|held| held.session == from) {
            tx.put(LockRow::key(inode, heir, claim.owner, claim.range.first), &LockRow::of(claim))?;
            count(tx, heir, inode, 1)?;
        }
    }
    forget_session(tx, from)?;
    Ok(OpReply::Done)
}

/// Releases all locks of a session that ends.
pub(crate) fn forget_session(tx: &mut Tx<'_>, session: SessionId) -> Result<(), Fault> {
    for inode in rows::locked_inodes(tx.view(), session)? {
        for held in rows::locks(tx.view(), inode)?.iter().filter(|held| held.session == session) {
            tx.delete(LockRow::key(inode, session, held.claim.owner, held.claim.range.first));
        }
        tx.delete(SessionLocksRow::key(session, inode));
        tx.event(Event::LocksReleased(inode));
    }
    tx.delete(SessionLocksRow::key(session, ALL_INODES));
    Ok(())
}

/// Releases the locks of an inode that no client can name any more.
pub(crate) fn forget_inode(tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
    let held = rows::locks(tx.view(), inode)?;
    if held.is_empty() {
        return Ok(());
    }
    for lock in &held {
        tx.delete(LockRow::key(inode, lock.session, lock.claim.owner, lock.claim.range.first));
    }
    for session in held.iter().map(|lock| lock.session).collect::<BTreeSet<_>>() {
        let gone = rows::session_locks(tx.view(), session, inode)?;
        count(tx, session, inode, -(gone as i64))?;
    }
    tx.event(Event::LocksReleased(inode));
    Ok(())
}

fn require_sound(owner: LockOwner, range: &LockRange) -> Result<(), Failure> {
    let sound = match owner.space {
        LockSpace::Range => range.first <= range.last,
        LockSpace::Whole => *range == LockRange::ALL,
        LockSpace::Delegation => owner == LockOwner::DELEGATION && *range == LockRange::ALL,
    };
    if !sound {
        return Err(refuse(ErrorKind::InvalidArgument, "invalid lock range"));
    }
    Ok(())
}

fn own(held: &[Held], session: SessionId, owner: LockOwner) -> Vec<LockClaim> {
    held.iter().filter(|lock| lock.session == session && lock.claim.owner == owner).map(|lock| lock.claim).collect()
}

/// Writes a change of one owner's locks. `held` are the locks that the inode had before.
fn write(
    tx: &mut Tx<'_>,
    session: SessionId,
    inode: InodeId,
    owner: LockOwner,
    held: &[Held],
    change: Change,
) -> Result<(), Failure> {
    let (removed, added) = (change.removed.len(), change.added.len());
    // The limits never refuse a change that adds no locks overall, so that unlocking always works. Nor do they refuse
    // the locks that a session records when it returns the delegation, because programs hold those already.
    if added > removed && !held.iter().any(Held::is_delegation) {
        let all = rows::session_locks(tx.view(), session, ALL_INODES)?;
        if held.len() - removed + added > LOCKS_PER_INODE_MAX {
            let message = format!("inode {inode} has reached the limit of {LOCKS_PER_INODE_MAX} locks");
            return Err(refuse(ErrorKind::NoLocks, message));
        }
        if all + (added - removed) as u64 > LOCKS_PER_SESSION_MAX {
            let message = format!("session {session} has reached the limit of {LOCKS_PER_SESSION_MAX} locks");
            return Err(refuse(ErrorKind::NoLocks, message));
        }
    }
    for first in change.removed {
        tx.delete(LockRow::key(inode, session, owner, first));
    }
    for claim in change.added {
        tx.put(LockRow::key(inode, session, owner, claim.range.first), &LockRow::of(&claim))?;
    }
    Ok(count(tx, session, inode, added as i64 - removed as i64)?)
}

/// Keeps the session's two counts in step.
fn count(tx: &mut Tx<'_>, session: SessionId, inode: InodeId, by: i64) -> Result<(), Fault> {
    for inode in [inode, ALL_INODES] {
        let locks = shifted(rows::session_locks(tx.view(), session, inode)?, by, "locks of a session")?;
        tx.put_or_delete(SessionLocksRow::key(session, inode), (locks > 0).then_some(&SessionLocksRow { locks }))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
