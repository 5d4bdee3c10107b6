//! Group 0's leader keeps the shared state of the other metadata groups up to date.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::WireError;
use dfs_proto::msg::groups::GROUPS_MAX;
use dfs_rpc::{Outage, OutageReport};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;
use crate::server::groups::{recover_unlisted, spread};

/// Each group has its own task, so that a silent group does not let the leases of the others expire.
#[derive(Default)]
pub struct SharedState([Sender; GROUPS_MAX]);

#[derive(Default)]
struct Sender {
    /// At most one.
    copy: JoinSet<Result<(), WireError>>,
    outage: Outage,
}

impl Worker for SharedState {
    const INTERVAL: Duration = Duration::from_secs(1);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot update the list of metadata groups";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        for entry in namenode.following_groups()? {
            let Sender { copy, outage } = &mut self.0[entry.group().index()];
            match copy.try_join_next() {
                Some(Ok(Err(error))) => {
                    let report = outage.failed(Instant::now());
                    if !matches!(report, OutageReport::Repeated) {
                        warn!(%error, "cannot send the keys and settings to a metadata group; will retry");
                    }
                }
                Some(_) => {
                    outage.end();
                }
                None => {}
            }
            if copy.is_empty() {
                let namenode = namenode.clone();
                copy.spawn(async move { spread::to_group(&namenode, &entry, None).await.map(drop) });
            }
        }
        recover_unlisted(namenode).await.map(|()| Step::Idle)
    }
}
