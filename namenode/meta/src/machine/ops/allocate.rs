//! Allocate: new chunks for a session to append to.

use dfs_proto::limits::ALLOCATE_MAX;
use dfs_proto::msg::meta::{ChunkLocation, OpReply, ReplicaAt};
use dfs_proto::{Epoch, ErrorKind, NodeId};

use crate::machine::apply::Client;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{chunks, rules};
use crate::state::rows::{self, ChunkState, SessionChunkRow};

/// `placement` has the leader's choice of datanodes for each chunk. It may have fewer than `replication`, because
/// repair adds the missing replicas after the chunk is sealed.
pub(crate) fn apply(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    count: u8,
    replication: u8,
    placement: &[Vec<NodeId>],
) -> Result<OpReply, Failure> {
    if count == 0 || count > ALLOCATE_MAX {
        let message = format!("a request can allocate 1 to {ALLOCATE_MAX} chunks, not {count}");
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    chunks::require_valid_replication(replication)?;
    if placement.len() != usize::from(count) || placement.iter().any(Vec::is_empty) {
        return Err(refuse(ErrorKind::NoSpace, "no datanode has enough free space"));
    }
    let locations = placement.iter().map(|nodes| allocate(tx, client, replication, nodes)).collect::<Result<_, _>>()?;
    Ok(OpReply::Chunks(locations))
}

fn allocate(tx: &mut Tx<'_>, client: &Client<'_>, replication: u8, nodes: &[NodeId]) -> Result<ChunkLocation, Failure> {
    // An admin state may have changed since the leader chose these datanodes. Repair can add a missing replica after
    // the seal, but the chunk needs at least one datanode.
    let mut nodes = nodes.to_vec();
    let admin_states = rows::admin_states(tx.view())?;
    if nodes.iter().all(|node| admin_states.contains_key(node)) {
        // This refusal is stored, so it must not be of a kind that makes the client repeat the same request.
        let kind = if rules::hold(tx.view(), 1)? { ErrorKind::TooFewNodes } else { ErrorKind::Unavailable };
        return Err(refuse(kind, "the datanodes chosen for the chunk are no longer in service"));
    }
    nodes.retain(|node| !admin_states.contains_key(node));
    let nodes = &nodes[..];
    let replicas = nodes
        .iter()
        .map(|node| match rows::datanode(tx.view(), *node)? {
            Some(row) => Ok(ReplicaAt { node: *node, addr: row.addr }),
            None => Err(refuse(ErrorKind::Unavailable, format!("node {node} is not registered"))),
        })
        .collect::<Result<Vec<_>, Failure>>()?;
    if nodes.len() > usize::from(replication) || (1..nodes.len()).any(|i| nodes[..i].contains(&nodes[i])) {
        return Err(refuse(ErrorKind::Unavailable, "the placement has too many nodes or a duplicate node"));
    }

    let chunk = chunks::create(tx, ChunkState::Open { session: client.session }, 0, replication, nodes)?;
    tx.put(SessionChunkRow::key(client.session, chunk), &SessionChunkRow)?;
    Ok(ChunkLocation { chunk, epoch: Epoch::FIRST, len: 0, replicas, capability: None })
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::Op;

    use super::*;
    use crate::testing::{Rig, kind_of};

    fn allocate(count: u8, replication: u8) -> Op {
        Op::AllocateChunks { count, replication, avoid: Vec::new() }
    }

    #[test]
    fn each_chunk_is_new_open_and_this_sessions() {
        let mut rig = Rig::new();
        let placement = vec![vec![NodeId(11), NodeId(12)], vec![NodeId(13)]];
        let OpReply::Chunks(made) = rig.op_placed(allocate(2, 3), placement).unwrap() else { panic!("no chunks") };
        assert_ne!(made[0].chunk, made[1].chunk);
        assert_eq!(made[0].replicas.iter().map(|at| at.node).collect::<Vec<_>>(), [NodeId(11), NodeId(12)]);
        assert!(made.iter().all(|chunk| chunk.capability.is_none() && chunk.epoch == Epoch::FIRST));
        let chunks: Vec<_> = made.iter().map(|chunk| chunk.chunk).collect();
        assert_eq!(rows::session_chunks(&rig.state, rig.session).unwrap(), chunks);
        assert_eq!(rows::chunk(&rig.state, chunks[1]).unwrap().unwrap().target, 3);
        // An open chunk is not repaired.
        assert!(rows::attention(&rig.state, 9).unwrap().is_empty());
    }

    #[test]
    fn impossible_requests_and_placements_are_refused() {
        let mut rig = Rig::new();
        let (one, two) = (NodeId(11), NodeId(12));
        for (op, placement, kind) in [
            (allocate(0, 3), vec![], ErrorKind::InvalidArgument),
            (allocate(9, 3), vec![vec![one]; 9], ErrorKind::InvalidArgument),
            (allocate(1, 0), vec![vec![one]], ErrorKind::InvalidArgument),
            (allocate(1, 3), vec![], ErrorKind::NoSpace),
            (allocate(1, 3), vec![vec![]], ErrorKind::NoSpace),
            (allocate(1, 3), vec![vec![one, one]], ErrorKind::Unavailable),
            (allocate(1, 1), vec![vec![one, two]], ErrorKind::Unavailable),
            (allocate(1, 3), vec![vec![NodeId(99)]], ErrorKind::Unavailable),
        ] {
            let before = rig.totals();
            assert_eq!(kind_of(rig.op_placed(op, placement)), Some(kind));
            assert_eq!(rig.totals(), before);
        }
    }
}
