//! The traffic of degraded reads.

use std::fs;

use dfs_cluster::Cluster;
use dfs_cluster::erasure::{self, Files, QUICK_TIMERS};
use dfs_cluster::fault::{poll_until, process};

use crate::bed::{Bed, DEADLINE};
use crate::monitoring::http::get;

/// The bytes that the running datanodes have sent from their replicas.
fn sent_bytes(cluster: &Cluster) -> usize {
    let sent = |node: String| {
        let config = fs::read_to_string(cluster.dir().join(node).join("datanode.toml")).unwrap();
        let addr = config.lines().find_map(|line| line.strip_prefix("http_listen = ")).unwrap();
        let page = get(addr.trim_matches('"').parse().unwrap(), "/metrics").unwrap().1;
        let series = page.lines().filter(|line| line.starts_with("dfs_datanode_read_bytes_total"));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum::<usize>()
    };
    cluster.datanodes().into_iter().filter(|node| cluster.is_running(node)).map(sent).sum()
}

#[test]
fn a_sequential_reader_has_the_survivors_fetched_once_for_two_lost_chunks() {
    const LEN: usize = (4 << 20) + 600_001;
    let bed = Bed::start_with_mounts(1, 4, 0, &[]);
    let cluster = &bed.cluster;
    cluster.configure_namenodes(QUICK_TIMERS).unwrap();
    cluster.run(["mkdir", "/cold"]).unwrap();
    let mut files = Files::default();
    for (path, len) in [("/cold/a", LEN), ("/cold/b", LEN - 70_000)] {
        files.put(cluster, path, len).unwrap();
    }
    cluster.run(["policy", "set", "/cold", "--ec", "2+2", "--after", "0s"]).unwrap();
    let [stripe] = &erasure::settle(cluster, DEADLINE).unwrap()[..] else { panic!("one stripe") };
    let lost: Vec<String> = stripe.data.iter().flat_map(|member| member.nodes.clone()).collect();
    let _killed = process::kill(cluster, &lost).unwrap();
    poll_until(DEADLINE, "the losses are counted", || Ok(erasure::status(cluster)?["degraded_chunks"] == 2)).unwrap();

    // A decoding datanode has one of the two parity chunks, and fetches the other.
    let before = sent_bytes(cluster);
    files.verify(cluster).unwrap();
    let fetched = sent_bytes(cluster) - before;
    assert!((LEN..LEN * 3 / 2).contains(&fetched), "{fetched} bytes were fetched for two chunks of {LEN}");
}
