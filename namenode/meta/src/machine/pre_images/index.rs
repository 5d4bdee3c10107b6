//! The index of pre-images by snapshot, which shows what the removal of a snapshot can make obsolete.
//!
//! It covers the snapshots that were taken under rules 5. See CONSISTENCY.md, section 7.2.

use dfs_proto::SnapshotId;

use super::{is_named, value_at};
use crate::machine::rules;
use crate::machine::tx::Tx;
use crate::state::rows::{
    self, IndexedFromRow, InodeRow, PreImageIndexRow, PreImageRow, RemovedSnapshotRow, SnapshotsRow,
};
use crate::state::view::{Fault, Table, View, try_scan};

/// The group for rows of inodes that had no name in the snapshot that the row was saved for. Only earlier snapshots need
/// such a row, so every removal examines this group. It is small: these files were open or being reclaimed.
pub(crate) const NAMELESS: SnapshotId = SnapshotId(0);

pub(crate) fn covers(view: &dyn View, snapshot: SnapshotId) -> Result<bool, Fault> {
    Ok(rows::get(view, &IndexedFromRow::key())?.is_some_and(|IndexedFromRow(first)| snapshot >= first))
}

pub(crate) fn snapshot_taken(tx: &mut Tx<'_>, snapshot: SnapshotId) -> Result<(), Fault> {
    if rules::hold(tx.view(), 5)? && !covers(tx.view(), snapshot)? {
        tx.put(IndexedFromRow::key(), &IndexedFromRow(snapshot))?;
    }
    Ok(())
}

/// `removal` counts the snapshots removed so far, including this one.
pub(crate) fn snapshot_removed(tx: &mut Tx<'_>, snapshot: SnapshotId, removal: u64) -> Result<(), Fault> {
    if covers(tx.view(), snapshot)? {
        tx.put(RemovedSnapshotRow::key(removal), &RemovedSnapshotRow(snapshot))?;
    }
    Ok(())
}

/// The first `removals` removed snapshots have been cleaned up.
pub(crate) fn swept(tx: &mut Tx<'_>, removals: u64) -> Result<(), Fault> {
    for (removal, _) in rows::removed_snapshots(tx.view())? {
        if removal <= removals {
            tx.delete(RemovedSnapshotRow::key(removal));
        }
    }
    Ok(())
}

/// A pre-image for this key has been saved for the snapshot `newest`.
pub(crate) fn add(
    tx: &mut Tx<'_>,
    table: Table,
    key: &[u8],
    (newest, last): (SnapshotId, SnapshotId),
) -> Result<(), Fault> {
    if !covers(tx.view(), newest)? {
        return Ok(());
    }
    let mut group = newest;
    if table != Table::Inodes {
        let owner = InodeRow::key(rows::owner(table, key)?);
        let row = value_at(tx.view(), Table::Inodes, owner.bytes(), (newest, last))?;
        if !row.map_or(Ok(false), |row| is_named(owner.bytes(), &row))? {
            group = NAMELESS;
        }
    }
    tx.put_without_pre_image(
        PreImageIndexRow::key(group, PreImageRow::key(table, key, newest).bytes()),
        &PreImageIndexRow,
    )
}

/// As [`add`], for a row of an inode that has a name in the snapshot.
pub(crate) fn insert(tx: &mut Tx<'_>, snapshot: SnapshotId, pre_image_key: &[u8]) -> Result<(), Fault> {
    match covers(tx.view(), snapshot)? {
        true => tx.put_without_pre_image(PreImageIndexRow::key(snapshot, pre_image_key), &PreImageIndexRow),
        false => Ok(()),
    }
}

/// The pre-image with this key is deleted.
pub(crate) fn remove(tx: &mut Tx<'_>, pre_image_key: &[u8]) -> Result<(), Fault> {
    let (_, snapshot) = PreImageRow::parts(pre_image_key)?;
    if covers(tx.view(), snapshot)? {
        let is_in_own_group = tx.get(&PreImageIndexRow::key(snapshot, pre_image_key))?.is_some();
        tx.delete(PreImageIndexRow::key(if is_in_own_group { snapshot } else { NAMELESS }, pre_image_key));
    }
    Ok(())
}

/// The ranges of groups, in order and without their ends, whose rows may be obsolete after the removals that have not been
/// cleaned up. `None` if the index does not cover one of those snapshots. `live` lists the remaining snapshots in order.
pub(super) fn affected(
    view: &dyn View,
    row: &SnapshotsRow,
    live: &[SnapshotId],
) -> Result<Option<Vec<(SnapshotId, SnapshotId)>>, Fault> {
    let pending = rows::removed_snapshots(view)?.into_iter().filter(|(removal, _)| *removal > row.swept);
    let mut removed: Vec<SnapshotId> = pending.map(|(_, snapshot)| snapshot).collect();
    if (removed.len() as u64) < row.removed.saturating_sub(row.swept) {
        return Ok(None);
    }
    removed.sort_unstable();
    let next_live =
        |snapshot| live.iter().copied().find(|other| *other > snapshot).unwrap_or(SnapshotId(row.last.0 + 1));
    let mut ranges: Vec<_> = removed.into_iter().map(|snapshot| (snapshot, next_live(snapshot))).collect();
    ranges.dedup_by_key(|(_, end)| *end);
    ranges.insert(0, (NAMELESS, SnapshotId(NAMELESS.0 + 1)));
    Ok(Some(ranges))
}

/// A group and a key of `Table::PreImages`.
pub(crate) type Position = (SnapshotId, Vec<u8>);

/// A page of the pre-images of one table in the groups before `end`, and where the next page begins. It seeks over the
/// rows of other tables, and reads at most `limit` rows.
pub(crate) fn rows_of(
    view: &dyn View,
    table: Table,
    from: Position,
    end: SnapshotId,
    mut limit: usize,
) -> Result<(Vec<Position>, Option<Position>), Fault> {
    let (code, end_key) = (table.pre_image_code().unwrap_or(0), PreImageIndexRow::key(end, &[]));
    let (mut found, mut next) = (Vec::new(), Some(from));
    while limit > 0
        && let Some((group, key)) = next.take().filter(|(group, _)| *group < end)
    {
        let start = PreImageIndexRow::key(group, &key);
        try_scan(view, Table::PreImageIndex, start.bytes(), end_key.bytes(), |key, _| {
            limit -= 1;
            let group = rows::key_number::<PreImageIndexRow>(key, 1)?;
            let key = PreImageIndexRow::pre_image_key(key);
            if key.first() == Some(&code) {
                found.push((SnapshotId(group), key.to_vec()));
                next = (limit == 0).then(|| (SnapshotId(group), [key, &[0]].concat()));
            } else {
                next = Some((SnapshotId(group + u64::from(key.first() > Some(&code))), vec![code]));
            }
            Ok(next.is_none())
        })?;
    }
    Ok((found, next))
}
