//! What a pass over many small files costs, and that a failed prefetch fails no read.

use dfs_proto::limits::OPEN_AHEAD_MAX;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::sync::mpsc::UnboundedSender;

use super::*;
use crate::read_counts::{take_counts, written};

const FILES: usize = 600;
const LEN: usize = 30_000;
const MIB: usize = 1 << 20;

/// Files in the root directory, and a client with a metadata cache that has not seen them.
struct Set {
    cluster: Cluster,
    reader: Dfs,
    len: usize,
    _invalidations: UnboundedSender<InodeId>,
}

impl Set {
    /// With one replica, so that no hedge repeats a request.
    async fn with_budget(budget_bytes: usize) -> Set {
        Set::new(FILES, LEN, 1, budget_bytes).await
    }

    async fn new(files: usize, len: usize, replication: u8, readahead_max_bytes: usize) -> Set {
        let cluster = Cluster::start_with_lease(3, Duration::from_secs(3600)).await;
        let writer = cluster.client().await;
        for number in 0..files {
            written(&writer, &number.to_string(), replication, &pattern(number as u64, len)).await;
        }
        writer.shutdown().await.unwrap();
        let _invalidations = cluster.namenode.recalls();
        cluster.namenode.believed_ms.store(600_000, Ordering::SeqCst);
        let reader =
            cluster.client_with(Options { cache_metadata: true, readahead_max_bytes, ..Options::default() }).await;
        // The first query opens the stream for invalidations.
        reader.getattr(&ROOT, InodeId::ROOT).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        take_counts(&cluster);
        Set { cluster, reader, len, _invalidations }
    }

    async fn open(&self, dfs: &Dfs, number: usize) -> File {
        let inode = dfs.lookup(&ROOT, InodeId::ROOT, &name(&number.to_string())).await.unwrap().inode;
        dfs.open(&ROOT, inode, OpenMode::READ).await.unwrap()
    }

    /// Reads these files. Returns the requests to the leader, those to datanodes, and the bytes sent per byte read.
    async fn pass(&self, dfs: &Dfs, numbers: &[usize]) -> (usize, usize, f64) {
        for &number in numbers {
            let bytes = self.open(dfs, number).await.read(0, self.len).await.unwrap();
            assert!(bytes == pattern(number as u64, self.len), "file {number} has other content");
        }
        // The last prefetches end meanwhile.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let (queries, reads, bytes) = take_counts(&self.cluster);
        let ratio = bytes as f64 / (numbers.len() * self.len) as f64;
        println!("{} files: {queries} queries, {reads} reads, {ratio:.2} bytes sent per byte read", numbers.len());
        (queries, reads, ratio)
    }
}

fn shuffled(files: usize) -> Vec<usize> {
    let mut numbers: Vec<_> = (0..files).collect();
    numbers.shuffle(&mut StdRng::seed_from_u64(1));
    numbers
}

#[tokio::test(start_paused = true)]
async fn a_shuffled_pass_that_fits_the_budget_takes_few_requests_and_fetches_each_byte_once() {
    let set = Set::with_budget(128 * MIB).await;
    let (queries, reads, ratio) = set.pass(&set.reader, &shuffled(FILES)).await;
    assert!(queries <= 25 + FILES / OPEN_AHEAD_MAX && reads <= FILES / 7 && ratio <= 1.1);
    // A request in the background names a file that an earlier one has opened.
    let batches = set.cluster.namenode.opened_ahead.lock();
    let is_in_background = |at: usize| batches[..at].iter().any(|(_, others, _)| others.contains(&batches[at].0));
    assert!((0..batches.len()).any(is_in_background), "the reader waited for every batch");
}

#[tokio::test(start_paused = true)]
async fn a_shuffled_pass_over_twice_the_budget_still_fetches_each_byte_about_once() {
    let set = Set::with_budget(FILES * LEN / 2).await;
    let (_, reads, ratio) = set.pass(&set.reader, &shuffled(FILES)).await;
    assert!((FILES / 5..=FILES / 2).contains(&reads) && ratio <= 1.15);
}

#[tokio::test(start_paused = true)]
async fn a_pass_in_order_takes_about_two_reads_per_mebibyte_with_or_without_a_metadata_cache() {
    let set = Set::with_budget(128 * MIB).await;
    let plain = set.cluster.client_with(Options { readahead_max_bytes: 0, ..Options::default() }).await;
    let numbers: Vec<_> = (0..FILES).collect();
    // In its second pass, the reader has cached all opens.
    for (dfs, queries_max) in [(&set.reader, FILES / 15), (&set.reader, 0), (&plain, 2 * FILES)] {
        let (queries, reads, ratio) = set.pass(dfs, &numbers).await;
        assert!(queries <= queries_max && reads <= 10 + 2 * FILES * LEN / MIB && ratio <= 1.1);
    }
}

#[tokio::test(start_paused = true)]
async fn opens_without_reads_and_a_few_scattered_reads_prefetch_nothing() {
    let set = Set::with_budget(128 * MIB).await;
    for number in shuffled(FILES) {
        set.open(&set.reader, number).await;
    }
    let few: Vec<_> = (0..FILES).step_by(25).collect();
    let (_, reads, ratio) = set.pass(&set.reader, &few).await;
    assert!(reads == few.len() && ratio <= 1.05);
}

#[tokio::test(start_paused = true)]
async fn a_shuffled_pass_returns_the_right_bytes_beside_a_silent_datanode_and_a_damaged_replica() {
    for good in 0..3 {
        let set = Set::new(FILES / 4, 100_000, 3, 128 * MIB).await;
        for (index, node) in set.cluster.datanodes.iter().enumerate() {
            let mut faults = node.faults.lock();
            (faults.silent_reads, faults.corrupt_reads) = (index == (good + 1) % 3, index == (good + 2) % 3);
        }
        set.pass(&set.reader, &shuffled(FILES / 4)).await;
        let asked = set.cluster.datanodes.iter().flat_map(|node| node.reads.lock().clone());
        assert!(asked.map(|(_, _, len)| len as usize).max() > Some(set.len), "nothing was prefetched");
    }
}

/// Whether this process has small caches. If not, runs the test in one that has, because a process reads the variable once.
fn has_small_caches(test: &str) -> bool {
    const VARIABLE: &str = "DFS_TEST_CACHE_ENTRIES";
    const ENTRIES: &str = "150";
    if std::env::var(VARIABLE).is_ok_and(|entries| entries == ENTRIES) {
        return true;
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--exact", &format!("small_files::{test}")]).env(VARIABLE, ENTRIES).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    false
}

#[tokio::test(start_paused = true)]
async fn a_shuffled_pass_beyond_the_metadata_caches_wastes_few_requests() {
    if !has_small_caches("a_shuffled_pass_beyond_the_metadata_caches_wastes_few_requests") {
        return;
    }
    let set = Set::new(FILES, 70_000, 1, 128 * MIB).await;
    let (queries, reads, ratio) = set.pass(&set.reader, &shuffled(FILES)).await;
    assert!((FILES / 2..=FILES + FILES / 10).contains(&queries) && reads <= FILES + FILES / 20 && ratio <= 1.15);
}
