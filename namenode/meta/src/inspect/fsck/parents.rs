//! The parent index agrees with the directories. A surplus row would give a key access to a file outside its scope.

use dfs_proto::{FileKind, InodeId, Name};

use super::{Findings, each_inode};
use crate::state::rows::{self, IndexedRow, ParentIndexEntry, ParentRow};
use crate::state::view::{Fault, View};

/// Entries of a directory that are held at a time.
const PAGE: usize = 1024;

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    if found.is_partial() {
        return each_inode(view, &mut |inode, row| {
            let indexed = if row.is_directory() { rows::get(view, &IndexedRow::key(inode))? } else { None };
            indexed.map_or(Ok(()), |indexed| check_directory(view, inode, indexed, found))
        });
    }
    rows::scan_parent_index(view, &mut |entry| {
        match entry {
            ParentIndexEntry::Name { inode, parent, name } => {
                let entry = match Name::new(name) {
                    Ok(name) => rows::dentry(view, parent, &name)?,
                    Err(_) => None,
                };
                if entry.is_none_or(|entry| entry.inode != inode) {
                    let text = format!("the parent index has a name that inode {inode} lacks in {parent}");
                    found.broken_inode(inode, text);
                }
            }
            ParentIndexEntry::LastPlace(inode) => {
                if rows::inode(view, inode)?.is_none() {
                    found.broken(format!("the parent index has a last place for inode {inode}, which does not exist"));
                }
            }
            ParentIndexEntry::Directory(directory, indexed) => check_directory(view, directory, indexed, found)?,
        }
        Ok(())
    })
}

fn check_directory(
    view: &dyn View,
    directory: InodeId,
    indexed: IndexedRow,
    found: &mut Findings,
) -> Result<(), Fault> {
    if !rows::inode(view, directory)?.is_some_and(|row| row.is_directory()) {
        found.broken(format!("the parent index covers inode {directory}, which is not an existing directory"));
    }
    let mut after = 0;
    while after < indexed.through {
        let page = rows::list_dir(view, directory, after, PAGE)?;
        after = page.last().map_or(u64::MAX, |(cookie, _)| *cookie);
        for (cookie, entry) in page {
            let is_covered = cookie <= indexed.through && entry.kind != FileKind::Directory;
            if is_covered && rows::get(view, &ParentRow::key(entry.inode, directory, &entry.name))?.is_none() {
                let text = format!("the parent index lacks a name of inode {} in {directory}", entry.inode);
                found.broken_inode(entry.inode, text);
            }
        }
    }
    Ok(())
}
