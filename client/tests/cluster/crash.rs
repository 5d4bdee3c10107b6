//! What a power cut or the death of a client leaves, at every point between two of its requests.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_client::{Dfs, OpenMode};
use dfs_proto::limits::{BATCH_STEPS_MAX, COMMIT_EXTENTS_MAX};
use dfs_proto::{Attr, ErrorKind, InodeId, SetAttr, SetTime, Timestamp};

use crate::delegated::{delegated_directory, rename, write};
use crate::fake::Cluster;
use crate::{ROOT, behind, create, create_as, name, pattern, read_elsewhere};

const LEN: u64 = 100;

fn all_synced(cluster: &Cluster, inode: InodeId) -> bool {
    let extents = cluster.namenode.extents(inode);
    !extents.is_empty() && extents.iter().all(|extent| cluster.is_synced(extent))
}

#[tokio::test(start_paused = true)]
async fn every_way_to_commit_bytes_syncs_them_first() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client_with(behind()).await;
    let file = create(&dfs, "overwritten").await;
    for len in [400_000, 50_000, 300_000] {
        file.write(0, pattern(1, len)).await.unwrap();
        file.flush().await.unwrap();
        assert!(all_synced(&cluster, file.inode()), "a flush of {len} bytes");
    }
    let log = create_as(&dfs, "log", OpenMode::APPEND).await;
    for len in [100, 300_000] {
        log.append(pattern(2, len)).await.unwrap();
        assert!(all_synced(&cluster, log.inode()), "an append of {len} bytes");
    }
    let unflushed = create(&dfs, "unflushed").await;
    unflushed.write(0, pattern(3, 100)).await.unwrap();
    let committed = async {
        while cluster.namenode.extents(unflushed.inode()).is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), committed).await.expect("write-back never ran");
    assert!(all_synced(&cluster, unflushed.inode()), "write-back");
    write(&dfs, delegated_directory(&dfs).await, "closed", &pattern(4, 100)).await.unwrap();
    dfs.sync_names().await.unwrap();
    assert!(all_synced(&cluster, cluster.namenode.files()["/own/closed"].inode), "a close in a private directory");
}

/// Runs a job in a delegated directory. Returns the files that the namenode had before each request, and at the end.
async fn crash_points(job: impl AsyncFnOnce(&Dfs, InodeId)) -> Vec<BTreeMap<String, Attr>> {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    *cluster.namenode.crash_points.lock() = Some(Vec::new());
    job(&dfs, directory).await;
    dfs.sync_names().await.unwrap();
    let mut points = cluster.namenode.crash_points.lock().take().unwrap();
    points.push(cluster.namenode.files());
    points
}

/// Checks that no file named `out…` lacks bytes at any point. Returns how many there are at the end.
fn whole_outputs(points: &[BTreeMap<String, Attr>], len: u64) -> usize {
    let mut count = 0;
    for (point, files) in points.iter().enumerate() {
        count = 0;
        for (path, attr) in files.iter().filter(|(path, _)| path.starts_with("/own/out")) {
            assert_eq!(attr.mapped_bytes, len, "{path} at crash point {point}");
            count += 1;
        }
    }
    count
}

async fn publish(dfs: &Dfs, directory: InodeId, number: usize) {
    write(dfs, directory, "tmp", &pattern(1, LEN as usize)).await.unwrap();
    rename(dfs, directory, "tmp", &format!("out{number}")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_renamed_file_is_whole_at_every_crash_point_and_costs_no_request_of_its_own() {
    let points = crash_points(async |dfs, directory| {
        for number in 0..BATCH_STEPS_MAX {
            publish(dfs, directory, number).await;
        }
    })
    .await;
    assert_eq!(whole_outputs(&points, LEN), BATCH_STEPS_MAX);
    assert!(points.len() < BATCH_STEPS_MAX / 4, "{} requests", points.len());
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_saved_by_rename_is_whole_at_every_crash_point() {
    const SAVES: usize = 20;
    let points = crash_points(async |dfs, directory| {
        for _ in 0..SAVES {
            publish(dfs, directory, 0).await;
        }
    })
    .await;
    assert_eq!(whole_outputs(&points, LEN), 1);
}

#[tokio::test(start_paused = true)]
async fn a_renamed_file_is_whole_at_every_crash_point_after_the_leader_refuses_its_chunk_or_lacks_space() {
    for refusal in [ErrorKind::StaleEpoch, ErrorKind::NoSpace] {
        let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
        let dfs = cluster.client_with(behind()).await;
        let directory = delegated_directory(&dfs).await;
        *cluster.namenode.crash_points.lock() = Some(Vec::new());
        // The first rename creates the name, and the second replaces it.
        for _ in 0..2 {
            cluster.namenode.commit_refusals.lock().push(refusal);
            publish(&dfs, directory, 0).await;
            dfs.sync_names().await.unwrap();
            assert!(cluster.namenode.commit_refusals.lock().is_empty(), "no commit was refused");
        }
        let mut points = cluster.namenode.crash_points.lock().take().unwrap();
        points.push(cluster.namenode.files());
        assert_eq!(whole_outputs(&points, LEN), 1);
        assert!(read_elsewhere(&cluster, "/own/out0").await == pattern(1, LEN as usize));
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_batch_is_sent_again_file_by_file_and_names_stay_behind_their_data() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    // The sender is busy with the first file until the others are queued, so they share a batch.
    write(&dfs, directory, "first", &pattern(1, 0)).await.unwrap();
    let held = cluster.namenode.batches.write().await;
    let queue = async {
        for number in 0..5 {
            publish(&dfs, directory, number).await;
        }
        *cluster.namenode.crash_points.lock() = Some(Vec::new());
        cluster.namenode.commit_refusals.lock().push(ErrorKind::AccessDenied);
        drop(held);
    };
    tokio::join!(dfs.sync_names(), queue).0.unwrap();
    dfs.sync_names().await.unwrap();
    assert!(cluster.namenode.commit_refusals.lock().is_empty(), "no commit was refused");
    let mut points = cluster.namenode.crash_points.lock().take().unwrap();
    points.push(cluster.namenode.files());
    assert_eq!(whole_outputs(&points, LEN), 5);
}

#[tokio::test(start_paused = true)]
async fn a_rename_whose_data_is_rejected_fails_and_replaces_nothing() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let dfs = cluster.client_with(behind()).await;
    let directory = delegated_directory(&dfs).await;
    publish(&dfs, directory, 0).await;
    dfs.sync_names().await.unwrap();
    write(&dfs, directory, "tmp", &pattern(2, 2 * LEN as usize)).await.unwrap();
    *cluster.namenode.refused_file.lock() = Some(dfs.lookup(&ROOT, directory, &name("tmp")).await.unwrap().inode);
    assert_eq!(rename(&dfs, directory, "tmp", "out0").await.unwrap_err().kind, ErrorKind::AccessDenied);
    assert_eq!(dfs.sync_names().await.unwrap_err().kind, ErrorKind::AccessDenied);
    assert_eq!(whole_outputs(&[cluster.namenode.files()], LEN), 1);
}

#[tokio::test(start_paused = true)]
async fn a_truncation_follows_the_backup_copy_that_was_closed_before_it() {
    let points = crash_points(async |dfs, directory| {
        let original = create(dfs, "original").await;
        original.set_size(LEN).await.unwrap();
        write(dfs, directory, "backup", &pattern(1, LEN as usize)).await.unwrap();
        original.set_size(1).await.unwrap();
    })
    .await;
    let size = |files: &BTreeMap<String, Attr>, path: &str| files.get(path).map(|attr| attr.size_bytes);
    let truncated = points.iter().filter(|files| size(files, "/original") == Some(1));
    let backups: Vec<_> = truncated.map(|files| size(files, "/own/backup")).collect();
    assert!(!backups.is_empty() && backups.iter().all(|backup| *backup == Some(LEN)), "{backups:?}");
}

#[tokio::test(start_paused = true)]
async fn a_file_that_a_later_batch_removes_is_whole_until_then() {
    let points = crash_points(async |dfs, directory| {
        for number in 0..BATCH_STEPS_MAX {
            publish(dfs, directory, number).await;
        }
        for number in 1..BATCH_STEPS_MAX {
            dfs.unlink(&ROOT, directory, &name(&format!("out{number}"))).await.unwrap();
        }
    })
    .await;
    assert_eq!(whole_outputs(&points, LEN), 1);
}

#[tokio::test(start_paused = true)]
async fn a_marker_in_a_shared_directory_follows_the_bytes_of_files_closed_before_it() {
    let points = crash_points(async |dfs, directory| {
        write(dfs, directory, "part", &pattern(1, LEN as usize)).await.unwrap();
        create(dfs, "_SUCCESS").await;
    })
    .await;
    let marked = points.iter().filter(|files| files.contains_key("/_SUCCESS"));
    let sizes: Vec<_> = marked.map(|files| files.get("/own/part").map(|attr| attr.size_bytes)).collect();
    assert!(!sizes.is_empty() && sizes.iter().all(|size| *size == Some(LEN)), "{sizes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_rename_waits_for_a_file_with_more_extents_than_one_commit_takes() {
    let extents = COMMIT_EXTENTS_MAX as u64 + 10;
    let points = crash_points(async |dfs, directory| {
        write(dfs, directory, "tmp", &pattern(1, 1)).await.unwrap();
        let inode = dfs.lookup(&ROOT, directory, &name("tmp")).await.unwrap().inode;
        let file = dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap();
        for number in 1..extents {
            file.write(2 * number, pattern(1, 1)).await.unwrap();
        }
        file.settle().await.unwrap();
        rename(dfs, directory, "tmp", "out").await.unwrap();
    })
    .await;
    assert_eq!(whole_outputs(&points, extents), 1);
}

#[tokio::test(start_paused = true)]
async fn attributes_set_after_a_close_outlast_a_commit_that_is_sent_before_them() {
    let mut shown = Vec::new();
    let points = crash_points(async |dfs, directory| {
        for text in ["set", "set and written"] {
            write(dfs, directory, text, &pattern(1, LEN as usize)).await.unwrap();
        }
        for number in 0..BATCH_STEPS_MAX {
            write(dfs, directory, &number.to_string(), &pattern(1, 0)).await.unwrap();
        }
        for text in ["set", "set and written"] {
            let inode = dfs.lookup(&ROOT, directory, &name(text)).await.unwrap().inode;
            let mtime = Some(SetTime::At(Timestamp { secs: 77, nanos: 0 }));
            dfs.setattr(&ROOT, inode, SetAttr { mode: Some(0o600), mtime, ..SetAttr::default() }, None).await.unwrap();
            if text == "set and written" {
                let file = dfs.open(&ROOT, inode, OpenMode::WRITE).await.unwrap();
                file.write(LEN, pattern(2, 1)).await.unwrap();
                file.settle().await.unwrap();
            }
            shown.push((text, dfs.getattr(&ROOT, inode).await.unwrap()));
        }
        dfs.sync_names().await.unwrap();
        for (_, before) in &shown {
            assert_eq!(visible(&dfs.getattr(&ROOT, before.inode).await.unwrap()), visible(before));
        }
    })
    .await;
    for (text, attr) in &shown {
        assert_eq!(visible(&points.last().unwrap()[&format!("/own/{text}")]), visible(attr), "{text}");
    }
}

fn visible(attr: &Attr) -> (u16, u64, Timestamp, Timestamp) {
    (attr.mode, attr.size_bytes, attr.mtime, attr.ctime)
}

#[tokio::test(start_paused = true)]
async fn a_commit_does_not_move_the_ctime() {
    let cluster = Cluster::start(3).await;
    let dfs = cluster.client().await;
    let file = create(&dfs, "file").await;
    let created = file.attr();
    file.write(0, pattern(1, 100)).await.unwrap();
    let written = file.attr();
    file.flush().await.unwrap();
    assert!(written.ctime > created.ctime);
    assert_eq!(visible(&cluster.namenode.attr(file.inode())), visible(&written));
}

#[tokio::test(start_paused = true)]
async fn names_wait_for_closed_files_while_the_datanodes_accept_nothing() {
    let cluster = Cluster::start_with_lease(3, Duration::from_secs(60)).await;
    let dfs =
        cluster.client_with(dfs_client::Options { hard: true, op_deadline: Duration::from_secs(1), ..behind() }).await;
    let directory = delegated_directory(&dfs).await;
    cluster.datanodes.iter().for_each(|node| node.faults.lock().refuse_appends = true);
    write(&dfs, directory, "file", &pattern(1, 100)).await.unwrap();
    write(&dfs, directory, "DONE", &pattern(1, 0)).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(3), dfs.sync_names()).await.is_err());
    assert_eq!(cluster.namenode.files().keys().find(|path| path.starts_with("/own/")), None);
    cluster.datanodes.iter().for_each(|node| node.faults.lock().refuse_appends = false);
    dfs.sync_names().await.unwrap();
    assert!(read_elsewhere(&cluster, "/own/file").await == pattern(1, 100));
}
