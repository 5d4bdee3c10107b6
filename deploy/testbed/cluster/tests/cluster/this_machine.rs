//! A client on a datanode's machine reads that node's files directly and writes to that node first, whatever the
//! machine's address is.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;

use dfs_cluster::fault::network::Network;

use crate::bed::{Bed, program};

const LEN: u64 = 32 << 20;

#[test]
fn what_a_datanode_of_this_machine_has_is_read_past_the_network() {
    let bed = Bed::start(1, 3, &["--netns"]);
    let network = Network::of(&bed.cluster).unwrap();
    let bytes: Vec<u8> = (0..LEN).map(|at| (at >> 12) as u8).collect();
    let mut file = File::create(bed.mount().join("file")).unwrap();
    file.write_all(&bytes).unwrap();
    file.sync_all().unwrap();
    drop(file);

    let copy = bed.dir.path().join("copy");
    let before = network.received_bytes("dn1").unwrap();
    run_beside_dn1(&bed, &network, ["get".as_ref(), "/file".as_ref(), copy.as_os_str()]);
    assert!(std::fs::read(&copy).unwrap() == bytes, "the copy differs");
    let received = network.received_bytes("dn1").unwrap() - before;
    assert!(received < LEN / 8, "{received} bytes came from other machines");
}

/// The cluster has one more datanode than there are replicas, and each file gets a new chunk. Chance is unlikely to
/// choose the same node six times.
#[test]
fn what_is_written_on_a_datanodes_machine_goes_to_that_datanode_first() {
    let bed = Bed::start(1, 4, &["--netns"]);
    let network = Network::of(&bed.cluster).unwrap();
    let source = bed.dir.path().join("source");
    std::fs::write(&source, vec![7; 8 << 20]).unwrap();
    let before = network.received_bytes("dn1").unwrap();
    for number in 0..6 {
        let name = format!("/{number}");
        run_beside_dn1(&bed, &network, ["put".as_ref(), source.as_os_str(), name.as_ref()]);
        run_beside_dn1(&bed, &network, ["cat".as_ref(), name.as_ref()]);
    }
    let received = network.received_bytes("dn1").unwrap() - before;
    assert!(received < 8 << 20, "{received} bytes came from other machines");
}

fn run_beside_dn1<const N: usize>(bed: &Bed, network: &Network, args: [&OsStr; N]) {
    let mut command = network.beside("dn1", &program()).unwrap();
    let done = command.args(args).env("DFS_CLUSTER", bed.cluster.config()).output().unwrap();
    assert!(done.status.success(), "{args:?}: {}", String::from_utf8_lossy(&done.stderr));
}
