//! How much nodes and mounts log with the default filter.

use std::fs;
use std::io::Write;

use dfs_cluster::Cluster;

use crate::bed::{Bed, DEADLINE};

/// For the six surviving processes together. A leader change takes about ten; the rest allows for repeated elections.
const LEADER_CHANGE_LINES_MAX: usize = 30;

/// Warnings that correctly report an overloaded test machine.
const OVERLOAD: [&str; 2] = ["the namenode process was paused", "datanode syncs much more slowly"];

fn processes(cluster: &Cluster) -> Vec<String> {
    [cluster.nodes(), vec!["m1".to_owned()]].concat()
}

fn log_lengths(cluster: &Cluster) -> Vec<usize> {
    processes(cluster).iter().map(|name| cluster.log_len(name)).collect()
}

/// The lines that all processes have logged after these offsets, each prefixed with its process name.
fn lines_since(cluster: &Cluster, offsets: &[usize]) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, offset) in processes(cluster).iter().zip(offsets) {
        lines.extend(cluster.log_since(name, *offset).lines().map(|line| format!("{name} {line}")));
    }
    lines
}

/// Writes, syncs, reads, renames and removes files.
fn load(bed: &Bed, name: &str) {
    let dir = bed.mount().join(name);
    fs::create_dir(&dir).unwrap();
    for number in 0..10u8 {
        let (path, bytes) = (dir.join(number.to_string()), vec![number; 100_000]);
        let mut file = fs::File::create(&path).unwrap();
        file.write_all(&bytes).unwrap();
        file.sync_all().unwrap();
        assert_eq!(fs::read(&path).unwrap(), bytes);
    }
    fs::rename(dir.join("0"), dir.join("1")).unwrap();
    fs::remove_file(dir.join("2")).unwrap();
    fs::File::open(&dir).unwrap().sync_all().unwrap();
}

#[test]
fn a_healthy_cluster_logs_no_warning_and_a_leader_change_logs_few_lines() {
    // A mount reports damaged folders in its recovery directory, which other mounts of this machine would share.
    let recovery = tempfile::tempdir().unwrap();
    let bed = Bed::start_with_default_mounts(3, 3, 1, &["-o", &format!("recovery={}", recovery.path().display())]);
    let cluster = &bed.cluster;
    load(&bed, "first");
    cluster.down().unwrap();
    cluster.start_all().unwrap();
    load(&bed, "restarted");
    let leader = cluster.leader(DEADLINE).unwrap();
    for node in [leader.as_str(), "dn1"] {
        cluster.stop(node).unwrap();
        cluster.start(node).unwrap();
        cluster.wait_healthy(DEADLINE).unwrap();
    }
    load(&bed, "rolled");
    cluster.wait_healthy(DEADLINE).unwrap();

    let mut lines = lines_since(cluster, &vec![0; processes(cluster).len()]);
    for (name, message) in [("nn1", "namenode stopped"), ("dn1", "datanode stopped"), ("m1", "unmounting")] {
        let logged = |line: &String| line.starts_with(name) && line.contains(" INFO ") && line.contains(message);
        assert!(lines.iter().any(logged), "{name} did not log `{message}`: {lines:#?}");
    }
    lines.retain(|line| line.contains(" WARN ") || line.contains(" ERROR "));
    lines.retain(|line| !OVERLOAD.iter().any(|text| line.contains(text)));
    assert!(lines.is_empty(), "{lines:#?}");

    let leader = cluster.leader(DEADLINE).unwrap();
    let offsets = log_lengths(cluster);
    cluster.kill(&leader).unwrap();
    load(&bed, "failed-over");
    cluster.start(&leader).unwrap();
    cluster.wait_caught_up(DEADLINE).unwrap();

    let mut lines = lines_since(cluster, &offsets);
    // Leave out the restarted namenode's start-up, and the logs whose size depends on the load and on the machine.
    lines.retain(|line| !line.starts_with(&leader) && !line.contains(" audit: ") && !line.contains(" slow: "));
    assert!(lines.iter().any(|line| line.contains("this namenode is now the leader")), "{lines:#?}");
    assert!(!lines.iter().any(|line| line.contains(" ERROR ")), "{lines:#?}");
    assert!(lines.len() <= LEADER_CHANGE_LINES_MAX, "{} lines: {lines:#?}", lines.len());
    println!("{lines:#?}");
}
