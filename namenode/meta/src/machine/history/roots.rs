//! Takes, renames and removes snapshots of directories.

use dfs_proto::msg::history::{SCHEDULED_PREFIX, SnapshotChange};
use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, InodeId, Name, SnapshotId};

use super::schedules::SCHEDULED_MARK;
use super::{Flush, protection, require_below_limit, tombstones};
use crate::machine::ops::snapshot;
use crate::machine::pre_images::SnapshotView;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{domain, feed, tree};
use crate::state::rows::history::{Creator, PartialRow, RootNameRow, RootRow};
use crate::state::rows::{self, SnapshotRow};
use crate::state::view::Fault;

/// Directory snapshots that no schedule took. Taking one reads a row for each.
const MANUAL_MAX: usize = if cfg!(test) { 64 } else { 4096 };

pub(super) fn take(
    tx: &mut Tx<'_>,
    creator: Creator,
    directory: InodeId,
    (name, mark): (&Name, u64),
    flush: Flush,
) -> Result<(), Failure> {
    if name.as_bytes().starts_with(SCHEDULED_PREFIX.as_bytes()) || mark == SCHEDULED_MARK {
        return Err(reserved());
    }
    let row = SnapshotRow { name: name.clone(), taken: tx.now, mark, late: flush.late };
    if directory == InodeId::ROOT {
        return snapshot::take(tx, &row, flush.anyway);
    }
    if let Some(RootNameRow(existing)) = tx.get(&RootNameRow::key(directory, name))? {
        return match rows::snapshot(tx.view(), existing)?.is_some_and(|existing| existing.mark == mark) {
            true => Ok(()),
            false => Err(exists(name)),
        };
    }
    let manual: Vec<_> = rows::history::partials(tx.view())?.into_iter().filter_map(|(_, row)| row.creator).collect();
    require_below_limit(creator, &manual, MANUAL_MAX, "directory snapshots")?;
    take_partial(tx, &row, flush, Some(creator), &[(directory, creator)])
}

/// None of the directories has a snapshot of this name. There is at least one, and exactly one if it has junctions.
pub(super) fn take_partial(
    tx: &mut Tx<'_>,
    row: &SnapshotRow,
    flush: Flush,
    creator: Option<Creator>,
    roots: &[(InodeId, Creator)],
) -> Result<(), Failure> {
    let snapshot = snapshot::next_number(tx, roots[0].0, flush.anyway)?;
    snapshot::record(tx, snapshot, row)?;
    tx.put(PartialRow::key(snapshot), &PartialRow { roots: roots.len() as u32, creator })?;
    for (directory, creator) in roots {
        tx.put(RootRow::key(*directory, snapshot), &RootRow { name: row.name.clone(), creator: *creator })?;
        tx.put(RootNameRow::key(*directory, &row.name), &RootNameRow(snapshot))?;
        domain::snapshots::taken(tx, (*directory, snapshot), *creator)?;
        feed::snapshot_taken(tx, *directory, &row.name)?;
        if row.mark == SCHEDULED_MARK {
            protection::lock_scheduled(tx, (*directory, snapshot))?;
        }
    }
    Ok(())
}

pub(super) fn remove(tx: &mut Tx<'_>, directory: InodeId, snapshot: SnapshotId, name: &Name) -> Result<(), Failure> {
    protection::require_unprotected(tx.view(), (directory, snapshot), name)?;
    tx.delete(RootRow::key(directory, snapshot));
    tx.delete(RootNameRow::key(directory, name));
    tombstones::release(tx, directory)?;
    domain::snapshots::removed(tx, (directory, snapshot))?;
    let partial = tx.get(&PartialRow::key(snapshot))?;
    let partial = partial.ok_or_else(|| Fault(format!("snapshot {snapshot} has a root but is not partial")))?;
    if partial.roots > 1 {
        tx.put(PartialRow::key(snapshot), &PartialRow { roots: partial.roots - 1, ..partial })?;
        return snapshot::request_sweep(tx, snapshot);
    }
    tx.delete(PartialRow::key(snapshot));
    snapshot::release(tx, snapshot)
}

/// A manual snapshot has one root, so the name in its own row changes too.
pub(super) fn rename(
    tx: &mut Tx<'_>,
    directory: InodeId,
    snapshot: SnapshotId,
    root: RootRow,
    name: &Name,
) -> Result<(), Failure> {
    let row = rows::snapshot(tx.view(), snapshot)?
        .ok_or_else(|| Fault(format!("snapshot {snapshot} has a root but no row")))?;
    if name.as_bytes().starts_with(SCHEDULED_PREFIX.as_bytes()) || row.mark == SCHEDULED_MARK {
        return Err(reserved());
    }
    if let Some(RootNameRow(existing)) = tx.get(&RootNameRow::key(directory, name))? {
        return if existing == snapshot { Ok(()) } else { Err(exists(name)) };
    }
    protection::require_unprotected(tx.view(), (directory, snapshot), &root.name)?;
    tx.delete(RootNameRow::key(directory, &root.name));
    tx.put(RootNameRow::key(directory, name), &RootNameRow(snapshot))?;
    tx.put(RootRow::key(directory, snapshot), &RootRow { name: name.clone(), ..root })?;
    Ok(tx.put(SnapshotRow::key(snapshot), &SnapshotRow { name: name.clone(), ..row })?)
}

/// What the retry of a Hadoop call learns about a change: the root of a new snapshot, or only that the change was made.
pub(super) fn reply_to(tx: &Tx<'_>, directory: InodeId, change: &SnapshotChange) -> Result<OpReply, Failure> {
    if let SnapshotChange::Take { name, .. } = change
        && let Some(RootNameRow(snapshot)) = tx.get(&RootNameRow::key(directory, name))?
    {
        let root = tree::directory(&SnapshotView::at(tx.view(), snapshot)?, directory)?;
        return Ok(OpReply::Attr(root.attr(directory.in_snapshot(snapshot))));
    }
    Ok(OpReply::Done)
}

fn reserved() -> Failure {
    refuse(ErrorKind::InvalidArgument, format!("names that begin with `{SCHEDULED_PREFIX}` are reserved for schedules"))
}

fn exists(name: &Name) -> Failure {
    refuse(ErrorKind::Exists, format!("snapshot `{name}` already exists"))
}
