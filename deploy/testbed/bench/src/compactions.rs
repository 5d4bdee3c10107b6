//! Keeps the compactions that one part causes out of the next part.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::Cluster;

/// The leader starts a compaction 10 s after it became due, and looks for work every 2 s.
const DUE: Duration = Duration::from_secs(13);
const DEADLINE: Duration = Duration::from_secs(600);

/// Waits until no compaction runs or is due.
pub fn wait(cluster: &Cluster) -> Result<()> {
    let start = Instant::now();
    let (mut changed, mut last_done) = (start, None);
    while changed.elapsed() < DUE {
        ensure!(start.elapsed() < DEADLINE, "the cluster still compacts chunks after {DEADLINE:?}");
        let status = cluster.status()?;
        let done = status["compaction"]["done"].as_u64().context("the status does not count compactions")?;
        if last_done.replace(done) != Some(done) || status["compaction"]["under_way"] != 0 {
            changed = Instant::now();
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}
