//! Compresses sealed replicas in the background, one at a time, and reports the saving to the leader.
//!
//! Nothing is compressed until the volumes have been scanned and a leader has sent `compress-after`. The work yields to
//! clients and to repair, unless the volume is short of space.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dfs_proto::ChunkId;
use dfs_proto::msg::compression::{CompressionReply, CompressionRequest};
use dfs_rpc::{Connection, call_namenode};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::clock;
use crate::node::Node;
use crate::pacing::REST_FACTOR;
use crate::store::StoreError;

/// The time between two reports, and between two passes.
const INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a search through all replicas, as a multiple of the search's duration.
const SEARCH_PAUSE_FACTOR: u32 = 100;

/// The delay before a failed compression is retried.
const RETRY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Compression {
    /// The setting `compress-after`. It is 0 until a leader has sent it.
    after_s: AtomicU64,
    reported: Mutex<Option<Instant>>,
}

/// Called after each heartbeat that a leader has answered. Never delays the next one.
pub fn after_heartbeat(node: &Arc<Node>, leader: &Connection) {
    let mut reported = node.compression.reported.lock();
    if reported.is_some_and(|at| at.elapsed() < INTERVAL) {
        return;
    }
    *reported = Some(Instant::now());
    let (node, leader) = (node.clone(), leader.clone());
    tokio::spawn(async move {
        let request = CompressionRequest::Report(node.store.chunks.saving());
        match call_namenode(&leader, &request, INTERVAL).await {
            Ok(CompressionReply::After { seconds }) => {
                node.compression.after_s.store(seconds, Ordering::Relaxed);
            }
            answer => debug!(?answer, "the leader has not sent the setting compress-after"),
        }
    });
}

/// A replica that is not compressed yet.
#[derive(Clone, Copy)]
struct Waiting {
    seen: Instant,
    /// The time since its last verification when it was first seen. Later scrubs do not make it younger.
    earlier_s: u64,
    failed: Option<Instant>,
}

impl Waiting {
    /// Repair writes plain copies, so a volume that is short of space compresses them at once.
    fn is_due(self, now: Instant, after_s: u64, is_short: bool) -> bool {
        let is_old = self.earlier_s + (now - self.seen).as_secs() >= after_s;
        after_s > 0 && (is_old || is_short) && self.failed.is_none_or(|at| now - at >= RETRY)
    }
}

/// The pause after compressing a replica, as a multiple of the time that it took.
fn pause_factor(is_short: bool, is_repairing: bool, serves_clients: bool) -> u32 {
    match (is_short, is_repairing) {
        (true, _) => 0,
        (false, false) if serves_clients => REST_FACTOR,
        (false, false) => 1,
        (false, true) => 9,
    }
}

pub async fn run(node: Arc<Node>, stop: CancellationToken) {
    let (mut waiting, mut pause) = (HashMap::<ChunkId, Waiting>::new(), INTERVAL);
    let after_s = || node.compression.after_s.load(Ordering::Relaxed);
    while stop.run_until_cancelled(sleep(pause)).await.is_some() {
        let (known, seen, now_s) = (std::mem::take(&mut waiting), Instant::now(), clock::now_s());
        if after_s() == 0 || !node.store.is_scanned() {
            continue;
        }
        let candidates = node.store.blocking(|store| store.uncompressed()).await.unwrap_or_default();
        pause = INTERVAL.max(seen.elapsed() * SEARCH_PAUSE_FACTOR);
        let mut without_space = 0;
        for (chunk, replica) in candidates {
            let new = Waiting { seen, earlier_s: now_s.saturating_sub(replica.verified_s), failed: None };
            let entry = waiting.entry(chunk).or_insert(known.get(&chunk).copied().unwrap_or(new));
            let (begun, is_short) = (Instant::now(), node.store.is_short_of_space(&replica));
            if !entry.is_due(begun, after_s(), is_short) {
                tokio::task::consume_budget().await;
                continue;
            }
            let compressing = node.store.blocking(move |store| store.compress(chunk));
            if let Err(error) = node.store.unless_blocked(chunk, compressing).await {
                debug!(%chunk, %error, "cannot compress the replica");
                entry.failed = Some(begun);
                without_space += u64::from(matches!(error, StoreError::NoSpace));
                if matches!(error, StoreError::Damaged { .. }) {
                    node.orders.suspect(chunk);
                }
            }
            let factor = pause_factor(is_short, node.orders.has_copies(), node.clients.are_active());
            let rest = sleep(begun.elapsed() * factor);
            if stop.run_until_cancelled(rest).await.is_none() {
                return;
            }
        }
        if without_space > 0 {
            warn!(replicas = without_space, "a volume is too full for a compressed copy; free up to 64 MiB on it");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_due_by_age_or_by_lack_of_space_but_not_soon_after_a_failure() {
        let seen = Instant::now();
        let (replica, now) = (Waiting { seen, earlier_s: 10, failed: None }, seen + Duration::from_secs(5));
        let cases = [(15, false), (16, false), (16, true), (0, true)];
        assert_eq!(cases.map(|(after_s, is_short)| replica.is_due(now, after_s, is_short)), [true, false, true, false]);
        let failed = Waiting { failed: Some(seen), ..replica };
        assert!(!failed.is_due(now, 1, true) && failed.is_due(now + RETRY, 1, true));
    }
}
