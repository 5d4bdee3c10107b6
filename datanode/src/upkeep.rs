//! Periodic maintenance: background syncs, free space, purging the trash, unlocking volumes and detecting hung disks.
//!
//! The trash expires only by a clock that has been compared with the leader's.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::groups::GroupId;
use futures::future::join_all;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::node::Node;
use crate::store::Store;

/// This equals the kernel's timeout for hung tasks. A disk that is only busy responds sooner.
pub const HANGS: Duration = Duration::from_secs(120);

/// The number of replicas that `check_indexed` checks between two pauses, and the pause as a multiple of the time that
/// they took.
const CHECK_BATCH: usize = 64;
const CHECK_PAUSE_FACTOR: u32 = 4;

/// How often the key command runs for a locked volume.
const UNLOCK_INTERVAL_MS: u64 = 5000;

/// Runs a task that is safe to drop at any point, and drops it at `stop`.
pub async fn until(stop: CancellationToken, task: impl Future<Output = ()>) {
    stop.run_until_cancelled(task).await;
}

/// Compares the replicas that the start took from an index with their files. Damage shows in the next heartbeat.
pub async fn check_indexed(store: &Arc<Store>) {
    for shard in 0..DIGEST_SHARDS {
        for batch in store.chunks.unchecked(shard).chunks(CHECK_BATCH) {
            let (batch, begun) = (batch.to_vec(), Instant::now());
            // A replica that cannot be checked now is checked at its first use, or by the scrubber.
            let _ =
                store.blocking(move |store| batch.into_iter().try_for_each(|chunk| store.check(chunk).map(drop))).await;
            tokio::time::sleep(begun.elapsed() * CHECK_PAUSE_FACTOR).await;
        }
    }
}

/// Syncs written bytes within the sync interval plus the duration of one sync. Lazily synced replicas may wait longer.
pub async fn sync_lazily(node: Arc<Node>, stop: CancellationToken) {
    let mut rounds = Rounds::every(node.config.sync_interval_ms, stop);
    while rounds.next().await {
        if let Err(error) = node.store.blocking(|store| store.sync_due()).await {
            warn!(%error, "cannot sync open chunks");
        }
    }
}

/// Refreshes the figures for heartbeats, purges expired trash, and closes idle extra connections.
pub async fn maintain_volumes(node: Arc<Node>, stop: CancellationToken) {
    let mut rounds = Rounds::every(node.config.heartbeat_interval_ms, stop);
    while rounds.next().await {
        node.pool.close_unused(Duration::MAX);
        // The trash does not expire by a clock that has not been compared with the leader's.
        let times = GroupId::all().filter_map(|group| Some(node.leader_clock(group)?.earliest().secs));
        let now_s = times.min().map_or(0, |secs| u64::try_from(secs).unwrap_or(0));
        let trash_before_s = now_s.saturating_sub(node.config.trash_delay_s);
        let (period_s, asked_s) = (node.config.scrub_period_s, node.scrub.asked_s());
        let config = node.config.clone();
        let maintained = node.store.blocking(move |store| {
            store.maintain(trash_before_s);
            (store.take_late(&config), store.scrub_status(period_s, asked_s))
        });
        match maintained.await {
            Ok((late, status)) => {
                node.scrub.note(status);
                for number in late {
                    let store = node.store.clone();
                    tokio::task::spawn_blocking(move || store.scan_late(number));
                }
            }
            Err(error) => warn!(%error, "volume maintenance failed"),
        }
    }
}

/// Unlocks the volumes that were locked or unmounted at the start; `maintain_volumes` then opens them. It is a separate
/// task because a key command can hang.
pub async fn unlock_volumes(node: Arc<Node>, stop: CancellationToken) {
    let mut rounds = Rounds::every(UNLOCK_INTERVAL_MS, stop.clone());
    while rounds.next().await {
        for volume in node.store.awaited_volumes() {
            stop.run_until_cancelled(node.store.blocking(move |store| store.try_unlock(&volume))).await;
        }
    }
}

/// Returns when a disk has not responded for `patience`, not even with an error. A cloud volume or a failing controller
/// can hang like that. Such a disk blocks every thread that uses it, and eventually all threads of the process. The
/// datanode must then exit, because only then does the leader consider it dead and copy its replicas.
pub async fn find_hanging(store: &Arc<Store>, patience: Duration) -> anyhow::Error {
    loop {
        let answer = |volume| store.blocking(move |store| store.await_answer(volume));
        let answers = join_all(store.usable_volumes().into_iter().map(answer));
        if tokio::time::timeout(patience, answers).await.is_err() {
            return anyhow::anyhow!(
                "a disk of this datanode has not responded for {} s; check the disks, then restart the datanode",
                patience.as_secs()
            );
        }
        tokio::time::sleep(patience / 10).await;
    }
}

struct Rounds {
    ticks: Interval,
    stop: CancellationToken,
}

impl Rounds {
    fn every(interval_ms: u64, stop: CancellationToken) -> Rounds {
        let mut ticks = tokio::time::interval(Duration::from_millis(interval_ms));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Rounds { ticks, stop }
    }

    /// Waits for the next round. Returns `false` at shutdown.
    async fn next(&mut self) -> bool {
        self.stop.run_until_cancelled(self.ticks.tick()).await.is_some()
    }
}
