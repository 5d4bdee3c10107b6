//! Deletes lost chunks that held no data, and reports the losses that only an administrator can accept.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::inspect::health::Known;
use dfs_meta::{Fault, View};
use dfs_planner::repair::Trouble;
use dfs_planner::retention::loss::{Losses, Plan};
use dfs_proto::{ErrorKind, WireError};
use tokio::time::Instant;
use tracing::info;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// The chunks of each removed datanode that one step examines. Repair takes the others off it, so the lost ones remain.
const CHUNKS_MAX: usize = 1024;

const NOT_ACCEPTED: &str = "repair cannot recover some chunks; `dfs fsck` lists them, and `dfs fsck --accept-loss` gives \
                            them up";

#[derive(Default)]
pub struct LostChunks;

impl Worker for LostChunks {
    const INTERVAL: Duration = Duration::from_secs(3);
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot delete lost parity chunks";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let plan = namenode.read_long_with(|me, view| plan(me, view, CHUNKS_MAX, true)).await?;
        namenode.term.repair_state.job_is_stuck("losses", [(NOT_ACCEPTED, plan.with_data.len() as u64)]);
        for (chunk, command) in plan.without_data {
            // Repair may be assembling a copy from the damaged replicas.
            if !namenode.term.repair_state.arriving(chunk).is_empty() {
                continue;
            }
            match namenode.propose(command).await {
                Ok(_) => info!(%chunk, "deleted a lost chunk that only added redundancy to a backup"),
                Err(error) if error.kind == ErrorKind::Stale => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Step::Idle)
    }
}

/// Judges up to `limit` chunks of each removed datanode, and `with_damaged` also the chunks with damaged replicas.
pub fn plan(namenode: &Namenode, view: &dyn View, limit: usize, with_damaged: bool) -> Result<Plan, Fault> {
    // A datanode that this leader has not heard yet may be live.
    if !namenode.nodes.are_known(&namenode.datanodes(view)?, Instant::now()) {
        return Ok(Plan::default());
    }
    let live = |node| namenode.is_live(node);
    let bad = |chunk, node| namenode.term.repair_state.is_bad(chunk, node);
    let losses =
        Losses::new(view, Known { live: &live, bad: &bad })?.with_failed_volumes(namenode.nodes.with_failed_volume());
    let mut chunks = losses.on_removed_datanodes(limit)?;
    if with_damaged {
        chunks.extend(namenode.term.repair_state.troubles().iter().map(Trouble::chunk));
    }
    losses.plan(chunks)
}
