//! The messages between a supervisor and its workers, which may be of different releases. `RESTART.md` gives their
//! meanings and descriptors.

use std::time::Duration;

use dfs_proto::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use crate::adapter::session::Terms;
use crate::mount::Site;

/// How long a worker tries to save its state. It is below the margin that every call has on top of its deadline.
pub const SAVE: Duration = Duration::from_secs(8);

/// How long the supervisor waits for a worker at each of the four steps of a hand-over.
pub const STEP: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Description {
    pub site: Site,
    pub terms: Terms,
    pub identity: (ClusterId, NodeId),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    Mount,
    Succeed { mount: Description, generation: u64 },
    Recover { mount: Description, generation: u64 },
    Save { generation: u64 },
    Load,
    Serve,
    Continue,
    Stop,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Report {
    Mounted(Description),
    Serving,
    Ready,
    Saved { generation: u64, error: Option<String> },
    Loaded,
    Suspending,
    Resumed,
}
