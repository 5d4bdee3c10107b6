//! Reviews the path checks on every namenode, and checks the datanodes that no other datanode has reached.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::meta::ReplicaAt;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::namenode::Namenode;
use crate::server::reachability::connects;

const TICK: Duration = Duration::from_millis(500);
/// Bounds the namenode's traffic when the datanodes cannot reach each other at all.
const PARALLEL: usize = 8;

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let (mut checks, mut running) = (FuturesUnordered::new(), BTreeSet::<NodeId>::new());
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            Some(node) = checks.next() => {
                running.remove(&node);
            }
            _ = ticks.tick() => {
                for at in review(&namenode) {
                    if running.len() < PARALLEL && running.insert(at.node) {
                        checks.push(check(&namenode, at));
                    }
                }
            }
        }
    }
}

/// Returns the datanodes to check.
fn review(namenode: &Namenode) -> Vec<ReplicaAt> {
    let now = Instant::now();
    let mut paths = namenode.nodes.paths();
    paths.review(now);
    paths.due_for_own_check(now)
}

/// Only two failed handshakes in a row count as a failure.
async fn check(namenode: &Namenode, at: ReplicaAt) -> NodeId {
    let began = Instant::now();
    let works = connects(namenode, at).await || connects(namenode, at).await;
    namenode.nodes.paths().checked(at, began, works, Instant::now());
    at.node
}
