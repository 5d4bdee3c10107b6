//! Helpers for the tests of compaction.

use std::collections::BTreeSet;
use std::time::Duration;

use dfs_meta::inspect::health::Known;
use dfs_meta::machine::command::{Command, Event};
use dfs_meta::state::rows;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::ChunkId;
use dfs_proto::limits::CHUNK_MAX;

use super::{Backlog, Candidate, CompactionPlan, Conditions, Index, Purpose, busy, left, pre_images_left};
use crate::testing::{NODES, Rig};

/// The first `limit` mostly dead chunks that a new leader would consider.
pub fn candidates(view: &dyn View, known: Known<'_>, live_nodes: usize, limit: usize) -> Result<Vec<Candidate>, Fault> {
    let (mut backlog, busy) = (Backlog::new(Purpose::Reclaim), busy(&rows::compactions(view)?));
    while backlog.wants_scan() {
        backlog.scan(view, &Index::of(view), Duration::ZERO)?;
    }
    let conditions = Conditions { known, live_nodes, ..all_well(&busy) };
    let found = backlog.sources().filter_map(|source| conditions.admit(source, Purpose::Reclaim, Duration::ZERO));
    Ok(found.take(limit).collect())
}

pub fn all_well(busy: &BTreeSet<ChunkId>) -> Conditions<'_> {
    Conditions {
        known: Known::ALL_WELL,
        live_nodes: NODES.len(),
        busy,
        space: &|_| CHUNK_MAX,
        is_ripe: &|_, _, _| true,
    }
}

/// Carries out a plan, and returns the events.
pub fn carry_out(rig: &mut Rig, CompactionPlan { sources, pieces, target, .. }: CompactionPlan) -> Vec<Event> {
    let (chunk, nodes) = (rig.totals().next_chunk, NODES[..usize::from(target)].to_vec());
    rig.apply(Command::BeginCompaction { sources, pieces, nodes }).unwrap();
    finish(rig, chunk)
}

/// Relocates all pre-images and extents to the new chunk of a compaction, ends it, and returns the events.
pub fn finish(rig: &mut Rig, chunk: ChunkId) -> Vec<Event> {
    let row = rows::compaction(&rig.state, chunk).unwrap().unwrap();
    let pre_images = pre_images_left(&rig.state, chunk, &row, 999).unwrap();
    let extents = left(&rig.state, chunk, &row, 999).unwrap();
    let commands = [
        (!pre_images.is_empty()).then_some(Command::RelocatePreImages { chunk, pre_images }),
        (!extents.is_empty()).then_some(Command::Relocate { chunk, extents }),
        Some(Command::EndCompaction { chunk }),
    ];
    for outcome in rig.apply_batch(commands.into_iter().flatten().collect()) {
        outcome.unwrap();
    }
    rig.events.clone()
}
