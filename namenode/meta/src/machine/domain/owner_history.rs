//! Bounds what the trash and snapshots retain of a user or group with a limit. See CONSISTENCY.md, section 14.3.

use dfs_proto::msg::owners::Owner;
use dfs_proto::msg::policy::{Quota, Usage};
use dfs_proto::{InodeId, Timestamp};

use super::owners::quota_of;
use super::trashed;
use crate::machine::rules;
use crate::machine::tx::Tx;
use crate::state::rows;
use crate::state::rows::history::TombstoneRow;
use crate::state::rows::owners::{ChargedRow, TrashStartRow, margin_key, margins};
use crate::state::rows::retained::{self, NextTrashedRow};
use crate::state::view::{Fault, View};

/// Exempts the present entries of the trash, so that a new limit purges none of them.
pub(super) fn restart(tx: &mut Tx<'_>, directory: InodeId) -> Result<(), Fault> {
    if !rules::hold(tx.view(), 8)? {
        return Ok(());
    }
    let NextTrashedRow(next) = tx.get(&NextTrashedRow::key())?.unwrap_or_default();
    tx.put(TrashStartRow::key(directory), &TrashStartRow(next))
}

pub(super) fn remove_all(tx: &mut Tx<'_>, directory: InodeId) -> Result<(), Fault> {
    if tx.delete_if_present(TrashStartRow::key(directory))? {
        for (owner, _) in margins(tx.view(), directory)? {
            tx.delete(margin_key(directory, owner));
        }
    }
    Ok(())
}

/// The trash has got an entry of an owner who had this usage. All files of an owner who is over the limit must fit there.
pub(super) fn record_removal(
    tx: &mut Tx<'_>,
    (directory, owner): (InodeId, Owner),
    quota: Quota,
    usage: Usage,
) -> Result<(), Fault> {
    if !quota.is_set() || !rules::hold(tx.view(), 8)? {
        return Ok(());
    }
    // The limit is older than rules 8.
    if tx.get(&TrashStartRow::key(directory))?.is_none() {
        restart(tx, directory)?;
    }
    let excess = trashed::live_excess(tx.view(), quota, usage, |view, file| is_charged(view, file, directory, owner))?;
    trashed::widen_margin(tx, margin_key(directory, owner), excess)
}

/// The bytes and files by which these entries of the trash exceed what it keeps for an owner.
pub(crate) fn trash_excess(
    view: &dyn View,
    (directory, owner): (InodeId, Owner),
    (bytes, files): (u64, u64),
    now: Timestamp,
) -> Result<(u64, u64), Fault> {
    let (bytes, files) = trashed::excess(quota_of(view, directory, owner)?, bytes, files);
    let margin = trashed::margin(view, &margin_key(directory, owner), now)?;
    Ok((bytes.saturating_sub(margin.bytes), files.saturating_sub(margin.files)))
}

/// The limit of the user or the group of `root`, if the counted snapshots of that owner's directories retain more.
pub(super) fn exhausted_limit(view: &dyn View, root: InodeId) -> Result<Option<u64>, Fault> {
    let charged = if rules::hold(view, 8)? { rows::get(view, &ChargedRow::key(root))? } else { None };
    let Some(ChargedRow { directory, ownership }) = charged else { return Ok(None) };
    for owner in ownership.owners() {
        let Some(limit) = quota_of(view, directory, owner)?.bytes else { continue };
        let mut bytes = 0;
        // The limit on snapshots bounds this list.
        for (other, row) in retained::counted_roots(view, usize::MAX)? {
            if row.bytes > 0
                && (is_charged(view, other, directory, owner)?
                    || was_charged(view, (other, row.domain), directory, owner)?)
            {
                bytes += row.bytes;
            }
        }
        if bytes > limit {
            return Ok(Some(limit));
        }
    }
    Ok(None)
}

fn is_charged(view: &dyn View, inode: InodeId, directory: InodeId, owner: Owner) -> Result<bool, Fault> {
    let row = rows::get(view, &ChargedRow::key(inode))?;
    Ok(row.is_some_and(|row| row.directory == directory && row.ownership.owners().contains(&owner)))
}

/// The same for a removed directory, which `last` has with its last domain.
fn was_charged(
    view: &dyn View,
    last: (InodeId, Option<InodeId>),
    directory: InodeId,
    owner: Owner,
) -> Result<bool, Fault> {
    let Some(TombstoneRow { inode, .. }) = rows::get(view, &TombstoneRow::key(last.0))? else { return Ok(false) };
    let was_below = super::is_within(view, last.1, directory)?;
    Ok(was_below && [Owner::User(inode.uid), Owner::Group(inode.gid)].contains(&owner))
}
