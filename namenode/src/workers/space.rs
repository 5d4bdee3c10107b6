//! Watches the free space on this namenode's disk, on the leader and on followers. It manages the reserve, keeps
//! compactions from filling the disk, and frees the space of deleted rows. `CONSISTENCY.md`, section 1.1.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::driver::rest;
use crate::namenode::Namenode;
use crate::store::StoreError;
use crate::store::compaction::{self, Progress};

/// Within this time a disk must not fill by more than what RocksDB has set aside for its logs.
const TICK: Duration = Duration::from_millis(250);
/// The pause between two compactions.
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// The pause while no compaction fits. Each attempt can scan a table.
const BLOCKED_PAUSE: Duration = Duration::from_secs(2);
/// During a shortage, a deletion waits this long for the Raft snapshot that flushes it.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(5);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    // The loops are separate, so that a compaction does not delay the detection of a shortage.
    tokio::join!(watch(&namenode, &shutdown), reclaim(&namenode, &shutdown));
}

async fn watch(namenode: &Arc<Namenode>, shutdown: &CancellationToken) {
    let mut failed = false;
    loop {
        let me = namenode.clone();
        let looked = tokio::task::spawn_blocking(move || me.process.reserve.look()).await;
        if let Ok(Err(error)) = &looked
            && !failed
        {
            warn!(%error, "cannot reserve emergency disk space");
        }
        namenode.consensus.set_short_of_space(namenode.process.reserve.is_short());
        failed = matches!(looked, Ok(Err(_)));
        if !rest(crate::ticks::aligned(TICK), None, shutdown).await {
            return;
        }
    }
}

/// Runs the stepwise compactions, and releases the files that the Raft snapshot and the Raft log keep.
async fn reclaim(namenode: &Arc<Namenode>, shutdown: &CancellationToken) {
    let (reserve, consensus) = (&namenode.process.reserve, &namenode.consensus);
    let mut pause = TICK;
    let mut failed = false;
    // Whether the Raft snapshot may link files that compactions have replaced.
    let mut has_stale_files = true;
    let mut next_snapshot = Instant::now();
    while rest(crate::ticks::aligned(pause), None, shutdown).await {
        pause = TICK;
        let is_ample = |space| compaction::is_ample(space, &namenode.state, consensus.log_db());
        if reserve.last_seen().is_none_or(is_ample) && !reserve.is_short() {
            has_stale_files = true;
            continue;
        }
        let me = namenode.clone();
        let (progress, snapshot_fits) = match tokio::task::spawn_blocking(move || compact(&me)).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => {
                if !std::mem::replace(&mut failed, true) {
                    warn!(%error, "cannot compact the metadata on a disk with little free space");
                }
                continue;
            }
            Err(_) => continue,
        };
        failed = false;
        match progress {
            Progress::Idle => {}
            Progress::Compacted => (pause, has_stale_files) = (STEP_PAUSE, true),
            Progress::Blocked => pause = BLOCKED_PAUSE,
        }
        let raft_status = consensus.raft_status();
        let has_changes = has_stale_files || raft_status.applied_index > raft_status.snapshot_index;
        let is_due = reserve.is_short() && has_changes && Instant::now() >= next_snapshot;
        let may_unblock = progress == Progress::Blocked && has_stale_files && !consensus.has_lagging_member();
        if snapshot_fits && raft_status.applied_index > 0 && (is_due || may_unblock) {
            consensus.renew_snapshot().await;
            has_stale_files = false;
            next_snapshot = Instant::now() + SNAPSHOT_INTERVAL;
        }
        if reserve.is_short() {
            consensus.purge_unneeded_log().await;
        }
    }
}

/// Runs one step, and returns its result and whether the disk has space for a Raft snapshot afterwards.
fn compact(namenode: &Namenode) -> Result<(Progress, bool), StoreError> {
    let (reserve, state) = (&namenode.process.reserve, &namenode.state);
    let (progress, needed) =
        compaction::step(state, namenode.consensus.log_db(), reserve.space()?, reserve.is_short())?;
    reserve.keep_free(needed);
    Ok((progress, reserve.space()?.free >= state.flush_bytes()?))
}
