//! The admin states of a datanode, and the allowed transitions. `CONSISTENCY.md`, section 9.1.

use dfs_proto::msg::admin::Duty;
use dfs_proto::{ErrorKind, NodeId, WireError};

/// Whether the datanode is meant to end up empty.
pub fn leaves(duty: &Duty) -> bool {
    match duty {
        Duty::Serving | Duty::Maintenance { .. } => false,
        Duty::Decommissioning { .. } | Duty::Decommissioned { .. } | Duty::Removing { .. } | Duty::Removed { .. } => {
            true
        }
    }
}

/// The error message for a datanode that was removed.
pub fn removed(node: NodeId) -> String {
    format!(
        "node {node} was removed from the cluster and its ID cannot be reused; add a new datanode, which can adopt its volumes with `dfs volume add`"
    )
}

/// Refuses a transition that skips a state.
pub fn check_step(node: NodeId, before: Duty, after: Duty) -> Result<(), WireError> {
    let allowed = match before {
        Duty::Serving | Duty::Maintenance { .. } => {
            matches!(
                after,
                Duty::Serving | Duty::Maintenance { .. } | Duty::Decommissioning { .. } | Duty::Removing { .. }
            )
        }
        Duty::Decommissioning { .. } => {
            matches!(after, Duty::Serving | Duty::Decommissioned { .. } | Duty::Removing { .. })
        }
        Duty::Decommissioned { .. } => matches!(after, Duty::Serving | Duty::Removed { .. }),
        Duty::Removing { .. } => matches!(after, Duty::Serving | Duty::Removed { .. }),
        Duty::Removed { .. } => false,
    };
    let message = || format!("node {node} cannot change from \"{}\" to \"{}\"", name(&before), name(&after));
    allowed.then_some(()).ok_or_else(|| WireError::new(ErrorKind::InvalidArgument, message()))
}

/// The state's name for messages.
pub fn name(duty: &Duty) -> &'static str {
    match duty {
        Duty::Serving => "in service",
        Duty::Maintenance { .. } => "in maintenance",
        Duty::Decommissioning { .. } => "being decommissioned",
        Duty::Decommissioned { .. } => "decommissioned",
        Duty::Removing { .. } => "being removed",
        Duty::Removed { .. } => "removed",
    }
}
