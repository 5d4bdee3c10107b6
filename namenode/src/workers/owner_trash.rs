//! Purges what the trash has beyond the limit of a user or group.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::inspect::purge::owners::{beyond_owner_limits, trash_position};
use dfs_proto::WireError;
use dfs_proto::limits::TRASH_EMPTIED_MAX;
use tokio::time::Instant;
use tracing::info;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// The pause after a search, as a multiple of its time, so that a large trash takes a twentieth of one core.
const PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub struct OwnerTrash {
    /// The `trash_position` before the last search that found nothing.
    checked: u64,
    next_search: Option<Instant>,
}

impl Worker for OwnerTrash {
    const INTERVAL: Duration = Duration::from_secs(1);
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot limit what the trash retains of users and groups";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let (position, began, now) = (namenode.read(trash_position)?, Instant::now(), namenode.consensus.now());
        if position == self.checked || self.next_search.is_some_and(|next| began < next) {
            return Ok(Step::Idle);
        }
        let found = namenode.read_long(move |view| beyond_owner_limits(view, now)).await?;
        self.next_search = Some(began + began.elapsed() * PAUSE_FACTOR);
        if found.is_empty() {
            self.checked = position;
        }
        for entries in found.chunks(TRASH_EMPTIED_MAX) {
            if namenode.in_safe_mode() {
                break;
            }
            info!(target: "audit", entries = entries.len(), "purging trash beyond the limit of a user or group");
            namenode.propose(Command::EmptyTrash { entries: entries.to_vec() }).await?;
        }
        Ok(Step::Idle)
    }
}
