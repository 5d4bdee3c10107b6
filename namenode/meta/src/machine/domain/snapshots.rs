//! Counts the data that users' snapshots retain. A range that a file loses is charged to the newest counted snapshot that
//! has it, and so to the quotas above that snapshot's directory. See CONSISTENCY.md, section 14.1.

use std::collections::BTreeSet;

use dfs_proto::{ErrorKind, Extent, InodeId, SnapshotId};

use super::retained::{add, delete_if_unused, is_limited, snapshot_bytes};
use super::{WALK_MAX, chain};
use crate::machine::ops::compact::relocates_pre_images;
use crate::machine::pre_images::SnapshotView;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::shifted;
use crate::state::extents::{self, ExtentSet};
use crate::state::rows::history::Creator;
use crate::state::rows::retained::{
    self, CountedExtentRow, CountedRootRow, CountedSnapshotRow, RecountRow, Root, TotalRow,
};
use crate::state::rows::{self, ExtentRow, FileSpan};
use crate::state::view::{Fault, View};

/// A scan of a file seeks to the next range after this many extents that it does not need.
const SKIPPED_MAX: usize = if cfg!(test) { 2 } else { 8 };

const NO_BOUND: SnapshotId = SnapshotId(u64::MAX);

/// An administrator's snapshot is free, because the quota's users cannot remove it. An owner whose requests arrive with
/// an administrator's key, as through a gateway, can.
fn counts(view: &dyn View, directory: InodeId, creator: Creator) -> Result<bool, Fault> {
    let is_owner = creator.uid != 0 && rows::inode(view, directory)?.is_some_and(|row| row.uid == creator.uid);
    Ok((!creator.is_admin || is_owner) && is_limited(view)?)
}

/// The limit that keeps this creator from taking another snapshot of the directory, because snapshots alone exceed it.
pub(crate) fn exhausted_limit(view: &dyn View, directory: InodeId, creator: Creator) -> Result<Option<u64>, Fault> {
    if !counts(view, directory, creator)? {
        return Ok(None);
    }
    if let Some(limit) = super::owner_history::exhausted_limit(view, directory)? {
        return Ok(Some(limit));
    }
    for above in chain(view, rows::member(view, directory)?.domain) {
        let (domain, row) = above?;
        if let Some(limit) = row.quota.bytes
            && snapshot_bytes(view, domain)? > limit
        {
            return Ok(Some(limit));
        }
    }
    Ok(None)
}

/// A directory has got a snapshot.
pub(crate) fn taken(tx: &mut Tx<'_>, root: Root, creator: Creator) -> Result<(), Failure> {
    let directory = root.0;
    if !counts(tx.view(), directory, creator)? {
        return Ok(());
    }
    if let Some(limit) = exhausted_limit(tx.view(), directory, creator)? {
        let text =
            format!("disk quota exceeded: snapshots hold more than the limit of {limit} bytes; remove one first");
        return Err(refuse(ErrorKind::QuotaExceeded, text));
    }
    if tx.get(&CountedRootRow::key(directory))?.is_none() {
        let row = CountedRootRow { domain: rows::member(tx.view(), directory)?.domain, bytes: 0 };
        tx.put(CountedRootRow::key(directory), &row)?;
        add(tx, row.domain, row.total())?;
    }
    Ok(tx.put(CountedSnapshotRow::key(root), &CountedSnapshotRow)?)
}

/// A directory has lost a snapshot. [`recount`] then frees its extents, or passes them to an older one.
pub(crate) fn removed(tx: &mut Tx<'_>, root: Root) -> Result<(), Fault> {
    if tx.delete_if_present(CountedSnapshotRow::key(root))? {
        tx.put(RecountRow::key(root), &RecountRow)?;
    }
    Ok(())
}

/// Handles the next [`WALK_MAX`] extents of removed snapshots.
pub(crate) fn recount(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let mut left = WALK_MAX;
    while left > 0
        && let Some(root) = retained::next_recount(tx.view())?
    {
        let page = retained::counted_extents(tx.view(), root, left)?;
        for of_file in page.chunk_by(|a, b| a.0 == b.0) {
            let (file, mut lost): (_, Vec<_>) = (of_file[0].0, of_file.iter().map(|(_, extent)| *extent).collect());
            lost.iter().for_each(|extent| tx.delete(CountedExtentRow::key(root, file, extent)));
            add_bytes(tx, root.0, -(extents::mapped_bytes(&lost) as i64))?;
            if let Some(holder) = newest_with(tx.view(), file, SnapshotId(root.1.0 + 1))? {
                lost.sort_unstable_by_key(|extent| extent.file_offset);
                charge(tx, holder, file, &lost)?;
            }
        }
        if page.len() < left {
            tx.delete(RecountRow::key(root));
            release(tx, root.0)?;
        }
        left -= page.len().max(1);
    }
    Ok(())
}

/// Deletes the row of a directory that has no counted snapshots and no extents left.
fn release(tx: &mut Tx<'_>, directory: InodeId) -> Result<(), Fault> {
    let Some(row) = tx.get(&CountedRootRow::key(directory))?.filter(|row| row.bytes == 0) else { return Ok(()) };
    if retained::counted_before(tx.view(), directory, NO_BOUND)?.is_some() {
        return Ok(());
    }
    tx.delete(CountedRootRow::key(directory));
    for domain in add(tx, row.domain, row.total().negated())? {
        if let Some(row) = rows::domain(tx.view(), domain)? {
            delete_if_unused(tx, domain, &row)?;
        }
    }
    Ok(())
}

/// The ranges that one file has lost in one command.
#[derive(Default)]
pub(crate) struct Loss {
    pub extents: Vec<Extent>,
    /// The command has also written to the file. A clone may have put the same bytes back.
    pub has_gained: bool,
}

/// Charges what counted snapshots retain of these losses. No quota refuses that, so data can always be removed.
pub(crate) fn lost(tx: &mut Tx<'_>, losses: impl IntoIterator<Item = (InodeId, Loss)>) -> Result<(), Fault> {
    let mut losses = losses.into_iter().filter(|(_, loss)| !loss.extents.is_empty()).peekable();
    if losses.peek().is_none() || retained::counted_roots(tx.view(), 1)?.is_empty() {
        return Ok(());
    }
    for (file, Loss { extents: mut lost, has_gained }) in losses {
        let Some(holder) = newest_with(tx.view(), file, NO_BOUND)? else { continue };
        lost.sort_unstable_by_key(|extent| extent.file_offset);
        if has_gained {
            let mut back = mapped_by(tx.view(), file, &lost, extents::are_aligned)?;
            back.sort_unstable_by_key(|extent| extent.file_offset);
            lost = lost.iter().flat_map(|extent| extents::without(extent, &back)).collect();
        }
        charge(tx, holder, file, &lost)?;
    }
    Ok(())
}

/// Whether overwriting this file can add to a quota.
pub fn retains_overwrites(view: &dyn View, file: InodeId) -> Result<bool, Fault> {
    Ok(is_limited(view)?
        && !retained::counted_roots(view, 1)?.is_empty()
        && newest_with(view, file, NO_BOUND)?.is_some())
}

/// Charges a snapshot with the parts of `lost` that it has.
fn charge(tx: &mut Tx<'_>, holder: Root, file: InodeId, lost: &[Extent]) -> Result<(), Fault> {
    let mut bytes = 0;
    let snapshot_view = SnapshotView::at(tx.view(), holder.1)?.with_short_pages();
    let kept = if relocates_pre_images(tx.view())? {
        // Equal bytes can be in different chunks, so only the file offsets are compared. If the snapshot has other bytes
        // in a range, the file has lost those earlier, and the snapshot is already charged with the range.
        let disjoint: Vec<Extent> = lost.iter().copied().collect::<ExtentSet>().iter().copied().collect();
        uncharged(tx.view(), holder, file, &mapped_by(&snapshot_view, file, &disjoint, |_, _| true)?)?
    } else {
        mapped_by(&snapshot_view, file, lost, extents::are_aligned)?
    };
    for extent in kept {
        // A restore can return a range, which the file then loses again.
        let earlier = tx.get(&CountedExtentRow::key(holder, file, &extent))?.map_or(0, |row| row.0.len);
        if extent.len > earlier {
            bytes += i64::from(extent.len - earlier);
            tx.put(CountedExtentRow::key(holder, file, &extent), &CountedExtentRow(ExtentRow::of(&extent)))?;
        }
    }
    add_bytes(tx, holder.0, bytes)
}

/// The parts of these extents whose file ranges the snapshot is not charged with.
fn uncharged(view: &dyn View, holder: Root, file: InodeId, extents: &[Extent]) -> Result<Vec<Extent>, Fault> {
    let mut left = Vec::new();
    for extent in extents {
        let mut at = extent.file_offset;
        for charged in retained::counted_within(view, holder, file, extent)? {
            left.extend(extent.clip(at, charged.file_offset));
            at = charged.file_end();
        }
        left.extend(extent.clip(at, u64::MAX));
    }
    Ok(left)
}

fn add_bytes(tx: &mut Tx<'_>, directory: InodeId, bytes: i64) -> Result<(), Fault> {
    if bytes == 0 {
        return Ok(());
    }
    let row = tx.get(&CountedRootRow::key(directory))?;
    let row = row.ok_or_else(|| Fault(format!("directory {directory} has counted snapshots but no total for them")))?;
    let total = shifted(row.bytes, bytes, "bytes that a directory's snapshots retain")?;
    tx.put(CountedRootRow::key(directory), &CountedRootRow { bytes: total, ..row })?;
    add(tx, row.domain, TotalRow { snapshot_bytes: bytes as u64, ..TotalRow::default() }).map(drop)
}

/// The newest counted snapshot below the number `end` that covers the file.
fn newest_with(view: &dyn View, file: InodeId, end: SnapshotId) -> Result<Option<Root>, Fault> {
    let mut candidates = BTreeSet::new();
    for directory in ever_above(view, file)? {
        if rows::get(view, &CountedRootRow::key(directory))?.is_some() {
            candidates.extend(retained::counted_before(view, directory, end)?.map(|snapshot| (snapshot, directory)));
        }
    }
    while let Some((snapshot, directory)) = candidates.pop_last() {
        let snapshot_view = SnapshotView::at(view, snapshot)?;
        // The file is newer than this snapshot, and so than all others.
        if snapshot_view.predates(file)? {
            break;
        }
        if snapshot_view.lies_below(file, &|above| Ok(above == directory))? {
            return Ok(Some((directory, snapshot)));
        }
        candidates.extend(retained::counted_before(view, directory, snapshot)?.map(|older| (older, directory)));
    }
    Ok(None)
}

/// The directories that lie above an inode now or in any snapshot, and possibly a few more.
fn ever_above(view: &dyn View, inode: InodeId) -> Result<BTreeSet<InodeId>, Fault> {
    let (mut found, mut open) = (BTreeSet::new(), vec![inode]);
    while let Some(inode) = open.pop() {
        let parents = rows::links::parents_ever(view, inode)?;
        open.extend(parents.into_iter().filter(|parent| *parent != InodeId::ROOT && found.insert(*parent)));
    }
    Ok(found)
}

/// The parts of `wanted`, which is in order, that the file maps in this view with an extent that `matches`.
fn mapped_by(
    view: &dyn View,
    inode: InodeId,
    mut wanted: &[Extent],
    matches: fn(&Extent, &Extent) -> bool,
) -> Result<Vec<Extent>, Fault> {
    let (file, mut found) = (FileSpan { inode, size_bytes: u64::MAX - 1 }, Vec::new());
    while let Some(from) = wanted.first().map(|first| first.file_offset) {
        let mut skipped = 0;
        rows::extents_past(view, file, from, &mut |extent| {
            let reached = &wanted[..wanted.partition_point(|other| other.file_offset < extent.file_end())];
            let same = reached.iter().filter(|other| matches(other, &extent));
            found.extend(same.filter_map(|other| other.clip(extent.file_offset, extent.file_end())));
            skipped = if reached.is_empty() { skipped + 1 } else { 0 };
            wanted = &wanted[reached.iter().take_while(|other| other.file_end() <= extent.file_end()).count()..];
            !wanted.is_empty() && skipped < SKIPPED_MAX
        })?;
        if skipped < SKIPPED_MAX {
            break;
        }
    }
    Ok(found)
}
