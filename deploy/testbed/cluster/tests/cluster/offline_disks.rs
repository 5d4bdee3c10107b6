//! Disks that disappear for a while, as when a machine starts without mounting them.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use dfs_cluster::fault::poll_until;
use dfs_cluster::{Cluster, Layout};
use tempfile::TempDir;

use crate::bed::{Bed, DEADLINE, program};

fn volume(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.dir().join(node).join("data/volume1")
}

fn unmount(cluster: &Cluster, node: &str) {
    let volume = volume(cluster, node);
    fs::rename(&volume, volume.with_extension("away")).unwrap();
}

fn remount(cluster: &Cluster, node: &str) {
    let volume = volume(cluster, node);
    fs::rename(volume.with_extension("away"), &volume).unwrap();
}

fn wait_for_status(cluster: &Cluster, text: &str) {
    poll_until(DEADLINE, text, || Ok(cluster.run(["status"])?.contains(text))).unwrap();
}

#[test]
fn synced_writes_survive_a_crash_after_which_the_disks_are_mounted_late() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let (cluster, nodes) = (&bed.cluster, bed.cluster.datanodes());
    let mut file = File::create(bed.mount().join("log")).unwrap();
    for _ in 0..100 {
        file.write_all(b"record\n").unwrap();
        file.sync_all().unwrap();
    }
    cluster.kill("m1").unwrap();
    drop(file);
    for node in &nodes {
        cluster.kill(node).unwrap();
        unmount(cluster, node);
        cluster.start(node).unwrap();
    }
    // A child process of another test can close an inherited descriptor, which commits the file and may end its journal.
    poll_until(DEADLINE, "the leader waits for the journal or has finished with it", || {
        let status = cluster.run(["status"])?;
        Ok(status.contains(", 0 open") || status.contains("until their journals can be read"))
    })
    .unwrap();
    if cluster.run(["status"]).unwrap().contains("until their journals can be read") {
        let error = format!("{:#}", cluster.run(["cat", "/log"]).unwrap_err());
        assert!(error.contains("journal's datanodes and volumes") && !error.contains("majority"), "{error}");
    }
    nodes.iter().for_each(|node| remount(cluster, node));
    poll_until(DEADLINE, "the file is readable", || Ok(cluster.run(["cat", "/log"]).is_ok())).unwrap();
    assert_eq!(cluster.run(["cat", "/log"]).unwrap(), "record\n".repeat(100));
    bed.expect_healthy();
}

#[test]
fn replicas_on_a_failed_volume_can_return_until_it_is_retired() {
    let dir = TempDir::new().unwrap();
    let layout = Layout { namenodes: 1, datanodes: 1, replication: 1, ..Layout::default() };
    let bed = Bed { cluster: Cluster::up(&program(), &dir.path().join("data"), layout).unwrap(), dir };
    let cluster = &bed.cluster;
    let (source, spare, volume) = (bed.dir.path().join("file"), bed.dir.path().join("spare"), volume(cluster, "dn1"));
    let volume = volume.to_str().unwrap();
    fs::write(&source, "content").unwrap();
    cluster.run(["put", source.to_str().unwrap(), "/file"]).unwrap();
    cluster.run(["snapshot", "create", "old"]).unwrap();
    cluster.run(["rm", "/file"]).unwrap();
    bed.expect_healthy();

    unmount(cluster, "dn1");
    wait_for_status(cluster, "without a good replica");
    assert!(cluster.run(["fsck", "--accept-loss"]).is_err(), "the chunk was given up");
    remount(cluster, "dn1");
    cluster.run(["volume", "add", "dn1", volume]).unwrap();
    bed.expect_healthy();
    assert_eq!(cluster.run(["cat", "/.snapshots/old/file"]).unwrap(), "content");

    unmount(cluster, "dn1");
    wait_for_status(cluster, "without a good replica");
    fs::create_dir(&spare).unwrap();
    cluster.run(["volume", "add", "dn1", spare.to_str().unwrap()]).unwrap();
    assert!(cluster.run(["volume", "drain", "dn1", volume]).is_err());
    cluster.run(["volume", "drain", "dn1", volume, "--accept-loss"]).unwrap();
    poll_until(DEADLINE, "the loss is accepted", || Ok(cluster.run(["fsck", "--accept-loss"]).is_ok())).unwrap();
    cluster.stop("dn1").unwrap();
    cluster.start("dn1").unwrap();
    wait_for_status(cluster, "HEALTH_OK");
}
