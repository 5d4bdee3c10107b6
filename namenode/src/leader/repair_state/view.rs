//! The part of the repair state that feeds the console's repair map.

use std::collections::VecDeque;
use std::time::Duration;

use dfs_console::{Count, Tally, Transfer};
use dfs_planner::repair::NodeChunks;
use dfs_proto::{ChunkId, NodeId};
use tokio::time::Instant;

use super::{CopyInFlight, RepairState};

/// A completed copy stays on the map for this long. Small chunks are copied between two polls.
const ENDED_SHOWN: Duration = Duration::from_millis(800);
const ENDED_MAX: usize = 256;
const DAMAGE_MAX: usize = 8;

#[derive(Default)]
pub struct Recent {
    ended: VecDeque<(Transfer, Instant)>,
    damage: VecDeque<(ChunkId, NodeId)>,
    /// The chunks and bytes that repair had copied at the time of the last counts.
    pub copied_when_counted: (u64, u64),
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, limit: usize) {
    if queue.len() == limit {
        queue.pop_front();
    }
    queue.push_back(item);
}

fn transfer(copy: &CopyInFlight, target: NodeId, ended: bool) -> Transfer {
    Transfer { source: copy.source, target, bytes: copy.len.into(), ended }
}

impl Recent {
    pub fn copied(&mut self, copy: Option<CopyInFlight>, target: NodeId) {
        if let Some(copy) = copy {
            push_bounded(&mut self.ended, (transfer(&copy, target, true), Instant::now()), ENDED_MAX);
        }
    }

    pub fn damaged(&mut self, chunk: ChunkId, node: NodeId) {
        push_bounded(&mut self.damage, (chunk, node), DAMAGE_MAX);
    }
}

impl RepairState {
    pub fn last_count(&self, now: Instant) -> Option<Count> {
        let inner = self.0.lock();
        let (counts, _) = inner.counts.as_ref()?;
        let by_node = counts.by_node.iter().map(|(node, chunks)| {
            let NodeChunks { healthy, open, under_replicated, one_copy, missing } = *chunks;
            (*node, Tally { healthy, open, under_replicated, one_copy, missing })
        });
        let (chunks, bytes) = inner.recent.copied_when_counted;
        Some(Count {
            health: inner.health(now),
            by_node: by_node.collect(),
            down: counts.down.clone(),
            needed: (counts.needed_copies, counts.needed_bytes),
            copied_since: (inner.copied_chunks - chunks, inner.copied_bytes - bytes),
        })
    }

    /// The copies in flight, and those that have just been completed.
    pub fn transfers(&self, now: Instant) -> Vec<Transfer> {
        let inner = self.0.lock();
        let ended = inner.recent.ended.iter().filter(|(_, at)| now.saturating_duration_since(*at) < ENDED_SHOWN);
        let flights = inner.flights.iter().map(|((_, target), copy)| transfer(copy, *target, false));
        flights.chain(ended.map(|(transfer, _)| *transfer)).collect()
    }

    /// The last few replicas that were found damaged, oldest first.
    pub fn recent_damage(&self) -> Vec<(ChunkId, NodeId)> {
        self.0.lock().recent.damage.iter().copied().collect()
    }
}
