//! The keys that a datanode and the Raft port accept after a full restore.

use std::fs;

use dfs_proto::{ErrorKind, NodeId, Role};
use dfs_rpc::pki::Authority;

use super::wire::Peer;
use super::{Key, until};
use crate::bed::Bed;

#[test]
fn a_restored_datanode_refuses_disabled_keys_without_a_leader() {
    let bed = Bed::start_with_default_mounts(1, 1, 0, &[]);
    let cluster = &bed.cluster;
    let (admin, revoked) = (Key(cluster.config()), Key::new(&bed, "revoked", &["--admin"]));
    let authority = Authority::load(&cluster.dir().join("pki")).unwrap();
    let [namenode, datanode] = [(Role::Namenode, 9), (Role::Datanode, 177)].map(|(role, id)| {
        let key = Key::new(&bed, &format!("old{id}"), &[]);
        authority.issue(role, NodeId(id)).unwrap().save(key.0.parent().unwrap(), "client").unwrap();
        key
    });
    let [repository, secret] = ["offsite.toml", "key"].map(|name| bed.dir.path().join(name).display().to_string());
    let public = admin.run(&["-q", "backup", "full", "keygen", &secret]);
    fs::write(&repository, format!("location = \"offsite\"\nrecipients = [\"{}\"]\n", public.trim())).unwrap();
    let [_, _, list] = ["init", "create", "list"].map(|verb| admin.run(&["backup", "full", verb, &repository]));
    let name = list.lines().last().unwrap().split_whitespace().next().unwrap();
    admin.run(&["cluster", "revoke", "revoked"]);
    let raft = cluster.addresses().unwrap()[1];
    assert!(Peer::new(&namenode.0).raft_port_answers(raft) && Peer::new(&datanode.0).first_datanode_answers());

    for (node, role) in [("nn1", "namenode"), ("dn1", "datanode")] {
        cluster.kill(node).unwrap();
        let dir = cluster.dir().join(node);
        fs::remove_dir_all(dir.join("data")).unwrap();
        let config = format!("--{role}={}/{role}.toml", dir.display());
        admin.run(&["backup", "full", "restore", &repository, name, "-i", &secret, &config]);
    }
    let start_without_leader = || {
        cluster.start("dn1").unwrap();
        let peer = Peer::new(&admin.0);
        until("the datanode has started", || peer.first_datanode_answers());
        assert_eq!(peer.manage_first_datanode(), None);
        assert_eq!(Peer::new(&revoked.0).manage_first_datanode(), Some(ErrorKind::Forbidden));
    };
    start_without_leader();

    let saved = || fs::read(cluster.dir().join("dn1/data/CONFIRMED")).unwrap();
    let first = saved();
    cluster.start("nn1").unwrap();
    until("the datanode has saved the leader's list", || saved() != first);
    assert!(!Peer::new(&namenode.0).raft_port_answers(raft));
    cluster.kill("nn1").unwrap();
    cluster.kill("dn1").unwrap();
    start_without_leader();
    assert!(!Peer::new(&datanode.0).first_datanode_answers());
}
