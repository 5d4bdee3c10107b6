//! How many requests and bytes a read costs.
//!
//! A slow read is hedged, which repeats its request to another datanode. These tests therefore keep one replica.

use std::sync::atomic::Ordering;

use dfs_client::{Dfs, File, MakeOptions, OpenMode};
use dfs_proto::InodeId;
use dfs_proto::msg::meta::NewNode;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::fake::Cluster;
use crate::{ROOT, behind, name, pattern};

const MIB: usize = 1 << 20;
const PAGE: usize = 4096;

/// Requests to the namenode, requests to datanodes, and bytes from datanodes since the last call.
pub fn take_counts(cluster: &Cluster) -> (usize, usize, usize) {
    let nodes = || cluster.datanodes.iter();
    (
        cluster.namenode.asked.swap(0, Ordering::SeqCst) as usize,
        nodes().map(|node| node.read_requests.swap(0, Ordering::SeqCst) as usize).sum(),
        nodes().map(|node| node.sent_bytes.swap(0, Ordering::SeqCst) as usize).sum(),
    )
}

pub async fn written(dfs: &Dfs, text: &str, replication: u8, bytes: &[u8]) -> File {
    let options = MakeOptions { open: Some(OpenMode::WRITE), replication: Some(replication), ..MakeOptions::default() };
    let file = dfs.make(&ROOT, InodeId::ROOT, &name(text), NewNode::File, 0o644, options).await.unwrap().file.unwrap();
    file.write(0, bytes.to_vec().into()).await.unwrap();
    file.flush().await.unwrap();
    file
}

/// A file of `len` bytes after random writes, as dense as 30,000 writes to 256 MiB. Returns its inode and content.
async fn fragmented(dfs: &Dfs, replication: u8, len: usize) -> (InodeId, Vec<u8>) {
    let mut content = pattern(1, len).to_vec();
    let file = written(dfs, "image", replication, &content).await;
    let mut random = StdRng::seed_from_u64(1);
    for number in 0..(30_000 * len / (256 * MIB)) as u64 {
        let (at, page) = (random.random_range(0..len / PAGE) * PAGE, pattern(number + 2, PAGE));
        content[at..at + PAGE].copy_from_slice(&page);
        file.write(at as u64, page).await.unwrap();
        // Spreads the pages over the chunk, as the uploads of a large file do.
        if number % 20 == 0 {
            file.flush().await.unwrap();
        }
    }
    file.flush().await.unwrap();
    (file.inode(), content)
}

async fn assert_content(file: &File, content: &[u8]) {
    for (index, expected) in content.chunks(MIB).enumerate() {
        assert!(file.read((index * MIB) as u64, MIB).await.unwrap() == expected, "mebibyte {index}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sequential_read_after_random_writes_takes_at_most_four_requests_per_mebibyte() {
    let (cluster, mebibytes) = (Cluster::start(3).await, 16);
    let (inode, content) = fragmented(&cluster.client().await, 1, mebibytes * MIB).await;
    assert!(cluster.namenode.extents(inode).len() > 100 * mebibytes);
    take_counts(&cluster);
    let file = cluster.client().await.open(&ROOT, inode, OpenMode::READ).await.unwrap();
    assert_content(&file, &content).await;
    let (queries, requests, bytes) = take_counts(&cluster);
    assert!(queries + requests <= 4 * mebibytes, "{queries} queries and {requests} reads");
    assert!(bytes <= 2 * content.len(), "{bytes} bytes");
}

#[tokio::test(start_paused = true)]
async fn a_fragmented_file_is_read_although_one_datanode_is_silent_and_one_returns_damaged_data() {
    let cluster = Cluster::start(3).await;
    let (inode, content) = fragmented(&cluster.client().await, 3, MIB).await;
    for good in 0..3 {
        for (index, node) in cluster.datanodes.iter().enumerate() {
            let mut faults = node.faults.lock();
            (faults.silent_reads, faults.corrupt_reads) = (index == (good + 1) % 3, index == (good + 2) % 3);
        }
        assert_content(&cluster.client().await.open(&ROOT, inode, OpenMode::READ).await.unwrap(), &content).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_random_read_of_a_page_takes_one_round_trip_and_transfers_little_more_than_the_page() {
    let cluster = Cluster::start(3).await;
    let content = pattern(1, 16 * MIB);
    let inode = written(&cluster.client().await, "image", 1, &content).await.inode();
    let file = cluster.client().await.open(&ROOT, inode, OpenMode::READ).await.unwrap();
    for number in 1..=20 {
        let at = number * 1667 * PAGE % content.len();
        take_counts(&cluster);
        assert!(file.read(at as u64, PAGE).await.unwrap() == content[at..at + PAGE]);
        let (queries, requests, bytes) = take_counts(&cluster);
        assert_eq!((queries, requests), (0, 1));
        assert!(bytes < PAGE + 256, "{bytes} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_file_of_another_client_takes_one_round_trip_to_a_namenode_and_one_to_a_datanode() {
    let cluster = Cluster::start(3).await;
    let (writer, len, mut files) = (cluster.client().await, 100_000, Vec::new());
    for number in 0..30 {
        files.push((number, written(&writer, &number.to_string(), 1, &pattern(number, len)).await.inode()));
    }
    files.shuffle(&mut StdRng::seed_from_u64(1));
    let reader = cluster.client_with(behind()).await;
    for (number, inode) in files {
        take_counts(&cluster);
        let (file, mut found) = (reader.open(&ROOT, inode, OpenMode::READ).await.unwrap(), Vec::new());
        // The pieces in which the kernel reads ahead for a program with a small buffer.
        for piece in [16 << 10, 32 << 10, 64 << 10] {
            found.extend_from_slice(&file.read(found.len() as u64, piece).await.unwrap());
        }
        assert!(found == pattern(number, len));
        let (queries, requests, _) = take_counts(&cluster);
        assert_eq!((queries, requests), (1, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_random_page_fault_fetches_only_the_window_that_the_kernel_asks_for() {
    const WINDOW: usize = 128 << 10;
    let cluster = Cluster::start(3).await;
    let content = pattern(1, 16 * MIB);
    let inode = written(&cluster.client().await, "image", 1, &content).await.inode();
    let file = cluster.client().await.open(&ROOT, inode, OpenMode::READ).await.unwrap();
    // Some faults are close to each other by chance.
    for at in [9, 10, 3, 14, 13, 6].map(|mebibyte| mebibyte * MIB) {
        take_counts(&cluster);
        assert!(file.read(at as u64, WINDOW).await.unwrap() == content[at..at + WINDOW]);
        let (_, _, bytes) = take_counts(&cluster);
        assert!(bytes < WINDOW + 1024, "{bytes} bytes");
    }
}
