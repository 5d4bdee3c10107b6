//! Acknowledged data survives the death of nodes.

use std::fs;
use std::io::Write;
use std::time::{Duration, Instant};

use crate::bed::{Bed, DEADLINE};
use dfs_cluster::fault::calls;
use dfs_cluster::{Ledger, Tree, audit_replicas};

/// A folder with a few files of very different sizes, one of which spans chunks.
fn some_files(dir: &std::path::Path) -> Tree {
    fs::create_dir_all(dir).unwrap();
    for (name, len) in [("empty", 0usize), ("tiny", 1), ("small", 5000), ("frame", 65_536), ("large", 150 << 20)] {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut bytes);
        let mut file = fs::File::create(dir.join(name)).unwrap();
        file.write_all(&bytes).unwrap();
        file.sync_all().unwrap();
    }
    Tree::read(dir).unwrap()
}

#[test]
fn a_killed_datanode_is_healed_and_its_return_leaves_no_superfluous_replica() {
    let bed = Bed::start_with_default_mounts(1, 4, 1, &[]);
    let written = some_files(&bed.mount().join("files"));
    bed.cluster.wait_healthy(DEADLINE).unwrap();

    let victim = "dn2";
    bed.cluster.kill(victim).unwrap();
    wait_for_state(&bed, victim, "dead");
    bed.cluster.wait_healthy(DEADLINE).unwrap();
    // Check the disks of the running datanodes, independently of the namenodes' records.
    let running: Vec<String> = bed.cluster.datanodes().into_iter().filter(|name| name != victim).collect();
    let audit = audit_replicas(&bed.cluster, &running).unwrap();
    assert!(audit.len() >= 3, "150 MiB take three chunks at least, found {}", audit.len());
    for (chunk, replicas) in &audit {
        assert!(replicas.len() >= 3, "chunk {chunk} has verified replicas on {replicas:?} only");
    }
    written.expect_same(&Tree::read(&bed.mount().join("files")).unwrap()).unwrap();

    bed.cluster.start(victim).unwrap();
    wait_for_state(&bed, victim, "live");
    bed.cluster.wait_healthy(DEADLINE).unwrap();
    let end = Instant::now() + DEADLINE;
    loop {
        let audit = audit_replicas(&bed.cluster, &bed.cluster.datanodes()).unwrap();
        if audit.values().all(|replicas| replicas.len() == 3) {
            break;
        }
        assert!(Instant::now() < end, "superfluous replicas stay: {audit:?}");
        std::thread::sleep(Duration::from_millis(200));
    }
    written.expect_same(&Tree::read(&bed.mount().join("files")).unwrap()).unwrap();
}

/// The variable that sets how many leaders are killed in turn. The guarantee in CONSISTENCY.md was tested with 20.
const LEADER_KILLS: &str = "DFS_TEST_LEADER_KILLS";

#[test]
fn killing_leader_after_leader_under_load_loses_nothing_and_shows_no_error() {
    let bed = Bed::start_with_default_mounts(3, 3, 1, &[]);
    let ledger = Ledger::start(&bed.mount(), 3, 1).unwrap();
    let kills = std::env::var(LEADER_KILLS).map_or(4, |kills| kills.parse().unwrap());
    for round in 0..kills {
        // Keep the cluster under load, and let each leader acknowledge some steps.
        ledger.go_on(100, DEADLINE).unwrap();
        let leader = bed.cluster.leader(DEADLINE).unwrap();
        bed.cluster.kill(&leader).unwrap();
        let next = bed.cluster.leader(DEADLINE).unwrap();
        assert_ne!(next, leader, "round {round}: a dead namenode leads");
        assert!(!ledger.has_failed(), "round {round}: a writer met an error");
        bed.cluster.start(&leader).unwrap();
        bed.cluster.wait_caught_up(DEADLINE).unwrap();
    }
    let report = ledger.finish().unwrap();
    eprintln!(
        "{kills} leaders killed: {} calls acknowledged; median {:.1?}, 99 of 100 within {:.1?}, the longest {:.1?}",
        report.calls.len(),
        report.within(500),
        report.within(990),
        report.within(1000),
    );
    report.verify().unwrap();
    assert!(bed.cluster.run(["fsck", "/"]).unwrap().contains("is HEALTHY"));
}

#[test]
fn a_leader_whose_disk_hangs_is_succeeded_by_another_one() {
    let bed = Bed::start_with_default_mounts(3, 3, 1, &[]);
    let leader = bed.cluster.leader(DEADLINE).unwrap();
    let hangs = calls::sync_is_slow(&bed.cluster, &leader, 10 * DEADLINE).unwrap();
    std::thread::scope(|scope| {
        let written = scope.spawn(|| fs::File::create(bed.mount().join("meanwhile"))?.sync_all());
        let end = Instant::now() + DEADLINE;
        while bed.cluster.leader(DEADLINE).unwrap() == leader {
            assert!(Instant::now() < end, "{leader} leads on, and nothing can be written");
            std::thread::park_timeout(Duration::from_millis(200));
        }
        written.join().unwrap().unwrap();
    });
    hangs.undo().unwrap();
    bed.cluster.wait_caught_up(DEADLINE).unwrap();
    fs::File::create(bed.mount().join("after")).unwrap().sync_all().unwrap();
}

#[test]
fn after_sigkill_of_every_process_all_that_was_acknowledged_is_there() {
    let bed = Bed::start(3, 3, &[]);
    let ledger = Ledger::start(&bed.mount(), 3, 2).unwrap();
    let streamed = some_files(&bed.mount().join("files"));
    let nodes = [bed.cluster.namenodes(), bed.cluster.datanodes(), vec!["m1".to_owned()]].concat();
    for name in &nodes {
        bed.cluster.signal(name, rustix::process::Signal::KILL).unwrap();
    }
    let report = ledger.abandon().unwrap();
    assert!(!report.calls.is_empty());
    bed.cluster.start_all().unwrap();
    bed.cluster.wait_healthy(DEADLINE).unwrap();
    report.verify().unwrap();
    streamed.expect_same(&Tree::read(&bed.mount().join("files")).unwrap()).unwrap();
}

#[test]
fn a_namenode_that_was_away_longer_than_the_log_reaches_catches_up() {
    let bed = Bed::start(3, 3, &[]);
    let leader = bed.cluster.leader(DEADLINE).unwrap();
    let away = bed.cluster.namenodes().into_iter().find(|name| *name != leader).unwrap();
    bed.cluster.kill(&away).unwrap();
    for n in 0..200 {
        fs::create_dir(bed.mount().join(format!("while-away-{n}"))).unwrap();
    }
    // After a Raft snapshot and a purge, the other namenodes no longer have the earlier log.
    bed.cluster.run(["namenode", "purge-log"]).unwrap();
    bed.cluster.start(&away).unwrap();
    bed.cluster.wait_caught_up(DEADLINE).unwrap();
    // The namenode must be able to serve and lead with the state that it received, so one of the other two can now
    // fail.
    bed.cluster.kill(&leader).unwrap();
    bed.cluster.leader(DEADLINE).unwrap();
    assert_eq!(fs::read_dir(bed.mount()).unwrap().count(), 200);
    fs::create_dir(bed.mount().join("after")).unwrap();
}

#[test]
fn a_datanode_killed_in_mid_stream_does_not_show_at_the_writer() {
    let bed = Bed::start_with_default_mounts(1, 4, 1, &[]);
    let path = bed.mount().join("stream");
    let mut file = fs::File::create(&path).unwrap();
    let mut hasher = blake3::Hasher::new();
    let mut piece = vec![0; 1 << 20];
    for n in 0..200u64 {
        blake3::Hasher::new().update(&n.to_le_bytes()).finalize_xof().fill(&mut piece);
        hasher.update(&piece);
        file.write_all(&piece).unwrap();
        if n == 70 {
            bed.cluster.kill("dn1").unwrap();
        }
        if n == 140 {
            bed.cluster.start("dn1").unwrap();
        }
    }
    file.sync_all().unwrap();
    drop(file);
    let (digest, len) = dfs_cluster::digest_file(&path).unwrap();
    assert_eq!(len, 200 << 20);
    assert_eq!(digest, hasher.finalize());
}

pub fn wait_for_state(bed: &Bed, node: &str, state: &str) {
    let end = Instant::now() + DEADLINE;
    loop {
        let status = bed.cluster.status().unwrap();
        let nodes = status["datanodes"].as_array().cloned().unwrap_or_default();
        if nodes.iter().any(|n| n["name"] == node && n["state"] == state) {
            return;
        }
        assert!(Instant::now() < end, "{node} is not {state}: {status}");
        std::thread::park_timeout(Duration::from_millis(100));
    }
}
