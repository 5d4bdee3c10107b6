//! Takes and removes snapshots of directories.

use dfs_proto::msg::history::SCHEDULED_PREFIX;
use dfs_proto::{ErrorKind, InodeId, Name, SnapshotId};

use super::schedules::SCHEDULED_MARK;
use super::{Flush, require_below_limit};
use crate::machine::feed;
use crate::machine::ops::snapshot;
use crate::machine::tx::{Failure, Tx, refuse};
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
        let text = format!("names that begin with `{SCHEDULED_PREFIX}` are reserved for schedules");
        return Err(refuse(ErrorKind::InvalidArgument, text));
    }
    let row = SnapshotRow { name: name.clone(), taken: tx.now, mark, late: flush.late };
    if directory == InodeId::ROOT {
        return snapshot::take(tx, &row, flush.anyway).map(drop);
    }
    if let Some(RootNameRow(existing)) = tx.get(&RootNameRow::key(directory, name))? {
        return match rows::snapshot(tx.view(), existing)?.is_some_and(|existing| existing.mark == mark) {
            true => Ok(()),
            false => Err(refuse(ErrorKind::Exists, format!("snapshot `{name}` already exists"))),
        };
    }
    let manual: Vec<_> = rows::history::partials(tx.view())?.into_iter().filter_map(|(_, row)| row.creator).collect();
    require_below_limit(creator, &manual, MANUAL_MAX, "directory snapshots")?;
    take_partial(tx, &row, flush, Some(creator), &[(directory, creator)])
}

/// None of the directories has a snapshot of this name.
pub(super) fn take_partial(
    tx: &mut Tx<'_>,
    row: &SnapshotRow,
    flush: Flush,
    creator: Option<Creator>,
    roots: &[(InodeId, Creator)],
) -> Result<(), Failure> {
    let snapshot = snapshot::next_number(tx, flush.anyway)?;
    snapshot::record(tx, snapshot, row)?;
    tx.put(PartialRow::key(snapshot), &PartialRow { roots: roots.len() as u32, creator })?;
    for (directory, creator) in roots {
        tx.put(RootRow::key(*directory, snapshot), &RootRow { name: row.name.clone(), creator: *creator })?;
        tx.put(RootNameRow::key(*directory, &row.name), &RootNameRow(snapshot))?;
        feed::snapshot_taken(tx, *directory, &row.name)?;
    }
    Ok(())
}

pub(super) fn remove(tx: &mut Tx<'_>, directory: InodeId, snapshot: SnapshotId, name: &Name) -> Result<(), Failure> {
    tx.delete(RootRow::key(directory, snapshot));
    tx.delete(RootNameRow::key(directory, name));
    let partial = tx.get(&PartialRow::key(snapshot))?;
    let partial = partial.ok_or_else(|| Fault(format!("snapshot {snapshot} has a root but is not partial")))?;
    if partial.roots > 1 {
        tx.put(PartialRow::key(snapshot), &PartialRow { roots: partial.roots - 1, ..partial })?;
        return snapshot::request_sweep(tx, snapshot);
    }
    tx.delete(PartialRow::key(snapshot));
    snapshot::release(tx, snapshot)
}
