//! A mount, commands and datanodes that have four data sockets each.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use dfs_cluster::fault::network::Network;
use serde_json::Value;

use crate::bed::{Bed, DEADLINE};

const SOCKETS: usize = 4;
const VARIABLE: (&str, &str) = ("DFS_TEST_SOCKETS", "4");
const LEN: usize = 16 << 20;

/// With their pauses, these outlast the time for which a failed extra connection is not replaced.
const ROUNDS_MAX: usize = 30;

fn content(name: &str) -> Vec<u8> {
    let mut bytes = vec![0; LEN];
    blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

fn dfs<const N: usize>(bed: &Bed, args: [&str; N]) -> String {
    let output = bed.cluster.dfs(args).envs([VARIABLE]).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The port of each UDP socket in the network namespace of a node or mount.
fn ports(bed: &Bed, name: &str) -> Vec<u16> {
    let table = fs::read_to_string(format!("/proc/{}/net/udp", bed.cluster.pid(name).unwrap().as_raw_nonzero()));
    let port = |line: &str| u16::from_str_radix(line.split_whitespace().nth(1)?.split_once(':')?.1, 16).ok();
    table.unwrap().lines().filter_map(port).collect()
}

/// The bytes that arrive during `work` at each socket that the mount already has.
fn bytes_per_socket(bed: &Bed, network: &Network, work: impl FnOnce()) -> Vec<u64> {
    let nft = |commands: &str| {
        let mut command = network.beside("m1", Path::new("/usr/sbin/nft")).unwrap();
        let output = command.args(["--json", commands]).output().unwrap();
        assert!(output.status.success(), "{commands}: {output:?}");
        output.stdout
    };
    nft("add table inet sockets; add chain inet sockets arriving { type filter hook input priority 0; }");
    for port in BTreeSet::from_iter(ports(bed, "m1")) {
        nft(&format!("add counter inet sockets port{port}"));
        nft(&format!("add rule inet sockets arriving udp dport {port} counter name port{port}"));
    }
    work();
    let listed: Value = serde_json::from_slice(&nft("list counters table inet sockets")).unwrap();
    nft("delete table inet sockets");
    listed["nftables"].as_array().unwrap().iter().filter_map(|item| item["counter"]["bytes"].as_u64()).collect()
}

/// Reads new files until each socket has received at least half of an equal share of one. The first reads only open the
/// extra connections.
fn require_spread_reads(bed: &Bed, network: &Network, prefix: &str) {
    let local = bed.dir.path().join("local");
    for round in 0..ROUNDS_MAX {
        let name = format!("{prefix}-{round}");
        let bytes = content(&name);
        fs::write(&local, &bytes).unwrap();
        dfs(bed, ["put", local.to_str().unwrap(), &format!("/{name}")]);
        let read = || assert!(fs::read(bed.mount().join(&name)).unwrap() == bytes, "{name} differs");
        let received = bytes_per_socket(bed, network, read);
        println!("{name}: {received:?}");
        if received.iter().filter(|count| **count as usize >= LEN / SOCKETS / 2).count() == SOCKETS {
            return;
        }
        std::thread::sleep(Duration::from_millis(if round < 3 { 0 } else { 1000 }));
    }
    panic!("{prefix}: no read was spread over {SOCKETS} sockets");
}

#[test]
fn reads_are_spread_over_four_sockets_before_and_after_the_datanodes_restart() {
    let bed = Bed::start(1, 3, &["--netns"]);
    let (cluster, datanodes) = (&bed.cluster, bed.cluster.datanodes());
    for name in datanodes.iter().map(String::as_str).chain(["m1"]) {
        cluster.restart_with(name, &[VARIABLE]).unwrap();
    }
    cluster.wait_healthy(DEADLINE).unwrap();
    let network = Network::of(cluster).unwrap();
    require_spread_reads(&bed, &network, "before");

    dfs_cluster::fault::process::kill(cluster, &datanodes).unwrap().undo().unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    require_spread_reads(&bed, &network, "after");

    let (bytes, local) = (content("written"), bed.dir.path().join("fetched"));
    fs::write(bed.mount().join("written"), &bytes).unwrap();
    fs::File::open(bed.mount().join("written")).unwrap().sync_all().unwrap();
    dfs(&bed, ["get", "/written", local.to_str().unwrap()]);
    assert!(fs::read(&local).unwrap() == bytes, "the written file differs");
    assert!(dfs(&bed, ["hash", "/written"]).starts_with(&blake3::hash(&bytes).to_string()));
    bed.expect_healthy();

    // The list ends with the datanodes' ports.
    for (name, port) in datanodes.iter().rev().zip(cluster.ports().unwrap().into_iter().rev()) {
        assert_eq!(ports(&bed, name).into_iter().filter(|bound| *bound == port).count(), SOCKETS, "{name}");
    }
}
