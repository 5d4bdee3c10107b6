//! The admin states of datanodes.

use std::collections::BTreeMap;

use dfs_proto::NodeId;
use dfs_proto::msg::admin::Duty;
use serde::{Deserialize, Serialize};

use super::{collect_rows, get, row};
use crate::state::view::{Fault, View};

/// A datanode without a row is serving.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DutyRow {
    pub duty: Duty,
}

row!(DutyRow in Duties, key(node: NodeId) = [node]);

pub fn duty(view: &dyn View, node: NodeId) -> Result<Duty, Fault> {
    Ok(get(view, &DutyRow::key(node))?.map_or(Duty::Serving, |row| row.duty))
}

/// The admin states of all datanodes that are not serving, including the removed ones.
pub fn duties(view: &dyn View) -> Result<BTreeMap<NodeId, Duty>, Fault> {
    collect_rows(view, &[], usize::MAX, |node, row: DutyRow| (NodeId(node), row.duty))
}
