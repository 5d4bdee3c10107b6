//! Moves replicas from full volumes to empty ones, one at a time. The store decides which moves help.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::ChunkId;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use crate::drain::move_at_limited_rate;
use crate::node::Node;
use crate::pacing::REST_FACTOR;
use crate::store::{Moved, Store};

/// How often the datanode compares its volumes.
const INTERVAL: Duration = Duration::from_secs(2);

/// Volumes can stay uneven, for example because of another program's files. Each attempt searches all replicas, so the
/// interval then doubles up to this limit.
const INTERVAL_MAX: Duration = Duration::from_secs(300);

/// Evens out the volumes. It never returns.
pub async fn run(node: Arc<Node>) {
    let mut interval = INTERVAL;
    loop {
        sleep(interval).await;
        if node.store.overfull_volumes().is_empty() {
            interval = INTERVAL;
            continue;
        }
        interval = match pass(&node).await {
            0 => (2 * interval).min(INTERVAL_MAX),
            replicas => {
                info!(replicas, "moved replicas to even out the volumes");
                INTERVAL
            }
        };
    }
}

/// Tries each replica of the overfull volumes at most once, and returns how many it has moved.
async fn pass(node: &Arc<Node>) -> u64 {
    let (mut untried, mut replicas) = (BTreeMap::new(), 0);
    while let Some(chunk) = next_replica(&node.store, &mut untried).await {
        let begun = Instant::now();
        match move_at_limited_rate(node, chunk, Store::move_to_emptier).await {
            Ok(Moved::Yes) => replicas += 1,
            Ok(Moved::NoSpace) => break,
            Ok(Moved::Needless | Moved::NotNow | Moved::Damaged(_)) => {}
            Err(error) => debug!(%chunk, %error, "cannot move a replica to an emptier volume"),
        }
        if node.clients.are_active() || node.orders.has_copies() {
            sleep(begun.elapsed() * REST_FACTOR).await;
        }
    }
    replicas
}

/// A replica of the fullest volume that has an untried one. Each volume is listed when it first comes up.
async fn next_replica(store: &Arc<Store>, untried: &mut BTreeMap<usize, Vec<ChunkId>>) -> Option<ChunkId> {
    for volume in store.overfull_volumes() {
        if let Entry::Vacant(entry) = untried.entry(volume) {
            let list = move |store: &Store| store.chunks.matching(|replica| replica.is_sealed_on(volume));
            entry.insert(store.blocking(list).await.ok()?.into_iter().map(|(chunk, _)| chunk).collect());
        }
        if let Some(chunk) = untried.get_mut(&volume).and_then(Vec::pop) {
            return Some(chunk);
        }
    }
    None
}
