//! Decommission, repair, removal and class moves of stripes that keep spare replicas for a backup.

use std::collections::BTreeSet;

use dfs_cluster::erasure::{self, Files, Member, QUICK_TIMERS};
use dfs_cluster::fault::{poll_until, process};
use dfs_cluster::fixture::expect_fsck_clean;
use dfs_cluster::{Cluster, audit_replicas, classes, replicas_of};

use crate::bed::{Bed, DEADLINE};

/// Removes the older backups.
fn back_up(bed: &Bed) {
    let directory = bed.dir.path().join("backups");
    bed.cluster.run(["backup", "create", directory.to_str().unwrap(), "--keep", "1"]).unwrap();
}

/// One 2+2 stripe on four datanodes, so that both spare replicas lie beside other members.
fn encoded_after_backup(rule: &str) -> (Bed, Files) {
    let bed = Bed::start_with_mounts(1, 4, 0, &[]);
    let (cluster, mut files) = (&bed.cluster, Files::default());
    cluster.configure_namenodes(QUICK_TIMERS).unwrap();
    cluster.run(["mkdir", "/cold"]).unwrap();
    for (path, len) in [("/cold/a", 200_001), ("/cold/b", 190_000)] {
        files.put(cluster, path, len).unwrap();
    }
    back_up(&bed);
    cluster.run(["config", "set", "placement", rule]).unwrap();
    cluster.run(["policy", "set", "/cold", "--ec", "2+2", "--after", "0s"]).unwrap();
    erasure::wait_encoded(cluster, DEADLINE).unwrap();
    (bed, files)
}

/// Waits until the running datanodes have each data chunk twice and each parity chunk once, and no others are listed.
fn settle_with_spares(cluster: &Cluster) -> Vec<Member> {
    let members = || -> Vec<Member> {
        let stripes = erasure::stripes(cluster).map(|(stripes, _)| stripes).unwrap_or_default();
        stripes.into_iter().flat_map(|stripe| [stripe.data, stripe.parity].concat()).collect()
    };
    poll_until(DEADLINE, "the stripe has its spare replicas", || {
        let running: Vec<String> = cluster.datanodes().into_iter().filter(|node| cluster.is_running(node)).collect();
        let (on_disk, members) = (audit_replicas(cluster, &running)?, members());
        let is_stored = |member: &Member| {
            let found = on_disk.get(&member.chunk);
            found.is_some_and(|nodes| BTreeSet::from_iter(nodes) == BTreeSet::from_iter(&member.nodes))
        };
        Ok(members.iter().map(|member| member.nodes.len()).eq([2, 2, 1, 1]) && members.iter().all(is_stored))
    })
    .unwrap_or_else(|error| panic!("{error}: {:?}", members()));
    members()
}

/// A datanode with a data chunk and no parity. If the stripe spans four datanodes, it has a main replica.
fn main_holder(members: &[Member]) -> String {
    let has_parity = |node: &String| members[2..].iter().any(|parity| parity.nodes.contains(node));
    members[0].nodes.iter().find(|node| !has_parity(node)).unwrap().clone()
}

fn wait_until_empty(cluster: &Cluster, node: &str) {
    poll_until(DEADLINE / 2, "the datanode has no chunks", || Ok(replicas_of(cluster, node)?.is_empty()))
        .unwrap_or_else(|error| panic!("{error}: {node}: {}", cluster.status().unwrap()["repair"]));
}

/// Frees the spare replicas, and checks that the stripe then survives the loss of both data chunks.
fn expect_apart_without_backup(bed: &Bed, files: &Files) {
    back_up(bed);
    let stripes = erasure::settle(&bed.cluster, DEADLINE).unwrap();
    expect_fsck_clean(&bed.cluster).unwrap();
    let holders: Vec<String> = stripes[0].data.iter().flat_map(|member| member.nodes.clone()).collect();
    let _killed = process::kill(&bed.cluster, &holders).unwrap();
    files.verify(&bed.cluster).unwrap();
}

#[test]
fn decommission_repair_and_removal_finish_while_a_backup_keeps_spare_replicas() {
    let (bed, files) = encoded_after_backup("weighted");
    let cluster = &bed.cluster;
    let decommission = |node: &str| {
        cluster.run(["datanode", "add"]).unwrap();
        cluster.run(["datanode", "decommission", node]).unwrap();
        wait_until_empty(cluster, node);
        cluster.run(["datanode", "decommission", node, "--wait"]).unwrap();
        cluster.run(["datanode", "remove", node]).unwrap();
        settle_with_spares(cluster)
    };
    // Four datanodes remain each time. First a home leaves, and then the spare replica of the chunk that has moved.
    let members = decommission(&main_holder(&settle_with_spares(cluster)));
    let members = decommission(members[0].nodes.iter().find(|node| *node != "dn5").unwrap());

    let lost = main_holder(&members);
    cluster.kill(&lost).unwrap();
    files.verify(cluster).unwrap();
    poll_until(DEADLINE, "the datanode is dead", || Ok(cluster.run(["datanode", "remove", &lost]).is_ok())).unwrap();
    poll_until(DEADLINE, "the status asks for a machine", || {
        Ok(cluster.status()?["reasons"].to_string().contains("repair is stuck: every machine in service"))
    })
    .unwrap();
    cluster.run(["datanode", "add"]).unwrap();
    settle_with_spares(cluster);
    poll_until(DEADLINE, "all three datanodes are removed", || {
        Ok(cluster.status()?["removed_datanodes"].as_array().is_some_and(|removed| removed.len() == 3))
    })
    .unwrap();
    expect_apart_without_backup(&bed, &files);
}

#[test]
fn a_main_replica_moves_to_its_class_while_a_backup_keeps_a_spare_one() {
    let (bed, files) = encoded_after_backup("rendezvous");
    let cluster = &bed.cluster;
    let home = main_holder(&settle_with_spares(cluster));
    cluster.run(["datanode", "add"]).unwrap();
    for node in cluster.datanodes().iter().filter(|node| **node != home) {
        classes::add_volume(cluster, node, "ssd").unwrap();
    }
    cluster.run(["policy", "set", "/cold", "--class", "ssd"]).unwrap();
    wait_until_empty(cluster, &home);
    settle_with_spares(cluster);

    // The rule was set after the chunk was written, and before it was encoded.
    let info = cluster.run(["--json", "info", "/cold/a"]).unwrap();
    assert!(info.contains("apart from the other chunks of its stripe, rendezvous hashing"), "{info}");
    expect_apart_without_backup(&bed, &files);
}
