//! The clients that cannot connect to a datanode. A report affects only the status and the reporting machine's new chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::keys::is_restricted;
use tokio::time::Instant;

use super::{NAMED_MAX, Paths};

/// Long enough for the user of a failed command to run `dfs status`.
const KEPT: Duration = Duration::from_secs(60);
/// A client's attempt may have begun this long before its report arrives.
const ATTEMPT: Duration = Duration::from_secs(4);

/// When each key last failed on each machine.
#[derive(Default)]
pub struct ClientReports(BTreeMap<(IpAddr, NodeId), Instant>);

impl ClientReports {
    /// A failure counts only if the datanode was `heard` after it.
    pub fn machines(&self, restricted: bool, heard: Instant) -> Vec<IpAddr> {
        let current = self.0.iter().filter(|(_, at)| **at < heard && heard < **at + KEPT).map(|(client, _)| client);
        let machines: BTreeSet<_> =
            current.filter(|(_, key)| is_restricted(*key) == restricted).map(|(ip, _)| *ip).collect();
        machines.into_iter().collect()
    }
}

impl Paths {
    pub fn client_attempted(&mut self, node: NodeId, machine: IpAddr, key: NodeId, has_failed: bool, now: Instant) {
        let Some(member) = self.members.get_mut(&node) else { return };
        let reports = &mut member.clients.0;
        // A repeated failure stays visible until the datanode's next report.
        let at = reports.remove(&(machine, key)).map_or(now, |at| at.max(now.checked_sub(ATTEMPT).unwrap_or(now)));
        reports.retain(|_, at| now < *at + KEPT);
        // Restricted keys cannot displace the reports of the others.
        let similar = reports.keys().filter(|(_, other)| is_restricted(*other) == is_restricted(key)).count();
        if has_failed && similar < NAMED_MAX && now >= member.returned.unwrap_or(member.first_heard) + ATTEMPT {
            reports.insert((machine, key), at);
        }
    }

    /// The datanodes to which an unrestricted client on this machine cannot connect.
    pub fn missed_from(&self, machine: IpAddr) -> Vec<NodeId> {
        let reported = self.members.iter().filter(|(_, member)| !member.clients.0.is_empty());
        let missed = reported.filter(|(_, member)| member.clients.machines(false, member.heard).contains(&machine));
        missed.map(|(node, _)| *node).collect()
    }
}
