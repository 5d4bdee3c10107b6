//! Finds the past rows that no snapshot needs after a removal.

use std::collections::VecDeque;

use dfs_proto::{InodeId, SnapshotId};

use super::{Named, index};
use crate::state::rows::{self, PastIndexRow, PastRow};
use crate::state::view::{Fault, Table, View};

/// The position of a search for obsolete past rows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Swept {
    /// What remains to be examined; `None` before the first page.
    ranges: Option<VecDeque<KeyRange>>,
}

/// Keys of `Table::PastIndex` or of `Table::Past`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct KeyRange {
    table: Table,
    start: Vec<u8>,
    end: Vec<u8>,
}

impl Swept {
    /// A search through all past rows.
    pub(super) fn everything() -> Swept {
        Swept { ranges: Some([KeyRange { table: Table::Past, start: Vec::new(), end: vec![u8::MAX] }].into()) }
    }

    fn after_removals(view: &dyn View, live: &[SnapshotId]) -> Result<Swept, Fault> {
        let Some(row) = rows::snapshots_row(view)? else { return Ok(Swept::everything()) };
        let Some(groups) = index::affected(view, &row, live)? else { return Ok(Swept::everything()) };
        let first_key = |group| PastIndexRow::key(group, &[]).into_bytes();
        let range = |(start, end)| KeyRange { table: Table::PastIndex, start: first_key(start), end: first_key(end) };
        Ok(Swept { ranges: Some(groups.into_iter().map(range).collect()) })
    }

    /// The next keys of `Table::Past`; fewer than `limit` only at the end.
    fn page(&mut self, view: &dyn View, limit: usize) -> Result<Vec<Vec<u8>>, Fault> {
        let (ranges, mut keys) = (self.ranges.get_or_insert_default(), Vec::new());
        while keys.len() < limit
            && let Some(KeyRange { table, start, end }) = ranges.pop_front()
        {
            view.scan(table, &start, &end, &mut |key, _| {
                keys.push(if table == Table::Past { key } else { PastIndexRow::past_key(key) }.to_vec());
                if keys.len() == limit {
                    ranges.push_front(KeyRange { table, start: [key, &[0]].concat(), end: end.clone() });
                }
                keys.len() < limit
            })?;
        }
        Ok(keys)
    }
}

/// Examines the next `limit` past rows that a removal may have made obsolete. Returns the keys of those that no snapshot
/// needs, and whether the search is complete.
///
/// A row that was saved for one snapshot also serves the earlier ones, back to the previous past row of the same key. They
/// need it if its inode had a name then.
pub fn needless(view: &dyn View, limit: usize, swept: &mut Swept) -> Result<(Vec<Vec<u8>>, bool), Fault> {
    let live: Vec<SnapshotId> = rows::snapshots(view)?.into_iter().map(|(snapshot, _)| snapshot).collect();
    if swept.ranges.is_none() {
        *swept = Swept::after_removals(view, &live)?;
    }
    let page = swept.page(view, limit)?;
    let is_last = page.len() < limit;
    let (mut needless, mut owner) = (Vec::new(), None);
    for key in page {
        if !is_needed(view, &key, &live, &mut owner)? {
            needless.push(key);
        }
    }
    Ok((needless, is_last))
}

/// `owner` caches what was read about the inode of the previous key.
fn is_needed(
    view: &dyn View,
    key: &[u8],
    live: &[SnapshotId],
    owner: &mut Option<(InodeId, Named)>,
) -> Result<bool, Fault> {
    let (own, saved_for) = PastRow::parts(key)?;
    let earlier = &live[..live.partition_point(|snapshot| *snapshot <= saved_for)];
    if earlier.is_empty() {
        return Ok(false);
    }
    let mut previous = Ok(SnapshotId(0));
    view.scan_back(Table::Past, &[&key[..=own.len()], &[0; 8]].concat(), key, &mut |key, _| {
        previous = PastRow::parts(key).map(|(_, snapshot)| snapshot);
        false
    })?;
    let previous = previous?;
    let served = &earlier[earlier.partition_point(|snapshot| *snapshot <= previous)..];
    // For an inode's own row, a snapshot also needs to know that it did not exist.
    if served.is_empty() || key.first().copied() == Table::Inodes.past_code() {
        return Ok(!served.is_empty());
    }
    let inode = rows::owner(Table::Past, own)?;
    let named = match owner.take() {
        Some((of, named)) if of == inode => named,
        _ => Named::of(view, inode)?,
    };
    let (_, named) = owner.insert((inode, named));
    Ok(served.iter().any(|snapshot| named.at(*snapshot)))
}
