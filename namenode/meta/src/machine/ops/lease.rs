//! Write leases: one named writer per file, which can be fenced whatever sessions carry its data. See CONSISTENCY.md,
//! section 3.

use dfs_proto::limits::{LEASE_HOLDER_MAX, WRITE_LEASE_MS};
use dfs_proto::msg::gateway::{Condition, Lease, LeaseChange, NewFile};
use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, FileKind, Grant, InodeId, Name, SessionId, Timestamp};

use crate::machine::apply::Client;
use crate::machine::ops::make::NewInode;
use crate::machine::ops::{lock, unlink};
use crate::machine::permission::{self, EXECUTE, WRITE};
use crate::machine::reserved::{MIRROR_HOLDER, is_marked_by_mirror};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{hadoop, rules, tree};
use crate::state::rows::{self, HeldLease, InodeRow, LeaseHolderRow, LeaseRow};
use crate::state::view::{Fault, View};

pub(crate) fn make(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    (parent, name): (InodeId, &Name),
    new: NewFile,
    replace: bool,
    holder: &str,
) -> Result<OpReply, Failure> {
    let directory = tree::directory(tx.view(), parent)?;
    permission::require(tx.view(), parent, &directory, client.caller, EXECUTE)?;
    if let Some(old) = rows::dentry(tx.view(), parent, name)? {
        if old.kind == FileKind::Directory {
            return Err(refuse(ErrorKind::IsADirectory, format!("`{name}` is a directory")));
        }
        if !replace {
            return Err(refuse(ErrorKind::Exists, format!("`{name}` already exists")));
        }
        recover(tx, old.inode)?;
        let skip_trash = !hadoop::keeps_replaced(tx)?;
        unlink::apply_if(tx, client, parent, name, Condition::Any, skip_trash)?;
    }
    let (inode, row) = NewInode::file(parent, new).allocate(tx, client, &directory)?;
    tx.put(InodeRow::key(inode), &row)?;
    tree::insert(tx, parent, name, inode, FileKind::File, client.now)?;
    Ok(OpReply::Leased { attr: row.attr(inode), epoch: acquire(tx, client, inode, holder)? })
}

pub(crate) fn change(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    inode: InodeId,
    change: &LeaseChange,
) -> Result<OpReply, Failure> {
    let row = tree::live_inode(tx.view(), inode)?;
    match row.kind() {
        FileKind::File => {}
        FileKind::Directory => return Err(refuse(ErrorKind::IsADirectory, "is a directory")),
        _ => return Err(refuse(ErrorKind::InvalidArgument, "not a regular file")),
    }
    let attr = row.attr(inode);
    match change {
        LeaseChange::Acquire { holder } => {
            permission::require(tx.view(), inode, &row, client.caller, WRITE)?;
            // Mirror commands exclude each other, and no lease that was left behind may hold one up.
            match is_mirror(tx.view(), holder, client.caller.uid)? {
                true => recover(tx, inode)?,
                false => take_over(tx, client.now, inode)?,
            }
            Ok(OpReply::Leased { attr, epoch: acquire(tx, client, inode, holder)? })
        }
        LeaseChange::Open { epoch } => {
            join(tx, client, inode, *epoch)?;
            let grant = Grant::sign(rows::capability_keys(tx.view())?.newest()?, inode, client.session, false, true);
            Ok(OpReply::Made { attr, created: false, grant: Some(grant) })
        }
        LeaseChange::Advance { epoch } => Ok(OpReply::Leased { attr, epoch: advance(tx, client, inode, *epoch)? }),
        LeaseChange::Release { holder } => release(tx, client, inode, holder).map(|()| OpReply::Attr(attr)),
        LeaseChange::Recover => {
            if !load(tx.view(), inode)?.held.is_some_and(|held| is_user(&held, client)) {
                permission::require(tx.view(), inode, &row, client.caller, WRITE)?;
            }
            recover(tx, inode)?;
            Ok(OpReply::Attr(attr))
        }
    }
}

pub(crate) fn renew(tx: &mut Tx<'_>, client: &Client<'_>, holder: &str) -> Result<OpReply, Failure> {
    require_holder_name(holder)?;
    if let Some(row) = tx.get(&LeaseHolderRow::key(holder))? {
        tx.put(LeaseHolderRow::key(holder), &LeaseHolderRow { renewed: client.now, ..row })?;
    }
    Ok(OpReply::Done)
}

pub(crate) fn current(view: &dyn View, inode: InodeId, now: Timestamp) -> Result<Option<Lease>, Fault> {
    let Some(HeldLease { holder, epoch, uid, .. }) = load(view, inode)?.held else { return Ok(None) };
    let renewed = holder_row(view, &holder)?.renewed;
    let expired = match is_mirror(view, &holder, uid)? {
        true => !rows::inode(view, inode)?.is_some_and(|row| is_marked_by_mirror(row.uid, row.mode)),
        false => now.as_millis().saturating_sub(renewed.as_millis()) > WRITE_LEASE_MS,
    };
    Ok(Some(Lease { holder, epoch, renewed, expired }))
}

/// A mirror's lease lasts while its file is unfinished, because a killed pass can continue at any later time.
fn is_mirror(view: &dyn View, holder: &str, uid: u32) -> Result<bool, Fault> {
    Ok(holder == MIRROR_HOLDER && uid == 0 && rules::hold(view, 8)?)
}

/// Whether the file has a lease, live or expired, under which the session does not write.
pub(crate) fn excludes(view: &dyn View, session: SessionId, inode: InodeId) -> Result<bool, Fault> {
    Ok(load(view, inode)?.held.is_some_and(|held| !held.writers.contains(&session)) && rules::hold(view, 8)?)
}

/// Refuses while another writer has a live lease.
pub(crate) fn require_may_write(
    view: &dyn View,
    session: SessionId,
    inode: InodeId,
    now: Timestamp,
) -> Result<(), Failure> {
    match current(view, inode, now)? {
        Some(lease) if !lease.expired && excludes(view, session, inode)? => {
            Err(in_use(ErrorKind::NotPermitted, &lease))
        }
        _ => Ok(()),
    }
}

/// Precedes a write. It recovers another writer's expired lease, so that this writer cannot continue over the new data.
pub(crate) fn admit_write(tx: &mut Tx<'_>, session: SessionId, inode: InodeId) -> Result<(), Failure> {
    if excludes(tx.view(), session, inode)? {
        require_may_write(tx.view(), session, inode, tx.now)?;
        recover(tx, inode)?;
    }
    Ok(())
}

fn in_use(kind: ErrorKind, lease: &Lease) -> Failure {
    refuse(kind, format!("the file is being written by {:?}", lease.holder))
}

/// Recovers an expired lease, and refuses while one is live.
pub(crate) fn take_over(tx: &mut Tx<'_>, now: Timestamp, inode: InodeId) -> Result<(), Failure> {
    match current(tx.view(), inode, now)? {
        Some(lease) if lease.expired => Ok(recover(tx, inode)?),
        Some(lease) => Err(in_use(ErrorKind::WouldBlock, &lease)),
        None => Ok(()),
    }
}

pub(crate) fn require_unfenced(view: &dyn View, session: SessionId, inode: InodeId) -> Result<(), Failure> {
    match load(view, inode)?.fenced.contains(&session) {
        true => Err(lost(inode)),
        false => Ok(()),
    }
}

/// Whether the session writes under the file's lease.
pub(crate) fn is_writer(view: &dyn View, session: SessionId, inode: InodeId) -> Result<bool, Fault> {
    Ok(load(view, inode)?.held.is_some_and(|held| held.writers.contains(&session)))
}

/// Fences one writer, and leaves the lease with its holder.
pub(crate) fn fence(tx: &mut Tx<'_>, session: SessionId, inode: InodeId) -> Result<(), Fault> {
    let mut row = load(tx.view(), inode)?;
    if let Some(held) = &mut row.held {
        row.fenced.extend(held.writers.extract_if(.., |writer| *writer == session));
    }
    store(tx, inode, row)
}

/// The file has lost its last name, but stays open or in the trash. Its writer must not report a complete file.
pub(crate) fn end_for_removed(tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
    if rules::hold(tx.view(), 6)? { recover(tx, inode) } else { Ok(()) }
}

/// The inode is being deleted.
pub(crate) fn forget(tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
    let Some(row) = tx.get(&LeaseRow::key(inode))? else { return Ok(()) };
    tx.delete(LeaseRow::key(inode));
    row.held.map_or(Ok(()), |held| uncount(tx, &held.holder))
}

/// Grants the lease of a file that has none, and returns its epoch.
fn acquire(tx: &mut Tx<'_>, client: &Client<'_>, inode: InodeId, holder: &str) -> Result<u64, Failure> {
    require_holder_name(holder)?;
    let epoch = lock::advance_fencing(tx, 1)?;
    let mut row = load(tx.view(), inode)?;
    row.held = Some(HeldLease { holder: holder.to_owned(), epoch, uid: client.caller.uid, writers: Vec::new() });
    row.recovered_from.take_if(|earlier| earlier.as_str() == holder);
    store(tx, inode, row)?;
    let leases = tx.get(&LeaseHolderRow::key(holder))?.map_or(0, |row| row.leases) + 1;
    tx.put(LeaseHolderRow::key(holder), &LeaseHolderRow { renewed: client.now, leases })?;
    // A mirror writes through the same session, and so saves a command for each file.
    if is_mirror(tx.view(), holder, client.caller.uid)? {
        join(tx, client, inode, epoch)?;
    }
    Ok(epoch)
}

/// Records that the session writes under this epoch.
fn join(tx: &mut Tx<'_>, client: &Client<'_>, inode: InodeId, epoch: u64) -> Result<(), Failure> {
    let mut row = load(tx.view(), inode)?;
    let held = row.held.as_mut().filter(|held| held.epoch == epoch).ok_or_else(|| lost(inode))?;
    require_user(held, client)?;
    if !held.writers.contains(&client.session) {
        held.writers.push(client.session);
    }
    row.fenced.retain(|session| *session != client.session);
    Ok(store(tx, inode, row)?)
}

/// Fences the sessions that write under `epoch`, and returns the epoch under which the holder continues.
fn advance(tx: &mut Tx<'_>, client: &Client<'_>, inode: InodeId, epoch: u64) -> Result<u64, Failure> {
    let mut row = load(tx.view(), inode)?;
    let held = row.held.as_mut().filter(|held| held.epoch == epoch).ok_or_else(|| lost(inode))?;
    require_user(held, client)?;
    let next = lock::advance_fencing(tx, 1)?;
    held.epoch = next;
    row.fenced.append(&mut held.writers);
    store(tx, inode, row)?;
    Ok(next)
}

fn release(tx: &mut Tx<'_>, client: &Client<'_>, inode: InodeId, holder: &str) -> Result<(), Failure> {
    let mut row = load(tx.view(), inode)?;
    match row.held.take() {
        Some(held) if held.holder == holder => require_user(&held, client)?,
        // A repeated release, perhaps through another gateway.
        None if row.recovered_from.as_deref() != Some(holder) => return Ok(()),
        _ => return Err(lost(inode)),
    }
    uncount(tx, holder)?;
    Ok(store(tx, inode, row)?)
}

fn recover(tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
    let mut row = load(tx.view(), inode)?;
    let Some(held) = row.held.take() else { return Ok(()) };
    uncount(tx, &held.holder)?;
    row.fenced.extend(held.writers);
    row.recovered_from = Some(held.holder);
    store(tx, inode, row)
}

fn load(view: &dyn View, inode: InodeId) -> Result<LeaseRow, Fault> {
    Ok(rows::get(view, &LeaseRow::key(inode))?.unwrap_or_default())
}

/// Drops sessions that have ended, which bounds the row, and the row itself if nothing is left.
fn store(tx: &mut Tx<'_>, inode: InodeId, mut row: LeaseRow) -> Result<(), Fault> {
    for sessions in row.held.iter_mut().map(|held| &mut held.writers).chain([&mut row.fenced]) {
        for session in std::mem::take(sessions) {
            sessions.extend(rows::session(tx.view(), session)?.map(|_| session));
        }
    }
    tx.put_or_delete(LeaseRow::key(inode), (row != LeaseRow::default()).then_some(&row))
}

fn holder_row(view: &dyn View, holder: &str) -> Result<LeaseHolderRow, Fault> {
    rows::get(view, &LeaseHolderRow::key(holder))?.ok_or_else(|| Fault(format!("lease holder {holder:?} has no row")))
}

fn uncount(tx: &mut Tx<'_>, holder: &str) -> Result<(), Fault> {
    let row = holder_row(tx.view(), holder)?;
    let rest = (row.leases > 1).then(|| LeaseHolderRow { leases: row.leases - 1, ..row });
    tx.put_or_delete(LeaseHolderRow::key(holder), rest.as_ref())
}

fn require_holder_name(holder: &str) -> Result<(), Failure> {
    match (1..=LEASE_HOLDER_MAX).contains(&holder.len()) {
        true => Ok(()),
        false => {
            let message = format!("the name of a lease holder must have 1 to {LEASE_HOLDER_MAX} bytes");
            Err(refuse(ErrorKind::InvalidArgument, message))
        }
    }
}

fn is_user(held: &HeldLease, client: &Client<'_>) -> bool {
    client.caller.uid == 0 || client.caller.uid == held.uid
}

fn require_user(held: &HeldLease, client: &Client<'_>) -> Result<(), Failure> {
    match is_user(held, client) {
        true => Ok(()),
        false => Err(refuse(ErrorKind::AccessDenied, "the write lease belongs to another user")),
    }
}

pub(super) fn lost(inode: InodeId) -> Failure {
    refuse(ErrorKind::NotPermitted, format!("the writer no longer holds the lease on inode {inode}"))
}

#[cfg(test)]
mod tests;
