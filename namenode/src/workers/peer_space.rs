//! Asks the namenodes whether their disks are nearly full. While a majority has space, the group continues without the
//! others. Otherwise the full ones are needed for every commit, so the metadata must not grow.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::WireError;
use tokio::time::Instant;
use tracing::{info, warn};

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// Namenodes that share a disk notice at slightly different times that it is full, so the leader does not act at once.
const HAND_OVER_AFTER: Duration = Duration::from_secs(1);
/// A transfer that fails has held up writes for some seconds.
const HAND_OVER_AGAIN: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct PeerSpace {
    /// When this namenode transfers leadership, if it still leads with a full disk then.
    hand_over_at: Option<Instant>,
}

impl Worker for PeerSpace {
    /// The metadata grows by far less than a disk's headroom in this time.
    const INTERVAL: Duration = Duration::from_secs(1);
    /// A new leader then knows the answers already.
    const RUNS_ON: RunsOn = RunsOn::EveryNamenode;
    const FAILURE: &'static str = "cannot transfer leadership away from this namenode's full disk";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let consensus = &namenode.consensus;
        let (space, raft_status) = (consensus.space().await, consensus.raft_status());
        let has_majority = space.has_majority(&raft_status.voters);
        let is_needed = |node: &u64| !has_majority && raft_status.voters.iter().any(|set| set.contains(node));
        let (needed, paused): (BTreeSet<u64>, BTreeSet<u64>) =
            space.short().filter(|node| *node != raft_status.node).partition(is_needed);
        let name = needed.iter().find_map(|node| raft_status.members.get(node)).map(|member| member.name.clone());
        namenode.process.reserve.set_short_peer(name);
        let before = consensus.pause_replication(paused.clone());
        if raft_status.leads() {
            for node in paused.difference(&before) {
                warn!(node, "pausing replication to a namenode whose disk is nearly full");
            }
            for node in before.difference(&paused) {
                info!(node, "resuming replication to a namenode");
            }
        }
        if !raft_status.leads() || space.has_space(raft_status.node) || !has_majority {
            self.hand_over_at = None;
        } else if Instant::now() >= *self.hand_over_at.get_or_insert(Instant::now() + HAND_OVER_AFTER) {
            self.hand_over_at = Some(Instant::now() + HAND_OVER_AGAIN);
            consensus.hand_over(None).await?;
        }
        Ok(Step::Idle)
    }
}
