//! Gives up a chunk that is lost for good. `CONSISTENCY.md`, section 9.8.

use dfs_proto::{ChunkId, Epoch, ErrorKind, NodeId};

use crate::machine::backup::retention;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{chunks, classes, rules, stripes};
use crate::state::rows::{self, ChunkRow};

/// `Command::WriteOff`. A chunk that extents name stays as an empty one without replicas, so reading it fails at once.
pub(crate) fn write_off(tx: &mut Tx<'_>, chunk: ChunkId, epoch: Epoch, replicas: &[NodeId]) -> Result<(), Failure> {
    if !rules::hold(tx.view(), 6)? {
        return Err(refuse(ErrorKind::NotSupported, "accepting a loss needs a finalized upgrade"));
    }
    let is_as_judged = |row: &ChunkRow| row.is_sealed() && row.epoch == epoch && row.replicas == replicas;
    if rows::safe_mode(tx.view())?.is_some() || !rows::chunk(tx.view(), chunk)?.is_some_and(|row| is_as_judged(&row)) {
        return Err(refuse(ErrorKind::Stale, format!("chunk {chunk} has changed since it was found lost")));
    }
    stripes::forget(tx, chunk)?;
    let Some(row) = rows::chunk(tx.view(), chunk)? else { return Ok(()) };
    if row.live_bytes == 0 {
        retention::forget(tx, chunk)?;
        chunks::delete(tx, chunk, &row)?;
        return Ok(());
    }
    for node in replicas {
        let Some(row) = rows::chunk(tx.view(), chunk)? else { break };
        chunks::drop_replica(tx, chunk, row, *node)?;
    }
    chunks::cut(tx, chunk, epoch.next(), 0)?;
    classes::forget(tx, chunk)?;
    if let Some(row) = rows::chunk(tx.view(), chunk)? {
        chunks::record_attention(tx, chunk, &row)?;
    }
    Ok(())
}
