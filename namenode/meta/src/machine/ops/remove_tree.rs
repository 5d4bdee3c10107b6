//! RemoveTree, Prune: one command detaches a tree from the namespace, and bounded commands then remove its entries. See
//! CONSISTENCY.md, section 7.3.

use dfs_proto::limits::REMOVALS_MAX;
use dfs_proto::msg::gateway::Condition;
use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name, Timestamp};

use crate::machine::apply::Client;
use crate::machine::command::{Openers, Pruned};
use crate::machine::delegated::{self, Touched};
use crate::machine::history::{snapshottable, tombstones};
use crate::machine::ops::{rmdir, trash, unlink};
use crate::machine::permission::{self, EXECUTE, READ};
use crate::machine::removal::{self, STEP_MAX};
use crate::machine::scope::Guard;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{current_versions, junctions, migration, tree};
use crate::state::rows::migration::OldDirectoryRow;
use crate::state::rows::{self, Content, InodeRow, RECLAIM_QUEUE, RemovalRow, RemovalsRow};
use crate::state::view::Fault;

pub(crate) fn detach(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    (parent, name): (InodeId, &Name),
    top: InodeId,
    skip_trash: bool,
) -> Result<OpReply, Failure> {
    let directory = tree::directory(tx.view(), parent)?;
    permission::require(tx.view(), parent, &directory, client.caller, EXECUTE)?;
    let entry = tree::entry(tx.view(), parent, name)?;
    if entry.inode != top {
        return Err(refuse(ErrorKind::Exists, format!("`{name}` has been replaced")));
    }
    let row = tree::directory(tx.view(), top)?;
    permission::require_remove(tx.view(), parent, &directory, &row, client.caller)?;
    trash::require_other(tx, top)?;
    snapshottable::require_removable(tx, top, &row)?;
    if tx.has_transactions {
        // This follows the checks of permissions, so a client can rely on those before it empties the junctions.
        junctions::require_none_below(tx.view(), top, ErrorKind::CrossQuota, "each group removes only its own part")?;
    }
    tree::remove(tx, parent, name, &entry, client.now)?;
    if !rows::has_entries(tx.view(), top)? {
        dispose(tx, (parent, name), top, skip_trash, client.now)?;
        return Ok(OpReply::Done);
    }
    if tx.trash.and_then(|trash| trash.directory) == Some(parent) {
        return Err(refuse(ErrorKind::NotSupported, "entries of the trash must be removed one by one"));
    }
    let mut tops = rows::removals(tx.view())?;
    if tops.len() >= REMOVALS_MAX {
        return Err(refuse(ErrorKind::WouldBlock, format!("the leader is already removing {REMOVALS_MAX} trees")));
    }
    tops.push(top);
    tx.put(RemovalsRow::key(), &RemovalsRow(tops))?;
    let (caller, key_root) = (client.caller.clone(), Guard::root(Guard::of_session(tx, client.session)?.as_ref()));
    let removal = RemovalRow { parent, name: name.clone(), key_root, caller, skip_trash, removed: 0 };
    tx.put(RemovalRow::key(top), &removal)?;
    // The old parent may be removed first, and walks towards the root must still end.
    set_parent(tx, top, row, InodeId::ROOT)?;
    Ok(OpReply::Done)
}

pub(crate) fn prune(
    tx: &mut Tx<'_>,
    now: Timestamp,
    top: InodeId,
    entries: &[Pruned],
    last: bool,
) -> Result<(), Failure> {
    let Some(mut removal) = tx.get(&RemovalRow::key(top))? else { return Ok(()) };
    tx.uid = removal.caller.uid;
    let has_moved = rows::migration::copy_of(tx.view(), top)?.is_some();
    let mut checked = None;
    for entry in entries.iter().take(STEP_MAX) {
        if checked != Some(entry.parent) {
            // A session with a delegation may have moved the directory out of the tree since the leader listed it.
            if !removal::lies_in(tx.view(), entry.parent, &[top])? {
                continue;
            }
            if !may_list(tx, &removal, top, entry.parent)? {
                return reattach(tx, now, top, &removal);
            }
            checked = Some(entry.parent);
        }
        let is_old_directory = has_moved
            && rows::inode(tx.view(), entry.inode)?.is_some_and(|row| matches!(row.content, Content::Directory { .. }));
        match tx.attempt(|tx| remove(tx, now, &removal, entry))? {
            Ok(removed) => {
                removal.removed += u64::from(removed);
                if removed && is_old_directory {
                    tx.put(OldDirectoryRow::key(entry.inode), &OldDirectoryRow)?;
                } else if removed && entry.open {
                    migration::mark_orphan(tx, top, entry.inode)?;
                }
            }
            Err(_) => return reattach(tx, now, top, &removal),
        }
    }
    tx.put(RemovalRow::key(top), &removal)?;
    if last && !is_delegated(tx, top)? && !rows::has_entries(tx.view(), top)? {
        end(tx, top)?;
        dispose(tx, (removal.parent, &removal.name), top, removal.skip_trash, now)?;
    }
    Ok(())
}

/// Whether the caller may read and search every directory from `top` down to `directory`, which lies in `top`.
fn may_list(tx: &Tx<'_>, removal: &RemovalRow, top: InodeId, mut directory: InodeId) -> Result<bool, Fault> {
    loop {
        let row = tree::existing(tx.view(), directory)?;
        if !permission::allows(tx.view(), directory, &row, &removal.caller, READ | EXECUTE)? {
            return Ok(false);
        }
        match row.content {
            Content::Directory { parent, .. } if directory != top => directory = parent,
            _ => return Ok(true),
        }
    }
}

/// Returns whether the entry was removed. A refusal means that the caller lacks permission.
fn remove(tx: &mut Tx<'_>, now: Timestamp, removal: &RemovalRow, pruned: &Pruned) -> Result<bool, Failure> {
    let (parent, name) = (pruned.parent, &pruned.name);
    let entry = rows::dentry(tx.view(), parent, name)?;
    let Some(entry) = entry.filter(|entry| entry.inode == pruned.inode) else { return Ok(false) };
    let touched = Touched { names: vec![(parent, name)], ..Touched::default() };
    if !delegated::in_the_way(tx.view(), RECLAIM_QUEUE, &touched)?.is_empty() {
        return Ok(false);
    }
    if entry.kind != FileKind::Directory {
        current_versions::require_removable(tx.view(), RECLAIM_QUEUE, parent, name)?;
        let knowledge = pruned.open.then_some(Openers::UNDECIDED);
        let client =
            Client { session: RECLAIM_QUEUE, caller: &removal.caller, now, knowledge, chosen: None, qualifier: None };
        let keeping = keeping(removal.skip_trash);
        return unlink::remove(tx, &client, (parent, name), None, Condition::Any, keeping).map(|_| true);
    }
    if rows::has_entries(tx.view(), entry.inode)? {
        return Ok(false);
    }
    // The holder of a delegation may have moved a junction into the tree.
    junctions::require_no_stub(tx.view(), entry.inode)?;
    let (directory, row) = (tree::existing(tx.view(), parent)?, tree::existing(tx.view(), entry.inode)?);
    permission::require_remove(tx.view(), parent, &directory, &row, &removal.caller)?;
    tree::remove(tx, parent, name, &entry, now)?;
    dispose(tx, (parent, name), entry.inode, removal.skip_trash, now)?;
    Ok(true)
}

fn keeping(skip_trash: bool) -> trash::Keeping {
    if skip_trash { trash::Keeping::Never } else { trash::Keeping::AtAnyAge }
}

/// An empty directory that has lost its name goes into the trash, or is deleted.
fn dispose(
    tx: &mut Tx<'_>,
    lost: (InodeId, &Name),
    inode: InodeId,
    skip_trash: bool,
    now: Timestamp,
) -> Result<(), Fault> {
    let mut row = tree::existing(tx.view(), inode)?;
    tombstones::record(tx, lost, inode)?;
    if !trash::keep(tx, lost, inode, &mut row, keeping(skip_trash), now)? {
        rmdir::forget_directory(tx, inode, &row)?;
    }
    Ok(())
}

/// Gives the rest of the tree a name again, because it has an entry that the caller may not remove.
fn reattach(tx: &mut Tx<'_>, now: Timestamp, top: InodeId, removal: &RemovalRow) -> Result<(), Failure> {
    let mut row = tree::existing(tx.view(), top)?;
    let parent = if can_take(tx, removal.parent, top)? {
        removal.parent
    } else {
        // The directories that restricted access to the tree are gone.
        (row.uid, row.mode) = (0, 0o700);
        crate::machine::xattrs::follow_mode(tx, top, &mut row)?;
        if can_take(tx, removal.key_root, top)? { removal.key_root } else { InodeId::ROOT }
    };
    if is_delegated(tx, parent)? || is_delegated(tx, top)? {
        return Err(refuse(ErrorKind::Delegated, format!("directory {parent} or {top} is delegated")));
    }
    let original = (parent == removal.parent).then(|| removal.name.clone());
    let fallback = Name::new(format!("not-removed.{top}.{}", now.as_millis())).ok();
    for name in original.into_iter().chain(fallback) {
        if rows::dentry(tx.view(), parent, &name)?.is_none() {
            set_parent(tx, top, row, parent)?;
            tree::insert(tx, parent, &name, top, FileKind::Directory, now)?;
            return Ok(end(tx, top)?);
        }
    }
    Err(refuse(ErrorKind::Exists, format!("directory {parent} has no free name for directory {top}")))
}

/// Whether `directory` exists, and is neither in the trash nor in the tree `top`.
fn can_take(tx: &Tx<'_>, directory: InodeId, top: InodeId) -> Result<bool, Fault> {
    let Some(row) = rows::inode(tx.view(), directory)? else { return Ok(false) };
    Ok(trash::require_outside(tx, directory, &row).is_ok() && !removal::lies_in(tx.view(), directory, &[top])?)
}

fn end(tx: &mut Tx<'_>, top: InodeId) -> Result<(), Fault> {
    tx.delete(RemovalRow::key(top));
    let mut tops = rows::removals(tx.view())?;
    tops.retain(|other| *other != top);
    tx.put_or_delete(RemovalsRow::key(), (!tops.is_empty()).then_some(&RemovalsRow(tops)))
}

fn is_delegated(tx: &Tx<'_>, directory: InodeId) -> Result<bool, Fault> {
    let touched = Touched { inodes: vec![directory], ..Touched::default() };
    Ok(!delegated::in_the_way(tx.view(), RECLAIM_QUEUE, &touched)?.is_empty())
}

fn set_parent(tx: &mut Tx<'_>, directory: InodeId, mut row: InodeRow, to: InodeId) -> Result<(), Fault> {
    row.set_parent(to);
    tx.put(InodeRow::key(directory), &row)
}

#[cfg(test)]
mod tests;
