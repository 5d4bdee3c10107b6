//! Erasure coding across sealed chunks: the commands, and what follows when a member is deleted or its replication
//! changes. `CONSISTENCY.md`, section 9.5, has the argument. `dfs_planner::erasure` chooses the members.

mod steps;

pub use steps::is_needed;
pub(crate) use steps::{
    apply, counts_of, forget, inherit, keep_unused, list_of, raise_replication, release_spare, remove, replica_dropped,
    set_coding, set_replication,
};

use dfs_proto::erasure::Scheme;
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::{ChunkId, NodeId};
use serde::{Deserialize, Serialize};

use crate::machine::backup::retention::Need;
use crate::machine::rules;
use crate::state::rows::{self, ChunkRow, StripeList, StripeRow};
use crate::state::spread::Place;
use crate::state::view::{Fault, View};

/// The most chunks in one `Command::SetCoding`.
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

/// Whether a stripe is full, and its parity is at most a fifth larger than it would be for equal lengths. With 6+3 that
/// is at most 1.6 bytes per byte.
pub fn is_tight(scheme: Scheme, lens: &[u32]) -> bool {
    let longest = lens.iter().copied().max().map_or(0, u64::from);
    let sum: u64 = lens.iter().copied().map(u64::from).sum();
    lens.len() == usize::from(scheme.data) && longest * u64::from(scheme.data) * 5 <= sum * 6
}

/// The replicas that `End` demands of a member.
pub fn data_replicas(
    view: &dyn View,
    stripe: &StripeRow,
    (chunk, row): (ChunkId, &ChunkRow),
    need: &Need,
) -> Result<usize, Fault> {
    let has_data = if rules::hold(view, 6)? { need.holds_data() } else { is_needed(view, chunk)? };
    Ok(if has_data { replicas_to_leave(stripe, row) } else { 0 })
}

/// Whether a dissolving stripe would not be outdated if it were coded.
pub fn may_resume(view: &dyn View, stripe: &StripeRow) -> Result<bool, Fault> {
    let (_, list) = list_of(view, &StripeRow { state: StripeState::Coded, ..stripe.clone() })?;
    Ok(rules::hold(view, 6)? && list.is_ok_and(|list| list != Some(StripeList::Outdated)))
}
