//! Group 0's leader ends abandoned transactions, and tells the other groups the outcomes.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::state::rows::junctions;
use dfs_proto::WireError;
use futures::future::join_all;
use tracing::debug;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;
use crate::server::transactions::{Participant, abort_abandoned};

#[derive(Default)]
pub struct Outcomes;

impl Worker for Outcomes {
    const INTERVAL: Duration = Duration::from_secs(1);
    // After a restore, the other groups keep their parts of snapshots until the administrator accepts its result.
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot abort a transaction between metadata groups";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let groups = namenode.following_groups()?;
        if groups.is_empty() || namenode.read(junctions::transactions)?.is_none() {
            return Ok(Step::Idle);
        }
        abort_abandoned(namenode).await?;
        let finish = |group| async move { Participant::find(namenode, group).await?.finish().await };
        let finishing: Vec<_> = groups.iter().map(|entry| finish(entry.group())).collect();
        // The worker for the shared state warns of a silent group.
        for error in join_all(finishing).await.into_iter().filter_map(Result::err) {
            debug!(%error, "cannot send the outcomes of transactions; will retry");
        }
        Ok(Step::Idle)
    }
}
