//! Keeps the directories that Hadoop's superuser has made snapshottable for as long as they have snapshots. See
//! CONSISTENCY.md, section 15.2.

use dfs_proto::{ErrorKind, InodeId, Name, SnapshotId, XattrKinds};

use crate::machine::reserved::{HDFS_SNAPSHOTTABLE, HDFS_SNAPSHOTTABLE_MARK, attribute};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{groups, links, removal, rules};
use crate::state::rows::{self, InodeRow};
use crate::state::view::{Fault, View};

/// Such a directory is not delegated, because a client does not know its snapshots.
pub(crate) fn is_marked(view: &dyn View, directory: InodeId, row: &InodeRow) -> Result<bool, Fault> {
    Ok(row.xattrs.contains(XattrKinds::OTHER)
        && rules::hold(view, 7)?
        && attribute(view, directory, HDFS_SNAPSHOTTABLE_MARK)?.is_some())
}

/// Refuses to remove a tree with a snapshottable directory that has snapshots.
pub(crate) fn require_removable(tx: &Tx<'_>, top: InodeId, row: &InodeRow) -> Result<(), Failure> {
    let (view, has_subdirectories) = (tx.view(), row.nlink != 2);
    // The holder of a delegation from before the mark counted has already acknowledged the removal.
    if tx.snapshots.is_none() || (row.delegated_to().is_some() && !has_subdirectories) {
        return Ok(());
    }
    let (mut next, last) = if has_subdirectories && may_have_marks(view)? {
        (InodeId(0), InodeId::LAST)
    } else if is_marked(view, top, row)? {
        (top, top)
    } else {
        return Ok(());
    };
    // One step for each directory that has snapshots.
    while let Some((directory, ..)) = rows::history::roots(view, (next, SnapshotId(0)), last, 1)?.pop() {
        if let Some(row) = rows::inode(view, directory)?
            && is_marked(view, directory, &row)?
            && removal::lies_in(view, directory, &[top])?
            && let Some((_, name)) = links::path(view, directory)?.and_then(|mut path| path.pop())
        {
            let text = format!("the snapshottable directory `{name}` has snapshots; remove them first");
            return Err(refuse(ErrorKind::NotEmpty, text));
        }
        next = InodeId(directory.0 + 1);
    }
    Ok(())
}

/// The gateway creates its index before the first mark, but only in group 0.
fn may_have_marks(view: &dyn View) -> Result<bool, Fault> {
    let index = Name::new(HDFS_SNAPSHOTTABLE).map_err(|bad| Fault(bad.to_string()))?;
    Ok(rows::dentry(view, InodeId::ROOT, &index)?.is_some() || !groups::group_of(&rows::totals(view)?).is_first())
}
