//! The leader's confirmations of storage classes.

use dfs_client::Options;
use dfs_client::admin::{Policy, Storage};
use dfs_proto::class::Class;
use dfs_proto::msg::node::{NodeRequest, Order, Outcome};
use dfs_proto::msg::placement::VolumeLabel;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{InodeId, Role};

use crate::datanodes::{Datanode, write_file};
use crate::support::{Group, until};

#[test]
fn a_datanode_is_asked_for_the_class_again_after_it_has_received_a_new_copy() {
    let group = Group::formed(1, |_| {});
    let mut datanodes: Vec<_> = (11..=13).map(|id| Datanode::new(&group, id)).collect();
    let chunk = write_file(&group.client(Role::Client, 100), &mut datanodes).chunk.chunk;
    let class: Class = "ssd".parse().unwrap();
    for node in &datanodes {
        let labels = vec![VolumeLabel { path: "/disk".into(), class: class.clone(), writable: true }];
        group.client(Role::Datanode, node.id).ask_leader(&MetaRequest::Node(NodeRequest::Classes(labels))).unwrap();
    }
    let dfs = group.dfs_as(Role::Admin, 101, Options::default());
    let policy = Policy { storage: Some(Storage { class: Some(class.clone()), then: None }), ..Policy::default() };
    group.runtime.block_on(dfs.admin().set_policy(InodeId::ROOT, policy)).unwrap();
    let is_asked = |node: &Datanode<'_>| node.orders.iter().any(|order| matches!(order, Order::MoveToClass { .. }));
    until("all holders are asked", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        datanodes.iter().all(is_asked).then_some(())
    });

    // The chunk stays pending meanwhile, because the other holders have not answered.
    let placed = Outcome::Class { chunk, class, placed: true };
    let (epoch, len) = datanodes[0].sealed[&chunk];
    for outcome in [placed.clone(), Outcome::Copied { chunk, epoch, len }] {
        datanodes[0].orders.clear();
        datanodes[0].outcomes.push(outcome);
        datanodes[0].beat(0);
    }
    until("the holder of the new copy is asked again", || {
        datanodes[1..].iter_mut().for_each(|node| node.outcomes.push(placed.clone()));
        datanodes.iter_mut().for_each(|node| node.beat(0));
        is_asked(&datanodes[0]).then_some(())
    });
}
