//! Erasure coding across sealed chunks. `CONSISTENCY.md`, section 9.5, has the argument.
//!
//! * `steps`: the commands, and what follows when a member is deleted or its replication changes.
//! * `form`: which chunks go into one stripe, and on which datanodes.
//! * `health`: what can be decoded, and from where.
//! * `mains`: which replicas keep the members on different machines.

mod due;
pub mod form;
mod health;
pub mod mains;
mod steps;

pub use due::DueCursor;
pub use health::{Siblings, exposure, layout, margin, margin_of, readable, stored_share};
pub use steps::is_needed;
pub(crate) use steps::{
    apply, counts_of, forget, inherit, keep_unused, list_of, raise_replication, release_spare, replica_dropped,
    set_coding, set_replication,
};

use dfs_proto::erasure::Scheme;
use dfs_proto::{ChunkId, NodeId};
use serde::{Deserialize, Serialize};

use crate::state::rows::{self, ChunkRow, StripeRow};
use crate::state::spread::Place;
use crate::state::view::{Fault, View};

/// Chunks in one `Body::SetCoding`.
pub const SET_CODING_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum StripeCommand {
    /// Makes a stripe of due chunks, and allocates its parity chunks. `homes` has a datanode for each data chunk and
    /// then for each parity chunk.
    Begin { scheme: Scheme, data: Vec<ChunkId>, homes: Vec<NodeId> },
    /// The proposer has had the replicas on the homes verified by decoding. All other replicas are dropped,
    /// except a spare one of each chunk that a backup may name.
    Finish { stripe: ChunkId, hashes: Vec<u64> },
    /// Gives up a stripe that is still encoding. Does nothing to any other.
    Abort { stripe: ChunkId },
    /// Gives the data chunks of a coded stripe their replication back, and a second replica to the other members if
    /// backups need them.
    Dissolve { stripe: ChunkId },
    /// Deletes a dissolving stripe with its parity. The proposer knows that the replicas of its data chunks are good.
    End { stripe: ChunkId },
    /// Makes a dissolving stripe coded again, if its data wants that. Needs rules 6.
    Resume { stripe: ChunkId },
}

/// The scheme that a chunk is to have.
pub fn wanted(view: &dyn View, chunk: ChunkId) -> Result<Option<Scheme>, Fault> {
    Ok(rows::coding(view, chunk)?.and_then(|coding| coding.wanted))
}

/// Whether a chunk is a data or parity member of a stripe in any state.
pub fn is_member(view: &dyn View, chunk: ChunkId) -> Result<bool, Fault> {
    Ok(rows::coding(view, chunk)?.is_some_and(|coding| coding.stripe.is_some()))
}

/// See [`rows::CodingRow::has_spare`].
pub fn has_spare(view: &dyn View, chunk: ChunkId) -> Result<bool, Fault> {
    Ok(rows::coding(view, chunk)?.is_some_and(|coding| coding.has_spare()))
}

/// The stripe of a chunk, with its ID.
pub fn of_chunk(view: &dyn View, chunk: ChunkId) -> Result<Option<(ChunkId, StripeRow)>, Fault> {
    let Some(id) = rows::coding(view, chunk)?.and_then(|coding| coding.stripe) else { return Ok(None) };
    Ok(rows::stripe(view, id)?.map(|stripe| (id, stripe)))
}

/// The target that a chunk would have without erasure coding.
pub fn replication(view: &dyn View, chunk: ChunkId, row: &ChunkRow) -> Result<u8, Fault> {
    Ok(rows::coding(view, chunk)?.map_or(row.target, |coding| coding.replication))
}

/// The target and the replicas that a new chunk needs if it takes over this chunk's data.
pub fn as_replicated(view: &dyn View, chunk: ChunkId, row: &ChunkRow) -> Result<(u8, u8), Fault> {
    let Some(coding) = rows::coding(view, chunk)?.filter(|coding| coding.coded) else {
        return Ok((row.target, row.target.min(row.replicas.len() as u8)));
    };
    let survives = coding.wanted.map_or(1, |scheme| scheme.parity + 1);
    Ok((coding.replication.max(survives), coding.replication.min(2).max(survives)))
}

/// The good replicas that a data chunk of a dissolving stripe needs before the parity goes.
pub fn replicas_to_leave(stripe: &StripeRow, row: &ChunkRow) -> usize {
    row.target.min(stripe.scheme.parity + 1).into()
}

/// Why these datanodes cannot hold a stripe. A datanode on a loopback address counts as a machine.
pub fn too_small<'a>(scheme: Scheme, places: impl IntoIterator<Item = &'a Place>) -> Option<String> {
    let mut seen = std::collections::BTreeSet::new();
    let machines = places.into_iter().filter(|place| place.machine.is_none_or(|ip| seen.insert(ip))).count();
    let width = scheme.width();
    (machines < width)
        .then(|| format!("erasure coding {scheme} needs datanodes on {width} machines, but the cluster has {machines}"))
}

#[cfg(test)]
mod tests;
