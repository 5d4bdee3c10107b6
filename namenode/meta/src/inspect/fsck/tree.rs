//! Inodes and names.

use std::collections::BTreeMap;

use dfs_proto::{FileKind, InodeId, Name};

use super::tally::{self, Mismatch, Tally};
use super::{Findings, each_inode, subtree};
use crate::machine::ops::snapshot::of_whole_tree;
use crate::machine::pre_images;
use crate::state::rows::{self, Content, DentryRow, DirIndexRow, InodeRow, RemovalRow, SnapshotsRow};
use crate::state::view::{Fault, Table, View};

/// What is compared. File kinds are numbers here, because keys need an order.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Sum {
    /// A name in `DirIndex` (stored) and in `Dentries` (counted).
    Listed { parent: InodeId, cookie: u64, name: Name, inode: InodeId, kind: u8 },
    /// The names that refer to an inode as one of this kind.
    Names(InodeId, u8),
    /// The link count of a directory.
    Links(InodeId),
    /// A directory exists (stored), and a walk reaches it (counted).
    Reached(InodeId),
}

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let wrong = match found.is_partial() {
        true => tally::compare::<Sum>(found, &mut |tally, found| {
            count_inodes(view, &[], tally, found)?;
            count_entries(view, tally, found)
        })?,
        false => compare_all(view, found)?,
    };
    wrong.into_iter().try_for_each(|mismatch| report(view, mismatch, found))
}

fn compare_all(view: &dyn View, found: &mut Findings) -> Result<Vec<Mismatch<Sum>>, Fault> {
    let (snapshots, detached) = (rows::snapshots_row(view)?, rows::removals(view)?);
    for top in &detached {
        let is_directory = rows::inode(view, *top)?.is_some_and(|row| row.is_directory());
        if !is_directory || rows::get(view, &RemovalRow::key(*top))?.is_none() {
            found.broken_inode(*top, format!("detached tree {top} lacks its directory or its record"));
        }
    }
    if let Some(snapshots) = &snapshots {
        check_snapshots(view, snapshots, found)?;
    }
    tally::compare::<Sum>(found, &mut |tally, found| {
        count_inodes(view, &detached, tally, found)?;
        count_entries(view, tally, found)?;
        if let Some(snapshots) = &snapshots {
            // Its name is not stored.
            let name = pre_images::directory_name()?;
            count_name(view, (InodeId::ROOT, &name), snapshots.directory, FileKind::Directory, tally, found)?;
        }
        let tops = [InodeId::ROOT].into_iter().chain(snapshots.map(|row| row.directory));
        for top in tops.chain(detached.iter().copied()) {
            if rows::inode(view, top)?.is_some_and(|row| row.is_directory()) {
                tally.counted(Sum::Reached(top), 1);
            }
            subtree::walk(view, top, &mut |_, inode, is_entered| {
                if is_entered {
                    tally.counted(Sum::Reached(inode), 1);
                }
                Ok(())
            })?;
        }
        Ok(())
    })
}

fn count_inodes(
    view: &dyn View,
    detached: &[InodeId],
    tally: &mut Tally<Sum>,
    found: &mut Findings,
) -> Result<(), Fault> {
    each_inode(view, &mut |inode, row| {
        let mut names = u64::from(row.nlink);
        if row.is_directory() {
            names = u64::from(inode != InodeId::ROOT && !detached.contains(&inode));
            tally.stored(Sum::Links(inode), row.nlink.into());
            tally.counted(Sum::Links(inode), 2);
        }
        // An inode of one directory tree can have names outside it.
        if !found.is_partial() {
            if row.is_directory() {
                tally.stored(Sum::Reached(inode), 1);
            }
            tally.stored(Sum::Names(inode, row.kind() as u8), names);
        }
        if row.orphan.is_some() != (row.nlink == 0) {
            found.broken_inode(
                inode,
                format!("inode {inode} has {} links but orphan state {:?}", row.nlink, row.orphan),
            );
        }
        Ok(())
    })
}

fn count_entries(view: &dyn View, tally: &mut Tally<Sum>, found: &mut Findings) -> Result<(), Fault> {
    rows::try_scan_all::<DirIndexRow>(view, &mut |key, DirIndexRow { name, inode, kind }| {
        let (parent, cookie) = (rows::key_number::<DirIndexRow>(key, 0)?, rows::key_number::<DirIndexRow>(key, 8)?);
        tally.stored(Sum::Listed { parent: InodeId(parent), cookie, name, inode, kind: kind as u8 }, 1);
        Ok(())
    })?;
    let mut directory: Option<(InodeId, Option<InodeRow>)> = None;
    rows::try_scan_all::<DentryRow>(view, &mut |key, DentryRow { inode, kind, cookie }| {
        let Some((parent, name)) = entry_key(key) else {
            found.broken(format!("{} key {key:02x?} is malformed", Table::Dentries.name()));
            return Ok(());
        };
        if directory.as_ref().is_none_or(|(known, _)| *known != parent) {
            directory = Some((parent, rows::inode(view, parent)?));
        }
        match directory.as_ref().and_then(|(_, row)| row.as_ref()).map(|row| &row.content) {
            Some(Content::Directory { next_cookie, .. }) if cookie < *next_cookie => {}
            Some(Content::Directory { .. }) => {
                found.broken_inode(parent, format!("`{name}` has a listing position that was never allocated"));
            }
            _ => found.broken_inode(parent, format!("the parent of `{name}` is not a directory")),
        }
        count_name(view, (parent, &name), inode, kind, tally, found)?;
        tally.counted(Sum::Listed { parent, cookie, name, inode, kind: kind as u8 }, 1);
        Ok(())
    })
}

fn count_name(
    view: &dyn View,
    (parent, name): (InodeId, &Name),
    inode: InodeId,
    kind: FileKind,
    tally: &mut Tally<Sum>,
    found: &mut Findings,
) -> Result<(), Fault> {
    if inode.snapshot().is_some() {
        tally.counted(Sum::Links(parent), 1);
        return Ok(());
    }
    // A partial check counts only the names that no link count accounts for.
    if !found.is_partial() || rows::inode(view, inode)?.is_none_or(|row| row.kind() != kind || row.nlink == 0) {
        tally.counted(Sum::Names(inode, kind as u8), 1);
    }
    if kind == FileKind::Directory
        && let Some(recorded) = rows::parent_of(view, inode)?
    {
        tally.counted(Sum::Links(parent), 1);
        if recorded != parent {
            found.broken_inode(inode, format!("directory `{name}` is in {parent} but records parent {recorded}"));
        }
    }
    Ok(())
}

fn report(view: &dyn View, mismatch: Mismatch<Sum>, found: &mut Findings) -> Result<(), Fault> {
    let Mismatch { key, stored, counted } = mismatch;
    let links = |inode| format!("inode {inode} records {stored} links but has {counted}");
    let (inode, text) = match key {
        Sum::Listed { parent, name, .. } if stored > counted => {
            (parent, format!("`{name}` is in the directory listing but cannot be looked up"))
        }
        Sum::Listed { parent, name, .. } => {
            (parent, format!("the entry `{name}` does not match the directory listing"))
        }
        Sum::Names(inode, kind) => match rows::inode(view, inode)? {
            None => (inode, format!("a name refers to inode {inode}, which does not exist")),
            Some(row) if row.kind() as u8 != kind => {
                (inode, format!("inode {inode} has type {:?}, but one of its names records another", row.kind()))
            }
            Some(row) if row.is_directory() => (inode, format!("directory {inode} has {counted} names")),
            Some(_) => (inode, links(inode)),
        },
        Sum::Links(inode) => (inode, links(inode)),
        Sum::Reached(inode) if counted == 0 => (inode, format!("directory {inode} cannot be reached from the root")),
        Sum::Reached(inode) => (inode, format!("directory {inode} can be reached by {counted} paths")),
    };
    found.broken_inode(inode, text);
    Ok(())
}

/// The names of snapshots match their records.
fn check_snapshots(view: &dyn View, row: &SnapshotsRow, found: &mut Findings) -> Result<(), Fault> {
    let (there, records) = (of_whole_tree(view)?, rows::snapshots(view)?.len());
    let entries = rows::list_valid_names(view, row.directory, &[], there.len() + 1)?;
    let named: BTreeMap<_, _> = entries.iter().map(|(name, entry)| (entry.inode.snapshot(), name)).collect();
    let known = there.iter().map(|(snapshot, row)| (InodeId::ROOT.in_snapshot(*snapshot).snapshot(), &row.name));
    if named != known.collect() || records != row.count as usize {
        found.broken(format!(
            "the snapshot count is {}, but there are {} snapshot records and {} names",
            row.count,
            records,
            named.len()
        ));
    }
    Ok(())
}

fn entry_key(key: &[u8]) -> Option<(InodeId, Name)> {
    let parent = number_at(key, 0)?;
    Some((InodeId(parent), Name::new(&key[8..]).ok()?))
}

/// The number at byte `at` of a key, if it is long enough.
pub(super) fn number_at(key: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(at..at + 8)?.try_into().ok()?))
}
