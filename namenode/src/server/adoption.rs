//! Commits the replicas that datanodes report. A large repair reports more than the log takes at once, and that must delay
//! neither the changes of clients nor the next heartbeat: a datanode that waited for its reply would count as dead.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_proto::msg::node::{Order, Outcome, ReplicaReport};
use dfs_proto::{ChunkId, Epoch, NodeId};
use futures::StreamExt;
use tokio::time::Instant;
use tracing::{Instrument, info};

use crate::namenode::Namenode;

/// How long a heartbeat waits for the commit of its copies. Datanodes are suspect after 3 s by default.
pub const PATIENCE: Duration = Duration::from_millis(500);
/// Replicas of one report or heartbeat that are proposed at a time, so that they share log entries.
const PARALLEL: usize = 64;

/// A chunk, with the epoch and the length of a datanode's replica.
pub type Replica = (ChunkId, Epoch, u32);

pub fn copy_of(outcome: &Outcome) -> Option<Replica> {
    match *outcome {
        Outcome::Copied { chunk, epoch, len } => Some((chunk, epoch, len)),
        _ => None,
    }
}

/// Commits completed copies, and waits for that until `deadline`. Each stays in flight until its commit has ended, so
/// the planner orders new copies no faster than the log takes them.
pub async fn copies_came(namenode: &Arc<Namenode>, node: NodeId, copies: Vec<Replica>, deadline: Instant) {
    let namenode = namenode.clone();
    let copies: Vec<_> =
        copies.into_iter().filter(|(chunk, ..)| namenode.term.repair_state.commit_begins(*chunk, node)).collect();
    let commit = async move {
        let namenode = &namenode;
        let each = |(chunk, epoch, len)| async move {
            let counts = adopt(namenode, node, (chunk, epoch, len)).await;
            namenode.term.repair_state.commit_ended(chunk, node, counts);
            namenode.repair_wanted.notify_one();
        };
        futures::stream::iter(copies).for_each_concurrent(PARALLEL, each).await;
    };
    let _ = tokio::time::timeout_at(deadline, tokio::spawn(commit.in_current_span())).await;
}

/// Returns whether the datanode has recently verified an uncounted replica, and orders that otherwise. The digests keep
/// differing, so a later report has the replica again.
pub fn verify_first(namenode: &Namenode, node: NodeId, replica: &ReplicaReport) -> bool {
    let (ReplicaReport { chunk, epoch, len, .. }, repair_state) = (*replica, &namenode.term.repair_state);
    let is_verified = repair_state.was_read_lately(chunk, node);
    if !is_verified && repair_state.may_ask(chunk, node, Instant::now()) {
        namenode.term.orders.push(node, Order::Verify { chunk, epoch, len });
    }
    is_verified
}

/// Commits the complete replicas that a block report has revealed.
pub async fn replicas_found(namenode: &Namenode, node: NodeId, replicas: Vec<Replica>) {
    let each = |replica| async move {
        adopt(namenode, node, replica).await;
    };
    futures::stream::iter(replicas).for_each_concurrent(PARALLEL, each).await;
}

/// Returns whether the replica counts now. After a failure it differs from the rows, and the digests show that.
///
/// Only the target of a new copy has read every frame. Any other replica may be damaged, so it replaces no bad one before
/// it has been read.
async fn adopt(namenode: &Namenode, node: NodeId, (chunk, epoch, len): Replica) -> bool {
    let _turn = namenode.adopting.acquire().await;
    // An earlier answer about the storage class was for another copy, perhaps on another volume.
    namenode.term.placer.forget_chunk(chunk, &[node]);
    match namenode.propose(Command::AddReplica { chunk, epoch, len, node }).await {
        Ok(_) => {
            info!(%chunk, %node, len, "replica added");
            namenode.term.repair_state.copied(chunk, node, len);
            true
        }
        Err(error) => {
            info!(%chunk, %node, %error, "replica not added");
            false
        }
    }
}
