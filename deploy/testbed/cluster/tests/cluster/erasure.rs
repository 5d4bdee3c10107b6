//! Erasure coding through the commands and the mount.

mod retention;

use std::fs;
use std::os::unix::fs::FileExt;

use dfs_cluster::erasure::{self, Files, QUICK_TIMERS};
use dfs_cluster::fault::{damage, poll_until, process};
use dfs_cluster::fixture::{Fixture, Manifest, expect_fsck_clean};
use dfs_cluster::{Cluster, audit_replicas};
use serde_json::Value;
use tempfile::TempDir;

use crate::bed::{Bed, DEADLINE, program};

/// Four files in two 2+2 stripes.
pub fn encoded(datanodes: usize, mounts: usize) -> (Bed, Files) {
    let bed = Bed::start_with_mounts(1, datanodes, mounts, &[]);
    bed.cluster.configure_namenodes(QUICK_TIMERS).unwrap();
    bed.cluster.run(["mkdir", "/cold"]).unwrap();
    let mut files = Files::default();
    for (name, len) in [("a", 1_200_001), ("b", 1_100_000), ("c", 5000), ("d", 4321)] {
        files.put(&bed.cluster, &format!("/cold/{name}"), len).unwrap();
    }
    bed.cluster.run(["policy", "set", "/cold", "--ec", "2+2", "--after", "0s"]).unwrap();
    assert_eq!(erasure::settle(&bed.cluster, DEADLINE).unwrap().len(), 2);
    (bed, files)
}

fn json<const N: usize>(cluster: &Cluster, args: [&str; N]) -> Value {
    serde_json::from_str(&cluster.run(args).unwrap()).unwrap()
}

/// The datanodes of the data chunks of the stripe that has this file.
pub fn data_nodes(cluster: &Cluster, path: &str) -> Vec<String> {
    let mut stripes = erasure::stripes(cluster).unwrap().0.into_iter();
    let stripe = stripes.find(|stripe| stripe.data.iter().any(|member| member.path.as_deref() == Some(path)));
    stripe.unwrap().data.into_iter().flat_map(|member| member.nodes).collect()
}

#[test]
fn encoded_files_survive_as_many_lost_datanodes_as_they_have_parity_and_convert_back() {
    let (bed, files) = encoded(4, 0);
    let cluster = &bed.cluster;
    let too_wide = cluster.run(["policy", "set", "/cold", "--ec", "6+3"]).unwrap_err().to_string();
    assert!(too_wide.contains("9 machines"), "{too_wide}");
    let stored = json(cluster, ["du", "-s", "--json", "/cold"])["stored_bytes"].as_u64().unwrap();
    assert!((4_700_000..4_730_000).contains(&stored), "{stored}");
    let info = cluster.run(["info", "/cold/a"]).unwrap();
    assert!(info.contains("2+2  coded  can lose 2 chunks"), "{info}");
    assert!(info.contains("bytes, erasure-coded, 1 extent") && info.contains(" in stripe "), "{info}");
    assert!(info.contains("placement: apart from the other chunks of its stripe"), "{info}");
    assert!(cluster.run(["status"]).unwrap().contains("2 stripes"));
    let risk = json(cluster, ["risk", "--json"]);
    assert!(risk["failures"].as_array().unwrap().iter().all(|failure| failure["unavailable"]["chunks"] == 0), "{risk}");
    let stderr = |output: std::process::Output| String::from_utf8(output.stderr).unwrap();
    let warning = stderr(cluster.output(["setrep", "3", "/cold/a"]).unwrap());
    assert!(warning.contains("its encoded data gets no replicas"), "{warning}");
    let warning = stderr(cluster.output(["datanode", "decommission", "dn1", "--dry-run"]).unwrap());
    assert!(warning.contains("Erasure-coded chunks need another machine"), "{warning}");
    cluster.run(["cluster", "key", "tenant", "--read-only", "--subtree", "/cold"]).unwrap();

    let killed = process::kill(cluster, &data_nodes(cluster, "/cold/a")).unwrap();
    files.verify(cluster).unwrap();
    let mut restricted = cluster.dfs(["cat", "/b"]);
    let restricted = restricted.env("DFS_CLUSTER", cluster.dir().join("tenant/cluster.toml")).output().unwrap();
    assert!(restricted.stdout == files.0["/cold/b"], "{}", String::from_utf8_lossy(&restricted.stderr));
    poll_until(DEADLINE, "the losses are counted", || Ok(erasure::status(cluster)?["degraded_chunks"] == 4)).unwrap();
    assert_eq!(cluster.status().unwrap()["chunks"]["missing"], 0);
    assert!(erasure::missing_files(cluster).unwrap().is_empty());
    let expect_stuck = |cause: &str| {
        let warning = format!("repair is stuck: {cause}");
        poll_until(DEADLINE, &warning, || Ok(cluster.status()?["reasons"].to_string().contains(&warning))).unwrap();
    };
    expect_stuck("every machine in service already has a chunk of the stripe");
    let info = cluster.run(["info", "/cold/a"]).unwrap();
    assert!(info.contains("decoded from stripe") && info.contains("cannot lose another chunk"), "{info}");

    let third = cluster.datanodes().into_iter().find(|node| cluster.is_running(node)).unwrap();
    let third = process::kill(cluster, &[third]).unwrap();
    poll_until(DEADLINE, "fsck names the files", || Ok(erasure::missing_files(cluster)?.contains("/cold/a"))).unwrap();
    expect_stuck("too few chunks of the stripe are readable");
    third.undo().unwrap();
    killed.undo().unwrap();

    cluster.run(["policy", "set", "/cold", "--replication", "3"]).unwrap();
    erasure::wait_replicated(cluster, DEADLINE).unwrap();
    poll_until(DEADLINE, "only the replicas are left", || {
        let found = audit_replicas(cluster, &cluster.datanodes())?;
        Ok(found.len() == 4 && found.values().all(|nodes| nodes.len() == 3))
    })
    .unwrap();
    files.verify(cluster).unwrap();
    expect_fsck_clean(cluster).unwrap();
}

#[test]
fn damaged_lost_and_decommissioned_members_are_replaced_apart_from_each_other() {
    let (bed, files) = encoded(6, 0);
    let cluster = &bed.cluster;
    let mut stripes = erasure::audit(cluster).unwrap().into_iter();
    let stripe = stripes.find(|stripe| stripe.data[0].path.as_deref() == Some("/cold/a")).unwrap();
    damage::flip_at(&stripe.parity[0].on_disk(cluster).unwrap(), 100).unwrap();
    assert!(erasure::audit(cluster).is_err());
    cluster.run(["scrub", "--now"]).unwrap();
    erasure::settle(cluster, DEADLINE).unwrap();

    damage::flip_at(&stripe.data[0].on_disk(cluster).unwrap(), 100).unwrap();
    files.verify(cluster).unwrap();
    erasure::settle(cluster, DEADLINE).unwrap();

    // Three members are damaged, but no range in more than two.
    for (member, offset) in [(&stripe.data[0], 1_150_000), (&stripe.data[1], 100), (&stripe.parity[1], 100)] {
        damage::flip_at(&member.on_disk(cluster).unwrap(), offset).unwrap();
    }
    cluster.run(["scrub", "--now"]).unwrap();
    erasure::settle(cluster, DEADLINE).unwrap();
    files.verify(cluster).unwrap();

    let [lost, leaving] = &data_nodes(cluster, "/cold/a")[..] else { panic!("two data chunks") };
    cluster.kill(lost).unwrap();
    erasure::settle(cluster, DEADLINE).unwrap();
    cluster.run(["datanode", "decommission", leaving, "--wait"]).unwrap();
    cluster.kill(leaving).unwrap();
    erasure::settle(cluster, DEADLINE).unwrap();
    files.verify(cluster).unwrap();
    expect_fsck_clean(cluster).unwrap();
}

#[test]
fn overwrites_clones_snapshots_and_deletions_work_and_free_their_space() {
    let (bed, mut files) = encoded(4, 1);
    let cluster = &bed.cluster;
    let before = files.0["/cold/a"].clone();
    cluster.run(["snapshot", "create", "before"]).unwrap();
    cluster.run(["cp", "/cold/c", "/cold/clone"]).unwrap();
    files.0.insert("/cold/clone".into(), files.0["/cold/c"].clone());
    files.remove(cluster, "/cold/c").unwrap();
    let file = fs::OpenOptions::new().write(true).open(bed.mount().join("cold/a")).unwrap();
    file.write_all_at(&vec![9; 1_150_000], 0).unwrap();
    file.sync_all().unwrap();
    drop(file);
    files.0.get_mut("/cold/a").unwrap()[..1_150_000].fill(9);

    let killed = process::kill(cluster, &data_nodes(cluster, "/cold/b")).unwrap();
    files.verify(cluster).unwrap();
    assert!(fs::read(bed.mount().join(".snapshots/before/cold/a")).unwrap() == before);
    killed.undo().unwrap();

    // The rest of the overwritten chunk is compacted, which leaves its stripe half dead.
    cluster.stop("m1").unwrap();
    cluster.run(["snapshot", "remove", "before"]).unwrap();
    let live = 1_200_001 + 1_100_000 + 5000 + 4321;
    poll_until(DEADLINE, "only live data is left", || {
        let status = erasure::status(cluster)?;
        Ok(status["data_bytes"].as_u64().is_some_and(|bytes| (live..live + 100_000).contains(&bytes)))
    })
    .unwrap();
    erasure::settle(cluster, DEADLINE).unwrap();
    files.verify(cluster).unwrap();

    cluster.run(["rm", "-r", "/cold"]).unwrap();
    poll_until(DEADLINE, "the disks are empty", || Ok(audit_replicas(cluster, &cluster.datanodes())?.is_empty()))
        .unwrap();
    expect_fsck_clean(cluster).unwrap();
}

#[test]
fn data_of_the_released_version_can_be_encoded_and_decoded() {
    let fixture =
        Fixture::all().unwrap().into_iter().find(|fixture| fixture.name() == crate::fixtures::RELEASED).unwrap();
    let dir = TempDir::new().unwrap();
    let mounts = ["mnt1", "mnt2"].map(|name| dir.path().join(name));
    let cluster = fixture.open(&program(), &dir.path().join("data"), &mounts, &[]).unwrap();
    cluster.configure_namenodes(QUICK_TIMERS).unwrap();
    cluster.run(["policy", "set", "/", "--ec", "2+1", "--after", "0s"]).unwrap();
    let stripes = erasure::settle(&cluster, DEADLINE).unwrap();
    expect_fsck_clean(&cluster).unwrap();
    cluster.kill(&stripes[0].data[0].nodes[0]).unwrap();
    fixture.manifest().unwrap().expect_in(&Manifest::of(&mounts[1]).unwrap()).unwrap();
}
