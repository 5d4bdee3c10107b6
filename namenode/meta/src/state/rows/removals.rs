//! Trees that are detached from the namespace and not yet removed.

use dfs_proto::{Caller, InodeId, Name};
use serde::{Deserialize, Serialize};

use super::{get, row};
use crate::state::view::{Fault, View};

/// The top directories of all detached trees. Every request reads this row, which is absent while there are none.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct RemovalsRow(pub Vec<InodeId>);

row!(RemovalsRow in Counters, key() = [b"removals"]);

/// One detached tree.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RemovalRow {
    /// Where its top directory was.
    pub parent: InodeId,
    pub name: Name,
    /// The root directory of the caller's key. It gets the entries that must stay if `parent` is gone.
    pub key_root: InodeId,
    /// Each entry is removed with this caller's permissions.
    pub caller: Caller,
    pub skip_trash: bool,
    /// Entries removed so far.
    pub removed: u64,
}

row!(RemovalRow in Counters, key(top: InodeId) = [b"removal/", top]);

/// The top directories of the detached trees, oldest first.
pub fn removals(view: &dyn View) -> Result<Vec<InodeId>, Fault> {
    Ok(get(view, &RemovalsRow::key())?.unwrap_or_default().0)
}
