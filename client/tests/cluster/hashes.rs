//! Content hashes: they are always right, and cost no read of a file that was written sequentially.

use bytes::Bytes;
use dfs_client::{Dfs, Fallocate, File, MakeOptions, OpenMode};
use dfs_proto::limits::HASH_BLOCK;
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, InodeId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::fake::{Cluster, Faults};
use crate::{ROOT, behind, create, create_as, name, pattern};

const BLOCK: usize = HASH_BLOCK as usize;

fn bytes_read(cluster: &Cluster) -> usize {
    let of_node = |reads: &[(_, u32, u32)]| reads.iter().map(|(_, _, len)| *len as usize).sum::<usize>();
    cluster.datanodes.iter().map(|node| of_node(&node.reads.lock())).sum()
}

/// Checks the hash that a new client gets, and returns how many bytes it read for that.
async fn check(cluster: &Cluster, inode: InodeId, content: &[u8]) -> usize {
    let (other, before) = (cluster.client().await, bytes_read(cluster));
    let hash = other.content_hash(&ROOT, inode).await.unwrap();
    assert_eq!(hash, *blake3::hash(content).as_bytes(), "{} bytes", content.len());
    other.shutdown().await.unwrap();
    bytes_read(cluster) - before
}

async fn write(file: &File, content: &mut Vec<u8>, offset: usize, bytes: Bytes) {
    content.resize(content.len().max(offset + bytes.len()), 0);
    content[offset..offset + bytes.len()].copy_from_slice(&bytes);
    file.write(offset as u64, bytes).await.unwrap();
}

fn commits(cluster: &Cluster) -> u32 {
    cluster.namenode.done.lock().get("commit").copied().unwrap_or(0)
}

#[tokio::test(start_paused = true)]
async fn sequential_writes_of_every_style_are_hashed_without_a_read() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    for style in ["flushed", "synced", "appended", "preallocated", "trimmed", "sparse", "sparse and flushed"] {
        let mode = if style == "appended" { OpenMode::APPEND } else { OpenMode::WRITE };
        let (file, mut content, mut at) = (create_as(&dfs, style, mode).await, Vec::new(), 0);
        if matches!(style, "preallocated" | "trimmed") {
            content.resize(5 * BLOCK + 3, 0);
            file.fallocate(&ROOT, 0, content.len() as u64, Fallocate::default()).await.unwrap();
        }
        for len in [1, 1023, BLOCK - 1024, 7, 9, 11, 13, 15, 17, 19, 2 * BLOCK, 500] {
            at += if style.starts_with("sparse") { len * 5000 % (3 * BLOCK) } else { 0 };
            write(&file, &mut content, at, pattern(at as u64, len)).await;
            at += len;
            match style {
                "sparse" => {}
                "synced" => file.sync().await.unwrap(),
                _ => file.flush().await.unwrap(),
            }
        }
        if style == "trimmed" || style.starts_with("sparse") {
            content.resize(if style == "trimmed" { at } else { at + 2 * BLOCK }, 0);
            file.set_size(content.len() as u64).await.unwrap();
        }
        file.flush().await.unwrap();
        assert_eq!(check(&cluster, file.inode(), &content).await, 0, "{style}");
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_are_committed_with_their_names_need_no_commit_for_their_hashes() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let make = async |parent, text: &str, node, open| {
        dfs.make(&ROOT, parent, &name(text), node, 0o755, MakeOptions { open, ..MakeOptions::default() }).await.unwrap()
    };
    let directory = make(InodeId::ROOT, "private", NewNode::Directory, None).await.attr.inode;
    let mut files = Vec::new();
    for len in 1..=20 {
        let file = make(directory, &len.to_string(), NewNode::File, Some(OpenMode::WRITE)).await.file.unwrap();
        file.write(0, pattern(1, 100 * len)).await.unwrap();
        file.settle().await.unwrap();
        files.push((file.inode(), 100 * len));
    }
    dfs.sync_names().await.unwrap();
    dfs.store_all().await.unwrap();
    assert!(commits(&cluster) < 5, "{} commits", commits(&cluster));
    for (inode, len) in files {
        assert_eq!(dfs.content_hash(&ROOT, inode).await.unwrap(), *blake3::hash(&pattern(1, len)).as_bytes());
    }
    assert_eq!(bytes_read(&cluster), 0);
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_a_read_of_its_own_block_and_a_clone_costs_none() {
    let cluster = Cluster::start(3).await;
    let (dfs, other) = (cluster.client().await, cluster.client().await);
    let (file, mut content) = (create(&dfs, "a").await, Vec::new());
    // The bytes go to a second chunk after a replica has failed.
    *cluster.datanodes[0].faults.lock() = Faults { fail_append_at: Some(BLOCK), ..Faults::default() };
    write(&file, &mut content, 0, pattern(1, 16 * BLOCK + 5)).await;
    file.flush().await.unwrap();
    *cluster.datanodes[0].faults.lock() = Faults::default();
    let copy = create(&dfs, "b").await;
    assert_eq!(copy.copy_from(&ROOT, &file, 0, 0, content.len() as u64).await.unwrap(), content.len() as u64);
    assert_eq!(check(&cluster, copy.inode(), &content).await, 0);

    let appender = other.open(&ROOT, file.inode(), OpenMode::APPEND).await.unwrap();
    content.extend_from_slice(&pattern(2, 2 * BLOCK));
    appender.append(pattern(2, 2 * BLOCK)).await.unwrap();
    write(&file, &mut content, 3 * BLOCK + 1, pattern(3, 10)).await;
    file.flush().await.unwrap();
    let read = check(&cluster, file.inode(), &content).await;
    assert!((2 * BLOCK..4 * BLOCK).contains(&read), "{read}");
}

#[tokio::test(start_paused = true)]
async fn the_hash_is_right_after_any_changes_by_two_clients() {
    let cluster = Cluster::start(3).await;
    let clients: [Dfs; 2] = [cluster.client().await, cluster.client().await];
    let first = create(&clients[0], "shared").await;
    let inode = first.inode();
    let files = [first, clients[1].open(&ROOT, inode, OpenMode::READ_WRITE).await.unwrap()];
    let (mut random, mut content, mut who) = (StdRng::seed_from_u64(7), Vec::new(), 0);
    for round in 0..120 {
        who ^= usize::from(random.random_ratio(1, 4));
        let mut place = |units: usize| random.random_range(0..units) * BLOCK / 2 + random.random_range(0..2) * 77;
        let (file, offset, len, end) = (&files[who], place(8), place(4).max(1), content.len());
        match random.random_range(0..9) {
            0 | 1 => write(file, &mut content, offset, pattern(round, len)).await,
            2..=4 => write(file, &mut content, end, pattern(round, len)).await,
            5 => {
                content.extend_from_slice(&pattern(round, len));
                file.append(pattern(round, len)).await.unwrap();
            }
            6 => {
                content[offset.min(end)..(offset + len).min(end)].fill(0);
                let punch = Fallocate { zero: true, keep_size: true };
                file.fallocate(&ROOT, offset as u64, len as u64, punch).await.unwrap();
            }
            _ => {
                content.resize(offset, 0);
                file.set_size(offset as u64).await.unwrap();
            }
        }
        // Only the writer looks, so the other client keeps an outdated version.
        let expected = *blake3::hash(&content).as_bytes();
        assert_eq!(clients[who].content_hash(&ROOT, inode).await.unwrap(), expected, "round {round}");
        if round % 10 == 0 {
            assert_eq!(clients[who].verify_content_hash(&ROOT, inode).await.unwrap(), expected, "round {round}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn journal_recovery_leaves_no_stale_value() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let (file, mut content) = (create(&dfs, "log").await, Vec::new());
    let session = loop {
        let end = content.len();
        write(&file, &mut content, end, pattern(end as u64, 100)).await;
        file.sync().await.unwrap();
        match cluster.namenode.journal_session(file.inode()) {
            Some(session) => break session,
            None => assert!(end < 1_000_000, "the file gets no journal"),
        }
    };
    let held = cluster.namenode.commits.write().await;
    write(&file, &mut content, 10, pattern(5, 40)).await;
    file.sync().await.unwrap();
    let inode = file.inode();
    std::mem::forget(file);
    cluster.namenode.expire(session);
    cluster.roll_forward(inode);
    drop((dfs, held));
    assert!(check(&cluster, inode, &content).await > 0);
}

#[tokio::test(start_paused = true)]
async fn verification_reads_everything_and_reports_a_wrong_value() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let (file, content) = (create(&dfs, "a").await, pattern(1, 3 * BLOCK));
    file.write(0, content.clone()).await.unwrap();
    assert_eq!(dfs.verify_content_hash(&ROOT, file.inode()).await.unwrap(), *blake3::hash(&content).as_bytes());
    assert!(bytes_read(&cluster) >= content.len());
    cluster.namenode.damage_hash(file.inode(), 1);
    let error = dfs.verify_content_hash(&ROOT, file.inode()).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Corrupt);
    assert!(error.message.contains(&format!("bytes {BLOCK} to {}", 2 * BLOCK)), "{error}");
}
