//! `fsck /` in steps, so that an election or an interruption repeats only the current one.

use std::time::Duration;

use dfs_meta::inspect::fsck::merge;
use dfs_proto::msg::admin::FsckReport;
use dfs_proto::msg::calls;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::api::dfs::Dfs;
use crate::deadline::Deadline;
use crate::error::{Result, unexpected_answer};

/// For a leader to start a step. Another check may be running.
const PATIENCE: Duration = Duration::from_secs(600);

/// How often one long step may lose its leader.
const ATTEMPTS: u32 = 3;

/// The progress of a check of the whole state.
#[derive(Serialize, Deserialize, Default)]
pub struct Check {
    /// The findings so far.
    pub report: FsckReport,
    /// The number of completed steps.
    pub done: u32,
    /// The number of all steps, or 0 before the first.
    pub steps: u32,
}

impl Check {
    /// Runs at least one step, and further ones for `budget_ms`. Returns whether steps remain.
    pub async fn advance(&mut self, dfs: &Dfs, budget_ms: u32) -> Result<bool> {
        match ask(dfs, calls::Check { from: self.done, budget_ms }).await? {
            // This leader runs a version with other steps.
            (.., steps) if self.done > 0 && steps != self.steps => *self = Check::default(),
            (report, next, steps) if next > self.done => {
                merge(&mut self.report, report);
                (self.done, self.steps) = (next, steps);
            }
            _ => return Err(unexpected_answer("Check")),
        }
        Ok(self.done == 0 || self.done < self.steps)
    }
}

async fn ask(dfs: &Dfs, request: calls::Check) -> Result<(FsckReport, u32, u32)> {
    let mut attempts = 1;
    loop {
        let begun = Instant::now();
        match dfs.client.group.call(&request, PATIENCE, Deadline::after(PATIENCE)).await {
            // The step itself has used up the time for finding another leader.
            Err(failed) if failed.unknown && begun.elapsed() > PATIENCE && attempts < ATTEMPTS => attempts += 1,
            reply => return Ok(reply?),
        }
    }
}
