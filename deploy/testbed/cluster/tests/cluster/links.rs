//! Bulk data between machines, over links that are normal, lossy, slow or have a small MTU. For fragments see
//! PROTOCOL.md, section 1.1.

use std::fs::{self, File};
use std::io::Write;

use dfs_cluster::fault::network::Network;

use crate::bed::Bed;

const LEN: u64 = 32 << 20;

#[test]
fn bulk_bytes_go_in_fragments_until_the_path_becomes_too_narrow_for_them() {
    let (bed, network) = start();
    let cut = write_and_read(&bed, &network, "wide");
    assert!(cut > LEN / 2, "{cut} bytes in fragments");
    assert_eq!(network.fragment_bytes("nn1").unwrap(), 0, "requests are never cut");

    let _narrow = network.narrow(1300).unwrap();
    write_and_read(&bed, &network, "narrow");
}

#[test]
fn where_many_datagrams_are_lost_none_takes_others_along() {
    let (bed, network) = start();
    write_and_read(&bed, &network, "before");
    let _losing = network.lose(3).unwrap();
    write_and_read(&bed, &network, "while windows shrink");
    let cut = write_and_read(&bed, &network, "lossy");
    assert!(cut < LEN / 4, "{cut} bytes in fragments");
}

#[test]
fn a_slow_link_does_not_carry_what_is_read_from_every_replica() {
    let (bed, network) = start();
    let _slow = network.throttle("m2", 80).unwrap();
    write_and_read(&bed, &network, "slow");
    let received = network.received_bytes("m2").unwrap();
    assert!(received < LEN * 8 / 5, "{received} bytes for a file of {LEN}");
}

fn start() -> (Bed, Network) {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &["--netns"]);
    let network = Network::of(&bed.cluster).unwrap();
    network.split_datagram_batches().unwrap();
    (bed, network)
}

/// One mount writes a file and the other reads it. Returns the number of bytes that the reader received in fragments.
fn write_and_read(bed: &Bed, network: &Network, name: &str) -> u64 {
    let mut bytes = vec![0; LEN as usize];
    blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut bytes);
    let mut file = File::create(bed.mount().join(name)).unwrap();
    file.write_all(&bytes).and_then(|()| file.sync_all()).unwrap();
    let before = network.fragment_bytes("m2").unwrap();
    assert!(fs::read(bed.cluster.mount(1).join(name)).unwrap() == bytes, "{name} differs");
    network.fragment_bytes("m2").unwrap() - before
}
