//! Probes the machines of silent datanodes, to find out whether the process still runs. A killed process sends nothing,
//! but its kernel answers a packet to the closed port with ICMP port unreachable. A machine that is off or cut off does
//! not answer, so its datanode gets the longer timeout.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::admin::Liveness;
use dfs_proto::{NodeId, WireError};
use dfs_rpc::{Network, probe};
use futures::StreamExt;
use tokio::time::Instant;
use tracing::{debug, info};

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// How long a probe waits for an answer.
const PATIENCE: Duration = Duration::from_millis(200);
/// The most concurrent probes.
const PARALLEL: usize = 32;

/// The datanodes that were dead after the last round.
#[derive(Default)]
pub struct Knock(BTreeSet<NodeId>);

impl Worker for Knock {
    const INTERVAL: Duration = Duration::from_millis(250);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot probe unresponsive datanodes";

    /// Probes each overdue datanode once, and wakes the repair worker for those that have become dead.
    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        namenode.notice_pause();
        let nodes: Vec<(NodeId, SocketAddr)> =
            namenode.roster()?.addrs.iter().map(|(node, addr)| (*node, *addr)).collect();
        let now = Instant::now();
        let missed: Vec<_> = nodes.iter().copied().filter(|(node, _)| namenode.nodes.is_missed(*node, now)).collect();
        let ask = |(node, addr)| async move {
            let asked = Instant::now();
            // A simulated network has no machines to ask.
            if namenode.process.config.network != Network::Udp {
                return;
            }
            match probe::is_port_closed(addr, PATIENCE).await {
                Ok(true) => namenode.nodes.refused(node, asked),
                Ok(false) => {}
                Err(error) => debug!(%node, %addr, %error, "cannot probe the host of an unresponsive datanode"),
            }
        };
        futures::stream::iter(missed).for_each_concurrent(PARALLEL, ask).await;

        let now = Instant::now();
        let is_dead = |node: &NodeId| namenode.nodes.liveness(*node, now) == Liveness::Dead;
        let now_dead: BTreeSet<NodeId> = nodes.iter().map(|(node, _)| *node).filter(is_dead).collect();
        for node in now_dead.difference(&self.0) {
            let silent_ms = namenode.nodes.silent(*node, now).as_millis() as u64;
            info!(%node, silent_ms, "datanode marked dead");
            namenode.repair_wanted.notify_one();
        }
        self.0 = now_dead;
        Ok(Step::Idle)
    }
}
