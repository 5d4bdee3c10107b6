//! Changes the state of chunks, and maintains the tables that depend on it: each datanode's replicas and digests, and
//! the chunks that need repair.

use dfs_proto::chunk::{digest_shard, replica_digest};
use dfs_proto::limits::REPLICATION_MAX;
use dfs_proto::{ChunkId, Epoch, ErrorKind, NodeId};

use crate::machine::command::Event;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{backup, classes, stripes};
use crate::state::rows::{
    AttentionRow, ChunkRow, ChunkState, CompactionRow, LostEndRow, NodeChunkRow, NodeDigestRow, SessionChunkRow,
    lost_end,
};
use crate::state::view::Fault;

/// Stores a new chunk on these datanodes, and returns its ID.
pub(crate) fn create(
    tx: &mut Tx<'_>,
    state: ChunkState,
    len: u32,
    target: u8,
    nodes: &[NodeId],
) -> Result<ChunkId, Fault> {
    let chunk = tx.totals.next_chunk;
    tx.totals.next_chunk = ChunkId(chunk.0 + 1);
    tx.totals.counts.chunks += 1;
    let row = ChunkRow { state, epoch: Epoch::FIRST, len, live_bytes: 0, target, replicas: nodes.to_vec() };
    tx.put(ChunkRow::key(chunk), &row)?;
    for node in nodes {
        tx.put(NodeChunkRow::key(*node, chunk), &NodeChunkRow)?;
    }
    Ok(chunk)
}

/// Refuses a number of replicas that no chunk can have.
pub(crate) fn require_valid_replication(replication: u8) -> Result<(), Failure> {
    if replication == 0 || replication > REPLICATION_MAX {
        let message = format!("replication must be between 1 and {REPLICATION_MAX}, not {replication}");
        return Err(refuse(ErrorKind::InvalidArgument, message));
    }
    Ok(())
}

/// Seals an open chunk at its committed length, with `kept` as its replicas. The epoch rises, so that no writer can
/// append under the old one. A chunk without live bytes is deleted at once, unless a backup may name it.
pub(crate) fn seal(tx: &mut Tx<'_>, chunk: ChunkId, row: ChunkRow, kept: Vec<NodeId>) -> Result<(), Fault> {
    let ChunkState::Open { session } = row.state else {
        return Err(Fault(format!("chunk {chunk} is already sealed")));
    };
    tx.delete(SessionChunkRow::key(session, chunk));
    for node in row.replicas.iter().copied().filter(|node| !kept.contains(node)) {
        tx.delete(NodeChunkRow::key(node, chunk));
        tx.event(Event::LeftOut { chunk, node });
    }
    let row = ChunkRow { state: ChunkState::Sealed, epoch: row.epoch.next(), replicas: kept, ..row };
    for node in &row.replicas {
        flip_digest(tx, *node, chunk, &row)?;
    }
    if row.live_bytes == 0 && !backup::retain(tx, chunk, &row)? {
        return delete(tx, chunk, &row);
    }
    tx.put(ChunkRow::key(chunk), &row)?;
    record_attention(tx, chunk, &row)?;
    let ChunkRow { epoch, len, replicas, .. } = row;
    tx.event(Event::Sealed { chunk, epoch, len, replicas });
    Ok(())
}

/// As [`seal`], with all of the chunk's replicas.
pub(crate) fn seal_everywhere(tx: &mut Tx<'_>, chunk: ChunkId, row: ChunkRow) -> Result<(), Fault> {
    let replicas = row.replicas.clone();
    seal(tx, chunk, row, replicas)
}

/// Deletes the rows of a sealed chunk; orders then delete its replicas. IDs are never reused, so a replica that turns
/// up later is known to be obsolete. A member of a stripe stays until the stripe ends.
pub(crate) fn delete(tx: &mut Tx<'_>, chunk: ChunkId, row: &ChunkRow) -> Result<(), Fault> {
    if stripes::keep_unused(tx, chunk, row)? {
        return Ok(());
    }
    for node in &row.replicas {
        flip_digest(tx, *node, chunk, row)?;
    }
    tx.delete(AttentionRow::key(chunk));
    tx.delete(LostEndRow::key(chunk));
    tx.delete(CompactionRow::key(chunk));
    forget(tx, chunk, row)
}

/// Seals the new chunk of a compaction, which all its datanodes have written, under the epoch that they have. The
/// caller must give it live bytes.
pub(crate) fn compacted(tx: &mut Tx<'_>, chunk: ChunkId, row: ChunkRow) -> Result<(), Fault> {
    let row = ChunkRow { state: ChunkState::Sealed, ..row };
    for node in &row.replicas {
        flip_digest(tx, *node, chunk, &row)?;
    }
    tx.put(ChunkRow::key(chunk), &row)?;
    record_attention(tx, chunk, &row)
}

/// Deletes the rows that every chunk has. That is all for the new chunk of an abandoned compaction, which was never
/// sealed. A replica that turns up later is known to be obsolete.
pub(crate) fn forget(tx: &mut Tx<'_>, chunk: ChunkId, row: &ChunkRow) -> Result<(), Fault> {
    for node in &row.replicas {
        tx.delete(NodeChunkRow::key(*node, chunk));
    }
    classes::forget(tx, chunk)?;
    tx.delete(ChunkRow::key(chunk));
    tx.totals.counts.chunks = crate::machine::usage::shifted(tx.totals.counts.chunks, -1, "chunks")?;
    tx.event(Event::ChunkDeleted { chunk, epoch: row.epoch, replicas: row.replicas.clone() });
    Ok(())
}

/// Truncates a sealed chunk to `len`, because no disk has the rest. Its replicas still count, under a new epoch. Those
/// that are even shorter are bad, as after any seal.
pub(crate) fn cut(tx: &mut Tx<'_>, chunk: ChunkId, epoch: Epoch, len: u32) -> Result<(), Fault> {
    stripes::forget(tx, chunk)?;
    let Some(before) = &tx.get(&ChunkRow::key(chunk))? else { return Ok(()) };
    let known = lost_end(tx.view(), chunk)?;
    let lost = before.len.checked_sub(len).and_then(|more| more.checked_add(known));
    let lost =
        lost.ok_or_else(|| Fault(format!("chunk {chunk} cannot be shortened from {} to {len} bytes", before.len)))?;
    let row = ChunkRow { epoch, len, ..before.clone() };
    for node in &row.replicas {
        flip_digest(tx, *node, chunk, before)?;
        flip_digest(tx, *node, chunk, &row)?;
    }
    tx.put(ChunkRow::key(chunk), &row)?;
    tx.put(LostEndRow::key(chunk), &LostEndRow { lost })?;
    let ChunkRow { epoch, len, replicas, .. } = row;
    tx.event(Event::Sealed { chunk, epoch, len, replicas });
    Ok(())
}

/// Adds a verified copy to the chunk's replicas.
pub(crate) fn add_replica(tx: &mut Tx<'_>, chunk: ChunkId, mut row: ChunkRow, node: NodeId) -> Result<(), Fault> {
    row.replicas.push(node);
    classes::make_pending(tx, chunk)?;
    tx.put(NodeChunkRow::key(node, chunk), &NodeChunkRow)?;
    flip_digest(tx, node, chunk, &row)?;
    tx.put(ChunkRow::key(chunk), &row)?;
    record_attention(tx, chunk, &row)
}

/// Removes a replica from a sealed chunk.
pub(crate) fn drop_replica(tx: &mut Tx<'_>, chunk: ChunkId, mut row: ChunkRow, node: NodeId) -> Result<(), Fault> {
    row.replicas.retain(|replica| *replica != node);
    tx.delete(NodeChunkRow::key(node, chunk));
    flip_digest(tx, node, chunk, &row)?;
    tx.put(ChunkRow::key(chunk), &row)?;
    record_attention(tx, chunk, &row)?;
    tx.event(Event::ReplicaDropped { chunk, epoch: row.epoch, node });
    Ok(())
}

/// Gives a sealed chunk a new epoch, and `home` as its only replica.
pub(crate) fn rehome(
    tx: &mut Tx<'_>,
    chunk: ChunkId,
    row: ChunkRow,
    epoch: Epoch,
    home: Option<NodeId>,
) -> Result<(), Fault> {
    for node in &row.replicas {
        tx.delete(NodeChunkRow::key(*node, chunk));
        flip_digest(tx, *node, chunk, &row)?;
    }
    let row = ChunkRow { epoch, replicas: Vec::new(), ..row };
    if let Some(home) = home {
        return add_replica(tx, chunk, row, home);
    }
    classes::forget(tx, chunk)?;
    tx.put(ChunkRow::key(chunk), &row)?;
    record_attention(tx, chunk, &row)
}

/// Updates the `Attention` row of a chunk whose replicas or target have changed.
pub(crate) fn record_attention(tx: &mut Tx<'_>, chunk: ChunkId, row: &ChunkRow) -> Result<(), Fault> {
    let noted = tx.get(&AttentionRow::key(chunk))?.is_some();
    match (row.needs_attention(), noted) {
        (true, false) => tx.put(AttentionRow::key(chunk), &AttentionRow)?,
        (false, true) => tx.delete(AttentionRow::key(chunk)),
        _ => {}
    }
    if row.needs_attention() {
        tx.event(Event::Attention(chunk));
    }
    Ok(())
}

/// Adds a sealed replica to its datanode's digest, or removes it. XOR does both.
fn flip_digest(tx: &mut Tx<'_>, node: NodeId, chunk: ChunkId, row: &ChunkRow) -> Result<(), Fault> {
    let shard = digest_shard(chunk);
    let before = tx.get(&NodeDigestRow::key(node, shard))?.map_or(0, |row| row.digest);
    let digest = before ^ replica_digest(chunk, row.epoch, row.len);
    tx.put_or_delete(NodeDigestRow::key(node, shard), (digest != 0).then_some(&NodeDigestRow { digest }))
}
