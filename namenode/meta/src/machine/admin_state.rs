//! The admin states of a datanode, and the allowed transitions. `CONSISTENCY.md`, section 9.1.

use dfs_proto::msg::admin::AdminState;
use dfs_proto::{ErrorKind, NodeId, WireError};

/// Whether the datanode is meant to end up empty.
pub fn leaves(admin_state: &AdminState) -> bool {
    match admin_state {
        AdminState::Serving | AdminState::Maintenance { .. } => false,
        AdminState::Decommissioning { .. }
        | AdminState::Decommissioned { .. }
        | AdminState::Removing { .. }
        | AdminState::Removed { .. } => true,
    }
}

/// The error message for a datanode that was removed.
pub fn removed(node: NodeId) -> String {
    format!(
        "node {node} was removed from the cluster and its ID cannot be reused; add a new datanode, which can adopt its volumes with `dfs volume add`"
    )
}

/// Refuses a transition that skips a state.
pub fn check_step(node: NodeId, before: AdminState, after: AdminState) -> Result<(), WireError> {
    let allowed = match before {
        AdminState::Serving | AdminState::Maintenance { .. } => {
            matches!(
                after,
                AdminState::Serving
                    | AdminState::Maintenance { .. }
                    | AdminState::Decommissioning { .. }
                    | AdminState::Removing { .. }
            )
        }
        AdminState::Decommissioning { .. } => {
            matches!(after, AdminState::Serving | AdminState::Decommissioned { .. } | AdminState::Removing { .. })
        }
        AdminState::Decommissioned { .. } => matches!(after, AdminState::Serving | AdminState::Removed { .. }),
        AdminState::Removing { .. } => matches!(after, AdminState::Serving | AdminState::Removed { .. }),
        AdminState::Removed { .. } => false,
    };
    let message = || format!("node {node} cannot change from \"{}\" to \"{}\"", name(&before), name(&after));
    allowed.then_some(()).ok_or_else(|| WireError::new(ErrorKind::InvalidArgument, message()))
}

/// The state's name for messages.
pub fn name(admin_state: &AdminState) -> &'static str {
    match admin_state {
        AdminState::Serving => "in service",
        AdminState::Maintenance { .. } => "in maintenance",
        AdminState::Decommissioning { .. } => "being decommissioned",
        AdminState::Decommissioned { .. } => "decommissioned",
        AdminState::Removing { .. } => "being removed",
        AdminState::Removed { .. } => "removed",
    }
}
