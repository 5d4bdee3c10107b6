//! Two processes with the identity of one node. `CONSISTENCY.md`, section 11.8.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{ErrorKind, NodeId, Role, WireError};

/// A process that a namenode has refused.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Duplicate {
    pub role: Role,
    pub node: NodeId,
    pub running: SocketAddr,
    pub refused: SocketAddr,
}

impl Duplicate {
    pub const REMEDY: &str = "dfs cluster add --help";

    /// For `dfs status` and the console, which know the node's name.
    pub fn warning(&self, name: &str) -> String {
        let Duplicate { running, refused, .. } = self;
        format!(
            "{name} runs at {running}, and a second process at {refused} was refused; a cloned machine needs a node of its \
             own"
        )
    }

    /// The process that gets this error exits.
    pub fn refusal(self) -> WireError {
        WireError::new(ErrorKind::Exists, self.to_string())
    }
}

impl fmt::Display for Duplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Duplicate { role, node, running, refused } = self;
        write!(f, "{} {node} already runs at {running}, so a second process at {refused} was refused", role.as_str())
    }
}
