//! What datanodes are meant to do.

use std::collections::BTreeMap;

use dfs_proto::NodeId;
use dfs_proto::msg::admin::Duty;
use serde::{Deserialize, Serialize};

use super::{collect_rows, get, row};
use crate::state::view::{Fault, View};

/// A node without a row serves.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DutyRow {
    pub duty: Duty,
}

row!(DutyRow in Duties, key(node: NodeId) = [node]);

pub fn duty(view: &dyn View, node: NodeId) -> Result<Duty, Fault> {
    Ok(get(view, &DutyRow::key(node))?.map_or(Duty::Serving, |row| row.duty))
}

/// The duties of all nodes that do not simply serve, those of removed ones included.
pub fn duties(view: &dyn View) -> Result<BTreeMap<NodeId, Duty>, Fault> {
    collect_rows(view, &[], usize::MAX, |node, row: DutyRow| (NodeId(node), row.duty))
}
