//! Leads from the directories of a moved tree to their copies.

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::migration::MovedDirectory;
use dfs_proto::{ErrorKind, InodeId, Timestamp};

use crate::machine::backup::full;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows;
use crate::state::rows::migration::{DirectoryCopyRow, copy_of};
use crate::state::view::{Fault, View};

pub(super) fn record(tx: &mut Tx<'_>, top: InodeId, pairs: &[(InodeId, InodeId)]) -> Result<(), Failure> {
    let group = copy_of(tx.view(), top)?.map(GroupId::of_inode);
    if pairs.iter().any(|(_, copy)| Some(GroupId::of_inode(*copy)) != group) {
        return Err(refuse(ErrorKind::InvalidArgument, "the tree has not moved to the group of these directories"));
    }
    let recorded = tx.now;
    for &(original, copy) in pairs {
        if tx.get(&DirectoryCopyRow::key(original))?.is_none() {
            tx.put(DirectoryCopyRow::key(original), &DirectoryCopyRow { copy, recorded })?;
        }
    }
    Ok(())
}

/// Omits the directories that have not moved.
pub fn find(view: &dyn View, directories: &[InodeId]) -> Result<Vec<MovedDirectory>, Fault> {
    let (last_backup, mut found) = (last_backup(view)?, Vec::new());
    for &original in directories {
        let row = rows::get(view, &DirectoryCopyRow::key(original))?;
        let lacks_backup = row.zip(last_backup).is_some_and(|(row, taken)| taken < row.recorded);
        let copy = row.map(|row| row.copy).or(copy_of(view, original)?);
        found.extend(copy.map(|copy| MovedDirectory { original, copy, lacks_backup }));
    }
    Ok(found)
}

/// The time of the newest complete backup of either kind.
fn last_backup(view: &dyn View) -> Result<Option<Timestamp>, Fault> {
    let of_metadata = rows::backups(view)?.pins.into_iter().filter(|pin| pin.is_complete()).map(|pin| pin.taken);
    Ok(of_metadata.chain(full::runs(view)?.into_iter().filter(|run| run.complete).map(|run| run.taken)).max())
}
