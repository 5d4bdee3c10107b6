//! Takes and removes snapshots. A snapshot is only a number and a name; `Tx::record_pre_image` saves the pre-images of rows
//! when they change.

use std::collections::BTreeSet;

use dfs_proto::limits::{PRE_IMAGES_FORGOTTEN_MAX, SNAPSHOTS_MAX};
use dfs_proto::msg::meta::Op;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name, SnapshotId, Timestamp};

use crate::machine::delegated::{self, Touched};
use crate::machine::history::protection;
use crate::machine::junctions::spans;
use crate::machine::ops::set_attr;
use crate::machine::pre_images::coverage;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::Usage;
use crate::machine::{feed, pre_images, rules, tree};
use crate::state::rows::{self, ExtentRow, InodeRow, PreImageRow, SnapshotRow, SnapshotsRow};
use crate::state::view::{Fault, Table, View};

/// Refused as `Delegated` while a file has a journal, unless `anyway` is set, because the synced writes of such a file
/// are not in its rows yet.
pub(crate) fn take(tx: &mut Tx<'_>, wanted: &SnapshotRow, anyway: bool) -> Result<(), Failure> {
    tx.config()?;
    let SnapshotRow { name, taken, mark, .. } = wanted;
    let before = summary(tx)?;
    if rows::dentry(tx.view(), before.directory, name)?.is_some() {
        return match rows::snapshot_of(tx.view(), name, *mark)? {
            Some(_) => Ok(()),
            None => Err(refuse(ErrorKind::Exists, format!("snapshot `{name}` already exists"))),
        };
    }
    let count = before.count.saturating_sub(rows::history::partials(tx.view())?.len() as u32);
    if count >= SNAPSHOTS_MAX || (before.last == SnapshotId::LAST && !rules::hold(tx.view(), 6)?) {
        return Err(refuse(
            ErrorKind::TooBig,
            format!("the limit of {count} snapshots has been reached; remove one first"),
        ));
    }
    let snapshot = next_number(tx, InodeId::ROOT, anyway)?;
    tree::insert(tx, before.directory, name, InodeId::ROOT.in_snapshot(snapshot), FileKind::Directory, *taken)?;
    record(tx, snapshot, wanted)?;
    Ok(feed::snapshot_taken(tx, InodeId::ROOT, name)?)
}

/// The snapshots that have names in `/.snapshots`, oldest first.
pub fn of_whole_tree(view: &dyn View) -> Result<Vec<(SnapshotId, SnapshotRow)>, Fault> {
    let partial: BTreeSet<_> = rows::history::partials(view)?.into_iter().map(|(snapshot, _)| snapshot).collect();
    Ok(rows::snapshots(view)?.into_iter().filter(|(snapshot, _)| !partial.contains(snapshot)).collect())
}

/// The row about all snapshots. The first call creates it.
pub(crate) fn summary(tx: &mut Tx<'_>) -> Result<SnapshotsRow, Failure> {
    if let Some(row) = tx.snapshots {
        return Ok(row);
    }
    let row = begin(tx, tx.now)?;
    note(tx, row)?;
    Ok(row)
}

/// Refuses a new snapshot that cannot be taken now. See `take` for `anyway`.
pub(crate) fn require_ready(tx: &mut Tx<'_>, anyway: bool) -> Result<(), Failure> {
    if let Some((inode, journal)) = rows::journals(tx.view())?.first().filter(|_| !anyway) {
        return Err(delegated::refusal(*inode, journal.session));
    }
    let count = summary(tx)?.count;
    // The search for a free tag must end. With several groups, it can be limited to every second tag.
    let has_groups = !rows::groups::list(tx.view())?.is_empty();
    if u64::from(count) > SnapshotId::LAST.0 / if has_groups { 4 } else { 2 } {
        return Err(refuse(ErrorKind::TooBig, format!("the cluster has {count} snapshots; remove one first")));
    }
    Ok(())
}

/// The number for a new snapshot of a directory.
pub(crate) fn next_number(tx: &mut Tx<'_>, directory: InodeId, anyway: bool) -> Result<SnapshotId, Failure> {
    require_ready(tx, anyway)?;
    if let Some(agreed) = spans::claim(tx, directory)? {
        return Ok(agreed);
    }
    let last = summary(tx)?.last;
    Ok(if rules::hold(tx.view(), 6)? { coverage::number_after(tx.view(), last)? } else { SnapshotId(last.0 + 1) })
}

/// From here on, changed rows are saved for this snapshot.
pub(crate) fn record(tx: &mut Tx<'_>, snapshot: SnapshotId, row: &SnapshotRow) -> Result<(), Failure> {
    let before = summary(tx)?;
    tx.put(SnapshotRow::key(snapshot), row)?;
    pre_images::index::snapshot_taken(tx, snapshot)?;
    Ok(note(tx, SnapshotsRow { last: snapshot, newest: snapshot, count: before.count + 1, ..before })?)
}

/// Creates the directory that lists the snapshots.
fn begin(tx: &mut Tx<'_>, now: Timestamp) -> Result<SnapshotsRow, Failure> {
    delegated::require_undelegated(tx.view(), InodeId::ROOT)?;
    let name = pre_images::directory_name()?;
    if rows::dentry(tx.view(), InodeId::ROOT, &name)?.is_some() {
        let message = format!("`/{name}` already exists and this feature needs the name; rename it first");
        return Err(refuse(ErrorKind::Exists, message));
    }
    let directory = tx.totals.next_inode;
    tx.totals.next_inode = InodeId(directory.0 + 1);
    tx.totals.counts.directories += 1;
    tx.put(InodeRow::key(directory), &InodeRow::empty_directory(InodeId::ROOT, 0o755, 0, now))?;
    // Writing the root's row also invalidates the cached absence of this name.
    let root = tree::existing(tx.view(), InodeId::ROOT)?;
    tx.put(InodeRow::key(InodeId::ROOT), &InodeRow { nlink: root.nlink + 1, version: root.version + 1, ..root })?;
    let none = SnapshotId(0);
    Ok(SnapshotsRow { last: none, count: 0, newest: none, directory, kept_bytes: 0, removed: 0, swept: 0 })
}

pub(crate) fn remove(tx: &mut Tx<'_>, now: Timestamp, name: &Name) -> Result<(), Failure> {
    let missing = || refuse(ErrorKind::NotFound, format!("no such snapshot: `{name}`"));
    let before = tx.snapshots.ok_or_else(missing)?;
    let entry = rows::dentry(tx.view(), before.directory, name)?.ok_or_else(missing)?;
    let snapshot = entry.inode.snapshot().map_or(Ok(None), |(tag, _)| coverage::tagged(tx.view(), tag))?;
    let snapshot = snapshot.ok_or_else(|| {
        Fault(format!("snapshot `{name}` refers to inode {}, which is not in a snapshot", entry.inode))
    })?;
    protection::require_unprotected(tx.view(), (InodeId::ROOT, snapshot), name)?;
    tree::remove(tx, before.directory, name, &entry, now)?;
    release(tx, snapshot)
}

/// Removes a snapshot that has lost its last name.
pub(crate) fn release(tx: &mut Tx<'_>, snapshot: SnapshotId) -> Result<(), Failure> {
    let mut row = summary(tx)?;
    tx.delete(SnapshotRow::key(snapshot));
    if tx.has_transactions {
        tx.delete(rows::junctions::SpanRow::key(snapshot));
    }
    if row.newest == snapshot {
        row.newest = rows::snapshots(tx.view())?.last().map_or(SnapshotId(0), |(snapshot, _)| *snapshot);
    }
    note(tx, SnapshotsRow { count: row.count - 1, ..row })?;
    request_sweep(tx, snapshot)
}

/// Makes the leader examine the rows that were saved for a snapshot.
pub(crate) fn request_sweep(tx: &mut Tx<'_>, snapshot: SnapshotId) -> Result<(), Failure> {
    let row = summary(tx)?;
    pre_images::index::snapshot_removed(tx, snapshot, row.removed + 1)?;
    Ok(note(tx, SnapshotsRow { removed: row.removed + 1, ..row })?)
}

/// Stores the row, and updates the copy that later commands of the same batch use.
fn note(tx: &mut Tx<'_>, row: SnapshotsRow) -> Result<(), Fault> {
    tx.snapshots = Some(row);
    tx.put(SnapshotsRow::key(), &row)
}

/// Deletes pre-images. `keys` are keys of `Table::PreImages` that no snapshot needs. `swept` is the number of removed
/// snapshots that are then fully cleaned up.
pub(crate) fn forget(tx: &mut Tx<'_>, keys: &[Vec<u8>], swept: Option<u64>) -> Result<(), Failure> {
    if keys.len() > PRE_IMAGES_FORGOTTEN_MAX {
        return Err(refuse(ErrorKind::Malformed, "too many rows in one command"));
    }
    let (mut usage, mut chunks) = (Usage::default(), BTreeSet::new());
    for key in keys {
        let key = PreImageRow::key_of(key.clone());
        let Some(PreImageRow(was)) = tx.get(&key)? else { continue };
        if let Some(was) = was.filter(|_| key.bytes().first().copied() == Table::Extents.pre_image_code()) {
            let was = rows::decode::<ExtentRow>(key.bytes(), &was)?;
            usage.forget(&was);
            chunks.insert(was.chunk);
        }
        pre_images::index::remove(tx, key.bytes())?;
        tx.delete(key);
    }
    usage.settle(tx)?;
    for chunk in chunks {
        // The snapshots kept the target from following files whose replication was lowered.
        if rows::kept_of(tx.view(), chunk)?.is_none() {
            set_attr::retarget(tx, chunk, 1)?;
        }
    }
    if let (Some(swept), Some(row)) = (swept, &mut tx.snapshots) {
        row.swept = row.swept.max(swept);
        pre_images::index::swept(tx, swept)?;
    }
    Ok(())
}

/// Refuses what would change a snapshot, or the names of snapshots.
pub(crate) fn require_present(tx: &Tx<'_>, op: &Op, touched: &Touched<'_>) -> Result<(), Failure> {
    let Some(row) = tx.snapshots else { return Ok(()) };
    // Locks change nothing, and a clone from a snapshot changes only its destination.
    let changed: &[InodeId] = match op {
        Op::Lock { .. } | Op::Unlock { .. } | Op::RecordReads { .. } | Op::Release { .. } => &[],
        Op::CloneRange { inode, .. } => std::slice::from_ref(inode),
        _ => &touched.inodes,
    };
    let mut all = changed.iter().chain(&touched.bytes).chain(touched.names.iter().map(|(parent, _)| parent));
    if all.any(|inode| inode.snapshot().is_some()) {
        return Err(refuse(ErrorKind::ReadOnly, "snapshots are read-only"));
    }
    let is_own = |(parent, name): &(InodeId, &Name)| {
        *parent == row.directory || (*parent == InodeId::ROOT && name.as_bytes() == SnapshotId::DIRECTORY.as_bytes())
    };
    match touched.names.iter().any(is_own) {
        true => Err(refuse(ErrorKind::NotPermitted, "use `dfs snapshot` to create and remove snapshots")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests;
