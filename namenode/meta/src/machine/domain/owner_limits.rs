//! Sets the limits of users and groups, and starts and stops the counting by owner.

use dfs_proto::msg::owners::{Owner, OwnerChange, Subject};
use dfs_proto::msg::policy::Quota;
use dfs_proto::{ErrorKind, InodeId};

use super::owner_history;
use crate::machine::removal;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::owners::{self, CountingRow, LimitRow};
use crate::state::view::{Fault, View};

/// The owners with limits of their own in one directory. One command saves or deletes them all.
const LIMITS_MAX: u32 = if cfg!(test) { 4 } else { 10_000 };

/// The directories that count by owner. A new one is compared with each.
const DIRECTORIES_MAX: usize = 1024;

pub(crate) fn apply(tx: &mut Tx<'_>, directory: InodeId, change: OwnerChange) -> Result<(), Failure> {
    super::require_can_be_domain(tx.view(), directory)?;
    if !owners::counts_owners(tx.view(), directory)? {
        if matches!(change, OwnerChange::Clear(_) | OwnerChange::StopCounting) {
            return Ok(());
        }
        require_countable(tx.view(), directory)?;
    }
    super::reconfigure(tx, directory, |tx, _| match change {
        OwnerChange::Count => edit(tx, directory, Subject::EachUser, |old| old),
        OwnerChange::Set(subject, new) => {
            edit(tx, directory, subject, |old| Quota { bytes: new.bytes.or(old.bytes), files: new.files.or(old.files) })
        }
        OwnerChange::Clear(subject) => edit(tx, directory, subject, |_| Quota::default()),
        OwnerChange::StopCounting => Ok(remove_all(tx, directory)?),
    })
}

/// Another directory above or below this one that counts by owner.
pub fn overlapping(view: &dyn View, directory: InodeId) -> Result<Option<InodeId>, Fault> {
    if owners::counts_owners(view, directory)? {
        return Ok(None);
    }
    for (other, _) in owners::counting_directories(view)? {
        if [directory, other].contains(&InodeId::ROOT)
            || removal::lies_in(view, directory, &[other])?
            || removal::lies_in(view, other, &[directory])?
        {
            return Ok(Some(other));
        }
    }
    Ok(None)
}

/// An inode counts in only one directory, so an inner one would exempt its tree from the outer limits.
pub(super) fn require_countable(view: &dyn View, directory: InodeId) -> Result<(), Failure> {
    if owners::counting_directories(view)?.len() >= DIRECTORIES_MAX {
        return Err(refuse(ErrorKind::TooBig, format!("at most {DIRECTORIES_MAX} directories can count by owner")));
    }
    match overlapping(view, directory)? {
        Some(other) => Err(refuse(ErrorKind::InvalidArgument, format!("inode {other} already counts by owner"))),
        None => Ok(()),
    }
}

pub(super) fn edit(
    tx: &mut Tx<'_>,
    directory: InodeId,
    subject: Subject,
    change: impl FnOnce(Quota) -> Quota,
) -> Result<(), Failure> {
    let mut row = tx.get(&CountingRow::key(directory))?.unwrap_or_default();
    let mut has_changed = false;
    let change = |old: Quota| {
        let new = change(old);
        has_changed = new != old;
        new
    };
    match subject {
        Subject::EachUser => row.each_user = change(row.each_user),
        Subject::EachGroup => row.each_group = change(row.each_group),
        Subject::One(owner) if owner.id() == 0 => {
            return Err(refuse(ErrorKind::InvalidArgument, format!("{owner} (root) cannot have a limit")));
        }
        Subject::One(owner) => {
            let key = LimitRow::key(directory, owner);
            let LimitRow(old) = tx.get(&key)?.unwrap_or_default();
            let new = change(old);
            row.limits = row.limits.saturating_sub(old.is_set().into()) + u32::from(new.is_set());
            tx.put_or_delete(key, new.is_set().then_some(&LimitRow(new)))?;
        }
    }
    if row.limits > LIMITS_MAX {
        let message = format!("at most {LIMITS_MAX} users and groups can have limits of their own in one directory");
        return Err(refuse(ErrorKind::TooBig, message));
    }
    if has_changed {
        owner_history::restart(tx, directory)?;
    }
    Ok(tx.put(CountingRow::key(directory), &row)?)
}

/// The usage rows go as the inodes leave.
pub(super) fn remove_all(tx: &mut Tx<'_>, directory: InodeId) -> Result<(), Fault> {
    if owners::counts_owners(tx.view(), directory)? {
        for (owner, _) in owners::limits(tx.view(), (directory, Owner::FIRST), usize::MAX)? {
            tx.delete(LimitRow::key(directory, owner));
        }
        tx.delete(CountingRow::key(directory));
        owner_history::remove_all(tx, directory)?;
    }
    Ok(())
}
