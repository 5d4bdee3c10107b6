//! Empties the volumes that are being drained, and then retires them.
//!
//! The datanode moves one sealed replica at a time to another of its volumes. If none has space, it asks the leader to
//! place the replica on another datanode. Nothing happens before the volumes have been scanned.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::ChunkId;
use dfs_proto::msg::node::Outcome;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::node::Node;
use crate::orders::rest;
use crate::store::{Moved, State, Store, StoreError};

/// How often the datanode checks for draining volumes.
const LOOK: Duration = Duration::from_secs(1);

/// How often a request to the leader is repeated, because the leader can forget it.
const REPEAT: Duration = Duration::from_secs(60);

/// The most replicas that the leader is asked to move at a time. This is well below the capacity of
/// `heartbeat::Outcomes`. More are requested as these leave.
const UNWANTED_MAX: usize = 1024;

/// The rate at which replicas move. Two disks can sustain it while they serve clients.
pub const BYTES_PER_S: u64 = 128 << 20;

/// Empties the draining volumes. It never returns.
pub async fn run(node: Arc<Node>) {
    let mut told = HashMap::new();
    loop {
        tokio::time::sleep(LOOK).await;
        // Until the scan has finished, an empty table does not mean that a volume is empty.
        if node.store.is_scanned() {
            step(&node, &mut told).await;
        }
    }
}

async fn step(node: &Arc<Node>, told: &mut HashMap<ChunkId, Instant>) {
    told.retain(|_, at| at.elapsed() < REPEAT);
    for (volume, chunks) in node.store.draining() {
        if chunks.is_empty() {
            match node.store.blocking(move |store| store.retire_volume(volume)).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => warn!(volume, %error, "cannot retire a drained volume"),
                Err(error) => warn!(volume, %error, "cannot retire a drained volume"),
            }
        }
        let mut no_space = false;
        for chunk in chunks {
            if let Some(replica) = node.store.get(chunk).filter(|replica| replica.state != State::Sealed) {
                // The leader orders the deletion of a damaged replica. The writer of an open one continues in a new
                // chunk on another volume.
                node.store.end_appends(chunk, replica.epoch);
                continue;
            }
            if no_space {
                unwanted(node, chunk, told);
                continue;
            }
            match move_at_limited_rate(node, chunk, Store::move_replica).await {
                Ok(Moved::NoSpace) => {
                    no_space = true;
                    unwanted(node, chunk, told);
                }
                Ok(Moved::Yes | Moved::Damaged(_) | Moved::NotNow | Moved::Needless) => {}
                // The next step starts again, a second later.
                Err(StoreError::Stalled) => break,
                Err(error) => info!(%chunk, %error, "cannot move a replica yet; will retry"),
            }
        }
    }
}

/// Runs one of the store's moves, and returns when the next one may begin. It reports a damaged replica to the leader.
pub async fn move_at_limited_rate(
    node: &Arc<Node>,
    chunk: ChunkId,
    work: fn(&Store, ChunkId) -> Result<Moved, StoreError>,
) -> Result<Moved, StoreError> {
    let begun = Instant::now();
    let moving = node.store.blocking(move |store| work(store, chunk));
    let moved = node.store.unless_blocked(chunk, moving).await?;
    match (&moved, node.store.get(chunk)) {
        (Moved::Yes, Some(replica)) => {
            tokio::time::sleep(rest(u64::from(replica.len), BYTES_PER_S).saturating_sub(begun.elapsed())).await;
        }
        (Moved::Damaged(reason), Some(replica)) => {
            node.outcomes.push(Outcome::Bad { chunk, epoch: replica.epoch, reason: reason.clone() });
        }
        _ => {}
    }
    Ok(moved)
}

/// Asks the leader to place a replica on another datanode, unless it was asked recently.
fn unwanted(node: &Node, chunk: ChunkId, told: &mut HashMap<ChunkId, Instant>) {
    if told.contains_key(&chunk) || told.len() >= UNWANTED_MAX {
        return;
    }
    if let Some(replica) = node.store.get(chunk) {
        told.insert(chunk, Instant::now());
        node.outcomes.push(Outcome::Unwanted { chunk, epoch: replica.epoch });
    }
}
