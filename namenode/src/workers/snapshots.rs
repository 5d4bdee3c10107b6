//! Deletes the pre-images that no snapshot needs. `dfs_meta::pre_images` finds them.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::machine::pre_images::sweep::Uncovered;
use dfs_meta::machine::pre_images::{self, Swept};
use dfs_meta::state::rows;
use dfs_proto::WireError;
use dfs_proto::limits::PRE_IMAGES_FORGOTTEN_MAX;
use tokio::sync::Notify;
use tracing::info;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// How often the leader checks for unfinished work.
const TICK: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Sweeper(Option<Sweep>);

/// One pass over the rows that were saved for snapshots.
struct Sweep {
    /// How many snapshots had been removed at its start.
    removed: u64,
    at: Swept,
    forgotten: usize,
}

impl Worker for Sweeper {
    const INTERVAL: Duration = TICK;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot clean up after removed snapshots";

    fn wake_up(namenode: &Namenode) -> Option<&Notify> {
        Some(&namenode.sweep_wanted)
    }

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let Sweep { removed, mut at, forgotten } = match (self.0.take(), namenode.read(rows::snapshots_row)?) {
            (Some(sweep), _) => sweep,
            (None, Some(row)) if row.removed > row.swept => {
                Sweep { removed: row.removed, at: Swept::default(), forgotten: 0 }
            }
            (None, _) => return Ok(Step::Idle),
        };
        let page =
            move |view: &dyn dfs_meta::View| Ok((pre_images::needless(view, PRE_IMAGES_FORGOTTEN_MAX, &mut at)?, at));
        let ((keys, is_last), at) = namenode.read_long(page).await?;
        let forgotten = forgotten + keys.len();
        if is_last || !keys.is_empty() {
            namenode.propose(Command::ForgetPreImages { keys, swept: is_last.then_some(removed) }).await?;
        }
        if is_last {
            info!(target: "audit", rows = forgotten, "cleaned up the metadata of removed snapshots");
            return Ok(Step::Idle);
        }
        self.0 = Some(Sweep { removed, at, forgotten });
        Ok(Step::Busy)
    }
}

/// Frees the old data of files outside the directories that have snapshots.
#[derive(Default)]
pub struct Trimmer(Uncovered);

impl Worker for Trimmer {
    const INTERVAL: Duration = TICK;
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot free the data outside directory snapshots";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        // After a failure, the next step begins a full pass.
        let mut at = std::mem::take(&mut self.0);
        let ((keys, is_last), at) =
            namenode.read_long(move |view| Ok((at.page(view, PRE_IMAGES_FORGOTTEN_MAX)?, at))).await?;
        if !keys.is_empty() {
            namenode.propose(Command::ForgetPreImages { keys, swept: None }).await?;
        }
        self.0 = at;
        Ok(if is_last { Step::Idle } else { Step::Busy })
    }
}
