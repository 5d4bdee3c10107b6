//! Adds and drops the replicas of sealed chunks, and truncates a chunk whose end no replica has.

use std::collections::BTreeSet;

use dfs_proto::msg::admin::AdminState;
use dfs_proto::{ChunkId, Epoch, ErrorKind, NodeId};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{admin_state, chunks, classes};
use crate::state::rows::{self, AdminStateRow, ChunkRow};

/// Adds a copy on `node` that was verified against `epoch` and `len`, if the chunk still has those.
pub(crate) fn add(tx: &mut Tx<'_>, chunk: ChunkId, epoch: Epoch, len: u32, node: NodeId) -> Result<(), Failure> {
    let Some(row) = rows::chunk(tx.view(), chunk)? else {
        return Err(refuse(ErrorKind::Stale, format!("chunk {chunk} no longer exists")));
    };
    require_sealed_at(&row, chunk, epoch)?;
    if row.len != len {
        let message = format!("the new replica of chunk {chunk} has {len} bytes, but {} are committed", row.len);
        return Err(refuse(ErrorKind::StaleEpoch, message));
    }
    if rows::datanode(tx.view(), node)?.is_none() {
        return Err(refuse(ErrorKind::InvalidArgument, format!("node {node} is not registered")));
    }
    // A copy may have been ordered before the datanode began to leave. It would only have to be copied again.
    let admin_state = rows::admin_state(tx.view(), node)?;
    if admin_state::leaves(&admin_state) && !row.replicas.contains(&node) {
        // After a restore the admin state is that of the backup, and the datanode may have returned to service since.
        if rows::safe_mode(tx.view())?.is_none() || !crate::machine::rules::hold(tx.view(), 6)? {
            let message = format!("node {node} is leaving the cluster and accepts no replicas");
            return Err(refuse(ErrorKind::NotPermitted, message));
        }
        if let AdminState::Decommissioned { since } = admin_state {
            let admin_state = AdminState::Decommissioning { since, chunks: 1, bytes: len.into() };
            tx.put(AdminStateRow::key(node), &AdminStateRow { admin_state })?;
        }
    }
    if !row.replicas.contains(&node) {
        chunks::add_replica(tx, chunk, row, node)?;
    } else if crate::machine::rules::hold(tx.view(), 6)? {
        // The copy has replaced a damaged replica, perhaps on another volume.
        classes::make_pending(tx, chunk)?;
    }
    Ok(())
}

/// The last replica always stays in the row, even if it is bad, because it shows where the remaining data is.
pub(crate) fn drop(tx: &mut Tx<'_>, chunk: ChunkId, epoch: Epoch, node: NodeId) -> Result<(), Failure> {
    let Some(row) = rows::chunk(tx.view(), chunk)?.filter(|row| row.replicas.contains(&node)) else {
        return Ok(());
    };
    require_sealed_at(&row, chunk, epoch)?;
    if row.replicas.len() == 1 {
        let message = format!("node {node} has the only replica of chunk {chunk}");
        return Err(refuse(ErrorKind::NotPermitted, message));
    }
    chunks::drop_replica(tx, chunk, row, node)?;
    crate::machine::stripes::replica_dropped(tx, chunk)?;
    Ok(())
}

/// Truncates the chunk before the bytes that no disk has. The replicas must be those that the proposer has judged,
/// because one that was added since may have the end.
pub(crate) fn cut(tx: &mut Tx<'_>, chunk: ChunkId, epoch: Epoch, len: u32, replicas: &[NodeId]) -> Result<(), Failure> {
    let Some(row) = rows::chunk(tx.view(), chunk)? else {
        return Err(refuse(ErrorKind::Stale, format!("chunk {chunk} no longer exists")));
    };
    require_sealed_at(&row, chunk, epoch)?;
    if len >= row.len {
        let message = format!("chunk {chunk} has {} bytes and cannot be shortened to {len}", row.len);
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    let set = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<_>>();
    if set(replicas) != set(&row.replicas) {
        let message = format!("the replicas of chunk {chunk} have changed since they were checked");
        return Err(refuse(ErrorKind::StaleEpoch, message));
    }
    if rows::coding(tx.view(), chunk)?.is_some_and(|coding| coding.coded) {
        return Err(refuse(ErrorKind::NotPermitted, format!("chunk {chunk} is erasure-coded and cannot be shortened")));
    }
    chunks::cut(tx, chunk, epoch.next(), len)?;
    Ok(())
}

fn require_sealed_at(row: &ChunkRow, chunk: ChunkId, epoch: Epoch) -> Result<(), Failure> {
    if !row.is_sealed() || row.epoch != epoch {
        let message = format!("chunk {chunk} is not sealed at epoch {epoch}");
        return Err(refuse(ErrorKind::StaleEpoch, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_proto::InodeId;
    use dfs_proto::chunk::{digest_shard, replica_digest};

    use super::*;
    use crate::machine::command::{Command, Event};
    use crate::testing::{Rig, kind_of};

    fn sealed(rig: &mut Rig) -> (ChunkId, ChunkRow) {
        let file = rig.create(InodeId::ROOT, "a").inode;
        let chunk = rig.allocate(1)[0];
        rig.commit_at(file, chunk, 0, 100, true).unwrap();
        (chunk, rows::chunk(&rig.state, chunk).unwrap().unwrap())
    }

    #[test]
    fn a_lost_replica_brings_attention_and_a_repaired_one_takes_it_away() {
        let mut rig = Rig::new();
        let (chunk, row) = sealed(&mut rig);
        assert!(rows::attention(&rig.state, 9).unwrap().is_empty());
        let lost = row.replicas[0];
        rig.apply(Command::DropReplica { chunk, epoch: row.epoch, node: lost }).unwrap();
        assert_eq!(rows::attention(&rig.state, 9).unwrap(), [chunk]);
        assert!(rig.events.contains(&Event::ReplicaDropped { chunk, epoch: row.epoch, node: lost }));
        assert!(rows::node_chunks(&rig.state, lost, 9).unwrap().is_empty());
        assert_eq!(rows::node_digests(&rig.state, lost).unwrap().iter().sum::<u64>(), 0);

        let spare = NodeId(14);
        rig.apply(Command::AddReplica { chunk, epoch: row.epoch, len: row.len, node: spare }).unwrap();
        assert!(rows::attention(&rig.state, 9).unwrap().is_empty());
        assert_eq!(rows::node_chunks(&rig.state, spare, 9).unwrap(), [chunk]);
        let digests = rows::node_digests(&rig.state, spare).unwrap();
        assert_eq!(digests[digest_shard(chunk)], replica_digest(chunk, row.epoch, row.len));
    }

    #[test]
    fn doing_it_twice_is_doing_it_once() {
        let mut rig = Rig::new();
        let (chunk, row) = sealed(&mut rig);
        let add = Command::AddReplica { chunk, epoch: row.epoch, len: row.len, node: NodeId(14) };
        rig.apply(add.clone()).unwrap();
        let before = rig.state.clone();
        rig.apply(add).unwrap();
        assert_eq!(rig.state, before);
        let drop = Command::DropReplica { chunk, epoch: row.epoch, node: NodeId(14) };
        rig.apply(drop.clone()).unwrap();
        let before = rig.state.clone();
        rig.apply(drop).unwrap();
        assert_eq!(rig.state, before);
    }

    #[test]
    fn a_copy_of_something_else_does_not_count() {
        let mut rig = Rig::new();
        let (chunk, row) = sealed(&mut rig);
        let add = |chunk, epoch, len, node| Command::AddReplica { chunk, epoch, len, node };
        for (command, kind) in [
            (add(chunk, Epoch::FIRST, row.len, NodeId(14)), ErrorKind::StaleEpoch),
            (add(chunk, row.epoch, row.len - 1, NodeId(14)), ErrorKind::StaleEpoch),
            (add(ChunkId(99), row.epoch, row.len, NodeId(14)), ErrorKind::Stale),
            (add(chunk, row.epoch, row.len, NodeId(99)), ErrorKind::InvalidArgument),
        ] {
            assert_eq!(kind_of(rig.apply(command)), Some(kind));
        }
        let open = rig.allocate(1)[0];
        assert_eq!(kind_of(rig.apply(add(open, Epoch::FIRST, 0, NodeId(14)))), Some(ErrorKind::StaleEpoch));
    }

    #[test]
    fn a_chunk_whose_end_no_disk_has_ends_where_the_longest_replica_does() {
        let mut rig = Rig::new();
        let (chunk, row) = sealed(&mut rig);
        let cut =
            |epoch, len, replicas: &[NodeId]| Command::CutChunk { chunk, epoch, len, replicas: replicas.to_vec() };
        rig.apply(cut(row.epoch, 60, &row.replicas)).unwrap();
        let after = rows::chunk(&rig.state, chunk).unwrap().unwrap();
        assert_eq!(after, ChunkRow { epoch: row.epoch.next(), len: 60, ..row.clone() });
        assert_eq!(rows::lost_end(&rig.state, chunk).unwrap(), 40);
        let sealed = Event::Sealed { chunk, epoch: after.epoch, len: 60, replicas: row.replicas.clone() };
        assert!(rig.events.contains(&sealed), "the replicas are told");
        let digests = rows::node_digests(&rig.state, row.replicas[0]).unwrap();
        assert_eq!(digests[digest_shard(chunk)], replica_digest(chunk, after.epoch, 60));

        // The longest replica was lost too before it was copied, so nothing is left.
        rig.apply(cut(after.epoch, 0, &after.replicas)).unwrap();
        assert_eq!(rows::lost_end(&rig.state, chunk).unwrap(), 100);
        assert_eq!(rows::lost_ends(&rig.state).unwrap().len(), 1);
        // The chunk is deleted with the last file that uses it.
        rig.unlink(InodeId::ROOT, "a", None).unwrap();
        assert_eq!(rows::chunk(&rig.state, chunk).unwrap(), None);
        assert!(rows::lost_ends(&rig.state).unwrap().is_empty());
    }

    #[test]
    fn a_cut_that_was_planned_for_something_else_is_refused() {
        let mut rig = Rig::new();
        let (chunk, row) = sealed(&mut rig);
        let cut =
            |chunk, epoch, len, replicas: &[NodeId]| Command::CutChunk { chunk, epoch, len, replicas: replicas.into() };
        let all = &row.replicas[..];
        let before = rig.state.clone();
        for (command, kind) in [
            (cut(ChunkId(99), row.epoch, 60, all), ErrorKind::Stale),
            (cut(chunk, Epoch::FIRST, 60, all), ErrorKind::StaleEpoch),
            (cut(chunk, row.epoch, 100, all), ErrorKind::InvalidArgument),
            (cut(chunk, row.epoch, 60, &all[1..]), ErrorKind::StaleEpoch),
            (cut(chunk, row.epoch, 60, &[all, &[NodeId(14)]].concat()), ErrorKind::StaleEpoch),
        ] {
            assert_eq!(kind_of(rig.apply(command)), Some(kind));
        }
        assert_eq!(rig.state, before);
        rig.apply(Command::AddReplica { chunk, epoch: row.epoch, len: row.len, node: NodeId(14) }).unwrap();
        assert_eq!(kind_of(rig.apply(cut(chunk, row.epoch, 60, all))), Some(ErrorKind::StaleEpoch));
        let open = rig.allocate(1)[0];
        let replicas = rows::chunk(&rig.state, open).unwrap().unwrap().replicas;
        assert_eq!(kind_of(rig.apply(cut(open, Epoch::FIRST, 0, &replicas))), Some(ErrorKind::StaleEpoch));
    }

    #[test]
    fn the_last_replica_is_never_dropped() {
        let mut rig = Rig::new();
        let (chunk, row) = sealed(&mut rig);
        for node in &row.replicas[1..] {
            rig.apply(Command::DropReplica { chunk, epoch: row.epoch, node: *node }).unwrap();
        }
        let last = Command::DropReplica { chunk, epoch: row.epoch, node: row.replicas[0] };
        assert_eq!(kind_of(rig.apply(last)), Some(ErrorKind::NotPermitted));
        let stale = Command::DropReplica { chunk, epoch: Epoch::FIRST, node: row.replicas[0] };
        assert_eq!(kind_of(rig.apply(stale)), Some(ErrorKind::StaleEpoch));
    }
}
