//! The parent index, which records the directories in which a file has names. Unlike the link index, it exists under
//! all rules. `crate::machine::scope` needs it to decide about a request that names a file by its number.
//!
//! Only directories that a confined key has used are indexed, so other work pays nothing for it. A missing row can only
//! cause a refusal. See CONSISTENCY.md, "Restricted keys".

use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::{FileKind, InodeId, Name};

use crate::machine::ops::trash;
use crate::machine::tx::{Failure, Tx};
use crate::state::rows::{
    self, Content, DentryRow, FIRST_COOKIE, IndexedRow, InodeRow, LastPlaceRow, ParentRow, RemovalRow,
};
use crate::state::view::{Fault, View};

/// Bounds a walk to the root. A path of `PATH_MAX` bytes has half as many directories.
pub(crate) const DEPTH_MAX: usize = 4096;

/// The most entries that one command indexes besides those that it names.
const PAGE: usize = if cfg!(test) { 2 } else { 256 };

/// `name` now leads to the entry's inode.
pub(crate) fn linked(tx: &mut Tx<'_>, parent: InodeId, name: &Name, entry: &DentryRow) -> Result<(), Fault> {
    if !tx.scoped {
        return Ok(());
    }
    let (inode, is_indexed) = (entry.inode, tx.get(&IndexedRow::key(parent))?.is_some());
    if entry.kind == FileKind::Directory {
        let is_new = |content| matches!(content, Content::Directory { next_cookie: FIRST_COOKIE, .. });
        if is_indexed && rows::inode(tx.view(), inode)?.is_some_and(|row| is_new(row.content)) {
            tx.put(IndexedRow::key(inode), &IndexedRow::COMPLETE)?;
        }
        return Ok(());
    }
    // A file that is being renamed stays indexed wherever it goes, because a client may have it open.
    let mut is_followed = false;
    if let Some(last) = tx.get(&LastPlaceRow::key(inode))? {
        is_followed = !trash::is_any_bin(tx, parent)?;
        match is_followed {
            true => tx.delete(LastPlaceRow::key(inode)),
            false => tx.put(LastPlaceRow::key(inode), &LastPlaceRow { in_trash: true, ..last })?,
        }
    }
    if is_indexed || is_followed {
        tx.put(ParentRow::key(inode, parent, name), &ParentRow)?;
    }
    Ok(())
}

/// `name` no longer leads to the entry's inode.
pub(crate) fn unlinked(tx: &mut Tx<'_>, parent: InodeId, name: &Name, entry: &DentryRow) -> Result<(), Fault> {
    if !tx.scoped || entry.kind == FileKind::Directory {
        return Ok(());
    }
    let (inode, key) = (entry.inode, ParentRow::key(entry.inode, parent, name));
    if tx.delete_if_present(key)? {
        // A rename deletes the file that it replaces before it redirects the name.
        return if rows::inode(tx.view(), inode)?.is_some() { placed_last(tx, inode, parent) } else { Ok(()) };
    }
    match tx.get(&LastPlaceRow::key(inode))? {
        Some(last) if last.in_trash => tx.put(LastPlaceRow::key(inode), &LastPlaceRow { in_trash: false, ..last })?,
        // The file had another name, outside the index, and that was its last place.
        Some(_) => tx.delete(LastPlaceRow::key(inode)),
        None => {}
    }
    Ok(())
}

/// A file has been created without a name. It belongs to this directory.
pub(crate) fn created_nameless(tx: &mut Tx<'_>, inode: InodeId, directory: InodeId) -> Result<(), Fault> {
    match tx.scoped && tx.get(&IndexedRow::key(directory))?.is_some() {
        true => placed_last(tx, inode, directory),
        false => Ok(()),
    }
}

fn placed_last(tx: &mut Tx<'_>, inode: InodeId, directory: InodeId) -> Result<(), Fault> {
    let directories = ancestry(tx.view(), directory)?;
    tx.put(LastPlaceRow::key(inode), &LastPlaceRow { directories, in_trash: false })
}

/// The inode's row is deleted.
pub(crate) fn forget(tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
    if tx.scoped {
        tx.delete_if_present(IndexedRow::key(inode))?;
        tx.delete_if_present(LastPlaceRow::key(inode))?;
    }
    Ok(())
}

/// Indexes this name if it exists, and every name that the directory gets from now on.
pub(crate) fn index_name(tx: &mut Tx<'_>, directory: InodeId, name: &Name) -> Result<(), Fault> {
    if begin(tx, directory)?.is_none_or(|row| row == IndexedRow::COMPLETE) {
        return Ok(());
    }
    match rows::dentry(tx.view(), directory, name)?.filter(|entry| entry.kind != FileKind::Directory) {
        Some(entry) => tx.put(ParentRow::key(entry.inode, directory, name), &ParentRow),
        None => Ok(()),
    }
}

/// `Command::IndexDirectory`.
pub(crate) fn index_directory(tx: &mut Tx<'_>, directory: InodeId, names: &[Name]) -> Result<(), Failure> {
    let Some(IndexedRow { through }) = begin(tx, directory)? else { return Ok(()) };
    for name in names.iter().take(READDIR_PAGE_MAX as usize) {
        index_name(tx, directory, name)?;
    }
    let page = rows::list_dir(tx.view(), directory, through, PAGE)?;
    for (_, entry) in page.iter().filter(|(_, entry)| entry.kind != FileKind::Directory) {
        tx.put(ParentRow::key(entry.inode, directory, &entry.name), &ParentRow)?;
    }
    let row = page.get(PAGE - 1).map_or(IndexedRow::COMPLETE, |(cookie, _)| IndexedRow { through: *cookie });
    Ok(tx.put(IndexedRow::key(directory), &row)?)
}

/// Makes a directory an indexed one. `None` if there is no such directory.
pub(crate) fn begin(tx: &mut Tx<'_>, directory: InodeId) -> Result<Option<IndexedRow>, Fault> {
    if let Some(row) = tx.get(&IndexedRow::key(directory))? {
        return Ok(Some(row));
    }
    if !tx.scoped || !rows::inode(tx.view(), directory)?.is_some_and(|row| row.is_directory()) {
        return Ok(None);
    }
    let row = IndexedRow { through: 0 };
    tx.put(IndexedRow::key(directory), &row)?;
    Ok(Some(row))
}

/// A directory and its ancestors, up to the root.
fn ancestry(view: &dyn View, mut directory: InodeId) -> Result<Vec<InodeId>, Fault> {
    let mut found = vec![directory];
    while directory != InodeId::ROOT && found.len() < DEPTH_MAX {
        let Some(parent) = above(view, directory, rows::inode(view, directory)?)? else { break };
        found.push(parent);
        directory = parent;
    }
    Ok(found)
}

/// The parent of a directory. A tree that is being removed counts as lying where it was.
pub(crate) fn above(view: &dyn View, directory: InodeId, row: Option<InodeRow>) -> Result<Option<InodeId>, Fault> {
    Ok(match row.map(|row| row.content) {
        Some(Content::Directory { parent: InodeId::ROOT, .. }) => {
            Some(rows::get(view, &RemovalRow::key(directory))?.map_or(InodeId::ROOT, |removal| removal.parent))
        }
        Some(Content::Directory { parent, .. }) => Some(parent),
        _ => None,
    })
}
