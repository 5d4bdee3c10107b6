//! Which inodes a snapshot covers, and which snapshot a tag stands for. See CONSISTENCY.md, section 15.2.

use std::collections::BTreeSet;

use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::{ErrorKind, InodeId, SnapshotId};

use super::SnapshotView;
use crate::machine::tx::{Failure, refuse};
use crate::machine::{groups, links};
use crate::state::rows;
use crate::state::rows::history::{PartialRow, RootRow};
use crate::state::view::{Fault, View};

const TAGS: u64 = SnapshotId::LAST.0 + 1;

/// The part of a snapshot's number that its inode numbers have.
pub(crate) fn tag_of(snapshot: SnapshotId) -> SnapshotId {
    SnapshotId(snapshot.0 % TAGS)
}

/// The existing snapshot with this tag.
pub(crate) fn tagged(view: &dyn View, tag: SnapshotId) -> Result<Option<SnapshotId>, Fault> {
    let last = rows::snapshots_row(view)?.map_or(0, |row| row.last.0);
    for snapshot in (0..=last / TAGS).rev().map(|round| SnapshotId(round * TAGS + tag.0)) {
        if rows::snapshot(view, snapshot)?.is_some() {
            return Ok(Some(snapshot));
        }
    }
    Ok(None)
}

/// The first number after `last` whose tag is free. The other groups leave the even numbers to the snapshots that span
/// groups, so that a restored group cannot give such a number another content.
pub(crate) fn number_after(view: &dyn View, last: SnapshotId) -> Result<SnapshotId, Fault> {
    let is_first = groups::group_of(&rows::totals(view)?).is_first();
    free_after(view, last, |number| is_first || !number.is_multiple_of(2))
}

pub(crate) fn free_after(view: &dyn View, last: SnapshotId, suits: impl Fn(u64) -> bool) -> Result<SnapshotId, Fault> {
    let mut next = SnapshotId(last.0 + 1);
    while !suits(next.0)
        || [SnapshotId(0), SnapshotId::LAST].contains(&tag_of(next))
        || tagged(view, tag_of(next))?.is_some()
    {
        next.0 += 1;
    }
    Ok(next)
}

/// The tags that the next command may use for a second time. It takes at most two snapshots.
pub fn tags_to_reuse(view: &dyn View) -> Result<Vec<SnapshotId>, Fault> {
    let first = number_after(view, rows::snapshots_row(view)?.map_or(SnapshotId(0), |row| row.last))?;
    Ok([first, number_after(view, first)?].into_iter().filter_map(reused_tag).collect())
}

/// The tag of a number, if an earlier number had it too.
pub fn reused_tag(snapshot: SnapshotId) -> Option<SnapshotId> {
    (snapshot.0 > TAGS).then(|| tag_of(snapshot))
}

pub fn is_partial(view: &dyn View, snapshot: SnapshotId) -> Result<bool, Fault> {
    Ok(rows::get(view, &PartialRow::key(snapshot))?.is_some())
}

impl SnapshotView<'_> {
    pub fn is_root(&self, directory: InodeId) -> Result<bool, Fault> {
        if let Some(junction) = JunctionId::of_target(directory)
            && let Some(part) = rows::junctions::span(self.view, self.snapshot)?
        {
            return Ok(part.junctions.contains(&junction));
        }
        Ok(rows::get(self.view, &RootRow::key(directory, self.snapshot))?.is_some())
    }

    /// Whether the snapshot keeps the data of this inode, if it had a name.
    pub fn covers(&self, inode: InodeId) -> Result<bool, Fault> {
        if !is_partial(self.view, self.snapshot)? || self.is_root(inode)? {
            return Ok(true);
        }
        self.lies_below(inode, &|directory| self.is_root(directory))
    }

    /// Whether the inode had a name at any depth in a directory, other than the root, for which `is_wanted` holds.
    pub fn lies_below(
        &self,
        inode: InodeId,
        is_wanted: &dyn Fn(InodeId) -> Result<bool, Fault>,
    ) -> Result<bool, Fault> {
        let mut seen = BTreeSet::from([InodeId::ROOT]);
        for mut directory in links::parents(self, inode, usize::MAX)? {
            while seen.insert(directory) {
                if is_wanted(directory)? {
                    return Ok(true);
                }
                directory = rows::parent_of(self, directory)?.unwrap_or(directory);
            }
        }
        Ok(false)
    }

    /// The extents of an inode that is not covered are incomplete, so a read would return wrong bytes.
    pub fn require_covered(&self, inode: InodeId) -> Result<(), Failure> {
        match self.covers(inode)? {
            true => Ok(()),
            false => Err(refuse(ErrorKind::Stale, format!("inode {inode} is not part of this snapshot"))),
        }
    }
}
