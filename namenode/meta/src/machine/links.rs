//! Maintains the link index, and finds paths with it. See CONSISTENCY.md, section 15.1.

use std::collections::BTreeSet;

use dfs_proto::{ErrorKind, InodeId, Name, SnapshotId, trash};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::links::{LinkIndexRow, LinkRow};
use crate::state::rows::{self, DentryRow, DirIndexRow};
use crate::state::view::{Fault, View};

/// Older names that one command indexes. All other commands wait meanwhile.
const PAGE: usize = if cfg!(test) { 3 } else { 1024 };

/// A directory and a name in it.
pub(crate) type Link = (InodeId, Name);

pub(crate) fn add(tx: &mut Tx<'_>, parent: InodeId, entry: &DentryRow) -> Result<(), Fault> {
    match tx.has_links && entry.inode.snapshot().is_none() {
        true => tx.put(LinkRow::key(entry.inode, (parent, entry.cookie)), &LinkRow),
        false => Ok(()),
    }
}

pub(crate) fn remove(tx: &mut Tx<'_>, parent: InodeId, entry: &DentryRow) -> Result<(), Fault> {
    if tx.has_domains {
        tx.pending.push(super::domain::Pending::Unnamed(entry.inode));
    }
    match tx.has_links && entry.inode.snapshot().is_none() {
        true => tx.remove(LinkRow::key(entry.inode, (parent, entry.cookie))),
        false => Ok(()),
    }
}

/// Starts the index if necessary, and adds the next page of older names.
pub(crate) fn build(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let from = match tx.get(&LinkIndexRow::key())? {
        None => (InodeId(0), 0),
        Some(LinkIndexRow::Building(from)) => from,
        Some(LinkIndexRow::Complete(_)) => return Ok(()),
    };
    let page = rows::links::entries_from(tx.view(), from, PAGE + 1)?;
    for (position, inode) in page.iter().take(PAGE).filter(|(_, inode)| inode.snapshot().is_none()) {
        tx.put_without_pre_image(LinkRow::key(*inode, *position), &LinkRow)?;
    }
    let complete = LinkIndexRow::Complete(SnapshotId(tx.snapshots.map_or(0, |row| row.last.0) + 1));
    tx.has_links = true;
    tx.put(LinkIndexRow::key(), &page.get(PAGE).map_or(complete, |(next, _)| LinkIndexRow::Building(*next)))
}

/// The first snapshot in which the index is exact. `None` until it is exact in the present tree.
pub fn complete_from(view: &dyn View) -> Result<Option<SnapshotId>, Fault> {
    Ok(match rows::get(view, &LinkIndexRow::key())? {
        Some(LinkIndexRow::Complete(first)) => Some(first),
        _ => None,
    })
}

pub(crate) fn require_complete(view: &dyn View) -> Result<(), Failure> {
    let text = "the leader is still indexing the names from before the upgrade; try again later";
    complete_from(view)?.map(drop).ok_or_else(|| refuse(ErrorKind::NotSupported, text))
}

/// At most `limit` names of an inode.
pub(crate) fn names(view: &dyn View, inode: InodeId, limit: usize) -> Result<Vec<Link>, Fault> {
    let mut found = Vec::new();
    for (parent, cookie) in rows::links::of(view, inode, limit)? {
        let entry = rows::get(view, &DirIndexRow::key(parent, cookie))?;
        found.extend(entry.filter(|entry| entry.inode == inode).map(|entry| (parent, entry.name)));
    }
    Ok(found)
}

pub(crate) fn first_name(view: &dyn View, inode: InodeId) -> Result<Option<Link>, Fault> {
    Ok(names(view, inode, 1)?.pop())
}

/// The directories in which an inode has names.
pub(crate) fn parents(view: &dyn View, inode: InodeId, limit: usize) -> Result<BTreeSet<InodeId>, Fault> {
    Ok(rows::links::of(view, inode, limit)?.into_iter().map(|(parent, _)| parent).collect())
}

/// The names that lead from the root to a directory. `None` if it is gone, in the trash or in a detached tree.
pub fn path(view: &dyn View, mut directory: InodeId) -> Result<Option<Vec<Link>>, Fault> {
    let (mut links, mut seen) = (Vec::new(), BTreeSet::new());
    while directory != InodeId::ROOT {
        if !seen.insert(directory) {
            return Err(Fault(format!("the parents of inode {directory} form a cycle")));
        }
        let Some(link) = first_name(view, directory)?.filter(|link| !is_trash(link)) else { return Ok(None) };
        directory = link.0;
        links.push(link);
    }
    links.reverse();
    Ok(Some(links))
}

pub(crate) fn is_trash((parent, name): &Link) -> bool {
    *parent == InodeId::ROOT && name.as_bytes() == trash::DIRECTORY.as_bytes()
}

/// Whether this is one user's directory in the trash.
pub(crate) fn is_bin(view: &dyn View, directory: InodeId) -> Result<bool, Fault> {
    let trash = rows::trash(view)?.and_then(|row| row.directory);
    Ok(rows::parent_of(view, directory)?.is_some_and(|parent| Some(parent) == trash))
}
