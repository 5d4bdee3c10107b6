//! Finds the pre-images that no snapshot needs: after a removal, and outside the roots of partial snapshots.

use std::collections::{BTreeMap, VecDeque};

use dfs_proto::{InodeId, SnapshotId};

use super::{Named, SnapshotView, index};
use crate::state::rows::{self, PreImageIndexRow, PreImageRow, SnapshotsRow};
use crate::state::view::{Fault, Table, View};

/// The position of a search for obsolete pre-images.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Swept {
    /// What remains to be examined; `None` before the first page.
    ranges: Option<VecDeque<KeyRange>>,
}

/// Keys of `Table::PreImageIndex` or of `Table::PreImages`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct KeyRange {
    table: Table,
    start: Vec<u8>,
    end: Vec<u8>,
}

impl Swept {
    /// A search through all pre-images.
    pub fn everything() -> Swept {
        Swept { ranges: Some([KeyRange { table: Table::PreImages, start: Vec::new(), end: vec![u8::MAX] }].into()) }
    }

    fn after_removals(view: &dyn View, live: &[SnapshotId]) -> Result<Swept, Fault> {
        let Some(row) = rows::snapshots_row(view)? else { return Ok(Swept::everything()) };
        let Some(groups) = index::affected(view, &row, live)? else { return Ok(Swept::everything()) };
        let first_key = |group| PreImageIndexRow::key(group, &[]).into_bytes();
        let range =
            |(start, end)| KeyRange { table: Table::PreImageIndex, start: first_key(start), end: first_key(end) };
        Ok(Swept { ranges: Some(groups.into_iter().map(range).collect()) })
    }

    /// The next keys of `Table::PreImages`; fewer than `limit` only at the end.
    fn page(&mut self, view: &dyn View, limit: usize) -> Result<Vec<Vec<u8>>, Fault> {
        let (ranges, mut keys) = (self.ranges.get_or_insert_default(), Vec::new());
        while keys.len() < limit
            && let Some(KeyRange { table, start, end }) = ranges.pop_front()
        {
            view.scan(table, &start, &end, &mut |key, _| {
                keys.push(if table == Table::PreImages { key } else { PreImageIndexRow::pre_image_key(key) }.to_vec());
                if keys.len() == limit {
                    ranges.push_front(KeyRange { table, start: [key, &[0]].concat(), end: end.clone() });
                }
                keys.len() < limit
            })?;
        }
        Ok(keys)
    }
}

/// Examines the next `limit` pre-images that a removal may have made obsolete. Returns the keys of those that no
/// snapshot needs, and whether the search is complete.
///
/// A pre-image that was saved for one snapshot also serves the earlier ones, back to the previous pre-image of the same
/// key. They need it if its inode had a name then.
pub fn needless(view: &dyn View, limit: usize, swept: &mut Swept) -> Result<(Vec<Vec<u8>>, bool), Fault> {
    let live: Vec<SnapshotId> = rows::snapshots(view)?.into_iter().map(|(snapshot, _)| snapshot).collect();
    if swept.ranges.is_none() {
        *swept = Swept::after_removals(view, &live)?;
    }
    let page = swept.page(view, limit)?;
    let is_last = page.len() < limit;
    Ok((obsolete(view, page, &live)?, is_last))
}

/// The recurring search for pre-images of extents whose files no snapshot covers.
#[derive(Clone, Debug, Default)]
pub struct Uncovered {
    /// The snapshots at the start of the latest pass.
    began_with: Option<SnapshotsRow>,
    /// What remains of that pass: positions, each with the group before which it ends.
    left: Vec<(index::Position, SnapshotId)>,
}

impl Uncovered {
    /// As [`needless`]. The call after a complete pass begins the next one.
    pub fn page(&mut self, view: &dyn View, limit: usize) -> Result<(Vec<Vec<u8>>, bool), Fault> {
        if self.left.is_empty() {
            self.begin(view)?;
        }
        let Some((from, end)) = self.left.pop() else { return Ok((Vec::new(), true)) };
        let (page, next) = index::rows_of(view, Table::Extents, from, end, limit)?;
        self.left.extend(next.map(|next| (next, end)));
        let live: Vec<SnapshotId> = rows::snapshots(view)?.into_iter().map(|(snapshot, _)| snapshot).collect();
        let obsolete = obsolete(view, page.into_iter().map(|(_, key)| key).collect(), &live)?;
        // Deleting them changes `kept_bytes`, and new rows could bring it back to the same value.
        if let Some(row) = self.began_with.as_mut().filter(|_| !obsolete.is_empty()) {
            row.kept_bytes = u64::MAX;
        }
        Ok((obsolete, self.left.is_empty()))
    }

    fn begin(&mut self, view: &dyn View) -> Result<(), Fault> {
        let Some(now) = rows::snapshots_row(view)?.filter(|now| Some(*now) != self.began_with) else { return Ok(()) };
        let before = self.began_with.replace(now).filter(|before| before.removed == now.removed);
        if let Some((oldest, _)) = rows::history::partials(view)?.first() {
            let first = before.map_or(*oldest, |before| before.newest.max(*oldest));
            let nameless = ((index::NAMELESS, Vec::new()), SnapshotId(index::NAMELESS.0 + 1));
            self.left = vec![((first, Vec::new()), SnapshotId(now.last.0 + 1)), nameless];
        }
        Ok(())
    }
}

fn obsolete(view: &dyn View, keys: Vec<Vec<u8>>, live: &[SnapshotId]) -> Result<Vec<Vec<u8>>, Fault> {
    let (mut obsolete, mut owner) = (Vec::new(), None);
    for key in keys {
        if !is_needed(view, &key, live, &mut owner)? {
            obsolete.push(key);
        }
    }
    Ok(obsolete)
}

struct Owner {
    inode: InodeId,
    named: Named,
    is_covered: BTreeMap<SnapshotId, bool>,
}

/// `owner` caches what was read about the inode of the previous key.
fn is_needed(view: &dyn View, key: &[u8], live: &[SnapshotId], owner: &mut Option<Owner>) -> Result<bool, Fault> {
    let (own, saved_for) = PreImageRow::parts(key)?;
    let earlier = &live[..live.partition_point(|snapshot| *snapshot <= saved_for)];
    if earlier.is_empty() {
        return Ok(false);
    }
    let mut previous = Ok(SnapshotId(0));
    view.scan_back(Table::PreImages, &[&key[..=own.len()], &[0; 8]].concat(), key, &mut |key, _| {
        previous = PreImageRow::parts(key).map(|(_, snapshot)| snapshot);
        false
    })?;
    let previous = previous?;
    let served = &earlier[earlier.partition_point(|snapshot| *snapshot <= previous)..];
    // For an inode's own row, a snapshot also needs to know that it did not exist.
    if served.is_empty() || key.first().copied() == Table::Inodes.pre_image_code() {
        return Ok(!served.is_empty());
    }
    let inode = rows::owner(Table::PreImages, own)?;
    let known = match owner.take() {
        Some(known) if known.inode == inode => known,
        _ => Owner { inode, named: Named::of(view, inode)?, is_covered: BTreeMap::new() },
    };
    let Owner { named, is_covered, .. } = owner.insert(known);
    for snapshot in served.iter().filter(|snapshot| named.at(**snapshot)) {
        if key.first().copied() != Table::Extents.pre_image_code() {
            return Ok(true);
        }
        if !is_covered.contains_key(snapshot) {
            is_covered.insert(*snapshot, SnapshotView::at(view, *snapshot)?.covers(inode)?);
        }
        if is_covered[snapshot] {
            return Ok(true);
        }
    }
    Ok(false)
}
