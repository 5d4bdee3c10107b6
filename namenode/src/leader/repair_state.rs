//! The repair worker's state between passes: copies in flight, replicas reported as bad, ordered deletions, and the
//! result of the last pass for `Status`.

mod pacing;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfs_planner::repair::balance::{Cursor, Found};
use dfs_planner::repair::{ChunkView, Flight, Summary, Trouble};
use dfs_proto::msg::admin::{Balance, BalanceStatus, ChunkHealth, CopyStatus, Drain, RepairStatus};
use dfs_proto::msg::stripes::StripeCounts;
use dfs_proto::stuck::JOB_IS_STUCK;
use dfs_proto::{ChunkId, Epoch, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// If the target does not list a copy as in progress after this long, the order was lost.
const COPY_UNCONFIRMED: Duration = Duration::from_secs(8);
/// A copy that takes longer is abandoned. For 64 MiB, this is less than one megabyte per second.
const COPY_DEADLINE: Duration = Duration::from_secs(120);
/// After this long, a deletion is done or its order was lost. Either way, the datanode may be a copy target again.
const DELETION_DEADLINE: Duration = Duration::from_secs(30);
/// The leader repeats an order to verify a replica after this long, because the order may have been lost.
const ASK_AGAIN: Duration = Duration::from_secs(30);
/// A verified replica is assumed to exist for this long, even if its datanode has lost others.
const READ_LATELY: Duration = Duration::from_secs(600);
/// A datanode keeps repeating which replicas it wants moved away. A request that it has not repeated for this long is
/// withdrawn.
const UNWANTED_REPEATED: Duration = Duration::from_secs(180);
/// The longest pause before repair tries again to assemble a chunk from damaged replicas. A disk may read better later,
/// and an absent replica may return.
const HOPELESS: Duration = Duration::from_secs(600);
/// A target is avoided this long after a failed copy of a chunk, and twice as long after each further one, up to
/// `HOPELESS`. The first pause is short because a move may have no other target, and a source may just be restarting.
const FAILED_PAUSE: Duration = Duration::from_secs(10);
/// After failures on this many targets the cause is probably in the chunk, so all attempts are `FAILED_PAUSE` apart.
const FAILED_TARGETS_UNPAUSED: usize = 3;

/// The failed copies of one chunk: to one datanode, or from its damaged replicas.
struct Failed {
    last: Instant,
    pause: Duration,
    is_avoided: bool,
}

impl Failed {
    fn after(before: Option<&Failed>, now: Instant) -> Failed {
        let pause = before.map_or(FAILED_PAUSE, |before| HOPELESS.min(before.pause * 2));
        Failed { last: now, pause, is_avoided: true }
    }

    /// Returns whether to remember the failure.
    fn age(&mut self, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.last);
        self.is_avoided = elapsed < self.pause;
        elapsed < self.pause + HOPELESS
    }
}
/// Balancing counts as stuck if it cannot move a chunk for this long. Shorter delays are normal: a datanode that has
/// just returned takes no chunks until its earlier copies are abandoned and its replicas are confirmed.
const STUCK: Duration = Duration::from_secs(15);
/// The most bad replicas that are tracked. More means that a datanode has lost everything, which the digests show as
/// well.
const BAD_MAX: usize = 65_536;
/// Completed copies that wait for their commit: as many as 4,096 datanodes can have in flight. Block reports find the rest.
const COMMITTING_MAX: usize = 1 << 18;
/// A shorter copy measures the latency of orders, not the bandwidth.
const TIMED_COPY_MIN: u32 = 4 << 20;
/// The copy rate needs this many bytes. Beyond the maximum, the older copies lose half their weight.
const TIMED_BYTES_MIN: u64 = 64 << 20;
const TIMED_BYTES_MAX: u64 = 64 << 30;

#[derive(Default)]
pub struct RepairState(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    flights: BTreeMap<(ChunkId, NodeId), CopyInFlight>,
    /// The keys of `flights` by target. It may also list copies that have ended since the target's last heartbeat.
    arriving: BTreeMap<NodeId, BTreeSet<ChunkId>>,
    /// Copies that their target has completed, and that wait for their commit; with any damage reported since.
    committing: BTreeMap<(NodeId, ChunkId), Option<Bad>>,
    /// Copies that were committed during the survey's current step. Its view of the rows may not show them yet.
    committed: BTreeSet<(ChunkId, NodeId)>,
    bad: BTreeMap<(ChunkId, NodeId), Bad>,
    /// For chunks with a bad replica, the replicas that were verified after the damage was found.
    proven: BTreeSet<(ChunkId, NodeId)>,
    /// Recently verified replicas, with the time.
    read: BTreeMap<(ChunkId, NodeId), Instant>,
    /// Replicas whose verification was ordered, with the time.
    asked: BTreeMap<(ChunkId, NodeId), Instant>,
    /// Good replicas that their datanodes want moved away, with the time of the last request.
    unwanted: BTreeMap<(ChunkId, NodeId), Instant>,
    /// The failed copies of chunks that have only damaged replicas left.
    hopeless: BTreeMap<ChunkId, Failed>,
    /// The copies that failed although they had a good source, by chunk and target.
    failed: BTreeMap<(ChunkId, NodeId), Failed>,
    deletions: BTreeMap<(ChunkId, NodeId), Instant>,
    /// The health counts, and the last moment at which they were complete.
    counts: Option<(Summary, Instant)>,
    waits: Vec<(String, u64)>,
    /// Why other background jobs cannot proceed, with the number of chunks, by job.
    stuck: BTreeMap<&'static str, Vec<(&'static str, u64)>>,
    queued: u64,
    copied_chunks: u64,
    copied_bytes: u64,
    damaged_found: u64,
    healed: u64,
    /// The bytes of recent copies, and the sum of their durations from order to commit.
    timed_copies: (u64, Duration),
    moves: Moves,
    pacing: pacing::Pacing,
    recent: view::Recent,
}

/// The state of balancing, which moves chunks from full datanodes to emptier ones.
#[derive(Default)]
struct Moves {
    /// For each full datanode, where the search for movable chunks continues.
    cursors: BTreeMap<NodeId, Cursor>,
    /// The full datanodes that were searched completely since the last move was ordered.
    searched: BTreeSet<NodeId>,
    /// Since when the passes have searched all full datanodes completely without finding a movable chunk.
    stuck_since: Option<Instant>,
    wanted: Balance,
    left_bytes: u64,
    chunks: u64,
    bytes: u64,
}

/// What is wrong with a replica.
#[derive(Clone, Copy)]
struct Bad {
    /// The epoch to which the report applies. After the chunk is truncated, the replica may be a good copy of what
    /// remains.
    epoch: Epoch,
    /// The replica's length, if its only fault is that it is too short.
    short: Option<u32>,
    /// Its datanode had a failed volume, so the replica may be intact on a disk that is only locked or unmounted.
    may_return: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct CopyInFlight {
    /// `None` if the previous leader ordered the copy.
    pub source: Option<NodeId>,
    pub len: u32,
    pub since: Instant,
    /// The copy is for balancing, not repair: it replaces a replica on a fuller datanode.
    pub moves: bool,
    /// It is decoded from several members of its stripe, so its duration says little about the copy rate.
    pub rebuilds: bool,
    /// The leader has ordered the target to stop, so a failure says nothing about the target.
    pub is_cancelled: bool,
}

impl Inner {
    /// The copies in flight for balancing if `moves` is true, and those for repair otherwise.
    fn copies(&self, moves: bool, now: Instant) -> Vec<CopyStatus> {
        let wanted = self.flights.iter().filter(|(_, copy)| copy.moves == moves);
        let status = |((chunk, target), copy): (&(ChunkId, NodeId), &CopyInFlight)| CopyStatus {
            chunk: *chunk,
            target: *target,
            len: copy.len,
            since_ms: now.saturating_duration_since(copy.since).as_millis() as u64,
        };
        wanted.map(status).collect()
    }

    fn health(&self, now: Instant) -> ChunkHealth {
        match &self.counts {
            Some((counts, at)) => {
                ChunkHealth { age_ms: now.saturating_duration_since(*at).as_millis() as u64, ..counts.health }
            }
            // There are no counts yet, and the result must not look fresh.
            None => ChunkHealth { age_ms: u64::MAX, ..ChunkHealth::default() },
        }
    }

    fn found_bad(&mut self, chunk: ChunkId, node: NodeId, bad: Bad) {
        self.proven.remove(&(chunk, node));
        self.read.remove(&(chunk, node));
        let known = self.bad.contains_key(&(chunk, node));
        if known || self.bad.len() < BAD_MAX {
            self.bad.insert((chunk, node), bad);
            if !known {
                self.damaged_found += 1;
                self.recent.damaged(chunk, node);
            }
        }
    }

    fn found_good(&mut self, chunk: ChunkId, node: NodeId) {
        if self.bad.remove(&(chunk, node)).is_some() {
            self.healed += 1;
        }
        match self.has_bad(chunk) {
            true => drop(self.proven.insert((chunk, node))),
            false => self.proven.retain(|(proven, _)| *proven != chunk),
        }
    }

    fn has_bad(&self, chunk: ChunkId) -> bool {
        self.bad.range((chunk, NodeId(0))..=(chunk, NodeId(u64::MAX))).next().is_some()
    }
}

impl RepairState {
    /// Clears the state for a new term.
    pub fn clear(&self) {
        *self.0.lock() = Inner::default();
    }

    pub fn copy_ordered(&self, chunk: ChunkId, target: NodeId, copy: CopyInFlight) {
        let mut inner = self.0.lock();
        inner.pacing.ordered(&copy);
        inner.flights.insert((chunk, target), copy);
        inner.arriving.entry(target).or_default().insert(chunk);
    }

    /// A target has completed a copy. Returns false if its commit is under way already, or if too many are.
    pub fn commit_begins(&self, chunk: ChunkId, target: NodeId) -> bool {
        let committing = &mut self.0.lock().committing;
        let begins = committing.len() < COMMITTING_MAX && !committing.contains_key(&(target, chunk));
        committing.extend(begins.then_some(((target, chunk), None)));
        begins
    }

    /// A datanode has reported damage. If the replica is a copy that waits for its commit, it will count as bad.
    pub fn damaged_before_commit(&self, chunk: ChunkId, node: NodeId, epoch: Epoch, short: Option<u32>) {
        if let Some(damage) = self.0.lock().committing.get_mut(&(node, chunk)) {
            *damage = Some(Bad { epoch, short, may_return: false });
        }
    }

    /// The commit of a completed copy has ended. After a success, the replica `counts`.
    pub fn commit_ended(&self, chunk: ChunkId, target: NodeId, counts: bool) {
        let mut inner = self.0.lock();
        match inner.committing.remove(&(target, chunk)).flatten() {
            _ if !counts => {}
            Some(bad) => inner.found_bad(chunk, target, bad),
            None => inner.found_good(chunk, target),
        }
        inner.flights.remove(&(chunk, target));
    }

    pub fn is_committing_for(&self, target: NodeId) -> bool {
        self.0.lock().committing.range((target, ChunkId(0))..=(target, ChunkId(u64::MAX))).next().is_some()
    }

    /// A copy has ended without a replica. Returns whether it was cancelled.
    pub fn copy_ended(&self, chunk: ChunkId, target: NodeId) -> bool {
        self.0.lock().flights.remove(&(chunk, target)).is_some_and(|copy| copy.is_cancelled)
    }

    /// Marks the repair copies of a chunk that this leader has ordered as cancelled, and returns the targets that must be told.
    pub fn cancel_repairs(&self, chunk: ChunkId) -> Vec<NodeId> {
        let mut targets = Vec::new();
        for ((_, target), copy) in self.0.lock().flights.range_mut((chunk, NodeId(0))..=(chunk, NodeId(u64::MAX))) {
            if copy.source.is_some() && !copy.moves && !std::mem::replace(&mut copy.is_cancelled, true) {
                targets.push(*target);
            }
        }
        targets
    }

    /// Whether a copy is in flight, and none has failed recently. It may still assemble the chunk from damaged
    /// replicas.
    pub fn is_first_attempt(&self, chunk: ChunkId) -> bool {
        let is_copying = !self.arriving(chunk).is_empty();
        let inner = self.0.lock();
        let mut failed = inner.failed.range((chunk, NodeId(0))..=(chunk, NodeId(u64::MAX)));
        is_copying && !inner.hopeless.contains_key(&chunk) && failed.next().is_none()
    }

    /// A copy with bad sources has failed. The cause may have been its target, so the first pause is short.
    pub fn copy_hopeless(&self, chunk: ChunkId, now: Instant) {
        let hopeless = &mut self.0.lock().hopeless;
        hopeless.insert(chunk, Failed::after(hopeless.get(&chunk), now));
    }

    /// Records a copy that failed although its sources were good, for example because the target is full or cannot
    /// reach them.
    pub fn copy_failed(&self, chunk: ChunkId, target: NodeId, now: Instant) {
        let failed = &mut self.0.lock().failed;
        failed.insert((chunk, target), Failed::after(failed.get(&(chunk, target)), now));
    }

    /// Whether the chunk has failed on several targets, and on one of them a moment ago.
    pub fn is_paused(&self, chunk: ChunkId, now: Instant) -> bool {
        let inner = self.0.lock();
        let avoided = inner.failed.range((chunk, NodeId(0))..=(chunk, NodeId(u64::MAX)));
        let times: Vec<Instant> =
            avoided.filter(|(_, failed)| failed.is_avoided).map(|(_, failed)| failed.last).collect();
        times.len() >= FAILED_TARGETS_UNPAUSED && times.iter().any(|last| now < *last + FAILED_PAUSE)
    }

    /// Counts a copy that is in the rows now.
    pub fn copied(&self, chunk: ChunkId, target: NodeId, len: u32) {
        let inner = &mut *self.0.lock();
        let flight = inner.flights.get(&(chunk, target)).copied();
        if let Some(flight) =
            flight.filter(|flight| flight.source.is_some() && !flight.rebuilds && len >= TIMED_COPY_MIN)
        {
            let (bytes, took) = inner.timed_copies;
            let older = if bytes > TIMED_BYTES_MAX { 2 } else { 1 };
            inner.timed_copies = (bytes / u64::from(older) + u64::from(len), took / older + flight.since.elapsed());
        }
        if let Some(flight) = &flight {
            inner.pacing.copied(flight, target, Instant::now());
        }
        inner.committed.insert((chunk, target));
        inner.recent.copied(flight, target);
        let (chunks, bytes) = match flight.is_some_and(|copy| copy.moves) {
            true => (&mut inner.moves.chunks, &mut inner.moves.bytes),
            false => (&mut inner.copied_chunks, &mut inner.copied_bytes),
        };
        *chunks += 1;
        *bytes += u64::from(len);
    }

    /// The survey is about to take a view of the rows, which will show every copy committed so far.
    pub fn step_begins(&self) {
        self.0.lock().committed.clear();
    }

    /// The bytes per second of a single copy; `None` until enough have been timed.
    pub fn copy_rate(&self) -> Option<u64> {
        let (bytes, took) = self.0.lock().timed_copies;
        (bytes >= TIMED_BYTES_MIN).then(|| (bytes as f64 / took.as_secs_f64().max(0.001)) as u64)
    }

    /// The chunks that have a copy in flight.
    pub fn chunks_in_flight(&self) -> BTreeSet<ChunkId> {
        self.0.lock().flights.keys().map(|(chunk, _)| *chunk).collect()
    }

    /// Where the search for movable chunks of a full datanode continues.
    pub fn search_from(&self, node: NodeId) -> Cursor {
        self.0.lock().moves.cursors.get(&node).copied().unwrap_or_default()
    }

    /// Records the progress of the search on the full datanodes. `moves` says whether the plan moves any chunk that was
    /// found.
    pub fn searched(&self, full: usize, found: &[Found], moves: bool, now: Instant) {
        let mut inner = self.0.lock();
        let under_way = moves || inner.flights.values().any(|copy| copy.moves);
        let known = &mut inner.moves;
        known.cursors = found.iter().map(|found| (found.node, found.next)).collect();
        if under_way {
            known.searched.clear();
        }
        known.searched.extend(found.iter().filter(|found| found.ended && !under_way).map(|found| found.node));
        known.searched.retain(|node| known.cursors.contains_key(node));
        let nothing_moves = full > 0 && known.searched.len() == found.len();
        known.stuck_since = nothing_moves.then(|| known.stuck_since.unwrap_or(now));
    }

    /// Records the administrator's balancing settings, and the bytes that remain to be moved.
    pub fn balance(&self, wanted: Balance, left_bytes: u64) {
        let mut inner = self.0.lock();
        (inner.moves.wanted, inner.moves.left_bytes) = (wanted, left_bytes);
    }

    pub fn balance_status(&self, now: Instant) -> BalanceStatus {
        let inner = self.0.lock();
        let Moves { wanted, stuck_since, left_bytes, chunks, bytes, .. } = inner.moves;
        let stuck = stuck_since.is_some_and(|since| now.saturating_duration_since(since) >= STUCK);
        BalanceStatus {
            wanted,
            moving: inner.copies(true, now),
            moved_chunks: chunks,
            moved_bytes: bytes,
            left_bytes,
            stuck: stuck && wanted.on,
        }
    }

    /// Adopts the copies that a datanode reports as in progress, and abandons those whose orders never reached it.
    pub fn copying(&self, target: NodeId, chunks: &[ChunkId], now: Instant) {
        let Inner { flights, arriving, committing, .. } = &mut *self.0.lock();
        let arriving = arriving.entry(target).or_default();
        arriving.retain(|chunk| {
            let Some(copy) = flights.get(&(*chunk, target)) else { return false };
            let is_known = chunks.contains(chunk) || committing.contains_key(&(target, *chunk));
            let is_lost = !is_known && now.saturating_duration_since(copy.since) >= COPY_UNCONFIRMED;
            if is_lost {
                flights.remove(&(*chunk, target));
            }
            !is_lost
        });
        for chunk in chunks {
            flights.entry((*chunk, target)).or_insert(CopyInFlight {
                source: None,
                len: 0,
                since: now,
                moves: false,
                rebuilds: false,
                is_cancelled: false,
            });
            arriving.insert(*chunk);
        }
    }

    /// The targets of a chunk's copies that are in flight, or that the survey's view may not show yet.
    pub fn arriving(&self, chunk: ChunkId) -> Vec<NodeId> {
        let of_chunk = (chunk, NodeId(0))..=(chunk, NodeId(u64::MAX));
        let inner = self.0.lock();
        let flights = inner.flights.range(of_chunk.clone()).map(|(key, _)| key);
        let committed = inner.committed.range(of_chunk).filter(|key| !inner.flights.contains_key(*key));
        flights.chain(committed).map(|(_, target)| *target).collect()
    }

    /// The lost members of stripes that can be decoded, according to the last counts.
    pub fn rebuildable(&self) -> u64 {
        self.0.lock().counts.as_ref().map_or(0, |(counts, _)| counts.rebuildable)
    }

    pub fn copy_under_way(&self, chunk: ChunkId, target: NodeId) -> bool {
        self.0.lock().flights.contains_key(&(chunk, target))
    }

    /// Records that a replica is missing, damaged or short. `short` is the length of a replica that is intact but too
    /// short.
    pub fn found_bad(&self, chunk: ChunkId, node: NodeId, epoch: Epoch, short: Option<u32>) {
        self.0.lock().found_bad(chunk, node, Bad { epoch, short, may_return: false });
    }

    /// As `found_bad`, for a report from a datanode that has a failed volume.
    pub fn found_offline(&self, chunk: ChunkId, node: NodeId, epoch: Epoch) {
        self.0.lock().found_bad(chunk, node, Bad { epoch, short: None, may_return: true });
    }

    /// Whether a bad replica may be intact on a volume that had failed.
    pub fn may_return(&self, chunk: ChunkId, node: NodeId) -> bool {
        self.0.lock().bad.get(&(chunk, node)).is_some_and(|bad| bad.may_return)
    }

    /// The chunk was truncated, so earlier reports about its replicas no longer apply.
    pub fn cut(&self, chunk: ChunkId) {
        let mut inner = self.0.lock();
        inner.bad.retain(|(of, _), _| *of != chunk);
        inner.proven.retain(|(of, _)| *of != chunk);
        inner.hopeless.remove(&chunk);
    }

    /// Records that a datanode must empty a volume and has no space for this replica on another one.
    pub fn unwanted(&self, chunk: ChunkId, node: NodeId, now: Instant) {
        let mut inner = self.0.lock();
        if inner.unwanted.len() < BAD_MAX || inner.unwanted.contains_key(&(chunk, node)) {
            inner.unwanted.insert((chunk, node), now);
        }
    }

    /// Records that a replica was verified or replaced.
    pub fn found_good(&self, chunk: ChunkId, node: NodeId) {
        self.0.lock().found_good(chunk, node);
    }

    /// A node has read its replica, and every frame matched.
    pub fn was_read(&self, chunk: ChunkId, node: NodeId, now: Instant) {
        self.found_good(chunk, node);
        let read = &mut self.0.lock().read;
        if read.len() < BAD_MAX {
            read.insert((chunk, node), now);
        }
    }

    pub fn last_read(&self, chunk: ChunkId, node: NodeId) -> Option<Instant> {
        self.0.lock().read.get(&(chunk, node)).copied()
    }

    pub fn was_read_lately(&self, chunk: ChunkId, node: NodeId) -> bool {
        self.0.lock().read.contains_key(&(chunk, node))
    }

    /// Marks the replicas as unproven on the datanodes for which `doubts` is true, unless they were verified recently.
    pub fn doubt(&self, view: &mut ChunkView, doubts: &dyn Fn(NodeId) -> bool) {
        let inner = self.0.lock();
        let is_known = |node: &NodeId| view.unproven.contains(node) || inner.read.contains_key(&(view.chunk, *node));
        let unproven: Vec<_> = view.replicas.iter().filter(|node| !is_known(node) && doubts(**node)).copied().collect();
        view.unproven.extend(unproven);
    }

    /// Whether to order a datanode to verify its replica now. False while an earlier order may still be running.
    pub fn may_ask(&self, chunk: ChunkId, node: NodeId, now: Instant) -> bool {
        let asked = &mut self.0.lock().asked;
        let waits = asked.get(&(chunk, node)).is_some_and(|at| now.saturating_duration_since(*at) < ASK_AGAIN);
        if !waits {
            asked.insert((chunk, node), now);
        }
        !waits
    }

    /// A node's replica no longer counts.
    pub fn dropped(&self, chunk: ChunkId, node: NodeId) {
        self.found_good(chunk, node);
        let mut inner = self.0.lock();
        inner.proven.remove(&(chunk, node));
        inner.read.remove(&(chunk, node));
        inner.unwanted.remove(&(chunk, node));
    }

    pub fn is_bad(&self, chunk: ChunkId, node: NodeId) -> bool {
        self.0.lock().bad.contains_key(&(chunk, node))
    }

    /// The replicas that are bad, or that their datanodes want moved away.
    pub fn troubles(&self) -> BTreeSet<Trouble> {
        let inner = self.0.lock();
        let bad = inner.bad.keys().map(|(chunk, node)| Trouble::Bad(*chunk, *node));
        bad.chain(inner.unwanted.keys().map(|(chunk, node)| Trouble::Unwanted(*chunk, *node))).collect()
    }

    pub fn deletion_ordered(&self, chunk: ChunkId, node: NodeId, now: Instant) {
        self.0.lock().deletions.insert((chunk, node), now);
    }

    /// Restarts the deletion's deadline, because the order may have been queued for long and is about to run. The table
    /// is bounded here: most such orders are for deleted chunks, which can be very many, and nothing depends on those.
    pub fn deletion_handed_out(&self, chunk: ChunkId, node: NodeId, now: Instant) {
        let deletions = &mut self.0.lock().deletions;
        if deletions.len() < BAD_MAX {
            deletions.insert((chunk, node), now);
        }
    }

    /// Whether a node may still carry out the order to delete its replica.
    pub fn is_being_deleted(&self, chunk: ChunkId, node: NodeId) -> bool {
        self.0.lock().deletions.contains_key(&(chunk, node))
    }

    /// The deletion is done, or its order was withdrawn.
    pub fn deletion_ended(&self, chunk: ChunkId, node: NodeId) {
        self.0.lock().deletions.remove(&(chunk, node));
    }

    /// Abandons overdue work, and the copies to datanodes that are `gone`.
    pub fn sweep(&self, gone: &dyn Fn(NodeId) -> bool, now: Instant) {
        let inner = &mut *self.0.lock();
        // Without its flight, a block report could have a replica deleted that is about to count.
        inner.flights.retain(|(chunk, target), copy| {
            let is_running = now.saturating_duration_since(copy.since) < COPY_DEADLINE && !gone(*target);
            is_running || inner.committing.contains_key(&(*target, *chunk))
        });
        inner.pacing.forget(gone);
        inner.failed.retain(|_, failed| failed.age(now));
        inner.hopeless.retain(|_, failed| failed.age(now));
        inner.unwanted.retain(|_, said| now.saturating_duration_since(*said) < UNWANTED_REPEATED);
        inner.deletions.retain(|_, since| now.saturating_duration_since(*since) < DELETION_DEADLINE);
        inner.read.retain(|_, at| now.saturating_duration_since(*at) < READ_LATELY);
        inner.asked.retain(|_, at| now.saturating_duration_since(*at) < ASK_AGAIN);
    }

    /// Adds the soft state of a chunk to its view.
    pub fn annotate(&self, view: &mut ChunkView) {
        let mut inner = self.0.lock();
        let of_chunk = (view.chunk, NodeId(0))..=(view.chunk, NodeId(u64::MAX));
        // A truncation may have been applied without its proposer learning of it.
        inner.bad.extract_if(of_chunk.clone(), |_, bad| bad.epoch < view.epoch).for_each(drop);
        let bad = || inner.bad.range(of_chunk.clone()).filter(|((_, node), _)| view.replicas.contains(node));
        let short = bad().filter_map(|((_, node), bad)| Some((*node, bad.short?))).collect();
        (view.bad, view.short) = (bad().map(|((_, node), _)| *node).collect(), short);
        view.leaving = inner.unwanted.range(of_chunk.clone()).map(|((_, node), _)| *node).collect();
        view.leaving.retain(|node| view.replicas.contains(node) && !view.bad.contains(node));
        view.unproven.clear();
        if !view.bad.is_empty() {
            let known = |node: &&NodeId| view.bad.contains(node) || inner.proven.contains(&(view.chunk, **node));
            view.unproven = view.replicas.iter().filter(|node| !known(node)).copied().collect();
        }
        let avoided = inner.failed.range(of_chunk.clone()).filter(|(_, failed)| failed.is_avoided);
        view.failed = avoided.map(|((_, node), _)| *node).collect();
        view.hopeless = inner.hopeless.get(&view.chunk).is_some_and(|failed| failed.is_avoided);
        let flights = inner.flights.range(of_chunk.clone());
        view.in_flight = flights.map(|((_, target), copy)| Flight { target: *target, source: copy.source }).collect();
        for (_, target) in inner.committed.range(of_chunk.clone()) {
            if !view.replicas.contains(target) && !inner.flights.contains_key(&(view.chunk, *target)) {
                view.in_flight.push(Flight { target: *target, source: None });
            }
        }
        view.busy = inner.deletions.range(of_chunk).map(|((_, node), _)| *node).collect();
    }

    /// Records the result of a pass. `counts` is `None` while the survey has none.
    pub fn pass_done(&self, counts: Option<(Summary, Instant)>, waits: Vec<(String, u64)>, queued: u64) {
        let inner = &mut *self.0.lock();
        if counts.is_some() {
            inner.counts = counts;
            inner.recent.copied_when_counted = (inner.copied_chunks, inner.copied_bytes);
        }
        inner.waits = waits;
        inner.queued = queued;
    }

    /// Replaces the reasons why a job cannot proceed. Each names the cause and the remedy, and counts the chunks that wait.
    pub fn job_is_stuck(&self, job: &'static str, reasons: impl IntoIterator<Item = (&'static str, u64)>) {
        self.0.lock().stuck.insert(job, reasons.into_iter().filter(|(_, chunks)| *chunks > 0).collect());
    }

    /// The last counts, adjusted for the datanodes that have gone down and the copies that were completed since.
    pub fn health(&self, stripes: &StripeCounts, is_live: &dyn Fn(NodeId) -> bool, now: Instant) -> ChunkHealth {
        match self.last_count(now) {
            Some(count) => dfs_console::estimate_health(&count, stripes, is_live),
            None => self.0.lock().health(now),
        }
    }

    /// What a datanode holds according to the last counts; `None` before the first ones.
    pub fn held(&self, node: NodeId) -> Option<Drain> {
        self.0.lock().counts.as_ref().map(|(counts, _)| counts.held.get(&node).copied().unwrap_or_default())
    }

    pub fn status(&self, now: Instant) -> RepairStatus {
        let inner = self.0.lock();
        let stuck = inner.stuck.values().flatten().map(|(reason, chunks)| (format!("{JOB_IS_STUCK}{reason}"), *chunks));
        RepairStatus {
            queued: inner.queued,
            copying: inner.copies(false, now),
            copied_chunks: inner.copied_chunks,
            copied_bytes: inner.copied_bytes,
            waits: inner.waits.iter().cloned().chain(stuck).collect(),
            // Not known here.
            unattended: 0,
            damaged: inner.bad.len() as u64,
            damaged_found: inner.damaged_found,
            healed: inner.healed,
        }
    }
}

#[cfg(test)]
mod tests;
