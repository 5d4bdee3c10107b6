//! Periodic maintenance: background syncs, free space, purging the trash, unlocking volumes and detecting hung disks.
//!
//! The trash expires only by a clock that has been compared with the leader's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::groups::GroupId;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::node::Node;
use crate::store::{HUNG_S, ROUND, Store};

/// How long a round of maintenance waits for its volumes. A volume that takes longer skips rounds until it has finished.
const VOLUME_WAIT: Duration = Duration::from_millis(500);

/// How long the datanode tries to record the failure of a hung volume before it continues to watch the others.
const RECORD_WAIT: Duration = Duration::from_secs(5);

/// How often the datanode checks that it still has a thread for disk work.
const THREAD_CHECK_INTERVAL: Duration = Duration::from_secs(12);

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
    let mut jobs = VolumeJobs::default();
    while rounds.next().await {
        jobs.run(&node.store, node.store.volumes_with_open_chunks(), Store::sync_due).await;
    }
}

/// Refreshes the figures for heartbeats, purges expired trash, and closes idle extra connections.
pub async fn maintain_volumes(node: Arc<Node>, stop: CancellationToken) {
    let mut rounds = Rounds::every(node.config.heartbeat_interval_ms, stop);
    let mut jobs = VolumeJobs::default();
    while rounds.next().await {
        node.pool.close_unused(Duration::MAX);
        // The trash does not expire by a clock that has not been compared with the leader's.
        let times = GroupId::all().filter_map(|group| Some(node.leader_clock(group)?.earliest().secs));
        let now_s = times.min().map_or(0, |secs| u64::try_from(secs).unwrap_or(0));
        let trash_before_s = now_s.saturating_sub(node.config.trash_delay_s);
        let maintain = move |store: &Store, volume: usize| store.maintain_volume(volume, trash_before_s);
        jobs.run(&node.store, node.store.usable_volumes(), maintain).await;
        let (period_s, asked_s) = (node.config.scrub_period_s, node.scrub.asked_s());
        let config = node.config.clone();
        let maintained = node.store.blocking(move |store| {
            store.close_unused_files();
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

/// Fails each volume whose disk hangs. Returns only if the datanode cannot continue without that disk. It must then exit,
/// because only then does the leader consider it dead and copy its replicas.
pub async fn watch_disks(store: &Arc<Store>) -> anyhow::Error {
    tokio::select! {
        biased;
        error = fail_hung_volumes(store) => error,
        error = find_blocked_store(store) => error,
    }
}

async fn fail_hung_volumes(store: &Arc<Store>) -> anyhow::Error {
    loop {
        tokio::time::sleep(ROUND).await;
        for volume in store.watch_round() {
            let hang = format!("the disk of volume {} has not responded for {HUNG_S} s", volume.path().display());
            // An outage of shared storage stalls all disks of all datanodes. If they failed, an administrator would have
            // to add each one again.
            if store.is_unresponsive() {
                return anyhow::anyhow!(
                    "{hang}, and no other volume works; check the disks, then restart the datanode"
                );
            }
            let _ = tokio::time::timeout(RECORD_WAIT, store.blocking(move |store| store.fail_hung(&volume))).await;
            // The first scan waits for every volume.
            if !store.is_scanned() {
                return anyhow::anyhow!("{hang}; restart the datanode, which then continues without that volume");
            }
        }
    }
}

/// Returns when hanging disks have blocked all threads, or a thread that holds the register, which heartbeats need.
async fn find_blocked_store(store: &Arc<Store>) -> anyhow::Error {
    'probes: loop {
        let mut probe = std::pin::pin!(store.blocking(Store::await_register));
        // Rounds are counted, so that a process that was paused does not blame its disks.
        for _ in 0..HUNG_S {
            if tokio::time::timeout(ROUND, &mut probe).await.is_ok() {
                tokio::time::sleep(THREAD_CHECK_INTERVAL).await;
                continue 'probes;
            }
        }
        break;
    }
    anyhow::anyhow!("a disk has blocked the whole datanode for {HUNG_S} s; check the disks, then restart the datanode")
}

/// Runs a periodic job for each volume on a thread of its own, so that a disk that hangs does not stop the others.
#[derive(Default)]
struct VolumeJobs {
    /// The jobs of earlier rounds that had not finished in time, by volume number.
    late: BTreeMap<usize, JoinHandle<()>>,
}

impl VolumeJobs {
    async fn run(
        &mut self,
        store: &Arc<Store>,
        volumes: impl IntoIterator<Item = usize>,
        job: impl Fn(&Store, usize) + Copy + Send + 'static,
    ) {
        self.late.retain(|_, task| !task.is_finished());
        let mut started = Vec::new();
        for volume in volumes {
            if !self.late.contains_key(&volume) {
                let store = store.clone();
                started.push((volume, tokio::task::spawn_blocking(move || job(&store, volume))));
            }
        }
        let deadline = Instant::now() + VOLUME_WAIT;
        for (volume, mut task) in started {
            match tokio::time::timeout_at(deadline, &mut task).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => warn!(volume, %error, "volume maintenance failed"),
                Err(_) => drop(self.late.insert(volume, task)),
            }
        }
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
