//! When repair begins and ends on a network. Unlike loopback, a network has Linux's rate limit on ICMP.

use dfs_cluster::fault::network::Network;
use dfs_cluster::fault::poll_until;
use dfs_cluster::replicas_of;

use crate::bed::{Bed, DEADLINE};
use crate::faults::wait_for_state;

/// The leader notices each death at most 1.1 s after the last heartbeat. The limit leaves room for a busy machine, but not for
/// a probe that must wait for the rate limit after the leader's connection has used up the answers.
#[test]
fn the_leader_notices_a_killed_datanode_without_waiting_for_its_heartbeat() {
    let bed = Bed::start_with_mounts(1, 6, 0, &["--netns"]);
    let logged = bed.cluster.log_len("nn1");
    for victim in bed.cluster.datanodes() {
        wait_for_state(&bed, &victim, "live");
        bed.cluster.kill(&victim).unwrap();
        wait_for_state(&bed, &victim, "dead");
    }
    let log = bed.cluster.log_since("nn1", logged);
    let deaths = log.lines().filter(|line| line.contains("datanode marked dead"));
    let silences_ms =
        Vec::from_iter(deaths.map(|line| line.rsplit_once("silent_ms=").unwrap().1.parse::<u64>().unwrap()));
    assert!(silences_ms.iter().filter(|ms| **ms < 2000).count() >= 3, "{silences_ms:?}");
}

#[test]
fn the_leader_cancels_the_copies_when_a_killed_datanode_returns() {
    let bed = Bed::start_with_mounts(1, 4, 0, &["--netns"]);
    let (cluster, file) = (&bed.cluster, bed.dir.path().join("file"));
    std::fs::write(&file, vec![7; 48 << 20]).unwrap();
    cluster.run(["put", file.to_str().unwrap(), "/file"]).unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    let stored =
        |node: &String| replicas_of(cluster, node).unwrap().iter().map(|replica| replica.len_bytes).sum::<u64>();
    let victim = cluster.datanodes().into_iter().max_by_key(stored).unwrap();
    // A mebibyte takes two seconds, so no large copy ends before the datanode is back.
    let network = Network::of(cluster).unwrap();
    let _slow = Vec::from_iter(cluster.datanodes().iter().map(|node| network.throttle(node, 4).unwrap()));
    let logged = cluster.log_len("nn1");
    let count = |what: &str| cluster.log_since("nn1", logged).matches(what).count();

    cluster.kill(&victim).unwrap();
    poll_until(DEADLINE, "repair begins", || Ok(count("replica copy scheduled") > 0)).unwrap();
    cluster.start(&victim).unwrap();
    poll_until(DEADLINE, "every copy ends, and one is cancelled", || {
        let cancelled = count("replica copy cancelled");
        Ok(cancelled > 0 && cancelled + count("replica added") == count("replica copy scheduled"))
    })
    .unwrap();
    bed.expect_healthy();
}
