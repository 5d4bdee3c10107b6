//! Charges inodes to their users and groups, and enforces their limits. See CONSISTENCY.md, section 14.3.

use std::collections::BTreeMap;

use dfs_proto::msg::owners::{Owner, OwnerAllowance, OwnerUsage, Ownership, UNLIMITED};
use dfs_proto::msg::policy::{ALLOWANCE_BYTES_MAX, Quota, Usage};
use dfs_proto::{InodeId, WireError};

use super::{Check, limits, owner_history};
use crate::machine::tx::{Failure, Tx};
use crate::state::rows::owners::{ChargedRow, CountingRow, LimitRow, UsageRow, counts_owners};
use crate::state::rows::{self, Charge, InodeRow};
use crate::state::view::{Fault, View};

pub(crate) fn ownership(row: &InodeRow) -> Ownership {
    Ownership { uid: row.uid, gid: row.gid }
}

/// The limits that follow from an owner's own and the default.
pub(crate) fn effective(own: Quota, default: Quota) -> Quota {
    let part = |own: Option<u64>, default| own.or(default).filter(|limit| *limit != UNLIMITED);
    Quota { bytes: part(own.bytes, default.bytes), files: part(own.files, default.files) }
}

pub(super) fn quota_of(view: &dyn View, directory: InodeId, owner: Owner) -> Result<Quota, Fault> {
    let Some(row) = rows::get(view, &CountingRow::key(directory))?.filter(|_| owner.id() != 0) else {
        return Ok(Quota::default());
    };
    let LimitRow(own) = rows::get(view, &LimitRow::key(directory, owner))?.unwrap_or_default();
    Ok(effective(own, if matches!(owner, Owner::User(_)) { row.each_user } else { row.each_group }))
}

pub(crate) fn usage_of(view: &dyn View, directory: InodeId, owner: Owner) -> Result<OwnerUsage, Fault> {
    let UsageRow { bytes, files, .. } = rows::get(view, &UsageRow::key(directory, owner))?.unwrap_or_default();
    Ok(OwnerUsage { owner, bytes, files, quota: quota_of(view, directory, owner)? })
}

pub(crate) fn refusal(owner: Owner, quota: Quota, lacks_bytes: bool) -> WireError {
    let error = limits::refusal(quota, lacks_bytes, 0);
    WireError::new(error.kind, format!("{} for {owner}", error.message))
}

/// What the directories above an inode leave, and the limits of `ownership`, or else of the inode's owners.
pub(crate) fn allowance(
    view: &dyn View,
    inode: InodeId,
    ownership: Option<Ownership>,
) -> Result<OwnerAllowance, Failure> {
    let mut left = OwnerAllowance::from(super::allowance(view, inode)?);
    let Some(charged) = rows::get(view, &ChargedRow::key(inode))? else { return Ok(left) };
    left.counts_owners = counts_owners(view, charged.directory)?;
    for owner in ownership.unwrap_or(charged.ownership).owners() {
        let usage = usage_of(view, charged.directory, owner)?;
        if let Some(free) = usage.free_bytes().map(|free| free.min(ALLOWANCE_BYTES_MAX)) {
            left.bytes.push(((charged.directory, Some(owner)), free));
            let (_, least) = left.all.bytes.get_or_insert((charged.directory, free));
            *least = free.min(*least);
        }
        if let Some(free) = usage.free_files() {
            left.all.files = Some(free.min(left.all.files.unwrap_or(free)));
        }
    }
    Ok(left)
}

/// Whether an owner of `inode` exceeds its limit in `directory` by more than one session may add.
pub(super) fn is_beyond_margin(view: &dyn View, directory: InodeId, inode: InodeId) -> Result<bool, Fault> {
    for owner in rows::inode(view, inode)?.iter().flat_map(|row| ownership(row).owners()) {
        let OwnerUsage { bytes, files, quota, .. } = usage_of(view, directory, owner)?;
        if limits::is_beyond_margin(quota, Usage { bytes, files, ..Usage::default() }) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// What one operation adds to the usage of each owner. `finish` writes the sums.
#[derive(Default)]
pub(super) struct Charges(BTreeMap<(InodeId, Owner), Charge>);

impl Charges {
    /// Moves an inode's present charge to the owners in another directory, or in none. Returns whether that is a change.
    pub fn assign(
        &mut self,
        tx: &mut Tx<'_>,
        (inode, row): (InodeId, &InodeRow),
        directory: Option<InodeId>,
        charge: Charge,
    ) -> Result<bool, Fault> {
        let old = tx.get(&ChargedRow::key(inode))?;
        if old.map(|old| old.directory) == directory {
            return Ok(false);
        }
        let new = directory.map(|directory| ChargedRow { directory, ownership: ownership(row) });
        self.replace(tx, inode, (old, charge), (new, charge)).map(|()| true)
    }

    /// Follows a change of an inode's charge or owners. `row` is `None` for an inode that has been deleted.
    pub fn update(
        &mut self,
        tx: &mut Tx<'_>,
        (inode, row): (InodeId, Option<&InodeRow>),
        (before, after): (Charge, Charge),
    ) -> Result<(), Fault> {
        let Some(old) = tx.get(&ChargedRow::key(inode))? else { return Ok(()) };
        let new = row.map(|row| ChargedRow { ownership: ownership(row), ..old });
        self.replace(tx, inode, (Some(old), before), (new, after))
    }

    fn replace(
        &mut self,
        tx: &mut Tx<'_>,
        inode: InodeId,
        (old, before): (Option<ChargedRow>, Charge),
        (new, after): (Option<ChargedRow>, Charge),
    ) -> Result<(), Fault> {
        for (charged, change) in [(old, Charge::default().minus(before)), (new, after)] {
            for key in charged.into_iter().flat_map(|row| row.ownership.owners().map(|owner| (row.directory, owner))) {
                let sum = self.0.entry(key).or_default();
                *sum = sum.plus(change);
            }
        }
        if new != old {
            tx.put_or_delete(ChargedRow::key(inode), new.as_ref())?;
        }
        Ok(())
    }

    pub fn finish(self, tx: &mut Tx<'_>, check: Check, has_trashed: bool) -> Result<(), Failure> {
        for ((directory, owner), Charge { usage: change, .. }) in self.0 {
            if (change.bytes, change.files) == (0, 0) {
                continue;
            }
            let key = UsageRow::key(directory, owner);
            let mut row = tx.get(&key)?.unwrap_or_default();
            let (before, quota) = (row.usage(), quota_of(tx.view(), directory, owner)?);
            if has_trashed {
                owner_history::record_removal(tx, (directory, owner), quota, before)?;
            }
            (row.bytes, row.files) = (row.bytes.wrapping_add(change.bytes), row.files.wrapping_add(change.files));
            limits::judge(tx, check, quota, (before, row.usage()), &mut row.overdraft)
                .map_err(|excess| refusal(owner, quota, excess.lacks_bytes))?;
            tx.put_or_delete(key, (row != UsageRow::default()).then_some(&row))?;
        }
        Ok(())
    }
}
