//! Deletes unlinked inodes in small steps.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::state::rows;
use dfs_proto::WireError;
use tokio::sync::Notify;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// The most inodes and extents in one command. The limits keep it small compared with the clients' proposals.
const INODES_MAX: usize = 64;
const EXTENTS_MAX: u32 = 4096;

#[derive(Default)]
pub struct Reclaim;

impl Worker for Reclaim {
    /// How often the queue is checked without a hint.
    const INTERVAL: Duration = Duration::from_secs(5);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot reclaim deleted data";

    fn wake_up(namenode: &Namenode) -> Option<&Notify> {
        Some(&namenode.reclaim_wanted)
    }

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let inodes = namenode.read(|view| rows::orphans(view, rows::RECLAIM_QUEUE, INODES_MAX))?;
        if inodes.is_empty() {
            return Ok(Step::Idle);
        }
        namenode.propose(Command::Reclaim { inodes, extents_max: EXTENTS_MAX }).await?;
        Ok(Step::Busy)
    }
}
