//! The chunks that need work or wait for something, in bounded queues.
//!
//! A repairable chunk joins the queue of every datanode that could serve the copy. So it is left out only if all of its
//! sources have a full queue of chunks that are at least as urgent, and never because of chunks that cannot be repaired.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use dfs_proto::{ChunkId, NodeId};
use smallvec::SmallVec;

use super::Reason;
use super::plan::{Need, Urgency};

/// The shortest queue of a source: several times the copies that a datanode serves at once.
const SOURCE_QUEUE_MIN: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Queue {
    CopyFrom(NodeId),
    Trim,
    Verify,
    Wait,
    /// Needs nothing now, but that can change without a change of its row or of a holder.
    Idle,
    /// Needs nothing until one of its holders changes state.
    Await,
}

type Item = (Option<Urgency>, ChunkId);

#[derive(PartialEq)]
struct Entry {
    urgency: Option<Urgency>,
    awaits: Option<Reason>,
    queues: SmallVec<Queue, 2>,
}

#[derive(Default)]
pub(super) struct Backlog {
    entries: BTreeMap<ChunkId, Entry>,
    queues: BTreeMap<Queue, BTreeSet<Item>>,
    awaited: BTreeMap<Reason, u64>,
    /// The last chunk of each queue's last page.
    cursors: BTreeMap<Queue, ChunkId>,
    source_capacity: usize,
    capacity: usize,
    /// The queues that have turned chunks away, and about how many chunks are in no queue for that reason.
    overflowed: BTreeSet<Queue>,
    omitted: u64,
}

impl Backlog {
    /// The queues of the `sources` share twice `capacity` entries. Each other queue holds `capacity`.
    pub fn resize(&mut self, capacity: usize, sources: usize) {
        (self.capacity, self.source_capacity) = (capacity, (2 * capacity / sources.max(1)).max(SOURCE_QUEUE_MIN));
    }

    fn capacity_of(&self, queue: Queue) -> usize {
        if matches!(queue, Queue::CopyFrom(_)) { self.source_capacity } else { self.capacity }
    }

    fn len_of(&self, queue: Queue) -> usize {
        self.queues.get(&queue).map_or(0, BTreeSet::len)
    }

    /// Puts a chunk into the queues for its need, instead of those that it is in.
    pub fn file(&mut self, chunk: ChunkId, need: Need) {
        let (urgency, awaits, mut queues): (_, _, SmallVec<Queue, 2>) = match need {
            Need::Copy { urgency, sources } => {
                (Some(urgency), None, sources.into_iter().map(Queue::CopyFrom).collect())
            }
            Need::Trim => (None, None, SmallVec::from([Queue::Trim])),
            Need::Verify => (None, None, SmallVec::from([Queue::Verify])),
            Need::Wait => (None, None, SmallVec::from([Queue::Wait])),
            Need::Await(reason) => (None, Some(reason), SmallVec::from([Queue::Await])),
            Need::Nothing => (None, None, SmallVec::from([Queue::Idle])),
        };
        queues.sort_unstable();
        queues.dedup();
        let entry = Entry { urgency, awaits, queues: queues.clone() };
        if self.entries.get(&chunk) == Some(&entry) {
            return;
        }
        self.remove(chunk);
        self.entries.insert(chunk, entry);
        if let Some(reason) = awaits {
            *self.awaited.entry(reason).or_default() += 1;
        }
        for queue in queues {
            let capacity = self.capacity_of(queue);
            let items = self.queues.entry(queue).or_default();
            items.insert((urgency, chunk));
            if items.len() > capacity
                && let Some((_, last)) = items.pop_last()
            {
                self.evicted(last, queue);
            }
        }
    }

    fn evicted(&mut self, chunk: ChunkId, queue: Queue) {
        self.overflowed.insert(queue);
        let Some(entry) = self.entries.get_mut(&chunk) else { return };
        entry.queues.retain(|other| *other != queue);
        if entry.queues.is_empty() {
            self.remove(chunk);
            self.omitted += u64::from(queue != Queue::Idle);
        }
    }

    pub fn remove(&mut self, chunk: ChunkId) {
        let Some(Entry { urgency, awaits, queues }) = self.entries.remove(&chunk) else { return };
        for queue in queues {
            self.queues.entry(queue).or_default().remove(&(urgency, chunk));
        }
        if let Some(count) = awaits.and_then(|reason| self.awaited.get_mut(&reason)) {
            *count -= 1;
        }
    }

    /// The first chunks of each source's queue. `count` says how many, given the source and the urgency of the first.
    pub fn heads(&self, count: impl Fn(NodeId, Urgency) -> usize) -> BTreeSet<ChunkId> {
        let mut heads = BTreeSet::new();
        for (queue, items) in &self.queues {
            if let (Queue::CopyFrom(source), Some((Some(urgency), _))) = (queue, items.first()) {
                heads.extend(items.iter().take(count(*source, *urgency)).map(|(_, chunk)| *chunk));
            }
        }
        heads
    }

    /// The next `count` chunks of a queue that is not a source's. Successive pages go round the queue.
    pub fn page(&mut self, queue: Queue, count: usize) -> Vec<ChunkId> {
        let Some(items) = self.queues.get(&queue) else { return Vec::new() };
        let cursor = (None, self.cursors.get(&queue).copied().unwrap_or(ChunkId(0)));
        let round = items.range((Bound::Excluded(cursor), Bound::Unbounded)).chain(items.range(..=cursor));
        let page: Vec<ChunkId> = round.take(count).map(|(_, chunk)| *chunk).collect();
        self.cursors.extend(page.last().map(|last| (queue, *last)));
        page
    }

    /// The number of chunks that need work or wait, other than `but`.
    pub fn needy_except(&self, but: impl Iterator<Item = ChunkId>) -> u64 {
        let is_needy = |chunk: &ChunkId| self.entries.get(chunk).is_some_and(|entry| entry.queues[..] != [Queue::Idle]);
        (self.entries.len() - self.len_of(Queue::Idle) - but.filter(is_needy).count()) as u64 + self.omitted
    }

    pub fn awaits_node(&self, chunk: ChunkId) -> bool {
        self.entries.get(&chunk).is_some_and(|entry| entry.awaits.is_some())
    }

    /// The chunks that wait for a datanode to return, counted by reason.
    pub fn awaited(&self) -> Vec<(Reason, u64)> {
        self.awaited.iter().filter(|(_, count)| **count > 0).map(|(reason, count)| (*reason, *count)).collect()
    }

    pub fn has_overflowed(&self) -> bool {
        !self.overflowed.is_empty()
    }

    /// Whether a queue that has turned chunks away is half empty now.
    pub fn has_drained(&self) -> bool {
        self.overflowed.iter().any(|queue| self.len_of(*queue) <= self.capacity_of(*queue) / 2)
    }

    /// The caller is about to offer every chunk again.
    pub fn forget_overflow(&mut self) {
        self.overflowed.clear();
        self.omitted = 0;
    }
}
