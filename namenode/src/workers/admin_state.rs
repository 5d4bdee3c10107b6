//! Follows up on the datanodes' admin states. It moves writers off leaving datanodes, marks emptied ones as done, and
//! ends expired maintenance. All of that is in the rows, so the next leader continues it. The worker also moves writers
//! off datanodes that are much slower than the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_planner::admin_state;
use dfs_planner::placement::NodeView;
use dfs_proto::msg::admin::{AdminState, Liveness};
use dfs_proto::msg::node::Order;
use dfs_proto::{NodeId, WireError};
use tokio::time::Instant;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;
use crate::server::{admin_states, groups};

/// The most writers that one step asks to move. The next step asks the rest, and those that have not moved.
const WRITERS_MAX: usize = 4096;

#[derive(Default)]
pub struct AdminStates;

impl Worker for AdminStates {
    const INTERVAL: Duration = Duration::from_secs(1);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot update datanode admin states";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let now = namenode.consensus.now();
        let roster = namenode.roster()?;
        let (due, writers) = namenode
            .read_long_with(move |me, view| {
                let mut writers = admin_state::open_on(view, &admin_state::leaving(&roster.admin_states), WRITERS_MAX)?;
                // If too few fast datanodes remain for a chunk's replicas, a slow replica is better than a missing one.
                let (slow, quick) = by_sync_latency(me, &roster.ids, &roster.admin_states);
                let slow = admin_state::open_on(view, &slow, WRITERS_MAX)?;
                writers.extend(slow.into_iter().filter(|(_, _, row)| usize::from(row.target) <= quick));
                Ok((admin_state::due(view, now)?, writers))
            })
            .await?;
        for (node, chunk, row) in writers {
            namenode.term.orders.push(node, Order::EndAppends { chunk, epoch: row.epoch });
        }
        let mut emptied = Vec::new();
        for command in due {
            let Command::SetAdminState { node, before, after } = command else { continue };
            match after {
                AdminState::Serving => admin_states::commit(namenode, node, before, after).await?,
                _ => emptied.push((node, before, after)),
            }
        }
        // The other groups take these steps when they copy group 0's admin states.
        if emptied.is_empty() || !namenode.group().is_first() {
            return Ok(Step::Idle);
        }
        let released = groups::spread::to_all(namenode, None).await?;
        for (node, before, after) in emptied {
            if released.iter().all(|nodes| nodes.contains(&node)) {
                admin_states::commit(namenode, node, before, after).await?;
            }
        }
        Ok(Step::Idle)
    }
}

/// The slow datanodes, and the number of other datanodes that take new chunks.
fn by_sync_latency(
    namenode: &Namenode,
    datanodes: &[NodeId],
    admin_states: &BTreeMap<NodeId, AdminState>,
) -> (BTreeSet<NodeId>, usize) {
    let now = Instant::now();
    let slow: BTreeSet<NodeId> = namenode.nodes.slow(datanodes, now).into_iter().collect();
    let nodes = namenode.nodes.for_placement(datanodes, admin_states, now);
    let takes = |node: &&NodeView| node.liveness == Liveness::Live && node.writable && !slow.contains(&node.node);
    let quick = nodes.iter().filter(takes).count();
    (slow, quick)
}
