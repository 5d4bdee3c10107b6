//! Space that sessions have reserved for buffered writes, and space that chunks may take before a heartbeat shows it.
//! `CONSISTENCY.md`, section 6.5.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dfs_planner::placement::NodeView;
use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::write_behind::{RESERVATION_MAX, RESERVATION_VALID_MS, SpaceRequest};
use dfs_proto::{ChunkId, NodeId, SessionId};
use parking_lot::Mutex;
use tokio::time::Instant;

const CHUNK: u64 = CHUNK_MAX as u64;

/// A reservation that is not renewed outlasts its use by the time that the client needs to upload the data.
const RESERVATION_KEPT: Duration = Duration::from_millis(3 * RESERVATION_VALID_MS);

/// The most buffered bytes that count for one session: twice the write buffer of a mount.
const HELD_MAX: u64 = 2 * RESERVATION_MAX;

/// After this time the heartbeats of a chunk's datanodes count it as open, if its writer has used it at all.
const OPEN_KEPT: Duration = Duration::from_secs(30);

/// After this time the heartbeats show the space that uploaded data has taken.
const UNSEEN_KEPT: Duration = Duration::from_secs(3);

/// Writers wait for this long after the leader has last freed space.
const FREEING_KEPT: Duration = Duration::from_secs(10);

/// The least time between two scans for expired entries.
const SWEEP: Duration = Duration::from_millis(250);

/// The space of one datanode according to its last heartbeat.
#[derive(Clone, Copy, Default, Debug)]
pub struct NodeSpace {
    /// Free space without the last chunk's worth of each volume, in which the leader places nothing.
    pub usable_bytes: u64,
    /// Open chunks and incoming copies.
    pub growing: u64,
}

#[derive(Default)]
pub struct Space {
    ledger: Mutex<Ledger>,
    /// Chunks of sessions without a reservation that are placed and not yet in the ledger.
    allocating: AtomicU64,
}

#[derive(Default)]
struct Ledger {
    /// At most one for each session.
    reservations: HashMap<SessionId, (u64, Instant)>,
    /// Reserved bytes that sessions have uploaded recently, oldest first.
    uploaded: VecDeque<(u64, Instant)>,
    chunks: HashMap<ChunkId, Recent>,
    swept: Option<Instant>,
    /// When the leader last freed space.
    freed: Option<Instant>,
    /// The datanodes that serve several metadata groups. Followers keep this too, so it outlasts an election.
    shares: HashMap<NodeId, Share>,
}

struct Share {
    groups: u64,
    /// What the other groups have promised to their clients.
    promised_bytes: u64,
}

struct Recent {
    nodes: Vec<NodeId>,
    /// `None` while the chunk is open.
    len: Option<u32>,
    /// The session whose reservation accounts for the chunk's data.
    covered_by: Option<SessionId>,
    until: Instant,
}

/// The recent chunks on one datanode.
#[derive(Clone, Copy, Default)]
struct Unseen {
    open: u64,
    open_covered: u64,
    sealed_bytes: u64,
}

/// Counts chunks against every datanode until it is dropped.
pub struct Allocating<'a>(&'a Space, u64);

impl Drop for Allocating<'_> {
    fn drop(&mut self) {
        self.0.allocating.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// The datanodes' data that a decision about space needs.
pub struct Capacity {
    pub nodes: Vec<(NodeView, NodeSpace)>,
    pub min_copies: usize,
}

impl Space {
    pub fn clear(&self) {
        let mut ledger = self.ledger.lock();
        *ledger = Ledger { shares: std::mem::take(&mut ledger.shares), ..Ledger::default() };
    }

    /// Notes how many metadata groups a datanode serves, and what the other groups have promised.
    pub fn share(&self, node: NodeId, groups: u64, promised_bytes: u64) {
        if groups > 1 {
            self.ledger.lock().shares.insert(node, Share { groups, promised_bytes });
        }
    }

    /// Records that a compaction has freed space, or that the trash can still give way.
    pub fn freed(&self, now: Instant) {
        self.ledger.lock().freed = Some(now);
    }

    /// Whether writers should wait although the datanodes are full.
    pub fn is_being_freed(&self, now: Instant) -> bool {
        self.ledger.lock().freed.is_some_and(|freed| now < freed + FREEING_KEPT)
    }

    /// The bytes that the other groups must leave free on each datanode.
    pub fn promised_bytes(&self, now: Instant) -> u64 {
        let mut ledger = self.ledger.lock();
        ledger.sweep(now);
        ledger.reserved()
    }

    /// Replaces the session's reservation, and returns the bytes that it gets in addition to those that it holds.
    pub fn reserve(&self, session: SessionId, request: &SpaceRequest, capacity: &Capacity, now: Instant) -> u64 {
        let mut ledger = self.ledger.lock();
        ledger.sweep(now);
        let (held, unreserved) = (request.held_bytes.min(HELD_MAX), request.unreserved_bytes.min(HELD_MAX));
        let before = ledger.reservations.remove(&session).map_or(0, |(bytes, _)| bytes);
        let uploaded = before.saturating_sub(request.unused_bytes).saturating_sub(held + unreserved);
        if uploaded > 0 {
            ledger.uploaded.push_back((uploaded, now + UNSEEN_KEPT));
        }
        // Grants end before other writers are refused, so that a busy mount cannot keep them waiting.
        let taken = ledger.reserved() + held + unreserved + 2 * CHUNK;
        let available = self.spare(&ledger, capacity).saturating_sub(taken);
        let granted = available.min(request.wanted_bytes).min(RESERVATION_MAX);
        let reserved = if granted > 0 { held + unreserved + granted } else { held };
        if reserved > 0 {
            ledger.reservations.insert(session, (reserved, now + RESERVATION_KEPT));
        } else if before > 0 {
            ledger.uncover(session);
        }
        granted
    }

    /// Admits the allocation of `count` chunks, unless they could take space that other sessions have reserved.
    pub fn admit(
        &self,
        session: SessionId,
        count: u64,
        capacity: impl FnOnce() -> Capacity,
        now: Instant,
    ) -> Option<Allocating<'_>> {
        let mut ledger = self.ledger.lock();
        ledger.sweep(now);
        if ledger.reservations.contains_key(&session) {
            return Some(Allocating(self, 0));
        }
        let is_free =
            (ledger.reservations.is_empty() && ledger.shares.is_empty()) || self.fits(&ledger, &capacity(), count);
        is_free.then(|| {
            self.allocating.fetch_add(count, Ordering::Relaxed);
            Allocating(self, count)
        })
    }

    fn fits(&self, ledger: &Ledger, capacity: &Capacity, count: u64) -> bool {
        let live = capacity.nodes.iter().filter(|(view, _)| view.liveness == Liveness::Live);
        let is_promised =
            live.filter_map(|(view, _)| ledger.shares.get(&view.node)).any(|share| share.promised_bytes > 0);
        if is_promised || !ledger.reservations.is_empty() {
            return self.spare(ledger, capacity) >= ledger.reserved() + count * CHUNK;
        }
        // Another group may have made a promise since the last heartbeat, unless the shares are too small for one.
        self.spare(ledger, capacity) > 0 || least_share(ledger, capacity, |_, _| 0) <= 2 * CHUNK
    }

    pub fn allocated(&self, session: SessionId, chunk: ChunkId, nodes: Vec<NodeId>, now: Instant) {
        let mut ledger = self.ledger.lock();
        let covered_by = ledger.reservations.contains_key(&session).then_some(session);
        ledger.chunks.insert(chunk, Recent { nodes, len: None, covered_by, until: now + OPEN_KEPT });
    }

    pub fn sealed(&self, chunk: ChunkId, nodes: Vec<NodeId>, len: u32, now: Instant) {
        let mut ledger = self.ledger.lock();
        ledger.sweep(now);
        // A covered chunk stays in the ledger too, because the last heartbeat may count it as open.
        let covered_by = ledger.chunks.get(&chunk).and_then(|open| open.covered_by);
        let len = Some(if covered_by.is_some() { 0 } else { len });
        ledger.chunks.insert(chunk, Recent { nodes, len, covered_by, until: now + UNSEEN_KEPT });
    }

    pub fn deleted(&self, chunk: ChunkId) {
        self.ledger.lock().chunks.remove(&chunk);
    }

    pub fn has_reservation(&self, session: SessionId) -> bool {
        self.ledger.lock().reservations.contains_key(&session)
    }

    /// The end of a session seals its chunks.
    pub fn session_ended(&self, session: SessionId) {
        self.ledger.lock().reservations.remove(&session);
    }

    /// The file bytes that can still be written if every open chunk without a reservation fills up. A datanode gets at
    /// most one replica of each byte, so writes succeed for as long as `min_copies` datanodes have space.
    fn spare(&self, ledger: &Ledger, capacity: &Capacity) -> u64 {
        let (allocating, recent) = (self.allocating.load(Ordering::Relaxed), ledger.by_node());
        let uploaded: u64 = ledger.uploaded.iter().map(|(bytes, _)| bytes).sum();
        least_share(ledger, capacity, |view, space| {
            let unseen = recent.get(&view.node).copied().unwrap_or_default();
            let growing = unseen.open.max(space.growing.saturating_sub(unseen.open_covered)) + allocating;
            growing * CHUNK + unseen.sealed_bytes + uploaded
        })
    }
}

/// The space that this group has on each of `min_copies` datanodes, without the bytes that are `taken` there.
fn least_share(ledger: &Ledger, capacity: &Capacity, taken: impl Fn(&NodeView, &NodeSpace) -> u64) -> u64 {
    // Datanodes on one machine with disks of the same size may share a file system, as those of `dfs up` do.
    // Those on a loopback address have no `machine`, and are all on the leader's.
    let disk = |view: &NodeView| (view.place.machine, view.total_bytes);
    let mut sharing = HashMap::new();
    for disk in capacity.nodes.iter().map(|(view, _)| disk(view)) {
        *sharing.entry(disk).or_insert(0u64) += 1;
    }
    let spare = |(view, space): &(NodeView, NodeSpace)| {
        let usable = space.usable_bytes / sharing[&disk(view)];
        let own = ledger
            .shares
            .get(&view.node)
            .map_or(usable, |share| usable.saturating_sub(share.promised_bytes) / share.groups);
        own.saturating_sub(taken(view, space))
    };
    let accepts = |(view, _): &&(NodeView, NodeSpace)| view.liveness == Liveness::Live && view.writable;
    let spares = descending(capacity.nodes.iter().filter(accepts).map(spare).collect());
    spares.get(capacity.min_copies.max(1) - 1).copied().unwrap_or(0)
}

impl Ledger {
    fn reserved(&self) -> u64 {
        self.reservations.values().map(|(bytes, _)| bytes).sum()
    }

    fn by_node(&self) -> HashMap<NodeId, Unseen> {
        let mut sums: HashMap<NodeId, Unseen> = HashMap::new();
        for recent in self.chunks.values() {
            for node in &recent.nodes {
                let sum = sums.entry(*node).or_default();
                match (recent.len, recent.covered_by) {
                    (_, Some(_)) => sum.open_covered += 1,
                    (Some(len), None) => sum.sealed_bytes += u64::from(len),
                    (None, None) => sum.open += 1,
                }
            }
        }
        sums
    }

    /// The session's reservation has ended, so its open chunks count in full.
    fn uncover(&mut self, session: SessionId) {
        for recent in self.chunks.values_mut() {
            recent.covered_by.take_if(|owner| *owner == session);
        }
    }

    fn sweep(&mut self, now: Instant) {
        if self.swept.is_some_and(|swept| now < swept + SWEEP) {
            return;
        }
        self.swept = Some(now);
        let ended: Vec<_> = self.reservations.extract_if(|_, (_, until)| *until <= now).collect();
        ended.into_iter().for_each(|(session, _)| self.uncover(session));
        self.uploaded.retain(|(_, until)| now < *until);
        self.chunks.retain(|_, recent| now < recent.until);
    }
}

fn descending(mut bytes: Vec<u64>) -> Vec<u64> {
    bytes.sort_unstable_by(|a, b| b.cmp(a));
    bytes
}

/// The file bytes that fit on datanodes with this usable space, if each replica needs a datanode of its own.
pub fn writable_bytes(usable: Vec<u64>, replication: usize, min_copies: usize) -> u64 {
    let usable = descending(usable);
    let fitting = |copies: usize| {
        // The `skipped` largest datanodes hold one replica each, and the others must hold the rest.
        let bound = |skipped: usize| {
            usable.iter().skip(skipped).fold(0u64, |sum, bytes| sum.saturating_add(*bytes)) / (copies - skipped) as u64
        };
        (0..copies).map(bound).min().unwrap_or(0)
    };
    let with_fewer_replicas = usable.get(min_copies.min(replication).max(1) - 1).copied().unwrap_or(0);
    fitting(replication).max(with_fewer_replicas)
}

#[cfg(test)]
mod tests {
    use dfs_meta::state::spread::Place;

    use super::*;

    const MOUNT: SessionId = SessionId(1);
    const OTHER: SessionId = SessionId(2);

    /// Datanodes with this many chunks of usable space.
    fn capacity(chunks: &[u64]) -> Capacity {
        let node = |(number, chunks): (u64, &u64)| {
            let view = NodeView {
                node: NodeId(number),
                liveness: Liveness::Live,
                free_bytes: (chunks + 1) * CHUNK,
                total_bytes: number << 40,
                most_free_bytes: (chunks + 1) * CHUNK,
                writable: true,
                load: 0,
                place: Place::default(),
            };
            (view, NodeSpace { usable_bytes: chunks * CHUNK, growing: 0 })
        };
        Capacity { nodes: (1..).zip(chunks).map(node).collect(), min_copies: 2 }
    }

    /// From a session that has uploaded nothing since its last request.
    fn request(held: u64, wanted: u64) -> SpaceRequest {
        let (held_bytes, wanted_bytes) = (held * CHUNK, wanted * CHUNK);
        SpaceRequest { held_bytes, unreserved_bytes: 0, unused_bytes: RESERVATION_MAX, wanted_bytes, replication: 3 }
    }

    #[test]
    fn the_chunks_of_a_reservation_count_by_their_data_until_it_ends() {
        let (space, now, capacity) = (Space::default(), Instant::now(), capacity(&[6, 6, 6]));
        assert_eq!(space.reserve(MOUNT, &request(0, 4), &capacity, now), 4 * CHUNK);
        for chunk in 0..100 {
            space.allocated(MOUNT, ChunkId(chunk), vec![NodeId(1), NodeId(2), NodeId(3)], now);
        }
        let uploaded_one = SpaceRequest { unused_bytes: 3 * CHUNK, ..request(0, 4) };
        assert_eq!(space.reserve(MOUNT, &uploaded_one, &capacity, now), 3 * CHUNK);
        space.reserve(MOUNT, &request(0, 0), &capacity, now);
        assert_eq!(space.reserve(OTHER, &request(0, 4), &capacity, now), 0);
    }

    #[test]
    fn sessions_share_the_space_that_enough_datanodes_have() {
        let (space, now, capacity) = (Space::default(), Instant::now(), capacity(&[100, 7, 0]));
        assert_eq!(space.reserve(MOUNT, &request(0, 4), &capacity, now), 4 * CHUNK);
        assert_eq!(space.reserve(OTHER, &request(0, 4), &capacity, now), CHUNK);
        assert_eq!(space.reserve(MOUNT, &request(3, 4), &capacity, now), CHUNK);
        assert_eq!(space.reserve(MOUNT, &request(0, 0), &capacity, now), 0);
        assert_eq!(space.reserve(OTHER, &request(0, 4), &capacity, now), 4 * CHUNK);
        assert_eq!(space.reserve(MOUNT, &request(0, 4), &capacity, now + RESERVATION_KEPT), 4 * CHUNK);
    }

    #[test]
    fn other_writers_cannot_take_reserved_space() {
        let (space, now) = (Space::default(), Instant::now());
        let capacity = || capacity(&[5, 5, 5]);
        let nodes = || vec![NodeId(1), NodeId(2), NodeId(3)];
        assert_eq!(space.reserve(MOUNT, &request(0, 3), &capacity(), now), 3 * CHUNK);
        let first = space.admit(OTHER, 1, capacity, now).unwrap();
        space.allocated(OTHER, ChunkId(1), nodes(), now);
        drop(first);
        let second = space.admit(OTHER, 1, capacity, now).unwrap();
        assert!(space.admit(OTHER, 1, capacity, now).is_none());
        assert!(space.admit(MOUNT, 1, capacity, now).is_some());
        drop(second);
        space.sealed(ChunkId(1), nodes(), CHUNK_MAX, now);
        assert!(space.admit(OTHER, 2, capacity, now).is_none(), "no heartbeat has shown the sealed chunk");
        assert!(space.admit(OTHER, 2, capacity, now + UNSEEN_KEPT).is_some());
        space.session_ended(MOUNT);
        assert!(space.admit(OTHER, 9, capacity, now).is_some());
    }

    #[test]
    fn datanodes_that_may_share_a_disk_share_its_space() {
        let mut shared = capacity(&[9, 9, 9]);
        shared.nodes.iter_mut().for_each(|(view, _)| view.total_bytes = 1 << 40);
        assert_eq!(Space::default().reserve(MOUNT, &request(0, 4), &shared, Instant::now()), CHUNK);
    }

    #[test]
    fn space_on_too_few_datanodes_is_not_writable() {
        assert_eq!(writable_bytes(vec![90, 90, 90, 90], 3, 2), 120);
        assert_eq!(writable_bytes(vec![900, 10, 10], 3, 2), 10);
        assert_eq!(writable_bytes(vec![90, 90, 0], 3, 2), 90);
        assert_eq!(writable_bytes(vec![900, 0, 0], 3, 2), 0);
        assert_eq!(writable_bytes(vec![900, 0, 0], 1, 2), 900);
        assert_eq!(writable_bytes(Vec::new(), 3, 2), 0);
    }

    #[test]
    fn a_group_promises_only_its_share_and_leaves_what_another_group_has_promised() {
        let (first, second, now) = (Space::default(), Space::default(), Instant::now());
        let tell = |space: &Space, promised| (1..=3).for_each(|node| space.share(NodeId(node), 2, promised));
        tell(&first, 0);
        first.clear();
        assert_eq!(first.reserve(MOUNT, &request(0, 4), &capacity(&[10; 3]), now), 3 * CHUNK);
        tell(&second, first.promised_bytes(now));
        let admits = |chunks| second.admit(OTHER, 1, || capacity(&[chunks; 3]), now).is_some();
        assert_eq!([5, 4, 1].map(admits), [true, false, false]);
        tell(&second, 0);
        assert_eq!([5, 4, 1].map(admits), [true; 3]);
    }
}
