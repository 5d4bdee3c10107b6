//! Storage classes and placement rules.

use std::time::{Duration, Instant};

use dfs_cluster::{Cluster, audit_replicas, replicas_of};
use serde_json::Value;

use crate::bed::{Bed, DEADLINE};

const FILES: usize = 8;

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let end = Instant::now() + DEADLINE;
    while !is_done() {
        assert!(Instant::now() < end, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The chunks of the files that match. None may have fewer than three replicas at any time.
fn chunks(cluster: &Cluster, pattern: &str) -> Vec<Value> {
    let text = cluster.run(["--json", "info", pattern]).unwrap();
    let files = serde_json::Deserializer::from_str(&text).into_iter::<Value>().map(Result::unwrap);
    let chunks: Vec<Value> = files.flat_map(|file| file["chunks"].as_array().unwrap().clone()).collect();
    assert!(
        !chunks.is_empty() && chunks.iter().all(|chunk| chunk["replicas"].as_array().unwrap().len() >= 3),
        "{text}"
    );
    chunks
}

fn is_on(chunk: &Value, node: &str) -> bool {
    chunk["replicas"].as_array().unwrap().iter().any(|replica| replica["name"] == node)
}

fn kill_and_restart(cluster: &Cluster, nodes: &[&str]) {
    nodes.iter().for_each(|node| cluster.kill(node).unwrap());
    nodes.iter().for_each(|node| cluster.start(node).unwrap());
    cluster.wait_healthy(DEADLINE).unwrap();
}

#[test]
fn chunks_move_between_classes_although_nodes_are_killed_during_the_moves() {
    let bed = Bed::start_with_mounts(1, 4, 0, &[]);
    let cluster = &bed.cluster;
    let text = |path: std::path::PathBuf| path.to_str().unwrap().to_owned();
    let (input, output) = (text(bed.dir.path().join("input")), text(bed.dir.path().join("output")));
    let content: Vec<u8> = (0..2_000_000u32).map(|at| (at % 251) as u8).collect();
    std::fs::write(&input, &content).unwrap();

    cluster.run(["config", "set", "placement", "rendezvous"]).unwrap();
    cluster.run(["mkdir", "/hot"]).unwrap();
    // The leader avoids a datanode while it is slow. Another rule would match all files in one of 65,536 attempts.
    wait_until("all new chunks are on the datanodes that the hash selects", || {
        for number in 0..FILES {
            cluster.run(["put", "-f", &input, &format!("/hot/f{number}")]).unwrap();
        }
        let by_hash = "rendezvous hashing; on the datanodes that the hash selects";
        chunks(cluster, "/hot/*").iter().all(|chunk| chunk["placement"]["reason"] == by_hash)
    });
    cluster.run(["config", "set", "placement", "weighted"]).unwrap();

    // Only dn1 and dn2 get a volume of the class, so the third replica has nowhere to go.
    let add_ssd = |node: &str| {
        let dir = cluster.dir().join(node).join("ssd");
        std::fs::create_dir(&dir).unwrap();
        cluster.run(["volume", "add", node, &text(dir), "--class", "ssd"]).unwrap();
    };
    add_ssd("dn1");
    add_ssd("dn2");
    let misspelt = cluster.run(["policy", "set", "/hot", "--class", "sdd"]).unwrap_err().to_string();
    assert!(misspelt.contains("no volume has the class sdd"), "{misspelt}");
    cluster.run(["mkdir", "/empty"]).unwrap();
    let small = cluster.output(["policy", "set", "/empty", "--class", "ssd", "--replication", "3"]).unwrap().stderr;
    assert!(String::from_utf8_lossy(&small).contains("but replication 3 needs 3"), "{small:?}");
    let aged = cluster.run(["policy", "set", "/empty", "--then-class", "ssd", "--class-after", "1d"]).unwrap();
    assert!(aged.contains("ssd, ssd after 1 day"), "the first class stays: {aged}");
    cluster.run(["policy", "set", "/hot", "--class", "ssd"]).unwrap();
    wait_until("dn1 moves a replica", || cluster.log_since("dn1", 0).contains("replica moved to its storage class"));
    kill_and_restart(cluster, &["dn1"]);
    let all_are =
        |state: &str| chunks(cluster, "/hot/*").iter().all(|chunk| chunk["placement"]["class_state"] == state);
    wait_until("two replicas of each chunk are on the class", || all_are("full"));

    // The leader may have kept all the third replicas on one datanode. The other one then gets the class.
    let dn3_has_all = chunks(cluster, "/hot/*").iter().all(|chunk| is_on(chunk, "dn3"));
    let (target, source) = if dn3_has_all { ("dn4", "dn3") } else { ("dn3", "dn4") };
    let from = cluster.log_len("nn1");
    add_ssd(target);
    wait_until("a move is ordered", || cluster.log_since("nn1", from).contains("moving to its storage class"));
    kill_and_restart(cluster, &[target, "nn1"]);
    wait_until("all replicas are on the class", || all_are("placed"));

    wait_until("the source has deleted its replicas", || replicas_of(cluster, source).unwrap().is_empty());
    let audit = audit_replicas(cluster, &cluster.datanodes()).unwrap();
    assert!(audit.len() == FILES && audit.values().all(|nodes| *nodes == ["dn1", "dn2", target]), "{audit:?}");
    for replica in ["dn1", "dn2", target].into_iter().flat_map(|node| replicas_of(cluster, node).unwrap()) {
        assert!(replica.path.starts_with(cluster.dir().join(&replica.node).join("ssd")), "{replica:?}");
    }
    for number in 0..FILES {
        let copy = format!("{output}{number}");
        cluster.run(["get", &format!("/hot/f{number}"), &copy]).unwrap();
        assert!(std::fs::read(copy).unwrap() == content);
    }
    assert!(cluster.run(["status"]).unwrap().contains("8 chunks, 0 to move"));
    assert_eq!(cluster.run(["volume", "list"]).unwrap().matches(" ssd ").count(), 3);
    cluster.run(["fsck", "/"]).unwrap();
}
