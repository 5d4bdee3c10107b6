//! The list of metadata groups.

use dfs_proto::msg::groups::GroupEntry;
use serde::{Deserialize, Serialize};

use super::{get, row};
use crate::state::view::{Fault, View};

/// The groups other than group 0, by number. Those groups have a copy once they have joined the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct GroupsRow(pub Vec<GroupEntry>);

row!(GroupsRow in Counters, key() = [b"groups"]);

pub fn list(view: &dyn View) -> Result<Vec<GroupEntry>, Fault> {
    Ok(get(view, &GroupsRow::key())?.unwrap_or_default().0)
}

/// In group 0: the numbers of the removed groups. A new group with such a number would reuse chunk IDs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct RemovedGroupsRow(pub Vec<u8>);

row!(RemovedGroupsRow in Counters, key() = [b"removed groups"]);

pub fn removed(view: &dyn View) -> Result<Vec<u8>, Fault> {
    Ok(get(view, &RemovedGroupsRow::key())?.unwrap_or_default().0)
}
