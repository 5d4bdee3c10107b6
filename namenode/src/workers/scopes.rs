//! Recalls the delegations that have left the scope of their holder's key.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::scope::departed::departed_delegations;
use dfs_proto::WireError;
use tokio::time::Instant;

use super::driver::{RunsOn, Step, Worker};
use crate::leader::recall_all;
use crate::namenode::Namenode;

/// The pause is at least this many times as long as the search.
const PAUSE_RATIO: u32 = 50;

#[derive(Default)]
pub struct Scopes;

impl Worker for Scopes {
    const INTERVAL: Duration = Duration::from_secs(1);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot check the delegations of restricted keys";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let began = Instant::now();
        recall_all(namenode, namenode.read_long(departed_delegations).await?);
        Ok(Step::After((began.elapsed() * PAUSE_RATIO).clamp(Self::INTERVAL, Duration::from_secs(60))))
    }
}
