//! Released functions that scan whole tables. The namenode follows changes instead, so they remain for library callers
//! only.
#![allow(deprecated)]

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::msg::admin::{ChunkHealth, Drain, Liveness};
use dfs_proto::{ChunkId, NodeId};

use crate::machine::compactable::Purpose;
use crate::plan::compaction::{self, Candidate};
use crate::plan::erasure::Siblings;
use crate::plan::repair::{ChunkView, Known, NodeView, count};
use crate::state::rows;
use crate::state::spread::Place;
use crate::state::view::{Fault, View};

/// Crowded chunks that one census lists.
const CROWDED_MAX: usize = 256;

/// The result of a scan of all chunks.
#[deprecated(note = "use `repair::Summary`")]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Census {
    /// `age_ms` is 0.
    pub health: ChunkHealth,
    pub held: BTreeMap<NodeId, Drain>,
    /// Some of the chunks whose replicas could lie in more racks or on more machines.
    pub crowded: Vec<ChunkId>,
    /// The next census lists the crowded chunks after this one.
    pub crowded_after: Option<ChunkId>,
}

/// Counts all chunks.
#[deprecated(note = "use `repair::Survey`, which reads only the chunks that change")]
pub fn census(
    view: &dyn View,
    known: Known<'_>,
    nodes: &[NodeView],
    crowded_after: Option<ChunkId>,
) -> Result<Census, Fault> {
    let live_nodes = nodes.iter().filter(|node| (known.live)(node.node)).count();
    let places: BTreeMap<NodeId, &Place> = nodes.iter().map(|node| (node.node, &node.place)).collect();
    let targets = nodes.iter().filter(|node| node.liveness == Liveness::Live && node.writable);
    let possible = spread(targets.map(|node| &node.place));
    let (mut census, mut fault) = (Census::default(), None);
    rows::chunks(view, &mut |chunk, row| {
        let mut margin = None;
        if known.good(chunk, &row) == 0 {
            match Siblings::load(view, chunk, known, &|_| Vec::new()) {
                Ok(siblings) => margin = siblings.and_then(|siblings| siblings.margin),
                Err(error) => fault = Some(error),
            }
        }
        count(&mut census.health, chunk, &row, known, live_nodes, margin);
        for node in &row.replicas {
            let held = census.held.entry(*node).or_default();
            held.chunks += 1;
            held.bytes += u64::from(row.len);
            held.open += u64::from(!row.is_sealed());
        }
        let (copies, actual) =
            (row.replicas.len(), spread(row.replicas.iter().filter_map(|node| places.get(node).copied())));
        let is_crowded = actual.into_iter().zip(possible).any(|(actual, possible)| actual < copies.min(possible));
        if row.is_sealed() && copies > 1 && is_crowded {
            census.health.crowded += 1;
            if Some(chunk) > crowded_after && census.crowded.len() < CROWDED_MAX {
                census.crowded.push(chunk);
            }
        }
    })?;
    census.health.lost_ends = rows::lost_ends(view)?.len() as u64;
    census.health.dead_bytes = census.health.dead_bytes.saturating_sub(rows::stripe_counts(view)?.parity_bytes);
    census.crowded_after = census.crowded.get(CROWDED_MAX - 1).copied();
    fault.map_or(Ok(census), Err)
}

/// The number of different racks and of different machines.
fn spread<'a>(places: impl Iterator<Item = &'a Place>) -> [usize; 2] {
    let (mut racks, mut machines, mut unshared) = (BTreeSet::new(), BTreeSet::new(), 0);
    for place in places {
        racks.insert(&place.rack);
        machines.extend(place.machine);
        unshared += usize::from(place.machine.is_none());
    }
    [racks.len(), machines.len() + unshared]
}

/// At most `limit` sealed chunks that need attention or have a replica on one of the `unwell` datanodes, lowest IDs
/// first. The caller fills in what their rows do not say.
#[deprecated(note = "use `repair::Survey::window`")]
pub fn repair_candidates(view: &dyn View, unwell: &[NodeId], limit: usize) -> Result<Vec<ChunkView>, Fault> {
    let mut ids: BTreeSet<ChunkId> = rows::attention(view, limit)?.into_iter().collect();
    for node in unwell {
        ids.extend(rows::node_chunks(view, *node, limit)?);
    }
    ids.into_iter().filter_map(|chunk| ChunkView::load(view, chunk).transpose()).take(limit).collect()
}

/// The mostly dead chunks with healthy replicas that are in no compaction. Of more than `limit`, those with the most
/// dead bytes.
#[deprecated(note = "use `compaction::Backlog`, which reads only the chunks that change")]
pub fn compaction_candidates(
    view: &dyn View,
    known: Known<'_>,
    live_nodes: usize,
    limit: usize,
) -> Result<Vec<Candidate>, Fault> {
    let (busy, mut chunks) = (compaction::busy(&rows::compactions(view)?), Vec::new());
    rows::chunks(view, &mut |chunk, row| {
        chunks.extend((Purpose::Reclaim.selects(&row) && !busy.contains(&chunk)).then_some(chunk));
    })?;
    let mut found = Vec::new();
    for chunk in chunks {
        found.extend(compaction::source(view, chunk)?.and_then(|source| source.candidate(known, live_nodes)));
    }
    compaction::keep_deadest(&mut found, limit);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use dfs_proto::InodeId;

    use super::*;
    use crate::state::spread::tests::place;
    use crate::testing::{NODES, Rig};

    fn with_chunks(count: usize) -> (Rig, Vec<ChunkId>) {
        let mut rig = Rig::new();
        let chunk = |number| {
            let (file, chunk) = (rig.create(InodeId::ROOT, &format!("f{number}")).inode, rig.allocate(1)[0]);
            rig.commit_at(file, chunk, 0, 100, true).unwrap();
            chunk
        };
        let chunks = (0..count).map(chunk).collect();
        (rig, chunks)
    }

    #[test]
    fn a_census_counts_health_holders_and_crowded_chunks() {
        let (rig, chunks) = with_chunks(2);
        let holders = rows::chunk(&rig.state, chunks[0]).unwrap().unwrap().replicas;
        let node = |(node, rack)| NodeView {
            node,
            liveness: Liveness::Live,
            since_ms: 0,
            free_bytes: 1 << 30,
            total_bytes: 1 << 30,
            roomiest_bytes: 1 << 30,
            writable: true,
            excused: false,
            scanned: true,
            place: place(rack, node.0 as u8),
        };
        let nodes: Vec<_> = holders.iter().map(|node| (*node, 1)).chain([(NodeId(77), 2)]).map(node).collect();
        let known = Known { bad: &|chunk, node| chunk == chunks[0] && node == holders[0], ..Known::ALL_WELL };
        let found = census(&rig.state, known, &nodes, Some(chunks[0])).unwrap();
        assert_eq!((found.health.healthy, found.health.under_replicated, found.health.crowded), (1, 1, 2));
        assert_eq!((found.held[&holders[0]].bytes, found.crowded, found.crowded_after), (200, vec![chunks[1]], None));
    }

    #[test]
    fn the_candidates_for_repair_are_the_chunks_of_unwell_datanodes() {
        let (rig, chunks) = with_chunks(3);
        let found = |unwell| repair_candidates(&rig.state, unwell, 2).unwrap().into_iter().map(|chunk| chunk.chunk);
        assert_eq!(found(&[]).count(), 0);
        assert_eq!(found(&NODES).collect::<Vec<_>>(), chunks[..2]);
    }
}
