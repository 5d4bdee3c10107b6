//! Repair with more affected chunks than one pass of the repair worker holds.

use dfs_proto::limits::{ALLOCATE_MAX, COMMIT_CHUNKS_MAX};
use dfs_proto::msg::admin::{AdminRequest, AdminStateChange, Liveness};
use dfs_proto::msg::meta::{ChunkCommit, FileCommit, NewNode, Op, OpReply};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{Caller, Extent, NodeId, RequestId};

use crate::datanodes::{Datanode, live_replicas, new_chunk, write_file};
use crate::support::{Group, make, until};

/// More than 16,384 chunks.
const BATCHES: u64 = 65;

#[test]
fn a_large_node_in_maintenance_does_not_stop_the_repair_of_newer_chunks() {
    let group = Group::formed(1, |config| {
        // The test needs its many small chunks.
        config.timers.merge_after_ms = 600_000;
    });
    let client = group.admin();
    let mut datanodes = Vec::from([11, 12, 13].map(|id| Datanode::new(&group, id)));
    let (session, mut number) = (client.open_session().session, 0);
    let mut next_id = || {
        number += 1;
        RequestId { session, number }
    };
    let Ok(OpReply::Made { attr, grant: Some(grant), .. }) = client.mutate(next_id(), make("old", NewNode::File))
    else {
        panic!("no file");
    };
    new_chunk(&client, 0, &mut datanodes, &mut next_id);
    let mut file_offset = 0;
    for _ in 0..BATCHES {
        let (mut chunks, mut extents) = (Vec::new(), Vec::new());
        while chunks.len() < COMMIT_CHUNKS_MAX {
            let id = next_id();
            let op = Op::AllocateChunks { count: ALLOCATE_MAX, replication: 3, avoid: Vec::new() };
            let request = MetaRequest::Mutate {
                id,
                acked_below: id.number,
                caller: Caller::ROOT,
                op,
                cache_stream: None,
                hadoop: None,
            };
            let reply = client.ask_leader(&request).unwrap();
            let MetaReply::Mutated { reply: OpReply::Chunks(new), changed: None } = reply else { panic!("no chunks") };
            for at in new {
                let replicas = at.replicas.iter().map(|replica| replica.node).collect();
                chunks.push(ChunkCommit { chunk: at.chunk, epoch: at.epoch, len: 1, replicas, seal: true });
                extents.push(Extent { file_offset, chunk: at.chunk, chunk_offset: 0, len: 1 });
                file_offset += 1;
            }
        }
        let files = vec![FileCommit { inode: attr.inode, grant: grant.clone(), extents, mtime: None, append: false }];
        client.mutate(next_id(), Op::Commit { chunks, files, hashes: None }).unwrap();
        datanodes.iter_mut().for_each(|node| node.beat(0));
    }

    let (node, change) = (NodeId(datanodes.remove(0).id), AdminStateChange::Maintenance { for_ms: 3_600_000 });
    client.ask_leader(&MetaRequest::Admin(AdminRequest::ChangeAdminState { node, change, dry_run: false })).unwrap();
    datanodes.push(Datanode::new(&group, 14));
    let file = write_file(&client, &mut datanodes);
    datanodes[2] = Datanode::new(&group, 15);
    until("the node in maintenance is down and the new chunk has three live copies again", || {
        datanodes.iter_mut().for_each(|node| node.beat(0));
        let down = client.status(0)?.datanodes[0].liveness != Liveness::Live;
        (down && live_replicas(&client, file.inode).contains(&NodeId(15))).then_some(())
    });
}
