//! The client library against a group: replies larger than a frame, and a leader at a new address.

use dfs_client::Options;
use dfs_proto::limits::{COMMIT_EXTENTS_MAX, DIGEST_SHARDS};
use dfs_proto::msg::group::GroupRequest;
use dfs_proto::msg::meta::{ChunkCommit, FileCommit, NewNode, Op, OpReply};
use dfs_proto::msg::node::{Heartbeat, VolumeStatus};
use dfs_proto::{Extent, NodeId, RequestId, Role};

use crate::datanodes::{Datanode, new_chunk};
use crate::support::{Group, free_addr, make, until};

#[test]
fn the_extents_of_a_file_are_read_in_pages() {
    const EXTENTS: u32 = 48_000;
    let group = Group::formed(1, |_| {});
    let client = group.admin();
    let mut datanodes = [11, 12, 13].map(|id| Datanode::new(&group, id));
    let (session, mut number) = (client.open_session().session, 0);
    let mut next_id = || {
        number += 1;
        RequestId { session, number }
    };
    let Ok(OpReply::Made { attr, grant: Some(grant), .. }) = client.mutate(next_id(), make("f", NewNode::File)) else {
        panic!("no file");
    };
    let (inode, chunk) = (attr.inode, new_chunk(&client, 0, &mut datanodes, &mut next_id));
    let extent = |at: u32| Extent { file_offset: u64::from(at) * 2, chunk: chunk.chunk, chunk_offset: at, len: 1 };
    let extents: Vec<Extent> = (0..EXTENTS).map(extent).collect();
    for batch in extents.chunks(COMMIT_EXTENTS_MAX) {
        let (len, replicas) = (batch[batch.len() - 1].chunk_end(), chunk.replicas.iter().map(|at| at.node).collect());
        let chunks = vec![ChunkCommit { chunk: chunk.chunk, epoch: chunk.epoch, len, replicas, seal: false }];
        let files =
            vec![FileCommit { inode, grant: grant.clone(), extents: batch.to_vec(), mtime: None, append: false }];
        client.mutate(next_id(), Op::Commit { chunks, files, hashes: None }).unwrap();
    }
    let info = group.runtime.block_on(group.dfs(500, Options::default()).admin().file_info(inode)).unwrap();
    assert_eq!((info.extents.len(), info.chunks.len()), (extents.len(), 1));
    assert!(info.extents == extents);
}

#[test]
fn the_status_of_many_disks_is_read_in_pages() {
    let group = Group::formed(1, |_| {});
    let volume = |number| VolumeStatus {
        path: format!("/{number:0400}"),
        total_bytes: 2 << 30,
        free_bytes: 1 << 30,
        chunks: 0,
        failed: None,
        draining: false,
    };
    let ids = 101..=115;
    for id in ids.clone() {
        let heartbeat = Heartbeat {
            boot: 1,
            addr: free_addr(),
            volumes: (0..200).map(volume).collect(),
            digests: vec![0; DIGEST_SHARDS],
            open: Vec::new(),
            outcomes: Vec::new(),
            copying: Vec::new(),
            scanned: true,
            leaving: false,
            now: Default::default(),
            skew: None,
            scrub: Default::default(),
            rack: String::new(),
            sync_latency: Default::default(),
        };
        let datanode = group.client(Role::Datanode, id);
        until("the datanode is registered", || datanode.heartbeat(0, heartbeat.clone()).filter(|reply| reply.leading));
    }
    let status = group.runtime.block_on(group.dfs(500, Options::default()).admin().status_any()).unwrap();
    let found: Vec<_> = status.datanodes.iter().map(|node| (node.node.0, node.volumes.len())).collect();
    assert_eq!(found, ids.map(|id| (id, 200)).collect::<Vec<_>>());
}

#[test]
fn a_client_with_an_old_address_of_the_leader_learns_the_new_one() {
    let mut group = Group::formed(3, |_| {});
    let [for_calls, for_status, for_members] = [500, 501, 502].map(|id| group.dfs(id, Options::default()));
    group.stop(2).unwrap();
    let addr = group.change_address(2);
    group.restart(2);
    let admin = group.admin();
    until("the group knows the new address", || {
        let knows = |index| admin.members(index).is_some_and(|known| known.members[2].addr == addr);
        (0..3).all(knows).then_some(())
    });
    until("the moved namenode leads", || admin.group(GroupRequest::HandOver { to: NodeId(3) }).ok());

    group.runtime.block_on(for_calls.ready()).unwrap();
    let status = group.runtime.block_on(for_status.admin().status_any()).unwrap();
    assert_eq!((status.from, status.leader), (NodeId(3), Some(NodeId(3))));
    assert_eq!(group.runtime.block_on(for_members.admin().group_members()).unwrap().from, NodeId(3));
}

/// A configured host name leads to a namenode's newest address in the same way.
#[test]
fn a_client_returns_to_the_configured_addresses_when_the_learned_ones_are_silent() {
    let mut group = Group::formed(3, |_| {});
    let dfs = group.dfs(500, Options::default());
    let configured = [0, 1, 2].map(|index| group.nodes[index].addr());
    for index in 0..3 {
        group.stop(index).unwrap();
        let addr = group.change_address(index);
        group.restart(index);
        until("the client learns the new address", || {
            group.runtime.block_on(dfs.admin().group_members()).ok().filter(|known| known.members[index].addr == addr)
        });
    }
    (0..3).for_each(|index| group.stop(index).unwrap());
    for (index, addr) in configured.into_iter().enumerate() {
        group.set_address(index, addr);
        group.restart(index);
    }
    group.runtime.block_on(dfs.ready()).unwrap();
}
