//! The checks of the network paths to datanodes. `PROTOCOL.md`, section 6, "Path checks".

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::msg::meta::ReplicaAt;
use crate::tags::tagged;

/// The addresses that a node can have beside its main one.
pub const OTHER_ADDRESSES_MAX: usize = 7;
/// The results in one report, and the datanodes in one assignment.
pub const RESULTS_MAX: usize = 128;
/// The doubts in one report.
pub const DOUBTS_MAX: usize = 2;
/// The namenodes whose other addresses a datanode passes on.
pub const RELAYED_MAX: usize = 256;

/// Nodes, each with its addresses in other networks.
pub type OtherAddresses = Vec<(NodeId, Vec<SocketAddr>)>;

#[tagged]
#[derive(Clone, Debug)]
pub enum PathRequest {
    /// From a datanode to every namenode. Reply: `Assigned`.
    Report(Box<PathReport>) = 0,
    /// Asks for the other addresses of this datanode, or else of all namenodes. Reply: `Addresses`.
    Addresses(Option<NodeId>) = 1,
    /// A client's attempt to connect to a datanode has just ended. Reply: `Done`.
    Attempt { node: NodeId, has_failed: bool } = 2,
    /// Reply: `Problems`.
    Problems = 3,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum PathReply {
    Done = 0,
    Assigned {
        targets: Vec<ReplicaAt>,
        /// The target that follows the report's `cursor`.
        next: Option<NodeId>,
        /// Those of the namenode itself.
        other_addrs: Vec<SocketAddr>,
    } = 1,
    /// A silent datanode is not listed.
    Addresses(OtherAddresses) = 2,
    Problems(Vec<PathProblem>) = 3,
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct PathReport {
    /// As in the heartbeat.
    pub boot: u64,
    pub addr: SocketAddr,
    pub other_addrs: Vec<SocketAddr>,
    pub results: Vec<PathResult>,
    /// Datanodes to which a write or a copy has just failed to connect.
    pub doubts: Vec<NodeId>,
    /// How far the sender is in checking all datanodes in turn.
    pub cursor: NodeId,
    /// Namenodes of different groups learn each other's addresses this way.
    pub namenodes: OtherAddresses,
}

/// The latest check of one datanode.
#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
pub struct PathResult {
    pub target: ReplicaAt,
    /// The time since the check began.
    pub age_ms: u32,
    /// If it failed: the time since the first of the consecutive failures ended.
    pub failing_ms: Option<u32>,
}

/// A running datanode to which some path does not work, or none is known to.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PathProblem {
    pub node: NodeId,
    pub addr: SocketAddr,
    pub other_addrs: Vec<SocketAddr>,
    /// Whether it still counts as live.
    pub is_in_service: bool,
    /// Some of the nodes that cannot connect to it.
    pub from_nodes: Vec<NodeId>,
    /// Some of the machines whose clients cannot.
    pub from_clients: Vec<IpAddr>,
    /// The same for clients with restricted keys.
    pub from_restricted_clients: Vec<IpAddr>,
}

/// What the status says of a datanode that is not live, unless a [`PathProblem`] explains it.
pub const NO_HEARTBEAT: &str = "has sent no heartbeat";

impl PathProblem {
    /// The command that goes with a warning.
    pub const REMEDY: &str = "dfs doctor";

    /// The health warnings. Restricted keys cause none, so that a tenant cannot raise an alarm.
    pub fn warnings(&self, name: &dyn Fn(NodeId) -> String) -> Vec<String> {
        let (node, addr) = (name(self.node), self.addr);
        let from = some_of(self.from_nodes.iter().map(|node| name(*node)).collect());
        let of_nodes = match (from, self.is_in_service) {
            (None, true) => None,
            (None, false) => Some(format!("{node} is running, but no other node has reached UDP {addr} yet")),
            (Some(from), true) => Some(format!("{from} cannot reach {node} at UDP {addr}; check the firewalls")),
            (Some(from), false) => Some(format!(
                "{from} cannot reach {node} at UDP {addr}, so its replicas do not count; check its firewall and its address"
            )),
        };
        of_nodes.into_iter().chain(self.of_clients(&self.from_clients, &node)).collect()
    }

    /// Describes the failures of the clients on these machines.
    pub fn of_clients(&self, machines: &[IpAddr], name: &str) -> Option<String> {
        let machines = some_of(machines.iter().map(IpAddr::to_string).collect())?;
        let addrs: Vec<_> = [&self.addr].into_iter().chain(&self.other_addrs).map(SocketAddr::to_string).collect();
        Some(format!("clients on {machines} could not reach {name} at UDP {}", addrs.join(" or ")))
    }

    /// Whether `warning` wrongly blames this datanode's heartbeats.
    pub fn replaces(&self, warning: &str, name: &str) -> bool {
        !self.is_in_service && warning.starts_with(&format!("{name} {NO_HEARTBEAT}"))
    }
}

fn some_of(names: Vec<String>) -> Option<String> {
    match names.len() {
        0 => None,
        1..=4 => Some(names.join(", ")),
        _ => Some(format!("{} and others", names[..3].join(", "))),
    }
}
