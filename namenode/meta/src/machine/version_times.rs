//! The time of a current S3 version. See CONSISTENCY.md, section 15.11.
//!
//! That time is the file's change time, which every write and rename sets and no program can choose. The leader saves it in
//! a stamp before any other operation moves it, so uploads and writes cost nothing.

use std::collections::BTreeMap;

use dfs_proto::msg::meta::Op;
use dfs_proto::msg::protection::VersionStamp;
use dfs_proto::{ErrorKind, FileKind, InodeId, Timestamp, XattrKinds};

use crate::machine::apply::Client;
use crate::machine::reserved::{S3_TIME, S3_VERSION, S3_VERSIONING, attribute, record};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{links, rules};
use crate::state::rows::{self, Content, InodeRow, RemovalRow};
use crate::state::view::{Fault, View};

/// A key of 1,024 bytes has no more components.
pub(super) const DEPTH_MAX: usize = 512;
/// The names of one file that the leader follows.
const LINKS_MAX: usize = 8;

/// A client's copy of its delegated directories has no link index, and leaves the stamps to the leader.
fn is_on(tx: &Tx<'_>) -> Result<bool, Fault> {
    Ok(tx.has_links && rules::hold(tx.view(), 8)?)
}

fn stored(view: &dyn View, inode: InodeId) -> Result<Option<VersionStamp>, Fault> {
    Ok(attribute(view, inode, S3_TIME)?.as_ref().and_then(VersionStamp::decode))
}

/// The last move of a directory from this one up to its versioned bucket, or 0. `None` outside such a bucket.
pub(super) fn moved_s(view: &dyn View, mut directory: InodeId) -> Result<Option<i64>, Fault> {
    let (mut latest_s, mut found) = (0, None);
    for _ in 0..DEPTH_MAX {
        let Some(row) = rows::inode(view, directory)? else { break };
        if row.xattrs.contains(XattrKinds::OTHER) {
            // The outermost bucket counts, because a user can move one bucket into another.
            if attribute(view, directory, S3_VERSIONING)?.is_some() {
                found = Some(latest_s);
            }
            latest_s = latest_s.max(stored(view, directory)?.map_or(0, |stamp| stamp.time_s));
        }
        match row.content {
            Content::Directory { parent, .. } if parent != InodeId::ROOT => directory = parent,
            // A tree that the leader is removing has left its parent.
            _ => match rows::get(view, &RemovalRow::key(directory))? {
                Some(removal) if removal.parent != InodeId::ROOT => directory = removal.parent,
                _ => break,
            },
        }
    }
    Ok(found)
}

/// Precedes every operation.
pub(crate) fn before(tx: &mut Tx<'_>, op: &Op, now: Timestamp) -> Result<(), Fault> {
    if let Op::SetAttr { inode, .. }
    | Op::SetXattr { inode, .. }
    | Op::RemoveXattr { inode, .. }
    | Op::Fallocate { inode, .. } = *op
        && tx.has_links
        && let Some(mut row) = rows::inode(tx.view(), inode)?
        && keep(tx, inode, &mut row, now)?
    {
        tx.put(InodeRow::key(inode), &row)?;
    }
    Ok(())
}

/// Saves the time of a file whose change time is about to become `now`. Returns whether the caller must write the row.
pub(crate) fn keep(tx: &mut Tx<'_>, inode: InodeId, row: &mut InodeRow, now: Timestamp) -> Result<bool, Fault> {
    // S3 shows whole seconds. This also spares the files that a program has just created.
    if row.kind() != FileKind::File || row.nlink == 0 || row.ctime.secs == now.secs || !is_on(tx)? {
        return Ok(false);
    }
    for parent in links::parents(tx.view(), inode, LINKS_MAX)? {
        if moved_s(tx.view(), parent)?.is_some() {
            return stamp_file(tx, inode, row);
        }
    }
    Ok(false)
}

/// Saves the time of a file whose name in `parent` goes to the trash, so that a restore can return it.
pub(crate) fn trashed(tx: &mut Tx<'_>, inode: InodeId, row: &mut InodeRow, parent: InodeId) -> Result<(), Fault> {
    if row.kind() == FileKind::File
        && is_on(tx)?
        && moved_s(tx.view(), parent)?.is_some()
        && stamp_file(tx, inode, row)?
    {
        tx.put(InodeRow::key(inode), &*row)?;
    }
    Ok(())
}

fn stamp_file(tx: &mut Tx<'_>, inode: InodeId, row: &mut InodeRow) -> Result<bool, Fault> {
    let stamp = VersionStamp::of_file(&row.attr(inode), stored(tx.view(), inode)?);
    // An old version has its time in its entry.
    Ok(attribute(tx.view(), inode, S3_VERSION)?.is_none() && record(tx, (inode, row), S3_TIME, Some(stamp.encode()))?)
}

/// A rename or a link gives the inode a name in `parent`. The caller then sets the change time and writes the row.
pub(crate) fn named(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    (inode, row): (InodeId, &mut InodeRow),
    parent: InodeId,
) -> Result<(), Failure> {
    if !(row.is_directory() || row.nlink > 1 || row.xattrs.contains(XattrKinds::OTHER)) || !is_on(tx)? {
        return Ok(());
    }
    let is_versioned = moved_s(tx.view(), parent)?.is_some();
    if !is_versioned && !row.is_directory() && row.nlink > 1 {
        keep(tx, inode, row, client.now)?;
        return Ok(());
    }
    // A gateway makes an old version current again, and has stamped it.
    if client.caller.uid == 0 && attribute(tx.view(), inode, S3_VERSION)?.is_some() {
        return Ok(());
    }
    let stamp =
        (is_versioned && row.is_directory()).then(|| VersionStamp::new(&row.attr(inode), client.now.secs).encode());
    match record(tx, (inode, row), S3_TIME, stamp)? {
        true => Ok(()),
        false => {
            Err(refuse(ErrorKind::NoSpace, "the directory has too many extended attributes for a versioned bucket"))
        }
    }
}

/// `ProtectionRequest::VersionTimes`.
pub(crate) fn of_inodes(view: &dyn View, inodes: &[InodeId]) -> Result<Vec<(Option<VersionStamp>, i64)>, Fault> {
    let (mut all, mut known) = (Vec::new(), BTreeMap::new());
    for inode in inodes {
        let mut latest_s = 0;
        for parent in links::parents(view, *inode, LINKS_MAX)? {
            let moved = known.get(&parent).copied().map_or_else(|| moved_s(view, parent), Ok)?;
            known.insert(parent, moved);
            latest_s = latest_s.max(moved.unwrap_or(0));
        }
        all.push((stored(view, *inode)?, latest_s));
    }
    Ok(all)
}
