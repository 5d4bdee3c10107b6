//! The admin states of datanodes.

use std::collections::BTreeMap;

use dfs_proto::NodeId;
use dfs_proto::msg::admin::AdminState;
use serde::{Deserialize, Serialize};

use super::{collect_rows, get, row};
use crate::state::view::{Fault, View};

/// A datanode without a row is serving.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AdminStateRow {
    pub admin_state: AdminState,
}

row!(AdminStateRow in AdminStates, key(node: NodeId) = [node]);

pub fn admin_state(view: &dyn View, node: NodeId) -> Result<AdminState, Fault> {
    Ok(get(view, &AdminStateRow::key(node))?.map_or(AdminState::Serving, |row| row.admin_state))
}

/// The admin states of all datanodes that are not serving, including the removed ones.
pub fn admin_states(view: &dyn View) -> Result<BTreeMap<NodeId, AdminState>, Fault> {
    collect_rows(view, &[], usize::MAX, |node, row: AdminStateRow| (NodeId(node), row.admin_state))
}
