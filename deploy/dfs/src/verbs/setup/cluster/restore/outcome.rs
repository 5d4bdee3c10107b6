//! Waits for the datanodes of a restored metadata group, and checks that they have its data.

use dfs_cli::cluster_status;
use dfs_cli::error::{Failure, Result};
use dfs_cli::node_names::NodeNames;
use dfs_cli::text::plural;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::backup::SafeMode;
use dfs_proto::{InodeId, NodeId};
use tokio::time::{Duration, Instant, sleep};

use super::REPORT_WAIT;
use crate::verbs::recovery::safe_mode::predates_restore;

const POLL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Outcome {
    pub unreported: Vec<NodeId>,
    /// The backup predates another restore or a recovery.
    pub is_outdated: bool,
    /// A datanode that is not dead has yet to report, so the leader cannot tell what is missing.
    is_uncertain: bool,
    missing_chunks: u64,
}

impl Outcome {
    /// `absent` are the datanodes that will not report. Fails if the group elects no leader.
    pub async fn of(config: &ClusterConfig, absent: &[NodeId]) -> Result<Outcome> {
        let dfs = Dfs::connect(config, Options { op_deadline: REPORT_WAIT, ..Options::default() }).await?;
        let start = Instant::now();
        while let Some(SafeMode { unreported, .. }) = dfs.admin().safe_mode().await? {
            let is_late = start.elapsed() >= REPORT_WAIT;
            if is_late || unreported.iter().all(|node| absent.contains(node)) {
                let is_uncertain = !unreported.is_empty() && !are_dead(&dfs, &unreported).await;
                if is_late || !is_uncertain {
                    let missing_chunks = dfs.admin().fsck(InodeId::ROOT).await?.chunks.missing;
                    let is_outdated = predates_restore(&dfs).await?;
                    return Ok(Outcome { unreported, is_outdated, is_uncertain, missing_chunks });
                }
            }
            sleep(POLL).await;
        }
        Ok(Outcome::default())
    }

    pub fn require_data(&self, names: &NodeNames, is_full: bool) -> Result {
        let mut failure = if self.missing_chunks > 0 {
            let chunks = plural(self.missing_chunks, "chunk");
            Failure::failed(format!("the metadata is restored, but the datanodes lack {chunks}"))
                .cause("`dfs fsck` names the affected files")
        } else if self.is_uncertain {
            Failure::temporary("the metadata is restored, but not all data has been found yet")
        } else {
            return Ok(());
        };
        if !self.unreported.is_empty() {
            let nodes: Vec<_> = self.unreported.iter().map(|node| names.of(*node)).collect();
            failure = failure.cause(format!("these datanodes have not reported: {}", nodes.join(", ")));
        }
        Err(failure.hint(match is_full {
            true => "start all restored datanodes with their disks mounted, and repeat this command",
            false => {
                "start all datanodes with their disks mounted, add forgotten disks with `dfs volume add`, and repeat \
                 this command; pass --reinstalled MACHINE for a datanode that has lost its system disk"
            }
        }))
    }
}

async fn are_dead(dfs: &Dfs, nodes: &[NodeId]) -> bool {
    cluster_status::ask_leader(dfs).await.is_ok_and(|status| {
        status.datanodes.iter().all(|it| it.liveness == Liveness::Dead || !nodes.contains(&it.node))
    })
}
