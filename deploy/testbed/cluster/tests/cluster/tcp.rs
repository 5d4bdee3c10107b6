//! Bulk bytes between machines over TCP, where datanodes offer it.

use std::fs::{self, File};
use std::io::Write;

use dfs_cluster::fault::network::Network;

use crate::bed::Bed;

const LEN: usize = 32 << 20;

/// What a segment carries at most in a network of 1500-byte packets.
const SEGMENT: u64 = 1448;

#[test]
fn bulk_bytes_take_tcp_and_quic_where_a_firewall_drops_that() {
    let bed = Bed::start(1, 3, &["--netns"]);
    let network = Network::of(&bed.cluster).unwrap();
    bed.cluster.offer_bulk_tcp().unwrap();

    let (segments, datagrams) = write_and_read(&bed, &network, "tcp");
    let least = LEN as u64 / SEGMENT;
    assert!(segments > least && datagrams < least / 100, "{segments} segments and {datagrams} datagrams");

    let fault = network.drop_tcp().unwrap();
    let (_, datagrams) = write_and_read(&bed, &network, "quic");
    fault.undo().unwrap();
    // Forty-four at once count as one.
    assert!(datagrams > least / 50, "{datagrams} datagrams");
}

/// What the mount's machine has sent meanwhile. The bytes leave it once, and come back.
fn write_and_read(bed: &Bed, network: &Network, name: &str) -> (u64, u64) {
    let path = bed.mount().join(name);
    let before = network.sent_packets("m1").unwrap();
    let bytes: Vec<u8> = (0..LEN).map(|at| (at >> 12) as u8 ^ name.len() as u8).collect();
    let mut file = File::create(&path).unwrap();
    file.write_all(&bytes).unwrap();
    file.sync_all().unwrap();
    drop(file);
    let after = network.sent_packets("m1").unwrap();
    // Past what the kernel remembers of it.
    let mut read = bed.cluster.dfs(["cat", &format!("/{name}")]);
    assert!(read.output().unwrap().stdout == bytes, "{name} differs");
    assert!(fs::read(&path).unwrap() == bytes);
    (after.0 - before.0, after.1 - before.1)
}
