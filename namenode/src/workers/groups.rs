//! Group 0's leader keeps the shared state of the other metadata groups up to date.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::WireError;
use dfs_rpc::{Outage, OutageReport};
use tokio::time::Instant;
use tracing::warn;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;
use crate::server::groups::{recover_unlisted, spread};

#[derive(Default)]
pub struct SharedState(Outage);

impl Worker for SharedState {
    const INTERVAL: Duration = Duration::from_secs(1);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot update the list of metadata groups";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        if let Err(error) = spread::to_all(namenode, None).await {
            if !matches!(self.0.failed(Instant::now()), OutageReport::Repeated) {
                warn!(%error, "cannot send the keys and settings to a metadata group; will retry");
            }
        } else {
            self.0.end();
        }
        recover_unlisted(namenode).await.map(|()| Step::Idle)
    }
}
