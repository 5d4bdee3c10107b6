//! Keeps the last place and permissions of a removed directory for as long as its snapshots need them, so that a removal
//! never widens access. See CONSISTENCY.md, section 15.2.

use std::collections::BTreeSet;

use dfs_proto::{InodeId, Name, SnapshotId};

use crate::machine::tx::Tx;
use crate::machine::{links, tree};
use crate::state::acl::Which;
use crate::state::rows::history::{TombstoneChildRow, TombstoneRow};
use crate::state::rows::{self, InodeRow, RemovalRow, XattrRow};
use crate::state::view::{Fault, Overlay, Table, View};

/// The way from a directory up to the present tree.
pub struct Ancestry<'v> {
    /// The directory itself if it is in the tree, and otherwise the nearest one above it that is.
    pub anchor: InodeId,
    /// The removed directories with their names, from the bottom up.
    pub removed: Vec<(InodeId, Name)>,
    /// The state in which those have their last permissions.
    pub view: Overlay<'v>,
}

/// `None` if a directory on the way has left no tombstone.
pub fn ancestry(view: &dyn View, directory: InodeId) -> Result<Option<Ancestry<'_>>, Fault> {
    let mut found = Ancestry { anchor: directory, removed: Vec::new(), view: Overlay::new(view) };
    let (mut seen, mut has_moved) = (BTreeSet::new(), false);
    while links::path(view, found.anchor)?.is_none() {
        let at = found.anchor;
        let Some(last) = last_state(view, at)?.filter(|_| seen.insert(at)) else { return Ok(None) };
        found.view.put(Table::Inodes, InodeRow::key(at).into_bytes(), rows::encode(&last.inode)?);
        if let Some(acl) = &last.acl {
            found.view.put(Table::Xattrs, XattrRow::key(at, &Which::Access.name()?).into_bytes(), rows::encode(acl)?);
        }
        found.removed.push((at, last.name));
        found.anchor = last.parent;
        has_moved |= rows::migration::copy_of(view, at)?.is_some();
    }
    // Another group has the present permissions of a moved directory, so only root counts as its owner.
    if has_moved {
        let row = InodeRow { uid: 0, ..tree::existing(&found.view, directory)? };
        found.view.put(Table::Inodes, InodeRow::key(directory).into_bytes(), rows::encode(&row)?);
    }
    Ok(Some(found))
}

/// A directory in a detached tree has no tombstone yet, or an outdated one.
fn last_state(view: &dyn View, directory: InodeId) -> Result<Option<TombstoneRow>, Fault> {
    let detached = rows::get(view, &RemovalRow::key(directory))?.map(|row| (row.parent, row.name));
    match detached.or(links::first_name(view, directory)?) {
        Some((parent, name)) if !links::is_bin(view, parent)? => describe(view, (parent, &name), directory).map(Some),
        _ => rows::get(view, &TombstoneRow::key(directory)),
    }
}

fn describe(view: &dyn View, (parent, name): (InodeId, &Name), directory: InodeId) -> Result<TombstoneRow, Fault> {
    let (inode, acl) = (tree::existing(view, directory)?, rows::xattr(view, directory, &Which::Access.name()?)?);
    Ok(TombstoneRow { parent, name: name.clone(), inode, acl })
}

/// An empty directory is about to be deleted, or to go into the trash.
pub(crate) fn record(tx: &mut Tx<'_>, (parent, name): (InodeId, &Name), directory: InodeId) -> Result<(), Fault> {
    if !tx.has_links || tx.snapshots.is_none() || !is_needed(tx.view(), directory)? || links::is_bin(tx.view(), parent)?
    {
        return Ok(());
    }
    let (old, new) = (tx.get(&TombstoneRow::key(directory))?, describe(tx.view(), (parent, name), directory)?);
    tx.put(TombstoneRow::key(directory), &new)?;
    tx.put(TombstoneChildRow::key(parent, directory), &TombstoneChildRow)?;
    if let Some(old) = old.filter(|old| old.parent != parent) {
        tx.delete(TombstoneChildRow::key(old.parent, directory));
        release(tx, old.parent)?;
    }
    Ok(())
}

/// Deletes the tombstones from this directory upwards that no snapshot needs.
pub(super) fn release(tx: &mut Tx<'_>, mut directory: InodeId) -> Result<(), Fault> {
    while let Some(row) = tx.get(&TombstoneRow::key(directory))?
        && !is_needed(tx.view(), directory)?
    {
        tx.delete(TombstoneRow::key(directory));
        tx.delete(TombstoneChildRow::key(row.parent, directory));
        directory = row.parent;
    }
    Ok(())
}

pub(crate) fn is_needed(view: &dyn View, directory: InodeId) -> Result<bool, Fault> {
    let has_snapshots = !rows::history::roots(view, (directory, SnapshotId(0)), directory, 1)?.is_empty();
    Ok(has_snapshots || rows::history::has_tombstones_in(view, directory)?)
}
