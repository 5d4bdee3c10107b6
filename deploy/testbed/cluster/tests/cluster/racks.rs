//! Datanodes that declare their failure domain.

use std::time::{Duration, Instant};

use dfs_cluster::audit_replicas;

use crate::bed::{Bed, DEADLINE};

#[test]
fn what_lies_in_one_rack_moves_apart_when_datanodes_say_where_they_are() {
    let bed = Bed::start(1, 4, &[]);
    let input = bed.dir.path().join("input");
    std::fs::write(&input, vec![7; 100_000]).unwrap();
    // Each command has a session of its own, and so leaves a chunk.
    for number in 0..8 {
        let mut put = bed.cluster.dfs(["put", input.to_str().unwrap(), &format!("/f{number}")]);
        assert!(put.status().unwrap().success());
    }
    bed.cluster.put_in_racks(&["a", "a", "a", "b"]).unwrap();

    let end = Instant::now() + DEADLINE;
    loop {
        let audit = audit_replicas(&bed.cluster, &bed.cluster.datanodes()).unwrap();
        assert!(audit.len() >= 8, "{audit:?}");
        let apart = |nodes: &Vec<String>| nodes.len() == 3 && nodes.iter().any(|node| node == "dn4");
        if audit.values().all(apart) {
            break;
        }
        assert!(Instant::now() < end, "all copies of a chunk are in one rack: {audit:?}");
        std::thread::sleep(Duration::from_millis(200));
    }
    let list = bed.cluster.dfs(["datanode", "list"]).output().unwrap();
    let list = String::from_utf8(list.stdout).unwrap();
    assert!(list.lines().next().unwrap().ends_with("RACK") && list.lines().nth(4).unwrap().ends_with(" b"), "{list}");
}
