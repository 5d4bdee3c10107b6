//! Restores of metadata backups in a cluster with erasure coding, after a datanode was lost with the namenode.

use std::fs;

use dfs_cluster::erasure::{self, Files, QUICK_TIMERS};
use dfs_cluster::fault::poll_until;
use dfs_cluster::fixture::expect_fsck_clean;
use dfs_cluster::{Cluster, audit_replicas};

use crate::bed::{Bed, DEADLINE};

pub fn back_up(bed: &Bed, keep: &str) -> String {
    let directory = bed.dir.path().join("backups");
    let path = bed.cluster.run(["backup", "create", directory.to_str().unwrap(), "--keep", keep]).unwrap();
    path.trim().to_owned()
}

/// Waits until the disks hold these numbers of replicas of the chunks, in the order of their IDs.
fn wait_for_replicas(cluster: &Cluster, counts: &[usize]) {
    let found = || audit_replicas(cluster, &cluster.datanodes()).map(|found| found.into_values().collect::<Vec<_>>());
    poll_until(DEADLINE, "the disks have the expected replicas", || {
        Ok(found().is_ok_and(|found| found.iter().map(Vec::len).eq(counts.iter().copied())))
    })
    .unwrap_or_else(|error| panic!("{error}: {:?}", found()));
}

/// Loses the namenode and the datanodes `lost`, and restores the backup. The cluster stays in safe mode.
pub fn restore_without(cluster: &Cluster, backup: &str, lost: &[String]) {
    let namenode = cluster.dir().join("nn1");
    for node in ["nn1"].into_iter().chain(lost.iter().map(String::as_str)) {
        cluster.kill(node).unwrap();
    }
    fs::remove_dir_all(namenode.join("data")).unwrap();
    cluster.run(["backup", "restore", backup, "--config", namenode.join("namenode.toml").to_str().unwrap()]).unwrap();
    cluster.start("nn1").unwrap();
    poll_until(DEADLINE, "the other datanodes have reported", || {
        let status = cluster.status().unwrap_or_default();
        Ok(status["safe_mode"]["unreported"].as_array().is_some_and(|unreported| unreported.len() == lost.len()))
    })
    .unwrap();
}

fn bring_back(cluster: &Cluster, lost: &[String]) {
    lost.iter().for_each(|node| cluster.start(node).unwrap());
    cluster.run(["safe-mode", "wait"]).unwrap();
}

#[test]
fn a_restore_survives_a_lost_datanode_whatever_was_encoded_or_dissolved_after_the_backup() {
    let bed = Bed::start_with_mounts(1, 4, 0, &[]);
    let cluster = &bed.cluster;
    cluster.configure_namenodes(QUICK_TIMERS).unwrap();
    cluster.run(["mkdir", "/cold"]).unwrap();
    let mut files = Files::default();
    for (path, len) in [("/cold/a", 200_001), ("/cold/b", 190_000)] {
        files.put(cluster, path, len).unwrap();
    }
    let replicated = back_up(&bed, "2");
    cluster.run(["policy", "set", "/cold", "--ec", "2+2", "--after", "0s"]).unwrap();
    erasure::wait_encoded(cluster, DEADLINE).unwrap();
    wait_for_replicas(cluster, &[2, 2, 1, 1]);
    expect_fsck_clean(cluster).unwrap();
    let coded = back_up(&bed, "2");

    // The older backup knows no stripe. The datanodes are the two that have the first chunk.
    let holders = erasure::stripes(cluster).unwrap().0.swap_remove(0).data.swap_remove(0).nodes;
    for lost in holders.chunks(1) {
        restore_without(cluster, &replicated, lost);
        files.verify(cluster).unwrap();
        bring_back(cluster, lost);
    }

    // The newer one decodes the chunk without either replica. The spare replicas go with the older backup.
    restore_without(cluster, &coded, &holders);
    files.verify(cluster).unwrap();
    bring_back(cluster, &holders);
    poll_until(DEADLINE, "safe mode ends", || Ok(cluster.run(["safe-mode", "leave"]).is_ok())).unwrap();
    cluster.run(["backup", "remove", &replicated]).unwrap();
    let stripes = erasure::settle(cluster, DEADLINE).unwrap();

    // The stripe is dissolved, and the data keeps one replica. A backup that knows the stripe still decodes it.
    let coded = back_up(&bed, "1");
    cluster.run(["policy", "set", "/cold", "--replication", "1"]).unwrap();
    erasure::wait_replicated(cluster, DEADLINE).unwrap();
    wait_for_replicas(cluster, &[1, 1, 2, 2]);
    let lost = audit_replicas(cluster, &cluster.datanodes()).unwrap().remove(&stripes[0].data[0].chunk).unwrap();
    restore_without(cluster, &coded, &lost);
    files.verify(cluster).unwrap();
}
