//! What remains of delegated directories when their client dies, and which errors its programs get.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfs_client::{Dfs, Error, MakeOptions, OpenMode, Options, Result};
use dfs_proto::limits::RESERVE_MAX;
use dfs_proto::msg::meta::{NewNode, RenameMode};
use dfs_proto::{ErrorKind, InodeId, SetAttr};
use tokio::time::Instant;

use crate::fake::Cluster;
use crate::{ROOT, behind, name, pattern, read_elsewhere};

/// Longer than any operation that does not wait for something that the test holds back.
const SOON: Duration = Duration::from_secs(20);

pub async fn delegated_directory(dfs: &Dfs) -> InodeId {
    let options = MakeOptions::default();
    dfs.make(&ROOT, InodeId::ROOT, &name("own"), NewNode::Directory, 0o755, options).await.unwrap().attr.inode
}

/// As a program on a mount that opens the file with O_CREAT and O_TRUNC, writes, and closes it.
pub async fn write(dfs: &Dfs, directory: InodeId, text: &str, bytes: &Bytes) -> Result<()> {
    let options = MakeOptions { open: Some(OpenMode::WRITE), ..MakeOptions::default() };
    let made = dfs.make(&ROOT, directory, &name(text), NewNode::File, 0o644, options).await?;
    let file = made.file.unwrap();
    if !made.created {
        file.set_size(0).await?;
    }
    file.write(0, bytes.clone()).await?;
    file.settle().await
}

pub async fn rename(dfs: &Dfs, directory: InodeId, from: &str, to: &str) -> Result<()> {
    dfs.rename(&ROOT, directory, &name(from), directory, &name(to), RenameMode::Replace).await.map(|_| ())
}

#[tokio::test(start_paused = true)]
async fn bytes_that_took_the_place_of_older_ones_outlive_their_client() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    let (old, new) = (pattern(1, 5000), pattern(2, 3000));
    for text in ["replaced", "cut", "cut by name"] {
        write(&dfs, directory, text, &old).await.unwrap();
        let inode = dfs.lookup(&ROOT, directory, &name(text)).await.unwrap().inode;
        dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap().sync().await.unwrap();
    }
    write(&dfs, directory, "new", &new).await.unwrap();
    rename(&dfs, directory, "new", "replaced").await.unwrap();
    write(&dfs, directory, "cut", &new).await.unwrap();
    let inode = dfs.lookup(&ROOT, directory, &name("cut by name")).await.unwrap().inode;
    dfs.setattr(&ROOT, inode, SetAttr { size_bytes: Some(0), ..SetAttr::default() }, None).await.unwrap();
    write(&dfs, directory, "cut by name", &new).await.unwrap();
    // Rewrite twice in quick succession, so that the truncated data has not been stored either.
    write(&dfs, directory, "rewritten", &old).await.unwrap();
    write(&dfs, directory, "rewritten", &new).await.unwrap();

    // The names reach the leader, but no further data does.
    let held = cluster.namenode.commits.write().await;
    dfs.sync_names().await.unwrap();
    cluster.namenode.expire(cluster.namenode.first_writer());
    drop((held, dfs));
    for text in ["replaced", "cut", "cut by name", "rewritten"] {
        assert!(read_elsewhere(&cluster, &format!("/own/{text}")).await == new, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_files_and_new_names_do_not_wait_for_bytes() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    let bytes = pattern(1, 5000);
    let held = cluster.namenode.commits.write().await;
    let made = async {
        write(&dfs, directory, "new", &bytes).await?;
        rename(&dfs, directory, "new", "renamed").await
    };
    tokio::time::timeout(SOON, made).await.expect("it waits").unwrap();
    drop(held);
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/own/renamed").await == bytes);
}

#[tokio::test(start_paused = true)]
async fn a_client_may_make_more_than_the_namenode_lets_it_have_numbers_for() {
    const DIRECTORIES: u32 = 5 * RESERVE_MAX / 2;
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    for number in 0..DIRECTORIES {
        let (text, options) = (number.to_string(), MakeOptions::default());
        dfs.make(&ROOT, directory, &name(&text), NewNode::Directory, 0o755, options).await.unwrap();
    }
    dfs.sync_names().await.unwrap();
    let elsewhere = cluster.client().await;
    assert_eq!(elsewhere.resolve(&ROOT, "/own").await.unwrap().nlink, 2 + DIRECTORIES);
    dfs.shutdown().await.unwrap();
}

/// Repeats an operation with new names until it fails. Returns the error and the number of successes.
async fn until_refused(mut attempt: impl AsyncFnMut(String) -> Result<()>) -> (Error, usize) {
    let refused = async {
        let mut number = 0;
        loop {
            if let Err(error) = attempt(format!("f{number}")).await {
                return (error, number);
            }
            number += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(2 * SOON, refused).await.expect("it is never refused")
}

#[tokio::test(start_paused = true)]
async fn whoever_closes_a_file_is_told_that_there_is_no_room() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    let (old, new) = (pattern(1, 5000), pattern(2, 3000));
    write(&dfs, directory, "old", &old).await.unwrap();
    let inode = dfs.lookup(&ROOT, directory, &name("old")).await.unwrap().inode;
    dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap().sync().await.unwrap();
    // So that another chunk is needed.
    cluster.datanodes.iter().for_each(|node| node.faults.lock().fail_append_at = Some(5001));
    cluster.namenode.full.store(true, Ordering::SeqCst);
    // The client does not know yet that the cluster is full.
    write(&dfs, directory, "new", &new).await.unwrap();
    let (error, _) = until_refused(async |text| write(&dfs, directory, &text, &new).await).await;
    assert_eq!(error.kind, ErrorKind::NoSpace);

    // By now the first file's data is lost, and its writer has closed it without an error.
    let renamed = rename(&dfs, directory, "new", "old").await;
    assert_eq!(renamed.map_err(|error| error.kind), Err(ErrorKind::NoSpace));
    cluster.namenode.full.store(false, Ordering::SeqCst);
    write(&dfs, directory, "later", &new).await.unwrap();
    assert_eq!(dfs.store_all().await.map_err(|error| error.kind), Err(ErrorKind::NoSpace));
    dfs.shutdown().await.unwrap();
    assert!(read_elsewhere(&cluster, "/own/old").await == old);
    assert!(read_elsewhere(&cluster, "/own/later").await == new);
}

#[tokio::test(start_paused = true)]
async fn whoever_closes_a_file_waits_for_bytes_that_are_not_taken_for_long() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(Options { op_deadline: Duration::from_secs(3), ..behind() }).await;
    let directory = delegated_directory(&dfs).await;
    let bytes = pattern(1, 5000);
    let held = cluster.namenode.commits.write().await;
    let (error, taken) = until_refused(async |text| write(&dfs, directory, &text, &bytes).await).await;
    assert_eq!(error.kind, ErrorKind::Timeout);
    drop(held);
    let stored = async { while write(&dfs, directory, "last", &bytes).await.is_err() {} };
    tokio::time::timeout(SOON, stored).await.expect("it is not taken again");
    dfs.shutdown().await.unwrap();
    for number in [0, taken - 1] {
        assert!(read_elsewhere(&cluster, &format!("/own/f{number}")).await == bytes, "f{number}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_more_names_are_changed_while_older_changes_do_not_get_through() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(Options { op_deadline: Duration::from_secs(3), ..behind() }).await;
    let directory = delegated_directory(&dfs).await;
    let make = async |text: &str| {
        let options = MakeOptions::default();
        dfs.make(&ROOT, directory, &name(text), NewNode::Directory, 0o755, options).await
    };
    make("first").await.unwrap();
    let held = cluster.namenode.batches.write().await;
    let (error, taken) = until_refused(async |text| make(&text).await.map(|_| ())).await;
    assert_eq!(error.kind, ErrorKind::Timeout);
    drop(held);
    let made = async { while make("last").await.is_err() {} };
    tokio::time::timeout(SOON, made).await.expect("it is not taken again");
    dfs.shutdown().await.unwrap();
    let other = cluster.client().await;
    for text in ["first", "last", "f0", &format!("f{}", taken - 1)] {
        other.resolve(&ROOT, format!("/own/{text}")).await.unwrap();
    }
    assert!(other.resolve(&ROOT, format!("/own/f{taken}")).await.is_err(), "it was refused");
    other.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn everybody_who_waits_for_names_is_told_that_they_are_lost() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    let held = cluster.namenode.batches.write().await;
    write(&dfs, directory, "file", &pattern(1, 100)).await.unwrap();
    let lose = async {
        cluster.namenode.expire(cluster.namenode.first_writer());
        drop(held);
    };
    let (first, second, ()) = tokio::join!(dfs.sync_names(), dfs.sync_names(), lose);
    for told in [first, second] {
        assert_eq!(told.map_err(|error| error.kind), Err(ErrorKind::SessionExpired));
    }
    dfs.sync_names().await.unwrap();
}

/// Changes and closes an unlinked file. The namenode does not know of the change yet.
async fn change_without_a_name(dfs: &Dfs, directory: InodeId) {
    let options = MakeOptions { open: Some(OpenMode::WRITE), ..MakeOptions::default() };
    let made = dfs.make(&ROOT, directory, &name("gone"), NewNode::File, 0o644, options).await.unwrap();
    let file = made.file.unwrap();
    dfs.unlink(&ROOT, directory, &name("gone")).await.unwrap();
    dfs.sync_names().await.unwrap();
    let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
    dfs.setattr(&ROOT, file.inode(), set, Some(&file)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_file_without_a_name_is_sent_before_a_new_leader_lets_the_file_go() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(2)).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    change_without_a_name(&dfs, directory).await;
    let held = cluster.namenode.batches.write().await;
    cluster.namenode.asks_for_open.store(true, Ordering::SeqCst);
    let announced = async {
        while cluster.namenode.announced.lock().is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(SOON, announced).await.expect("the file is not among those that are open");
    drop(held);
    dfs.sync_names().await.unwrap();
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_file_without_a_name_is_sent_before_the_file_is_gone() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    change_without_a_name(&dfs, directory).await;
    // If the leader refused that change, this one would be lost with it.
    let options = MakeOptions::default();
    dfs.make(&ROOT, directory, &name("after"), NewNode::Directory, 0o755, options).await.unwrap();
    let told = async {
        while cluster.namenode.closed.load(Ordering::SeqCst) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(SOON, told).await.expect("the namenode is not told that it is closed");
    dfs.sync_names().await.unwrap();
    dfs.shutdown().await.unwrap();
    let other = cluster.client().await;
    other.resolve(&ROOT, "/own/after").await.unwrap();
    other.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_is_stored_for_a_snapshot_is_on_disks() {
    let cluster = Cluster::start(3).await;
    let recall = cluster.namenode.recalls();
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    let file = crate::create(&dfs, "file").await;
    file.write(0, pattern(1, 5000)).await.unwrap();
    file.flush().await.unwrap();
    cluster.namenode.wants_stored.store(true, Ordering::SeqCst);
    recall.send(directory).unwrap();
    let stored = async {
        while cluster.namenode.wants_stored.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(SOON, stored).await.unwrap();
    assert!(cluster.is_synced(&cluster.namenode.extents(file.inode())[0]));
}

#[tokio::test(start_paused = true)]
async fn a_directory_is_shared_when_the_kernel_has_forgotten_its_names_however_often_it_is_asked_for() {
    // Longer than the leader waits before it repeats a recall.
    const TERM: Duration = Duration::from_secs(2);
    let cluster = Cluster::start(3).await;
    let recall = cluster.namenode.recalls();
    let dfs = cluster.client_with(behind()).await;
    dfs.set_invalidator(Box::new(|_| true));
    let directory = delegated_directory(&dfs).await;
    write(&dfs, directory, "file", &pattern(1, 100)).await.unwrap();
    dfs.sync_names().await.unwrap();
    let attr = dfs.lookup(&ROOT, directory, &name("file")).await.unwrap();
    let (leased, term) = (Instant::now(), dfs.lease_name(directory, &name("file"), &attr, TERM));
    assert_eq!(term, TERM);
    let shared = async {
        while cluster.namenode.is_delegated(directory) {
            recall.send(directory).unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(SOON, shared).await.expect("it stays private");
    assert!(leased.elapsed() >= term, "the kernel still believes the name");
    dfs.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_recursive_removal_does_not_return_while_a_directory_in_the_tree_is_delegated() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let (remover, holder) = (cluster.client().await, cluster.client_with(behind()).await);
    let (top, recall) = (delegated_directory(&remover).await, cluster.namenode.recalls());
    let until = async |done: &dyn Fn() -> bool| {
        while !done() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let (held, own) = (cluster.namenode.removals.write().await, name("own"));
    let removal = async {
        remover.remove_tree(&ROOT, InodeId::ROOT, &own).await.unwrap();
        assert!(cluster.namenode.summary_waits.load(Ordering::SeqCst), "the removal did not wait for the delegation");
    };
    let race = async {
        // Between the check and the detachment.
        until(&|| cluster.namenode.removals_seen.load(Ordering::SeqCst) > 0).await;
        let made = holder.make(&ROOT, top, &name("sub"), NewNode::Directory, 0o755, MakeOptions::default()).await;
        let sub = made.unwrap().attr.inode;
        write(&holder, sub, "early", &pattern(1, 100)).await.unwrap();
        drop(held);
        until(&|| cluster.namenode.summary_waits.load(Ordering::SeqCst)).await;
        recall.send(sub).unwrap();
        sub
    };
    let ((), sub) = tokio::time::timeout(SOON, async { tokio::join!(removal, race) }).await.unwrap();
    assert_eq!(write(&holder, sub, "late", &pattern(1, 100)).await.unwrap_err().kind, ErrorKind::Stale);
}
