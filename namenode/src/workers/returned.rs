//! Has bad replicas verified when their datanode's digest shows them again, as it does after a disk is mounted again.
//! `report_came` does the same for shards whose digest still differs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_planner::repair::Trouble;
use dfs_proto::chunk::digest_shard;
use dfs_proto::{ChunkId, Epoch, NodeId, WireError};

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;
use crate::server::datanode::ask_to_verify;

/// Verifications that wait on one datanode, so that its queue keeps space for others.
const PER_NODE_MAX: usize = 256;

#[derive(Default)]
pub struct ReturnedReplicas;

impl Worker for ReturnedReplicas {
    const INTERVAL: Duration = Duration::from_secs(3);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot look for replicas that have returned";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let troubles = namenode.term.repair_state.troubles();
        if !troubles.is_empty() {
            let found = namenode.read_long_with(move |me, view| returned(me, view, troubles)).await?;
            ask_to_verify(namenode, found);
        }
        Ok(Step::Idle)
    }
}

fn returned(
    namenode: &Namenode,
    view: &dyn View,
    troubles: impl IntoIterator<Item = Trouble>,
) -> Result<Vec<(NodeId, ChunkId, Epoch)>, Fault> {
    let (mut agreement, mut found) = (namenode.agreement(view), BTreeMap::<NodeId, Vec<_>>::new());
    for trouble in troubles {
        let Trouble::Bad(chunk, node) = trouble else { continue };
        let of_node = found.entry(node).or_default();
        if of_node.len() < PER_NODE_MAX
            && namenode.is_live(node)
            && agreement.holds(node, digest_shard(chunk))?
            && let Some(row) = rows::chunk(view, chunk)?.filter(|row| row.replicas.contains(&node))
        {
            of_node.push((node, chunk, row.epoch));
        }
    }
    Ok(found.into_values().flatten().collect())
}
