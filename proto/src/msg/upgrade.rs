//! Rolling upgrades: which release each process runs, and finalizing. `namenode/CONSISTENCY.md`, section 11.4.

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::release::Release;
use crate::tags::tagged;

/// The most entries in the lists of processes and of versions of an [`UpgradeStatus`].
pub const UPGRADE_LIST_MAX: usize = 1000;

#[tagged]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpgradeRequest {
    /// Answered by any namenode from what it knows. Answer: `Upgrade`.
    Status = 0,
    /// Puts the newest rules in force, unless a process is pending. It may be repeated. Answer: `Done`.
    Finalize = 1,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct UpgradeStatus {
    /// The namenode that answers.
    pub from: NodeId,
    /// Whether it is the leader. The other namenodes leave out the clients.
    pub leading: bool,
    /// The newest rules are in force, and the previous release can no longer be used.
    pub finalized: bool,
    /// All processes, counted by kind and program, in that order.
    pub versions: Vec<ProgramCount>,
    /// The processes that are not known to run the current release.
    pub pending: Vec<Process>,
    /// The datanodes that are down, or are still scanning their volumes after a restart.
    pub unready: Vec<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum ProcessKind {
    Namenode,
    Datanode,
    /// The holder of a session: a mount, a gateway, a command or an application.
    Client,
}

/// What a process runs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
pub struct Program {
    /// `None` if the process is not responding, or has not contacted this namenode yet.
    pub release: Option<Release>,
    /// Its version number. Clients and namenodes of the previous release do not report one.
    pub version: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ProgramCount {
    pub kind: ProcessKind,
    pub program: Program,
    pub count: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Process {
    pub kind: ProcessKind,
    /// The ID of the node or of the session.
    pub id: u64,
    /// A node's name, or a session's description. Empty if it is unknown.
    pub name: String,
    pub program: Program,
}

impl ProcessKind {
    pub fn as_str(self) -> &'static str {
        match self {
            ProcessKind::Namenode => "namenode",
            ProcessKind::Datanode => "datanode",
            ProcessKind::Client => "client",
        }
    }
}

impl Program {
    pub fn is_current(&self) -> bool {
        self.release == Some(Release::Current)
    }
}

impl UpgradeStatus {
    /// The number of pending processes, including those that do not fit into the list.
    pub fn pending_count(&self) -> u64 {
        self.versions.iter().filter(|group| !group.program.is_current()).map(|group| group.count).sum()
    }
}
