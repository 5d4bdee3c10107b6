//! Files that are synced repeatedly, and what remains of them when their writer dies.

use std::time::Duration;

use dfs_client::{Dfs, File};
use dfs_proto::{Caller, Extent, InodeId, SessionId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fake::{Cluster, Faults};
use super::{behind, create, pattern, read_elsewhere};

/// Syncs small writes until the file has a journal. Returns its client's session.
pub async fn sync_until_journaled(cluster: &Cluster, file: &File) -> SessionId {
    let journaled = async {
        loop {
            if let Some(session) = cluster.namenode.journal_session(file.inode()) {
                return session;
            }
            file.write(0, pattern(9, 100)).await.unwrap();
            file.sync().await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_secs(20), journaled).await.expect("the file gets no journal")
}

/// What a new client reads after this client's session has ended without being closed.
async fn left_by(cluster: &Cluster, dfs: Dfs, session: SessionId, inode: InodeId) -> Vec<u8> {
    cluster.namenode.expire(session);
    cluster.roll_forward(inode);
    drop(dfs);
    let other = cluster.client().await;
    let file = other.open(&Caller::ROOT, inode, dfs_client::OpenMode::READ).await.unwrap();
    let bytes = file.read(0, 1 << 20).await.unwrap().to_vec();
    drop(file);
    other.shutdown().await.unwrap();
    bytes
}

#[tokio::test(start_paused = true)]
async fn a_sync_waits_for_no_commit_and_what_it_acknowledged_outlives_the_client() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let file = create(&dfs, "log").await;
    let session = sync_until_journaled(&cluster, &file).await;
    let held = cluster.namenode.commits.write().await;
    let mut expected = pattern(9, 100).to_vec();
    for (number, at) in [(1, 50), (2, 5000), (3, 70), (4, 50)] {
        let bytes = pattern(number, 40);
        file.write(at as u64, bytes.clone()).await.unwrap();
        file.sync().await.unwrap();
        expected.resize(expected.len().max(at + 40), 0);
        expected[at..at + 40].copy_from_slice(&bytes);
    }
    // This write covers journaled data, and is not synced itself.
    file.write(50, pattern(5, 40)).await.unwrap();
    assert_eq!(cluster.namenode.attr(file.inode()).size_bytes, 100, "nothing was committed");
    let inode = file.inode();
    std::mem::forget(file);
    let found = left_by(&cluster, dfs, session, inode).await;
    drop(held);
    assert!(found == expected);
}

fn extent_at(cluster: &Cluster, file: &File, offset: u64) -> Extent {
    let extents = cluster.namenode.extents(file.inode());
    extents.iter().find_map(|extent| extent.clip(offset, u64::MAX)).expect("it is committed")
}

#[tokio::test(start_paused = true)]
async fn a_sync_waits_for_any_two_replicas_and_a_commit_for_all() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    for node in &cluster.datanodes {
        let file = create(&dfs, &format!("log{}", node.id)).await;
        sync_until_journaled(&cluster, &file).await;
        let held = node.appends.write().await;
        file.write(5000, pattern(1, 50)).await.unwrap();
        file.sync().await.unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(200), file.flush()).await.is_err(), "{} lacks it", node.id);
        drop(held);
        file.flush().await.unwrap();
        let extent = extent_at(&cluster, &file, 5000);
        assert!(node.has(&extent) && cluster.is_synced(&extent));
        assert_eq!(cluster.namenode.chunk(file.inode(), extent.chunk).1.len(), 3, "nobody was given up");
    }
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_acknowledged_write_reaches_the_last_replica_when_the_others_fail_right_after_it() {
    for survivor in 0..3 {
        let cluster = Cluster::start(3).await;
        let dfs = cluster.client_with(behind()).await;
        let file = create(&dfs, "log").await;
        sync_until_journaled(&cluster, &file).await;
        file.write(5000, pattern(1, 50)).await.unwrap();
        file.sync().await.unwrap();
        let survivor = &cluster.datanodes[survivor];
        for node in cluster.datanodes.iter().filter(|node| node.id != survivor.id) {
            node.faults.lock().fail_append_at = Some(0);
        }
        let held = survivor.appends.write().await;
        file.write(6000, pattern(2, 50)).await.unwrap();
        let released = async {
            // This ends the journal, which commits the journaled data.
            let _ = tokio::time::timeout(Duration::from_millis(200), file.set_size(6050)).await;
            let committed = cluster.namenode.extents(file.inode());
            let promised = committed.iter().find(|extent| extent.file_offset == 5000);
            assert!(promised.is_none_or(|extent| survivor.has(extent)), "committed before {} has it", survivor.id);
            drop(held);
        };
        tokio::join!(file.sync(), released).0.unwrap();
        file.flush().await.unwrap();
        let extent = extent_at(&cluster, &file, 5000);
        assert!(survivor.has(&extent) && cluster.namenode.chunk(file.inode(), extent.chunk).1.contains(&survivor.id));
        drop(file);
        dfs.shutdown().await.unwrap();
        assert!(read_elsewhere(&cluster, "/log").await[5000..5050] == pattern(1, 50));
    }
}

#[tokio::test(start_paused = true)]
async fn a_sync_covers_what_was_committed_before_it_beside_the_journal() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let file = create(&dfs, "log").await;
    sync_until_journaled(&cluster, &file).await;
    file.write(5000, pattern(1, 50)).await.unwrap();
    file.flush().await.unwrap();
    file.write(0, pattern(2, 50)).await.unwrap();
    file.sync().await.unwrap();
    assert!(cluster.namenode.extents(file.inode()).iter().all(|extent| cluster.is_synced(extent)));
    drop(file);
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_file_with_a_journal_is_given_up_when_somebody_wants_to_see_it() {
    let cluster = Cluster::start(3).await;
    let recall = cluster.namenode.recalls();
    let dfs = cluster.client_with(behind()).await;
    let file = create(&dfs, "log").await;
    sync_until_journaled(&cluster, &file).await;
    file.write(100, pattern(1, 50)).await.unwrap();
    file.sync().await.unwrap();
    recall.send(file.inode()).unwrap();
    let shared = async {
        while cluster.namenode.has_journal(file.inode()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), shared).await.expect("the journal is kept");
    assert_eq!(cluster.namenode.attr(file.inode()).size_bytes, 150);
    file.write(150, pattern(1, 50)).await.unwrap();
    file.sync().await.unwrap();
    assert_eq!(cluster.namenode.attr(file.inode()).size_bytes, 200, "it has to commit again");
    drop(file);
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_file_with_a_journal_can_be_asked_for_after_changes_of_leaders_though_its_client_only_writes() {
    let cluster = Cluster::start(3).await;
    let mut recall = cluster.namenode.recalls();
    let dfs = cluster.client_with(behind()).await;
    let file = create(&dfs, "log").await;
    sync_until_journaled(&cluster, &file).await;
    let write_until = async |reached: &dyn Fn() -> bool, otherwise: &str| {
        let reached = async {
            while !reached() {
                file.write(0, pattern(1, 50)).await.unwrap();
                file.sync().await.unwrap();
            }
        };
        tokio::time::timeout(Duration::from_secs(20), reached).await.expect(otherwise);
    };
    for _ in 0..2 {
        // Dropping the old sender ends the stream.
        recall = cluster.namenode.recalls();
        write_until(&|| cluster.namenode.has_cache_stream(), "the client does not ask to be told").await;
    }
    recall.send(file.inode()).unwrap();
    write_until(&|| !cluster.namenode.has_journal(file.inode()), "the journal is kept").await;
    drop(file);
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_that_ends_in_order_leaves_no_journal() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let file = create(&dfs, "log").await;
    sync_until_journaled(&cluster, &file).await;
    let inode = file.inode();
    dfs.shutdown().await.unwrap();
    assert!(!cluster.namenode.has_journal(inode));
}

/// For each byte of the file, its value at the last sync and the values that were written since.
struct Promised(Vec<Vec<u8>>);

impl Promised {
    fn write(&mut self, at: usize, bytes: &[u8]) {
        if self.0.len() < at + bytes.len() {
            self.0.resize(at + bytes.len(), vec![0]);
        }
        bytes.iter().zip(&mut self.0[at..]).for_each(|(byte, may_be)| may_be.push(*byte));
    }

    /// Records that the latest writes are durable.
    fn settle(&mut self) {
        self.0.iter_mut().for_each(|may_be| drop(may_be.drain(..may_be.len() - 1)));
    }

    fn check(&self, synced_len: usize, found: &[u8], seed: u64) {
        assert!((synced_len..=self.0.len()).contains(&found.len()), "seed {seed}: {} bytes", found.len());
        for (at, byte) in found.iter().enumerate() {
            // An unwritten byte before a write that was stored is a hole.
            assert!(self.0[at].contains(byte) || at >= synced_len && *byte == 0, "seed {seed}: byte {at} is {byte}");
        }
    }
}

/// Whatever a client does with a file, and whichever datanode fails meanwhile, the file survives the client's death
/// with the data of the last sync or of later writes.
#[tokio::test(start_paused = true)]
async fn whenever_a_client_dies_what_it_had_synced_is_there() {
    let cluster = Cluster::start(5).await;
    let mut journaled = 0;
    for seed in 0..40 {
        let mut dice = StdRng::seed_from_u64(seed);
        let dfs = cluster.client_with(behind()).await;
        let file = create(&dfs, &format!("file{seed}")).await;
        let session = sync_until_journaled(&cluster, &file).await;
        let mut promised = Promised(Vec::new());
        promised.write(0, &pattern(9, 100));
        promised.settle();
        let mut synced_len = 100;
        for number in 0..dice.random_range(1..60) {
            let (at, len) = (dice.random_range(0..3000), dice.random_range(1..600));
            match dice.random_range(0..100) {
                0..50 => {
                    let bytes = pattern(seed * 1000 + number, len);
                    promised.write(at, &bytes);
                    file.write(at as u64, bytes).await.unwrap();
                }
                50..90 => {
                    file.sync().await.unwrap();
                    promised.settle();
                    synced_len = promised.0.len();
                }
                90..93 => {
                    file.flush().await.unwrap();
                    promised.settle();
                    synced_len = promised.0.len();
                }
                93..95 => {
                    file.set_size(at as u64).await.unwrap();
                    promised.0.resize(at, vec![0]);
                    promised.settle();
                    synced_len = at;
                }
                95..97 => {
                    let node = &cluster.datanodes[dice.random_range(0..5)];
                    *node.faults.lock() = Faults { fail_append_at: Some(0), ..Faults::default() };
                }
                97..99 => tokio::time::sleep(Duration::from_millis(dice.random_range(1..30))).await,
                _ => sync_until_journaled_again(&cluster, &file, &mut promised, &mut synced_len).await,
            }
        }
        journaled += u32::from(cluster.namenode.has_journal(file.inode()));
        cluster.datanodes.iter().for_each(|node| *node.faults.lock() = Faults::default());
        let inode = file.inode();
        std::mem::forget(file);
        let found = left_by(&cluster, dfs, session, inode).await;
        promised.check(synced_len, &found, seed);
    }
    assert!(journaled > 10, "{journaled} of 40 had a journal at the end");
}

async fn sync_until_journaled_again(cluster: &Cluster, file: &File, promised: &mut Promised, synced_len: &mut usize) {
    for _ in 0..200 {
        if cluster.namenode.has_journal(file.inode()) {
            break;
        }
        promised.write(0, b"x");
        file.write(0, bytes::Bytes::from_static(b"x")).await.unwrap();
        file.sync().await.unwrap();
        promised.settle();
        *synced_len = promised.0.len();
    }
}
