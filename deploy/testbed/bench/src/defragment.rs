//! The part `defragment`: how much a defragmentation slows down the reader of another file.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use dfs_cluster::Cluster;
use dfs_cluster::fault::poll_until;

use super::compactions;
use super::everyday::{Mounts, random_writes, visible};
use super::rows::Unit::{PerSecond, Percent};
use super::rows::{Row, Rows, drop_caches, read_scattered, read_through, write_scattered, write_through};

const STARTED: &str = "compaction started";

/// The reader checks the leader's log after this many reads.
const STEP_READS: u64 = 100;

/// The leader defragments one region after the other. A longer gap ends the measurement.
const GAP: Duration = Duration::from_secs(1);

/// For the start of the defragmentation, and for the measurement.
const DEADLINE: Duration = Duration::from_secs(60);

impl Rows {
    /// Fragments an image of a quarter of `bytes`. The other file has `bytes`.
    pub(super) fn defragment(&mut self, cluster: &Cluster, mounts: &Mounts, bytes: u64) -> Result<()> {
        let (dir, image_bytes) = (mounts.existing("defragment")?, bytes / 4);
        let (image, other) = (dir.a.join("image"), dir.b.join("other"));
        write_through(&image, image_bytes)?;
        write_scattered(&image, image_bytes, random_writes(image_bytes))?;
        write_through(&dir.a.join("other"), bytes)?;
        visible(&other)?;
        compactions::wait(cluster)?;

        // Asking for the status this often would take processor time from the reader.
        let leader = cluster.leader(DEADLINE)?;
        let log_start = cluster.log_len(&leader);
        let log = || cluster.log_since(&leader, log_start);
        read_through(&dir.b.join("image"), image_bytes)?;
        drop_caches();
        poll_until(DEADLINE, "the leader defragments the image", || Ok(log().contains(STARTED)))?;
        let (reads, elapsed) = read_while(&other, bytes, || is_compacting(&log()))?;
        let busy_rate = reads as f64 / elapsed.as_secs_f64();
        self.push(Row::new("random 4 KiB, defragmenting", busy_rate, PerSecond));

        // The same reads, so that the caches warm up in the same way.
        compactions::wait(cluster)?;
        drop_caches();
        let start = Instant::now();
        read_scattered(&other, bytes, 0..reads)?;
        let quiet_rate = reads as f64 / start.elapsed().as_secs_f64();
        self.push(Row::new("random 4 KiB, quiet", quiet_rate, PerSecond));
        self.push(Row::new("defragmenting, % of quiet", 100.0 * busy_rate / quiet_rate, Percent));
        Ok(())
    }
}

/// Reads at random until the compactions have ended. Returns the reads and the time up to the end of the last one.
fn read_while(path: &Path, bytes: u64, is_running: impl Fn() -> bool) -> Result<(u64, Duration)> {
    let (start, mut reads, mut counted) = (Instant::now(), 0, (0, Duration::ZERO));
    while start.elapsed() < DEADLINE.min(counted.1 + GAP) {
        let counts = reads == 0 || is_running();
        read_scattered(path, bytes, reads..reads + STEP_READS)?;
        reads += STEP_READS;
        if counts {
            counted = (reads, start.elapsed());
        }
    }
    eprintln!("  the defragmentation took {:.1} s", counted.1.as_secs_f64());
    Ok(counted)
}

/// A leader with three datanodes runs one compaction at a time.
fn is_compacting(log: &str) -> bool {
    log.rfind(STARTED) > log.rfind("chunks compacted").max(log.rfind("compaction of a chunk was abandoned"))
}
