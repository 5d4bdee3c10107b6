//! Appends and extensions that are buffered under a file's delegation.
//!
//! The tests hold up all commits while the calls run. A call that waited for one would never return.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfs_client::{Dfs, Fallocate, File, OpenMode};
use dfs_proto::{ErrorKind, InodeId};

use crate::fake::Cluster;
use crate::{ROOT, behind, create, create_as, pattern, read_elsewhere};

const NEVER: Duration = Duration::from_secs(20);

async fn cluster() -> Cluster {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    cluster.namenode.set_delegations(true);
    cluster
}

async fn eventually(what: &str, done: impl Fn() -> bool) {
    let polled = async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(NEVER, polled).await.expect(what);
}

fn take_mutations(cluster: &Cluster) -> u32 {
    std::mem::take(&mut *cluster.namenode.done.lock()).values().sum()
}

/// A log with the bytes that were appended to it.
struct Log {
    file: File,
    content: Vec<u8>,
}

impl Log {
    /// Appends until the file is delegated.
    async fn delegated(cluster: &Cluster, dfs: &Dfs) -> Log {
        let mut log = Log { file: create_as(dfs, "log", OpenMode::APPEND).await, content: Vec::new() };
        while !cluster.namenode.has_journal(log.inode()) {
            assert!(log.content.len() < 10_000, "the file is not delegated");
            log.append().await;
        }
        log
    }

    async fn append(&mut self) {
        let line = pattern(self.content.len() as u64, 100);
        self.content.extend_from_slice(&line);
        self.file.append_buffered(line).await.unwrap();
    }

    fn inode(&self) -> InodeId {
        self.file.inode()
    }

    fn is_committed(&self, cluster: &Cluster) -> bool {
        cluster.namenode.attr(self.inode()).size_bytes == self.content.len() as u64
    }
}

#[tokio::test(start_paused = true)]
async fn appends_cost_no_commit_each_whether_the_file_stays_open_or_not() {
    let cluster = cluster().await;
    let dfs = cluster.client_with(behind()).await;
    let mut log = Log::delegated(&cluster, &dfs).await;
    let (held, inode) = (cluster.namenode.commits.write().await, log.inode());
    take_mutations(&cluster);
    for _ in 0..200 {
        log.append().await;
    }
    for _ in 0..200 {
        let Log { file, content } = log;
        file.settle().await.unwrap();
        drop(file);
        log = Log { file: dfs.open(&ROOT, inode, OpenMode::APPEND).await.unwrap(), content };
        log.append().await;
    }
    assert_eq!(log.file.attr().size_bytes, log.content.len() as u64);
    drop(held);
    log.file.sync().await.unwrap();
    let mutations = take_mutations(&cluster);
    assert!(mutations <= 400 / 50, "{mutations} mutations");
    eventually("the idle delegation is returned", || !cluster.namenode.has_journal(inode)).await;
    assert!(read_elsewhere(&cluster, "/log").await == log.content);
}

#[tokio::test(start_paused = true)]
async fn appends_are_committed_on_return_with_delegations_off_with_default_options_and_through_append() {
    for (enabled, options) in [(false, behind()), (true, Default::default())] {
        let cluster = cluster().await;
        cluster.namenode.set_delegations(enabled);
        let dfs = cluster.client_with(options).await;
        let mut log = Log { file: create_as(&dfs, "log", OpenMode::APPEND).await, content: Vec::new() };
        take_mutations(&cluster);
        for _ in 0..20 {
            log.append().await;
            assert!(log.is_committed(&cluster) && !cluster.namenode.has_journal(log.inode()));
        }
        assert!(take_mutations(&cluster) < 25, "a refused delegation is not requested at every append");
    }
    let cluster = cluster().await;
    let log = Log::delegated(&cluster, &cluster.client_with(behind()).await).await;
    assert_eq!(log.file.append(Bytes::from_static(b"end")).await.unwrap(), log.content.len() as u64);
    assert!(read_elsewhere(&cluster, "/log").await == [&log.content[..], b"end"].concat());
}

#[tokio::test(start_paused = true)]
async fn a_recall_commits_the_buffered_appends_before_the_append_of_another_client() {
    let cluster = cluster().await;
    let recall = cluster.namenode.recalls();
    let (dfs, other) = (cluster.client_with(behind()).await, cluster.client().await);
    let mut log = Log::delegated(&cluster, &dfs).await;
    let theirs = other.open(&ROOT, log.inode(), OpenMode::APPEND).await.unwrap();
    let held = cluster.namenode.commits.write().await;
    log.append().await;
    recall.send(log.inode()).unwrap();
    eventually("the holder commits", || cluster.namenode.commits_waiting.load(Ordering::SeqCst) > 0).await;
    assert!(cluster.namenode.has_journal(log.inode()), "the delegation was returned before the commit");
    let (at, ()) = tokio::join!(theirs.append(Bytes::from_static(b"theirs")), async { drop(held) });
    assert_eq!(at.unwrap(), log.content.len() as u64);
    log.content.extend_from_slice(b"theirs");
    for _ in 0..20 {
        log.append().await;
    }
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/log").await == log.content);
}

#[tokio::test(start_paused = true)]
async fn a_name_is_not_created_before_the_appends_of_a_closed_file_are_committed() {
    let cluster = cluster().await;
    let dfs = cluster.client_with(behind()).await;
    let mut log = Log::delegated(&cluster, &dfs).await;
    log.append().await;
    log.file.settle().await.unwrap();
    create(&dfs, "done").await;
    assert!(log.is_committed(&cluster));
}

#[tokio::test(start_paused = true)]
async fn appends_of_an_expired_session_are_reported_lost_and_overwrite_nothing() {
    let cluster = cluster().await;
    let (dfs, other) = (cluster.client_with(behind()).await, cluster.client().await);
    let mut log = Log::delegated(&cluster, &dfs).await;
    log.file.flush().await.unwrap();
    cluster.namenode.expire(cluster.namenode.journal_session(log.inode()).unwrap());
    cluster.roll_forward(log.inode());
    let theirs = other.open(&ROOT, log.inode(), OpenMode::APPEND).await.unwrap();
    theirs.append(Bytes::from_static(b"theirs")).await.unwrap();
    log.content.extend_from_slice(b"theirs");
    log.file.append_buffered(Bytes::from_static(b"lost")).await.unwrap();
    assert_eq!(log.file.sync().await.unwrap_err().kind, ErrorKind::SessionExpired);
    log.file = dfs.open(&ROOT, log.inode(), OpenMode::APPEND).await.unwrap();
    log.append().await;
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/log").await == log.content);
}

#[tokio::test(start_paused = true)]
async fn synced_appends_go_through_a_journal_and_outlive_the_client() {
    let cluster = cluster().await;
    let dfs = cluster.client_with(behind()).await;
    let mut log = Log::delegated(&cluster, &dfs).await;
    while log.is_committed(&cluster) || log.content.len() < 2000 {
        assert!(log.content.len() < 100_000, "every sync commits");
        log.append().await;
        log.file.sync().await.unwrap();
    }
    cluster.namenode.expire(cluster.namenode.journal_session(log.inode()).unwrap());
    cluster.roll_forward(log.inode());
    assert!(read_elsewhere(&cluster, "/log").await == log.content);
}

#[tokio::test(start_paused = true)]
async fn extending_a_file_before_each_write_costs_no_commit_per_call() {
    const CLUSTER: usize = 64 << 10;
    for zero in [false, true] {
        let cluster = cluster().await;
        let dfs = cluster.client_with(behind()).await;
        let (file, mut content) = (create(&dfs, "image").await, Vec::new());
        let mut grow = async || {
            let (at, page) = (content.len(), pattern(content.len() as u64, 4096));
            file.fallocate(&ROOT, at as u64, CLUSTER as u64, Fallocate { zero, keep_size: false }).await.unwrap();
            assert_eq!(file.attr().size_bytes, (at + CLUSTER) as u64);
            content.extend_from_slice(&page);
            content.resize(at + CLUSTER, 0);
            file.write(at as u64, page).await.unwrap();
        };
        for _ in 0..5 {
            grow().await;
        }
        let held = cluster.namenode.commits.write().await;
        take_mutations(&cluster);
        for _ in 0..200 {
            grow().await;
        }
        drop(held);
        file.sync().await.unwrap();
        let mutations = take_mutations(&cluster);
        assert!(mutations <= 400 / 50, "{mutations} mutations");
        assert_eq!(cluster.namenode.attr(file.inode()).size_bytes, content.len() as u64);
        assert!(file.read(0, content.len() + 1).await.unwrap() == content);
    }
}
