//! Sets and ends the locks and holds of files. `crate::machine::locked` enforces them. See CONSISTENCY.md, section 15.9.

use dfs_proto::msg::gateway::Condition;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::protection::{FileChange, LEGAL_HOLD, LockedCopy, RetentionMode};
use dfs_proto::settings::Setting;
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, SessionId, Timestamp};

use super::{check_period, hold, lock, period_s, release, unlock, update};
use crate::machine::apply::Client;
use crate::machine::delegated::{self, Touched};
use crate::machine::locked::is_version;
use crate::machine::ops::{lease, publish};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{links, tree};
use crate::state::rows;
use crate::state::rows::history::Creator;
use crate::state::rows::protection::{PinnedRow, Subject, is_pinned, of_file};
use crate::state::rows::truncations::TruncationRow;
use crate::state::view::{Fault, View};

pub(super) fn change(
    tx: &mut Tx<'_>,
    actor: Creator,
    agreed: Timestamp,
    file: InodeId,
    change: &FileChange,
) -> Result<(), Failure> {
    links::require_complete(tx.view())?;
    require_allowed(tx.view(), actor, file, change)?;
    let (subject, present) = (Subject::File(file), of_file(tx.view(), file)?);
    if change.protects() && present.is_none() {
        prepare(tx, file)?;
    }
    match change {
        FileChange::Lock(mode, end) | FileChange::Replace(mode, end) => {
            check_period(tx.view(), period_s(agreed, *end))?;
            let is_governance =
                present.and_then(|row| row.lock).is_some_and(|old| old.mode == RetentionMode::Governance);
            if is_governance && matches!(change, FileChange::Replace(..)) {
                update(tx, subject, unlock)?;
            }
            lock(tx, subject, agreed, *end, Some(*mode))
        }
        FileChange::Unlock => update(tx, subject, unlock),
        FileChange::Hold(name) => update(tx, subject, |row| hold(row, name, actor)),
        // Each gateway can release the legal holds of the others, whatever their keys.
        FileChange::Release(name) => update(tx, subject, |row| release(row, name, Creator { is_admin: true, ..actor })),
    }
}

/// `Qualifier::LockedCopy`.
pub(crate) fn publish_copy(tx: &mut Tx<'_>, client: &Client<'_>, copy: &LockedCopy) -> Result<(), Failure> {
    let key = rows::session(tx.view(), client.session)?.map(|row| row.holder).filter(|key| !is_restricted(*key));
    let actor = Creator { key: key.ok_or_else(needs_administrator)?, uid: 0, is_admin: false };
    if copy.lock.is_none() && !copy.has_legal_hold {
        return Err(refuse(ErrorKind::Malformed, "the copy has neither a lock nor a hold"));
    }
    let root = Client { caller: &Caller::ROOT, qualifier: None, ..*client };
    publish::apply(tx, &root, copy.file, (copy.directory, &copy.name), Condition::Absent, &copy.xattrs, None)?;
    // The leader recalls only what the operation names. The gateway's next attempt recalls these.
    if !delegations(tx.view(), copy.file)?.is_empty() {
        return Err(refuse(ErrorKind::Stale, "a directory above the bucket's history is delegated"));
    }
    let lock = copy.lock.map(|(mode, end)| FileChange::Lock(mode, end));
    let mut changes = lock.into_iter().chain(copy.has_legal_hold.then(|| FileChange::Hold(LEGAL_HOLD.into())));
    changes.try_for_each(|wanted| change(tx, actor, copy.agreed, copy.file, &wanted))
}

fn needs_administrator() -> Failure {
    refuse(ErrorKind::NotPermitted, "locks and holds on files need an administrator's key")
}

/// An S3 gateway acts as root with an unrestricted key, and checks the permissions of its users itself.
fn require_allowed(view: &dyn View, actor: Creator, file: InodeId, change: &FileChange) -> Result<(), Failure> {
    let is_named_hold = matches!(change, FileChange::Hold(name) | FileChange::Release(name) if name != LEGAL_HOLD);
    let is_object_lock = !is_named_hold && is_version(view, file)?;
    let is_gateway = is_object_lock && actor.uid == 0 && !is_restricted(actor.key);
    if !actor.is_admin && !is_gateway {
        return Err(needs_administrator());
    }
    if is_object_lock && change.protects() && rows::setting(view, Setting::S3ObjectLock)? == 0 {
        return Err(refuse(ErrorKind::NotPermitted, "the setting `s3-object-lock` is off"));
    }
    Ok(())
}

/// Refuses the first protection of a file that a change in progress could still reach.
fn prepare(tx: &mut Tx<'_>, file: InodeId) -> Result<(), Failure> {
    let invalid = |text: &str| Err(refuse(ErrorKind::InvalidArgument, text));
    if file.snapshot().is_some() {
        return invalid("the file is in a snapshot; lock the snapshot instead");
    }
    if let Some((inode, holder)) = delegations(tx.view(), file)?.first() {
        return Err(delegated::refusal(*inode, *holder));
    }
    let row = tree::live_inode(tx.view(), file)?;
    if row.kind() != FileKind::File {
        return invalid("only regular files can be locked");
    }
    if row.nlink > 1 {
        return invalid("a file with several hard links cannot be locked");
    }
    if links::path(tx.view(), file)?.is_none() {
        return invalid("the file has been removed; restore it first");
    }
    if tx.get(&TruncationRow::key(file))?.is_some_and(|cut| cut.version == row.version) {
        return Err(refuse(ErrorKind::WouldBlock, "the file is being truncated"));
    }
    tx.delete(TruncationRow::key(file));
    lease::take_over(tx, tx.now, file)
}

/// The delegations and the journal that must end before a file gets its first protection. Their holders may have
/// acknowledged changes that it would refuse.
pub fn delegations(view: &dyn View, file: InodeId) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let mut inodes = vec![file];
    for (directory, _) in links::path(view, file)?.unwrap_or_default().into_iter().rev() {
        inodes.push(directory);
        if is_pinned(view, directory)? {
            break;
        }
    }
    delegated::in_the_way(view, rows::RECLAIM_QUEUE, &Touched { inodes, ..Touched::default() })
}

/// Whether a client that has the file open could have buffered writes to it.
pub fn may_have_writers(view: &dyn View, file: InodeId) -> Result<bool, Fault> {
    Ok(of_file(view, file)?.is_none() && !is_version(view, file)?)
}

/// Updates the directories above a file that has got its first protection, or lost its last.
pub(super) fn count_above(tx: &mut Tx<'_>, file: InodeId, is_protected: bool) -> Result<(), Fault> {
    tx.has_locked_files |= is_protected;
    for (directory, _) in links::path(tx.view(), file)?.unwrap_or_default().into_iter().rev() {
        let before = tx.get(&PinnedRow::key(directory))?.map_or(0, |row| row.0);
        let after = if is_protected { before + 1 } else { before.saturating_sub(1) };
        tx.put_or_delete(PinnedRow::key(directory), (after > 0).then_some(&PinnedRow(after)))?;
        if before > 0 && after > 0 {
            break;
        }
    }
    Ok(())
}
