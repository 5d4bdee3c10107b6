use std::io;

use dfs_fuse::Feature;
use dfs_proto::Timestamp;
use dfs_proto::msg::diagnose::DiskProbe;

use super::*;

fn probe() -> Probe {
    let disks = vec![DiskProbe { path: "/data".into(), sync_us: 900, error: None }];
    Probe { version: "1.0".into(), now: Timestamp::default(), buffers: Some(WANTED_BUFFERS), mtu: Some(1500), disks }
}

/// The findings, as `check: subjects: problem`, of a healthy cluster after `change`.
fn findings(change: impl FnOnce(&mut Machine, &mut Cluster)) -> Vec<String> {
    let node = |name: &str| Node {
        name: name.into(),
        addr: ([10, 0, 0, 1], 8020).into(),
        start: "start".into(),
        rejection: None,
        is_namenode: name.starts_with("nn"),
        contact: Contact::Measured(Measured {
            probe: probe(),
            offset_ms: 0,
            directories: Some(vec![("/data".into(), Protection::DmCrypt)]),
            round_trip: Duration::from_millis(1),
            mtu: Some(1500),
        }),
    };
    let own = Probe { disks: Vec::new(), ..probe() };
    let mut machine = Machine {
        probe: own,
        fuse: Fuse::Mounted("Linux".into(), Ok(Vec::new())),
        is_root: false,
        taken_ports: Vec::new(),
    };
    let nodes = ["nn1", "nn2", "dn1", "dn2"].map(node).into();
    let mut cluster = Cluster { nodes, has_leader: true, is_admin: true, ..Cluster::default() };
    change(&mut machine, &mut cluster);
    let mut lines = Vec::new();
    for check in all(&machine, Some(&cluster)) {
        for finding in &check.findings {
            assert!(!finding.cause.is_empty() && !finding.remedy.is_empty());
            lines.push(format!("{}: {}: {}", check.name, finding.subjects.join(" "), finding.problem));
        }
    }
    lines
}

fn of(cluster: &mut Cluster, node: usize) -> &mut Measured {
    match &mut cluster.nodes[node].contact {
        Contact::Measured(measured) => measured,
        _ => panic!("the node was not measured"),
    }
}

#[test]
fn a_healthy_cluster_has_no_finding() {
    assert_eq!(findings(|_, _| {}), [""; 0]);
}

#[test]
fn a_revoked_datanode_is_reported_neither_as_stopped_nor_as_blocked() {
    let found = findings(|_, cluster| {
        cluster.unheard = vec!["dn1".into(), "dn2".into()];
        cluster.nodes[2].contact = Contact::PortClosed;
        for node in &mut cluster.nodes[2..] {
            node.rejection = Some(("its key is revoked", "remove".into()));
        }
    });
    assert_eq!(found, ["ports: dn1 dn2: cannot rejoin the cluster"]);
}

#[test]
fn a_stopped_node_is_reported_once_and_a_running_one_for_its_blocked_links() {
    let gaps = |_: &mut Machine, cluster: &mut Cluster| {
        cluster.raft_gaps = vec![("nn1".into(), "nn2".into(), None)];
        cluster.unheard = vec!["dn1".into()];
    };
    assert_eq!(
        findings(gaps),
        ["ports: nn1: no Raft connection to nn2", "ports: dn1: the leader receives no heartbeat"]
    );
    let stopped = findings(|machine, cluster| {
        gaps(machine, cluster);
        cluster.nodes[1].contact = Contact::PortClosed;
        cluster.nodes[2].contact = Contact::Silent { is_local: false };
        cluster.has_leader = false;
    });
    let expected = [
        "ports: nn2: nothing listens on UDP 10.0.0.1:8020",
        "ports: dn1: no response from UDP 10.0.0.1:8020",
        "ports: namenodes: no leader, so every file is unavailable",
    ];
    assert_eq!(stopped, expected);
}

#[test]
fn machines_with_the_same_small_buffers_share_a_finding() {
    let small = Some(SocketBuffers { receive_bytes: 212_992, send_bytes: 212_992 });
    let found = findings(|machine, cluster| (machine.probe.buffers, of(cluster, 3).probe.buffers) = (small, small));
    assert_eq!(found, ["socket buffers: this machine dn2: only 208 KiB to receive and 208 KiB to send"]);
}

#[test]
fn an_mtu_must_carry_quic_and_be_equal_at_both_ends() {
    let found = findings(|_, cluster| (of(cluster, 0).probe.mtu, of(cluster, 1).mtu) = (Some(9000), Some(1200)));
    assert_eq!(found, ["MTU: nn1: MTU 9000 there, but 1500 on this machine", "MTU: nn2: the route's MTU is 1200"]);
}

#[test]
fn the_clock_that_differs_from_the_rest_is_blamed_unless_the_network_explains_it() {
    assert_eq!(
        findings(|_, cluster| of(cluster, 2).offset_ms = -2000),
        ["clock skew: dn1: 2.0 s behind the other clocks"]
    );
    let all_behind = findings(|_, cluster| (0..4).for_each(|node| of(cluster, node).offset_ms = -2000));
    assert_eq!(all_behind, ["clock skew: this machine: 2.0 s ahead of the other clocks"]);
    let slow = findings(|_, cluster| {
        let node = of(cluster, 2);
        (node.offset_ms, node.round_trip) = (900, Duration::from_secs(1));
    });
    assert_eq!(slow, [""; 0]);
}

#[test]
fn a_namenode_needs_a_faster_sync_than_a_datanode() {
    let found = findings(|_, cluster| {
        (0..3).step_by(2).for_each(|node| of(cluster, node).probe.disks[0].sync_us = 50_000);
        of(cluster, 3).probe.disks[0].error = Some("I/O error".into());
    });
    assert_eq!(found, ["disk sync: nn1: a sync in /data takes 50.0 ms", "disk sync: dn2: cannot write to /data"]);
}

#[test]
fn other_versions_and_a_missing_fuse_device_are_reported() {
    let found = findings(|machine, cluster| {
        machine.fuse = Fuse::NoDevice(io::ErrorKind::NotFound.into());
        cluster.nodes[2].contact = Contact::Incompatible;
        of(cluster, 1).probe.version = "2.0".into();
    });
    let expected = [
        "versions: nn2: version 2.0",
        "versions: dn1: a version that this program cannot talk to",
        "/dev/fuse: this machine: `dfs mount` cannot work; the other commands do",
    ];
    assert_eq!(found, expected);
}

#[test]
fn an_old_kernel_is_in_order_and_one_that_cannot_mount_is_only_a_warning() {
    let feature = Feature { name: "hand-over", since: "6.9", otherwise: "an upgrade needs an unmount" };
    for (state, levels) in [
        (Fuse::Mounted("Linux 6.1".into(), Ok(vec![feature])), [Level::Ok, Level::Ok]),
        (Fuse::Mounted("Linux 4.4".into(), Err(Obstacle::Kernel("no ACLs".into()))), [Level::Ok, Level::Warning]),
        (Fuse::Failed(io::Error::other(Obstacle::Denied)), [Level::Warning, Level::Skipped]),
        (Fuse::Untried, [Level::Ok, Level::Skipped]),
    ] {
        findings(|machine, _| {
            machine.fuse = state;
            assert_eq!([fuse(machine).level(), kernel(machine).level()], levels);
        });
    }
    let found = findings(|machine, _| machine.fuse = Fuse::Mounted("Linux 6.1".into(), Ok(vec![feature])));
    assert_eq!(found, ["kernel: this machine: mounts work on Linux 6.1, which lacks hand-over"]);
}

#[test]
fn an_unencrypted_directory_is_named_and_warns_only_if_another_one_is_encrypted() {
    for (other, level) in
        [(Protection::DmCrypt, Level::Ok), (Protection::Fscrypt, Level::Warning), (Protection::Locked, Level::Error)]
    {
        let found = findings(|_, cluster| {
            of(cluster, 2).directories = Some(vec![("/a".into(), Protection::None), ("/b".into(), other)]);
            assert_eq!(encryption(&cluster.nodes).level(), level);
        });
        assert_eq!(found[0], "encryption: dn1:/a: not encrypted");
    }
}
