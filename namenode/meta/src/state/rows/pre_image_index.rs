//! The three kinds of rows in the index of pre-images. `crate::machine::pre_images::index` maintains them.

use dfs_proto::SnapshotId;
use serde::{Deserialize, Serialize};

use super::{collect_rows, row};
use crate::state::view::{Fault, View};

/// The first byte of a key in `Table::PreImageIndex`.
const INDEXED_FROM: u8 = 0;
const REMOVED: u8 = 1;
const ENTRY: u8 = 2;

/// The index covers this snapshot and all later ones.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct IndexedFromRow(pub SnapshotId);

row!(IndexedFromRow in PreImageIndex, key() = [INDEXED_FROM]);

/// A removed snapshot whose pre-images have not been examined yet.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RemovedSnapshotRow(pub SnapshotId);

row! {
    /// `removal` is the value of `SnapshotsRow::removed` after the removal.
    RemovedSnapshotRow in PreImageIndex, key(removal: u64) = [REMOVED, removal]
}

/// Records that a pre-image exists. Its group is normally the snapshot that it was saved for.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PreImageIndexRow;

row!(PreImageIndexRow in PreImageIndex, key(group: SnapshotId, pre_image_key: &[u8]) = [ENTRY, group, pre_image_key]);

impl PreImageIndexRow {
    pub(crate) const PREFIX: [u8; 1] = [ENTRY];

    /// The key in `Table::PreImages` that an index key refers to.
    pub(crate) fn pre_image_key(key: &[u8]) -> &[u8] {
        key.get(9..).unwrap_or_default()
    }
}

/// The removed snapshots that await their cleanup, with the numbers of their removals.
pub fn removed_snapshots(view: &dyn View) -> Result<Vec<(u64, SnapshotId)>, Fault> {
    collect_rows(view, &[REMOVED], usize::MAX, |removal, RemovedSnapshotRow(snapshot)| (removal, snapshot))
}
