//! What the cluster reports about itself.

use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::admin::{AdminState, GroupRequest, Liveness};
use dfs_client::{Dfs, InodeId};
use tokio::time::{Instant, sleep};

use super::POLL;
use crate::bed::Bed;

/// The time that the namenodes get to record their state hashes.
const AGREE: Duration = Duration::from_secs(30);

/// No node, volume or chunk gives `dfs status` a reason to warn, and no background work is left.
pub async fn is_healthy(admin: &Dfs) -> Result<()> {
    let status = admin.admin().status_any().await?;
    ensure!(status.leader == Some(status.from), "there is no leader");
    ensure!(status.namenodes.iter().all(|node| node.reachable), "{:?}", status.namenodes);
    for node in &status.datanodes {
        let has_disks = node.volumes.iter().all(|volume| volume.failed.is_none() && volume.free_bytes > 0);
        let is_serving = node.liveness == Liveness::Live && node.admin_state == AdminState::Serving;
        ensure!(is_serving && has_disks && node.digest_agrees, "{node:?} {:?}", status.repair);
    }
    let paths = admin.admin().network_problems().await?;
    ensure!(paths.iter().all(|problem| problem.from_nodes.is_empty()), "{paths:?}");
    let (chunks, repair) = (&status.chunks, &status.repair);
    let unhealthy = chunks.missing + chunks.under_replicated + chunks.over_replicated + chunks.lost_ends;
    let is_idle = repair.unattended + repair.queued + repair.damaged == 0 && repair.copying.is_empty();
    ensure!(unhealthy == 0 && is_idle && repair.waits.is_empty() && chunks.age_ms <= 5_000, "{chunks:?} {repair:?}");
    ensure!(status.compaction.under_way == 0, "{:?}", status.compaction);
    ensure!(status.balance.moving.is_empty(), "{:?}", status.balance);
    let stripes = admin.admin().stripe_status().await?;
    let counts = stripes.counts;
    let busy = counts.encoding + counts.dissolving + counts.due_chunks + counts.outdated + stripes.degraded_chunks;
    ensure!(busy == 0 && stripes.blocked.is_none(), "{stripes:?}");
    Ok(())
}

pub async fn fsck(admin: &Dfs) -> Result<()> {
    let problems = admin.admin().fsck(InodeId::ROOT).await?.problems;
    ensure!(problems.is_empty(), "{problems:?}");
    Ok(())
}

/// Every namenode had the same state at one entry of the log.
pub async fn same_state(observer: &Dfs, bed: &Bed) -> Result<()> {
    observer.admin().change_group(GroupRequest::CheckState).await?;
    let namenodes = bed.nodes.iter().filter(|node| node.is_namenode()).count();
    let end = Instant::now() + AGREE;
    loop {
        let answers = observer.admin().each_namenode().await;
        let last = answers.iter().filter_map(|answer| answer.checks.last()).map(|check| check.index).max();
        let hashes: Vec<[u8; 32]> = answers
            .iter()
            .filter_map(|answer| answer.checks.iter().find(|check| Some(check.index) == last))
            .map(|check| check.hash)
            .collect();
        if hashes.len() == namenodes {
            ensure!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "they differ at entry {last:?}: {answers:?}");
            return Ok(());
        }
        ensure!(Instant::now() < end, "{} of {namenodes} have noted the hash at entry {last:?}", hashes.len());
        sleep(POLL).await;
    }
}
