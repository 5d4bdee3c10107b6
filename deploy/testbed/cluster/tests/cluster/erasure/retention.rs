//! Erasure coding together with backups, snapshots, the trash, full disks and permanent losses.

use std::fs::{self, File};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfs_cluster::erasure::{self, Files, QUICK_TIMERS, Stripe};
use dfs_cluster::fault::{damage, poll_until};
use dfs_cluster::{Cluster, audit_replicas, replicas_of};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use serde_json::Value;

use crate::bed::{Bed, DEADLINE};
use crate::erasure_restore::{back_up, restore_without};

const MIB: usize = 1 << 20;

fn start(datanodes: usize, mounts: usize, extra: &[&str]) -> Bed {
    let bed = Bed::start_with_mounts(1, datanodes, mounts, extra);
    bed.cluster.configure_namenodes(QUICK_TIMERS).unwrap();
    bed.cluster.run(["mkdir", "/cold"]).unwrap();
    bed
}

/// Two files in one 2+1 stripe.
fn encode(cluster: &Cluster, len: usize) -> (Files, Stripe) {
    let mut files = Files::default();
    for path in ["/cold/a", "/cold/b"] {
        files.put(cluster, path, len).unwrap();
    }
    cluster.run(["policy", "set", "/cold", "--ec", "2+1", "--after", "0s"]).unwrap();
    (files, erasure::settle(cluster, DEADLINE).unwrap().remove(0))
}

fn wait_for_status(cluster: &Cluster, what: &str, is_reached: impl Fn(&Value) -> bool) {
    poll_until(DEADLINE, what, || Ok(cluster.status().is_ok_and(|status| is_reached(&status))))
        .unwrap_or_else(|error| panic!("{error}: {:?}", cluster.status().map(|status| status["reasons"].to_string())));
}

fn wait_for_warning(cluster: &Cluster, text: &str) {
    wait_for_status(cluster, text, |status| status["reasons"].to_string().contains(text));
}

fn wait_until_ok(bed: &Bed) {
    wait_for_status(&bed.cluster, "HEALTH_OK", |status| status["health"] == "HEALTH_OK");
}

fn chunk_of(cluster: &Cluster, path: &str) -> Value {
    serde_json::from_str::<Value>(&cluster.run(["info", "--json", path]).unwrap()).unwrap()["chunks"][0].clone()
}

/// Flips a byte in every replica of a chunk, and has the datanodes notice.
fn damage_all(cluster: &Cluster, chunk: u64) {
    let running = cluster.datanodes().into_iter().filter(|node| cluster.is_running(node));
    for replica in
        running.flat_map(|node| replicas_of(cluster, &node).unwrap()).filter(|replica| replica.chunk == chunk)
    {
        damage::flip_at(&replica, 10).unwrap();
    }
    cluster.output(["scrub", "--now"]).unwrap();
}

#[test]
fn a_restore_shortens_replicas_that_were_rebuilt_after_the_backup() {
    let bed = start(3, 1, &[]);
    let (cluster, is_done) = (&bed.cluster, AtomicBool::new(false));
    let mut log = File::create(bed.mount().join("cold/log")).unwrap();
    let mut append = || {
        log.write_all(&[7; 1001]).unwrap();
        log.sync_all().unwrap();
    };
    append();
    let backup = std::thread::scope(|scope| {
        // The appends keep the chunk open during the backup.
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                append();
                std::thread::park_timeout(Duration::from_millis(50));
            }
        });
        let backup = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| back_up(&bed, "1")));
        is_done.store(true, Ordering::Relaxed);
        backup.unwrap()
    });
    append();
    drop(log);
    cluster.stop("m1").unwrap();
    cluster.run(["policy", "set", "/cold", "--ec", "2+1", "--after", "0s"]).unwrap();
    erasure::wait_encoded(cluster, DEADLINE).unwrap();
    let chunk = chunk_of(cluster, "/cold/log")["chunk"].as_u64().unwrap();
    let has_spare = || {
        Ok(audit_replicas(cluster, &cluster.datanodes())
            .is_ok_and(|found| found.get(&chunk).is_some_and(|nodes| nodes.len() == 2)))
    };
    poll_until(DEADLINE, "the third replica is gone", has_spare).unwrap();
    damage_all(cluster, chunk);
    poll_until(DEADLINE, "the chunk is rebuilt", has_spare).unwrap();

    restore_without(cluster, &backup, &[]);
    cluster.run(["safe-mode", "leave"]).unwrap();
    bed.expect_healthy();
    let bytes = cluster.output(["cat", "/cold/log"]).unwrap().stdout;
    assert!(!bytes.is_empty() && bytes.iter().all(|byte| *byte == 7));
}

#[test]
fn damaged_parity_that_a_backup_needs_is_rebuilt_and_its_later_loss_is_harmless() {
    let bed = start(3, 0, &[]);
    let cluster = &bed.cluster;
    let (files, stripe) = encode(cluster, 100_000);
    let parity = stripe.parity[0].chunk;
    back_up(&bed, "1");
    damage::flip_at(&stripe.parity[0].on_disk(cluster).unwrap(), 100).unwrap();
    cluster.run(["policy", "set", "/cold", "--replication", "3"]).unwrap();
    erasure::wait_replicated(cluster, DEADLINE).unwrap();
    bed.expect_healthy();
    assert_eq!(audit_replicas(cluster, &cluster.datanodes()).unwrap()[&parity].len(), 2);

    damage_all(cluster, parity);
    wait_for_status(cluster, "the parity is deleted", |status| status["chunks"]["total"] == 2);
    bed.expect_healthy();
    files.verify(cluster).unwrap();
}

#[test]
fn the_survivors_of_a_broken_stripe_are_replicated_and_every_loss_can_be_accepted() {
    let bed = start(5, 0, &[]);
    let cluster = &bed.cluster;
    let (mut files, stripe) = encode(cluster, 100_000);
    let (lost, survivor) = (stripe.data[0].path.clone().unwrap(), stripe.data[1].path.clone().unwrap());
    cluster.run(["trash", "keep", "1h", "--min-age", "0"]).unwrap();
    cluster.run(["snapshot", "create", "before"]).unwrap();
    back_up(&bed, "1");
    let dead = [&stripe.data[0].nodes[0], &stripe.parity[0].nodes[0]];
    dead.iter().for_each(|node| cluster.kill(node).unwrap());
    files.remove(cluster, &lost).unwrap();
    poll_until(DEADLINE, "the survivor has three replicas", || {
        Ok(chunk_of(cluster, &survivor)["replicas"].as_array().is_some_and(|replicas| replicas.len() == 3))
    })
    .unwrap();

    let is_dead = |node: &&Value| node["state"] == "dead";
    wait_for_status(cluster, "two are dead", |status| {
        status["datanodes"].as_array().unwrap().iter().filter(is_dead).count() == 2
    });
    for node in dead {
        let refusal = cluster.run(["datanode", "remove", node]).unwrap_err().to_string();
        assert!(refusal.contains("--accept-loss"), "{refusal}");
        cluster.run(["datanode", "remove", node, "--accept-loss"]).unwrap();
    }
    wait_until_ok(&bed);
    files.verify(cluster).unwrap();
    assert!(cluster.run(["cat", &format!("/.snapshots/before{lost}")]).is_err());
    assert!(!cluster.output(["fsck"]).unwrap().status.success(), "the file in the trash has lost its data");
    cluster.run(["trash", "empty"]).unwrap();
    poll_until(DEADLINE, "fsck passes", || Ok(cluster.run(["fsck"]).is_ok())).unwrap();

    // A damaged chunk stays as long as a file can read the rest of it.
    files.put(cluster, "/damaged", 200_000).unwrap();
    cluster.run(["snapshot", "create", "later"]).unwrap();
    cluster.run(["trash", "keep", "0"]).unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    damage_all(cluster, chunk_of(cluster, "/damaged")["chunk"].as_u64().unwrap());
    wait_for_status(cluster, "the chunk is missing", |status| status["chunks"]["missing"] == 1);
    assert!(cluster.run(["fsck", "--accept-loss"]).is_err());
    assert_eq!(chunk_of(cluster, "/damaged")["replicas"].as_array().unwrap().len(), 3);
    files.remove(cluster, "/damaged").unwrap();
    wait_for_warning(cluster, "dfs fsck --accept-loss");
    cluster.run(["fsck", "--accept-loss"]).unwrap();
    wait_until_ok(&bed);
    bed.expect_healthy();
}

#[test]
fn a_lost_chunk_in_the_same_digest_shard_does_not_stall_a_conversion() {
    let bed = start(3, 0, &[]);
    let cluster = &bed.cluster;
    let (mut files, stripe) = encode(cluster, 100_000);
    let shard = |chunk: u64| dfs_proto::chunk::digest_shard(dfs_proto::ChunkId(chunk));
    let neighbour = (0..2000).find_map(|number| {
        let path = format!("/other{number}");
        Files::default().put(cluster, &path, 1000).unwrap();
        let chunk = chunk_of(cluster, &path)["chunk"].as_u64().unwrap();
        let is_beside = stripe.data.iter().any(|member| shard(member.chunk) == shard(chunk));
        // Small chunks would be merged.
        is_beside.then_some(chunk).or_else(|| files.remove(cluster, &path).map(|()| None).unwrap())
    });
    cluster.wait_healthy(DEADLINE).unwrap();
    damage_all(cluster, neighbour.unwrap());
    wait_for_status(cluster, "the chunk is missing", |status| status["chunks"]["missing"] == 1);
    cluster.run(["policy", "set", "/cold", "--replication", "3"]).unwrap();
    erasure::wait_replicated(cluster, DEADLINE).unwrap();
    files.verify(cluster).unwrap();
}

#[test]
fn nearly_full_disks_stop_a_conversion_and_spare_the_trash_that_a_backup_holds() {
    let bed = start(3, 0, &["--fs", "xfs:400M"]);
    let cluster = &bed.cluster;
    let (mut files, _) = encode(cluster, 4 * MIB);
    cluster.run(["trash", "keep", "2m", "--min-age", "0"]).unwrap();
    files.put(cluster, "/held", MIB).unwrap();
    back_up(&bed, "1");
    files.put(cluster, "/later", MIB).unwrap();
    let mut fillers = Vec::new();
    for node in cluster.status().unwrap()["datanodes"].as_array().unwrap() {
        let filler = std::path::Path::new(node["volumes"][0]["path"].as_str().unwrap()).join("fill");
        let (file, disk) = (File::create(&filler).unwrap(), statvfs(&filler).unwrap());
        // The datanode keeps a twentieth for itself.
        fallocate(&file, FallocateFlags::empty(), 0, (disk.f_bavail - disk.f_blocks / 10) * disk.f_frsize).unwrap();
        fillers.push(filler);
    }
    let is_full = |node: &Value| node["volumes"][0]["free_bytes"].as_u64().is_some_and(|free| free < 32 << 20);
    wait_for_status(cluster, "the disks are full", |status| {
        status["datanodes"].as_array().unwrap().iter().all(is_full)
    });
    for path in ["/held", "/later"] {
        files.remove(cluster, path).unwrap();
    }
    cluster.run(["policy", "set", "/cold", "--replication", "3"]).unwrap();
    poll_until(DEADLINE, "the trash is purged", || Ok(!cluster.run(["trash", "list"])?.contains("later"))).unwrap();
    assert!(cluster.run(["trash", "list"]).unwrap().contains("held"));
    wait_for_warning(cluster, "hold the data of files in the trash");
    wait_for_warning(cluster, "too little free space for their replicas");
    assert_eq!(erasure::status(cluster).unwrap()["coded"], 1);

    fillers.iter().for_each(|filler| fs::remove_file(filler).unwrap());
    erasure::wait_replicated(cluster, DEADLINE).unwrap();
    files.verify(cluster).unwrap();
}

#[test]
fn truncated_clones_free_the_rest_of_their_chunk() {
    let bed = start(3, 0, &[]);
    let (cluster, mut files) = (&bed.cluster, Files::default());
    files.put(cluster, "/0", 8 * MIB).unwrap();
    let kept = files.0["/0"][..MIB].to_vec();
    for clone in ["/1", "/2", "/3"] {
        cluster.run(["cp", "/0", clone]).unwrap();
    }
    for path in ["/0", "/1", "/2", "/3"] {
        cluster.run(["truncate", "-s", "1M", path]).unwrap();
        files.0.insert(path.into(), kept.clone());
    }
    poll_until(DEADLINE, "one small chunk is left", || {
        Ok(replicas_of(cluster, "dn1")
            .is_ok_and(|found| found.iter().map(|replica| replica.len_bytes).eq([MIB as u64])))
    })
    .unwrap();
    files.verify(cluster).unwrap();
}
