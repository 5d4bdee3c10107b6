//! A view of the state at the time of a snapshot. Rows that have changed since come from their pre-images in
//! `Table::PreImages`, and all others from the current state. CONSISTENCY.md, section 7.2, explains why that is correct.

pub mod coverage;
pub(crate) mod index;
pub mod sweep;

use std::cell::Cell;
use std::collections::BTreeMap;

use dfs_proto::{ErrorKind, InodeId, Name, SnapshotId};

use crate::machine::tx::{Failure, refuse};
use crate::state::rows::{self, InodeRow, PreImageRow};
use crate::state::view::{Fault, Table, View};

pub use sweep::{Swept, needless};

/// The most rows that a scan assembles at a time.
const PAGE: usize = if cfg!(test) { 3 } else { 1024 };

/// The view of one snapshot. Tables that are not part of the directory tree show their current rows.
pub struct SnapshotView<'v> {
    view: &'v dyn View,
    snapshot: SnapshotId,
    /// The number of the last snapshot that was taken.
    last: SnapshotId,
    /// How many more rows the scans may examine.
    left: Cell<usize>,
    /// The rows in the first page of a scan. Each further page is longer, up to `PAGE`.
    first_page: usize,
}

/// A page of rows in order, and the key at which the next page begins; `None` at the end.
type Page = (BTreeMap<Vec<u8>, Vec<u8>>, Option<Vec<u8>>);

impl<'v> SnapshotView<'v> {
    /// Opens the snapshot that an inode number names. Refused as `Stale` if it was removed.
    pub fn open(view: &'v dyn View, tag: SnapshotId) -> Result<SnapshotView<'v>, Failure> {
        match coverage::tagged(view, tag)? {
            Some(snapshot) => Ok(SnapshotView::at(view, snapshot)?),
            None if tag == SnapshotId::LAST && crate::machine::rules::hold(view, 6)? => {
                Err(refuse(ErrorKind::NotSupported, "`.snapshots` can only be listed; name one snapshot"))
            }
            None => Err(refuse(ErrorKind::Stale, "this snapshot was removed")),
        }
    }

    /// The snapshot must exist.
    pub fn at(view: &'v dyn View, snapshot: SnapshotId) -> Result<SnapshotView<'v>, Fault> {
        let last = rows::snapshots_row(view)?.map_or(snapshot, |row| row.last);
        Ok(SnapshotView { view, snapshot, last, left: Cell::new(usize::MAX), first_page: PAGE })
    }

    pub fn snapshot(&self) -> SnapshotId {
        self.snapshot
    }

    /// Ends scans after they have examined this many rows, even if none of those is in the snapshot. `is_cut` reports
    /// that.
    pub fn at_most(self, rows: usize) -> SnapshotView<'v> {
        self.left.set(rows);
        self
    }

    /// For scans that usually end after a few rows.
    pub fn with_short_pages(self) -> SnapshotView<'v> {
        SnapshotView { first_page: PAGE.min(4), ..self }
    }

    /// Whether the inode was created after the snapshot.
    pub fn predates(&self, inode: InodeId) -> Result<bool, Fault> {
        Ok(value_at(self.view, Table::Inodes, InodeRow::key(inode).bytes(), (self.snapshot, self.last))?.is_none())
    }

    /// The quota and policy that a directory had, if they have changed since.
    pub fn saved_settings(&self, directory: InodeId) -> Result<Option<PreImageRow>, Fault> {
        first_saved(self.view, |snapshot| PreImageRow::settings_key(directory, snapshot), (self.snapshot, self.last))
    }

    pub fn is_cut(&self) -> bool {
        self.left.get() == 0
    }

    fn look(&self) -> bool {
        self.left.set(self.left.get().saturating_sub(1));
        !self.is_cut()
    }

    fn page(&self, table: Table, start: &[u8], end: &[u8], len: usize) -> Result<Page, Fault> {
        let (mut found, mut next) = (BTreeMap::new(), None);
        self.view.scan(table, start, end, &mut |key, row| {
            if found.len() == len {
                next = Some(key.to_vec());
                return false;
            }
            found.insert(key.to_vec(), row.to_vec());
            self.look()
        })?;

        let (from, to) = (PreImageRow::key(table, start, SnapshotId(0)), next.as_deref().unwrap_or(end));
        let to = PreImageRow::key(table, to, SnapshotId(0));
        let (mut known, mut added) = (None, 0);
        rows::scan(self.view, from.bytes(), to.bytes(), |key, PreImageRow(row)| {
            let (key, snapshot) = PreImageRow::parts(key)?;
            if !self.look() {
                return Ok(false);
            }
            // Pre-images for earlier snapshots are too old. The first one from this snapshot on has the row's value at
            // that time.
            if snapshot < self.snapshot || known.as_deref() == Some(key) {
                return Ok(true);
            }
            if added == len {
                next = Some(key.to_vec());
                return Ok(false);
            }
            known = Some(key.to_vec());
            match row {
                Some(row) => {
                    added += 1;
                    found.insert(key.to_vec(), row);
                }
                None => drop(found.remove(key)),
            }
            Ok(true)
        })?;
        if let Some(next) = &next {
            found.split_off(next);
        }
        Ok((found, next))
    }
}

impl View for SnapshotView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        if table.pre_image_code().is_none() {
            return self.view.get(table, key);
        }
        let row = value_at(self.view, table, key, (self.snapshot, self.last))?;
        // A snapshot has no path to a file that was unlinked, and the file's other rows have no pre-images.
        Ok(match row {
            Some(row) if table == Table::Inodes && !is_named(key, &row)? => None,
            row => row,
        })
    }

    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        if table.pre_image_code().is_none() {
            return self.view.scan(table, start, end, visit);
        }
        let mut from = (start < end).then(|| start.to_vec());
        let mut len = self.first_page;
        while let Some(start) = from {
            let (found, next) = self.page(table, &start, end, len)?;
            len = PAGE.min(4 * len);
            if self.is_cut() {
                return Ok(());
            }
            if !found.iter().all(|(key, row)| visit(key, row)) {
                return Ok(());
            }
            from = next;
        }
        Ok(())
    }

    /// Reads the whole range first. That is acceptable because only truncations scan backwards, and a snapshot is never
    /// truncated.
    fn scan_back(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        if table.pre_image_code().is_none() {
            return self.view.scan_back(table, start, end, visit);
        }
        let mut found = Vec::new();
        self.scan(table, start, end, &mut |key, row| {
            found.push((key.to_vec(), row.to_vec()));
            true
        })?;
        found.iter().rev().all(|(key, row)| visit(key, row));
        Ok(())
    }
}

/// For an inode number in a snapshot, the view of that snapshot and the original inode. `None` for an inode of the
/// current tree.
pub(crate) fn seen(view: &dyn View, inode: InodeId) -> Result<Option<(SnapshotView<'_>, InodeId)>, Failure> {
    match inode.snapshot() {
        // Before the first snapshot, such a number has no special meaning.
        Some((snapshot, inode)) if rows::snapshots_row(view)?.is_some() => {
            let snapshot_view = SnapshotView::open(view, snapshot)?;
            snapshot_view.require_covered(inode)?;
            Ok(Some((snapshot_view, inode)))
        }
        _ => Ok(None),
    }
}

/// Calls `look` with the view that contains the inode: the current rows, or those of a snapshot.
pub(crate) fn within<T>(
    view: &dyn View,
    inode: InodeId,
    look: impl FnOnce(&dyn View, InodeId) -> Result<T, Failure>,
) -> Result<T, Failure> {
    match seen(view, inode)? {
        Some((snapshot_view, inode)) => look(&snapshot_view, inode),
        None => look(view, inode),
    }
}

/// The first pre-image of a row in this range of snapshots, which ends with the last one. `None` if the row has not
/// changed since.
pub fn noted(
    view: &dyn View,
    table: Table,
    key: &[u8],
    snapshots: (SnapshotId, SnapshotId),
) -> Result<Option<PreImageRow>, Fault> {
    first_saved(view, |snapshot| PreImageRow::key(table, key, snapshot), snapshots)
}

/// The value that a row had in the first of this range of snapshots: its pre-image, or else its present value.
pub(crate) fn value_at(
    view: &dyn View,
    table: Table,
    key: &[u8],
    snapshots: (SnapshotId, SnapshotId),
) -> Result<Option<Vec<u8>>, Fault> {
    match noted(view, table, key, snapshots)? {
        Some(PreImageRow(row)) => Ok(row),
        None => view.get(table, key),
    }
}

fn first_saved(
    view: &dyn View,
    key_for: impl Fn(SnapshotId) -> rows::Key<PreImageRow>,
    (since, last): (SnapshotId, SnapshotId),
) -> Result<Option<PreImageRow>, Fault> {
    let from = key_for(since);
    if since == last {
        // This is the usual case, and a look-up is faster than a scan.
        return rows::get(view, &from);
    }
    let to = key_for(SnapshotId(last.0 + 1));
    let mut found = None;
    view.scan(Table::PreImages, from.bytes(), to.bytes(), &mut |key, row| {
        found = Some(rows::decode::<PreImageRow>(key, row));
        false
    })?;
    found.transpose()
}

pub(crate) fn is_named(key: &[u8], row: &[u8]) -> Result<bool, Fault> {
    Ok(rows::decode::<InodeRow>(key, row)?.nlink > 0)
}

/// The snapshots in which an inode had a name.
pub(crate) struct Named {
    /// In order of snapshots: whether the inode had a name in this snapshot and in those since the previous entry.
    then: Vec<(SnapshotId, bool)>,
    now: bool,
}

impl Named {
    pub fn of(view: &dyn View, inode: InodeId) -> Result<Named, Fault> {
        let key = InodeRow::key(inode);
        let [start, end] = [0, u64::MAX].map(|number| PreImageRow::key(Table::Inodes, key.bytes(), SnapshotId(number)));
        let mut then = Vec::new();
        rows::scan(view, start.bytes(), end.bytes(), |key, PreImageRow(row)| {
            then.push((PreImageRow::parts(key)?.1, row.map_or(Ok(false), |row| is_named(key, &row))?));
            Ok(true)
        })?;
        Ok(Named { then, now: rows::inode(view, inode)?.is_some_and(|row| row.nlink > 0) })
    }

    pub fn at(&self, snapshot: SnapshotId) -> bool {
        let noted = self.then.iter().find(|(noted, _)| *noted >= snapshot);
        noted.map_or(self.now, |(_, named)| *named)
    }
}

/// The name of the snapshots' directory in the root.
pub(crate) fn directory_name() -> Result<Name, Fault> {
    Name::new(SnapshotId::DIRECTORY).map_err(|error| Fault(format!("invalid name for the snapshot directory: {error}")))
}
