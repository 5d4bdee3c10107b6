//! Completes the truncations whose clients have stopped between two steps.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::state::rows::truncations::{TruncationRow, truncations};
use dfs_proto::{ErrorKind, InodeId, WireError};

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// The rows at the end of the previous step. A client that is still at work has changed its row since.
#[derive(Default)]
pub struct Truncations(Vec<(InodeId, TruncationRow)>);

impl Worker for Truncations {
    const INTERVAL: Duration = Duration::from_millis(500);
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot complete a truncation";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let (mut stalled, mut next) = (namenode.read(truncations)?, Step::Idle);
        stalled.retain(|row| self.0.contains(row));
        for (inode, _) in stalled {
            match namenode.propose(Command::ContinueTruncation(inode)).await {
                Ok(_) => next = Step::Busy,
                Err(error) if error.kind == ErrorKind::Delegated => {}
                Err(error) => return Err(error),
            }
        }
        self.0 = namenode.read(truncations)?;
        Ok(next)
    }
}
