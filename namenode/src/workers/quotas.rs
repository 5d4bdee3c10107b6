//! Purges what the trash has beyond a quota, and recounts the data of removed snapshots.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::inspect::purge::quotas::{BeyondQuota, beyond_quota};
use dfs_meta::state::rows::retained::next_recount;
use dfs_proto::{InodeId, WireError};
use tracing::info;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// What the previous step of this pass has purged.
#[derive(Default)]
pub struct Retained(Option<BeyondQuota>);

impl Worker for Retained {
    const INTERVAL: Duration = Duration::from_secs(1);
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot limit what the trash and snapshots retain under quotas";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let has_recount = namenode.read(next_recount)?.is_some();
        if has_recount {
            namenode.propose(Command::RecountSnapshots).await?;
        }
        let has_purged = namenode.read(dfs_meta::state::rows::quota_domains)?.is_some() && self.purge(namenode).await?;
        Ok(if has_recount || has_purged { Step::Busy } else { Step::Idle })
    }
}

impl Retained {
    /// Returns false at the end of a pass through the domains.
    async fn purge(&mut self, namenode: &Arc<Namenode>) -> Result<bool, WireError> {
        let (last, now) = (self.0.take(), namenode.consensus.now());
        let from = last.as_ref().map_or(InodeId(0), |last| last.domain);
        let find = move |view: &dyn dfs_meta::View| match beyond_quota(view, now, from)? {
            // A delegation keeps these entries until a later pass.
            found if found.is_some() && found == last => beyond_quota(view, now, InodeId(from.0 + 1)),
            found => Ok(found),
        };
        let Some(found) = namenode.read_long(find).await? else { return Ok(false) };
        info!(target: "audit", entries = found.entries.len(), directory = %found.domain, "purging trash beyond a quota");
        namenode.propose(Command::EmptyTrash { entries: found.entries.clone() }).await?;
        self.0 = Some(found);
        Ok(true)
    }
}
