//! Probes the datanodes' ports, to find out at once when a process has ended. A killed process sends nothing, but its
//! kernel answers a packet to the closed port with ICMP port unreachable. A machine that is off or cut off does not
//! answer, so its datanode gets the longer timeout.
//!
//! Linux gives each machine six such answers, and then one per second. The retransmissions of a broken connection use
//! them up quickly, so the leader cannot wait until it misses a heartbeat: it probes running datanodes too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::admin::Liveness;
use dfs_proto::{NodeId, WireError};
use dfs_rpc::Network;
use dfs_rpc::probe::PortProbe;
use tokio::time::Instant;
use tracing::{debug, info};

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// A datanode that is silent for this long has missed a heartbeat. It is probed `OVERDUE_PROBES` times as often, because
/// the probes may now compete with other packets from this machine for one answer per second.
const OVERDUE: Duration = Duration::from_millis(1100);
const OVERDUE_PROBES: u32 = 10;

/// The time between two probes of a running datanode. The leader sends at most 1,000 of them per second.
pub fn probe_period(datanodes: usize) -> Duration {
    Duration::from_millis(datanodes.max(100) as u64)
}

#[derive(Default)]
pub struct Knock {
    /// The sockets are kept, so that a firewall sees one flow for each datanode, and a late answer is not lost.
    probes: BTreeMap<(NodeId, SocketAddr), PortProbe>,
    /// When the datanodes that are not overdue get their next probe.
    next_round: Option<Instant>,
    /// The datanodes that were dead after the last step.
    dead: BTreeSet<NodeId>,
}

impl Worker for Knock {
    const INTERVAL: Duration = Duration::from_millis(250);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot probe the datanodes";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        namenode.notice_pause();
        let nodes = Vec::from_iter(namenode.roster()?.addrs.iter().map(|(node, addr)| (*node, *addr)));
        // A simulated network has no machines to ask.
        let next = match namenode.process.config.network == Network::Udp {
            true => self.probe(namenode, &nodes).await,
            false => Step::Idle,
        };
        self.report_deaths(namenode, &nodes);
        Ok(next)
    }
}

impl Knock {
    /// Probes each datanode whose turn it is.
    async fn probe(&mut self, namenode: &Namenode, nodes: &[(NodeId, SocketAddr)]) -> Step {
        let (now, period) = (Instant::now(), probe_period(nodes.len()));
        let (mut before, patience) = (std::mem::take(&mut self.probes), period / OVERDUE_PROBES);
        for &key @ (node, addr) in nodes.iter().filter(|(node, _)| namenode.nodes.is_probed(*node, now)) {
            match before.remove(&key).map_or_else(|| PortProbe::new(addr), Ok) {
                Ok(probe) => drop(self.probes.insert(key, probe)),
                Err(error) => debug!(%node, %addr, %error, "cannot open a socket to probe a datanode"),
            }
        }
        let is_overdue = |node: NodeId| namenode.nodes.silent(node, now) >= OVERDUE;
        let is_round = self.next_round.is_none_or(|at| at <= now);
        let next_round = self.next_round.filter(|_| !is_round).unwrap_or(now + period);
        self.next_round = Some(next_round);
        let mut asked = Vec::new();
        for (&(node, addr), probe) in self.probes.iter().filter(|((node, _), _)| is_round || is_overdue(*node)) {
            asked.push(async move {
                match probe.is_closed(patience).await {
                    Ok(true) => namenode.nodes.refused(node, addr, now),
                    Ok(false) => {}
                    Err(error) => debug!(%node, %addr, %error, "cannot probe a datanode"),
                }
            });
        }
        futures::future::join_all(asked).await;
        let next = if self.probes.keys().any(|(node, _)| is_overdue(*node)) { now + patience } else { next_round };
        Step::After(next.saturating_duration_since(Instant::now()))
    }

    /// Logs the datanodes that have become dead, and wakes the repair worker for them.
    fn report_deaths(&mut self, namenode: &Namenode, nodes: &[(NodeId, SocketAddr)]) {
        let now = Instant::now();
        let is_dead = |node: &NodeId| namenode.nodes.liveness(*node, now) == Liveness::Dead;
        let dead: BTreeSet<NodeId> = nodes.iter().map(|(node, _)| *node).filter(is_dead).collect();
        for node in dead.difference(&self.dead) {
            let silent_ms = namenode.nodes.silent(*node, now).as_millis() as u64;
            info!(%node, silent_ms, "datanode marked dead");
            namenode.repair_wanted.notify_one();
        }
        self.dead = dead;
    }
}
