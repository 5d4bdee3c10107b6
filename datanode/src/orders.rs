//! Queues and executes the leader's orders.
//!
//! Every order is idempotent. If one is not executed, the leader sees that in the digests and repeats it, so the
//! datanode drops an order whose queue is full.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::node::{Order, Outcome};
use dfs_proto::msg::session_journal::FIRST_RECORD;
use dfs_proto::{ChunkId, Epoch};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info, info_span, warn};

use crate::node::Node;
use crate::pacing::Pacer;
use crate::replicate::CopyOrder;
use crate::scrub::{self, Speed};
use crate::store::{Deleted, ROUND, RecoveredRecords, StoreError, Verdict};
use crate::upkeep::until;
use crate::{clock, compaction, replicate, stripe};

/// The capacity of each queue: two full heartbeat replies (`limits::ORDERS_MAX`).
const QUEUE_ORDERS: usize = 1024;

/// The number of concurrent seals and deletions. A seal waits for the disk, so a few overlap well. More would only
/// queue at the disk.
const QUICK_PARALLEL: usize = 4;

/// How often the datanode checks whether a lazily synced replica is due for its sync.
const REST_LOOK: Duration = Duration::from_millis(250);

/// The read rate for verifying a suspect replica, or one that the leader asks about. It leaves bandwidth for clients.
const VERIFY_BYTES_PER_S: u64 = 128 << 20;

/// A compaction or an encoding is paced for this long after its order was accepted. The pacing of earlier orders in the
/// queue ends sooner, so pacing delays no order by more than this. The leader's deadlines allow for it.
const PACED_FOR: Duration = Duration::from_secs(30);

/// While a disk is unresponsive, a worker waits this long for an order that has no known connection to that disk. The order
/// may be reading one of its sources there.
const UNRELATED_WAIT: Duration = Duration::from_secs(60);

/// The orders that were accepted and have not finished.
#[derive(Default)]
pub struct Orders {
    accepted: Mutex<BTreeMap<(Kind, ChunkId), Accepted>>,
    quick: Queue,
    /// The seals of lazily synced replicas, which wait here until their sync is due.
    resting: Queue,
    copies: Queue,
    /// Compaction and encoding. They have their own workers, so that no repair waits for a paced job.
    paced: Queue,
    verifications: Queue,
    moves: Queue,
}

struct Accepted {
    at: Instant,
    is_cancelled: bool,
}

/// A bounded queue that several workers can share.
#[derive(Clone)]
struct Queue {
    sender: mpsc::Sender<Order>,
    receiver: Arc<tokio::sync::Mutex<mpsc::Receiver<Order>>>,
}

impl Default for Queue {
    fn default() -> Queue {
        let (sender, receiver) = mpsc::channel(QUEUE_ORDERS);
        Queue { sender, receiver: Arc::new(receiver.into()) }
    }
}

impl Queue {
    async fn next(&self) -> Order {
        self.receiver.lock().await.recv().await.expect("a queue owns its sender")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Seal,
    Delete,
    Copy,
    Verify,
    EndAppends,
    Scrub,
    Compact,
    EndJournal,
    CheckStripe,
    Move,
}

impl Orders {
    /// Queues an order, unless the same one is queued or running. An order to create a replica is dropped while a
    /// deletion of that chunk is pending, because the deletion could remove the new replica. The leader repeats the
    /// order.
    pub fn accept(&self, order: Order) {
        let key = key(&order);
        let makes_replica = matches!(key.0, Kind::Copy | Kind::Compact);
        let mut accepted = self.accepted.lock();
        if let Order::CancelCopy { .. } = order {
            accepted.entry(key).and_modify(|copy| copy.is_cancelled = true);
            return;
        }
        if makes_replica && accepted.contains_key(&(Kind::Delete, key.1)) || accepted.contains_key(&key) {
            return;
        }
        accepted.insert(key, Accepted { at: Instant::now(), is_cancelled: false });
        drop(accepted);
        let queue = match key.0 {
            Kind::Seal | Kind::Delete | Kind::EndAppends | Kind::Scrub | Kind::EndJournal => &self.quick,
            Kind::Copy => &self.copies,
            Kind::Compact | Kind::CheckStripe => &self.paced,
            Kind::Verify => &self.verifications,
            Kind::Move => &self.moves,
        };
        self.put(queue, order);
    }

    /// Puts an accepted order into a queue.
    fn put(&self, queue: &Queue, order: Order) {
        let key = key(&order);
        if queue.sender.try_send(order).is_err() {
            self.done(key);
            warn!(
                chunk = %key.1, kind = ?key.0,
                "the command queue is full; dropping a command until the leader resends it"
            );
        }
    }

    /// Whether the leader has cancelled the chunk's queued or running copy.
    pub fn is_copy_cancelled(&self, chunk: ChunkId) -> bool {
        self.accepted.lock().get(&(Kind::Copy, chunk)).is_some_and(|copy| copy.is_cancelled)
    }

    pub fn has_copies(&self) -> bool {
        self.accepted.lock().keys().any(|(kind, _)| *kind == Kind::Copy)
    }

    /// Schedules the verification of a replica that could not be read.
    pub fn suspect(&self, chunk: ChunkId) {
        // Any epoch and length are acceptable: the replica is verified as it is.
        self.accept(Order::Verify { chunk, epoch: ANY_EPOCH, len: 0 });
    }

    /// The chunks whose copies are queued or running.
    pub fn copying(&self) -> Vec<ChunkId> {
        let accepted = self.accepted.lock();
        accepted.keys().filter(|(kind, _)| *kind == Kind::Copy).map(|(_, chunk)| *chunk).collect()
    }

    /// The number of queued and running orders.
    pub fn pending(&self) -> usize {
        self.accepted.lock().len()
    }

    /// For how much longer an accepted order may be paced.
    fn paced_for(&self, key: (Kind, ChunkId)) -> Duration {
        self.accepted.lock().get(&key).map_or(Duration::ZERO, |order| PACED_FOR.saturating_sub(order.at.elapsed()))
    }

    fn done(&self, key: (Kind, ChunkId)) {
        self.accepted.lock().remove(&key);
    }
}

/// Marks a verification that the leader did not order. Real epochs start at 1.
const ANY_EPOCH: Epoch = Epoch(0);

fn key(order: &Order) -> (Kind, ChunkId) {
    match order {
        Order::Seal { chunk, .. } => (Kind::Seal, *chunk),
        Order::Delete { chunk, .. } => (Kind::Delete, *chunk),
        Order::Copy { chunk, .. } | Order::CopyToClass { chunk, .. } => (Kind::Copy, *chunk),
        Order::MoveToClass { chunk, .. } => (Kind::Move, *chunk),
        Order::Verify { chunk, .. } => (Kind::Verify, *chunk),
        Order::EndAppends { chunk, .. } => (Kind::EndAppends, *chunk),
        Order::CheckStripe { id, .. } => (Kind::CheckStripe, *id),
        Order::Rebuild { chunk, .. } | Order::CancelCopy { chunk } => (Kind::Copy, *chunk),
        // A scrub applies to the whole datanode, so it has no chunk.
        Order::Scrub { .. } => (Kind::Scrub, ChunkId(0)),
        Order::Compact { chunk, .. } | Order::Encode { chunk, .. } => (Kind::Compact, *chunk),
        Order::EndJournal { chunk, .. } => (Kind::EndJournal, *chunk),
    }
}

/// Whether every chunk that the order names belongs to `group`. No wildcard arm: a new order must list its chunks.
pub fn is_within(order: &Order, group: GroupId) -> bool {
    let is_own = |chunk: &ChunkId| GroupId::of_chunk(*chunk) == group;
    match order {
        Order::Scrub { .. } => true,
        Order::Seal { chunk, .. }
        | Order::Delete { chunk, .. }
        | Order::Verify { chunk, .. }
        | Order::EndAppends { chunk, .. }
        | Order::EndJournal { chunk, .. }
        | Order::CancelCopy { chunk }
        | Order::MoveToClass { chunk, .. } => is_own(chunk),
        Order::Copy { chunk, capability, .. } | Order::CopyToClass { chunk, capability, .. } => {
            is_own(chunk) && is_own(&capability.chunk)
        }
        Order::Compact { chunk, sources, .. } => is_own(chunk) && sources.iter().all(|source| is_own(&source.chunk)),
        Order::Encode { chunk, stripe, .. }
        | Order::Rebuild { chunk, stripe, .. }
        | Order::CheckStripe { id: chunk, stripe } => {
            is_own(chunk) && stripe.layout.members.iter().all(|member| is_own(&member.chunk))
        }
    }
}

/// Starts the workers. They begin when the volumes have been scanned, and end with `stop`.
pub fn start(node: &Arc<Node>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
    let Orders { quick, copies, paced, verifications, moves, .. } = &node.orders;
    tasks.spawn(until(stop.clone(), keep_resting(node.clone())));
    let copy_parallel = match node.config.copy_parallel {
        0 => node.store.volume_status().len().clamp(2, 16),
        configured => configured,
    };
    let parallel =
        [(quick, QUICK_PARALLEL), (copies, copy_parallel), (paced, copy_parallel), (verifications, 1), (moves, 1)];
    for (queue, workers) in parallel {
        for _ in 0..workers {
            tasks.spawn(until(stop.clone(), work(node.clone(), queue.clone())));
        }
    }
}

async fn work(node: Arc<Node>, queue: Queue) {
    // Until the scan has finished, a replica that is not in the table may still exist.
    node.scan_ended().await;
    loop {
        let order = queue.next().await;
        if matches!(order, Order::Seal { chunk, .. } if node.store.rests(chunk)) {
            node.orders.put(&node.orders.resting, order);
            continue;
        }
        supervise(&node, order).await;
    }
}

/// Executes an order, unless it would wait for a stalled disk. If the order blocks on an unresponsive disk, it continues in
/// a task of its own, so that the worker can serve the other disks.
async fn supervise(node: &Arc<Node>, order: Order) {
    let key @ (kind, chunk) = key(&order);
    let copy_epoch = match &order {
        Order::Copy { epoch, .. } | Order::CopyToClass { epoch, .. } | Order::Rebuild { epoch, .. } => Some(*epoch),
        _ => None,
    };
    // The leader repeats other orders by itself, but it must know of a failed copy to choose another target.
    let give_up = |reason: String| {
        if let Some(epoch) = copy_epoch {
            node.outcomes.push(Outcome::CopyFailed { chunk, epoch, reason, bad_sources: Vec::new() });
        }
        node.orders.done(key);
    };
    // Nobody repeats the verification of a suspect replica. A stall ends when the disk answers or its volume fails.
    while kind == Kind::Verify && node.store.would_stall(chunk) {
        tokio::time::sleep(ROUND).await;
    }
    if !matches!(kind, Kind::EndAppends | Kind::Scrub | Kind::Verify) && node.store.would_stall(chunk) {
        return give_up(StoreError::Stalled.to_string());
    }
    if kind == Kind::Copy && node.orders.is_copy_cancelled(chunk) {
        return give_up(replicate::CANCELLED.into());
    }
    let (owner, began) = (node.clone(), Instant::now());
    let span = info_span!("command", ?kind, %chunk);
    let mut running = Box::pin(async move { carry_out(&owner, order).await }.instrument(span));
    while tokio::time::timeout(ROUND, &mut running).await.is_err() {
        // A copy can replace a replica of a failed volume without using that disk.
        let is_blocked =
            if kind == Kind::Copy { node.store.is_change_blocked(chunk) } else { node.store.is_blocked(chunk) };
        if !is_blocked && (began.elapsed() < UNRELATED_WAIT || !node.store.has_unresponsive_volume()) {
            continue;
        }
        let is_given_up = is_blocked && kind == Kind::Copy;
        if is_given_up {
            give_up(StoreError::Stalled.to_string());
        }
        let node = node.clone();
        tokio::spawn(until(node.leaving.clone(), async move {
            running.await;
            if !is_given_up {
                node.orders.done(key);
            }
        }));
        return;
    }
    node.orders.done(key);
}

/// Delays the seals of lazily synced replicas, because sealing syncs. It requeues each one, oldest first, when its sync
/// is due.
async fn keep_resting(node: Arc<Node>) {
    loop {
        let order = node.orders.resting.next().await;
        while node.store.rests(key(&order).1) {
            tokio::time::sleep(REST_LOOK).await;
        }
        node.orders.put(&node.orders.quick, order);
    }
}

/// Compaction and encoding free space, so they are not paced on a datanode that is nearly full.
fn pacer(node: &Node, key: (Kind, ChunkId)) -> Pacer<'_> {
    Pacer::new(&node.clients, if node.store.is_nearly_full() { Duration::ZERO } else { node.orders.paced_for(key) })
}

async fn carry_out(node: &Arc<Node>, order: Order) {
    let key = key(&order);
    let outcome = match order {
        Order::Seal { chunk, epoch, len } => seal(node, chunk, epoch, len).await,
        Order::Delete { chunk, epoch } => delete(node, chunk, epoch).await,
        Order::Verify { chunk, epoch, len } => verify(node, chunk, epoch, len).await,
        Order::Copy { chunk, epoch, len, sources, capability } => {
            Some(replicate::copy(node, CopyOrder { chunk, epoch, len, sources, capability, class: None }).await)
        }
        Order::CopyToClass { chunk, epoch, len, sources, capability, class } => {
            Some(replicate::copy(node, CopyOrder { chunk, epoch, len, sources, capability, class: Some(class) }).await)
        }
        Order::MoveToClass { chunk, class, .. } => crate::classes::move_replica(node, chunk, class).await,
        Order::Compact { chunk, epoch, pieces, sources } => Some(
            compaction::compact(node, compaction::CompactionOrder { chunk, epoch, pieces, sources }, pacer(node, key))
                .await,
        ),
        Order::Encode { chunk, epoch, stripe } => {
            Some(Box::pin(stripe::encode(node, chunk, epoch, stripe, pacer(node, key))).await)
        }
        Order::CheckStripe { id, stripe } => Some(Box::pin(stripe::check(node, id, stripe, pacer(node, key))).await),
        Order::Rebuild { chunk, epoch, stripe, hash } => {
            Some(Box::pin(stripe::rebuild(node, chunk, epoch, stripe, hash)).await)
        }
        // `Orders::accept` carries it out, because it must not wait behind the copies.
        Order::CancelCopy { .. } => None,
        Order::EndAppends { chunk, epoch } => {
            node.store.end_appends(chunk, epoch);
            None
        }
        Order::EndJournal { chunk, epoch, version } => end_journal(node, chunk, epoch, version).await,
        Order::Scrub { wish } => {
            node.store.distrust_after(clock::now_s() + 1);
            if let Err(error) = node.scrub.ask(wish, clock::now_s()).await {
                warn!(%error, "cannot save the scrub request; it will not survive a restart");
            }
            None
        }
    };
    if let Some(outcome) = outcome {
        node.outcomes.push(outcome);
    }
}

/// A successful seal needs no outcome, because it shows in the digests. A replica that cannot be sealed is reported as
/// short or bad.
async fn seal(node: &Arc<Node>, chunk: ChunkId, epoch: Epoch, len: u32) -> Option<Outcome> {
    let sealed = node.store.blocking(move |store| {
        store.find_put_back(chunk, epoch, len);
        store.seal(chunk, epoch, len)
    });
    match sealed.await.flatten() {
        Ok(sealed) => {
            debug!(?sealed, %epoch, len, "seal command");
            None
        }
        Err(StoreError::Short { here, .. }) => Some(Outcome::Short { chunk, epoch, len: here }),
        Err(error) if says_something(&error) => Some(Outcome::Bad { chunk, epoch, reason: error.to_string() }),
        Err(error) => {
            warn!(%error, "cannot seal the replica");
            None
        }
    }
}

async fn delete(node: &Arc<Node>, chunk: ChunkId, epoch: Epoch) -> Option<Outcome> {
    match node.store.blocking(move |store| store.delete(chunk, epoch)).await.flatten() {
        Ok(Deleted::Gone) => Some(Outcome::Deleted { chunk, epoch }),
        Ok(Deleted::Outdated) => None,
        Err(error) => {
            warn!(%error, "cannot delete the replica");
            None
        }
    }
}

async fn end_journal(node: &Arc<Node>, chunk: ChunkId, epoch: Epoch, version: u64) -> Option<Outcome> {
    // The leader gives up the records that no answer contains, so the datanode does not answer for a disk that may return.
    let left = node.store.blocking(move |store| {
        if store.may_be_offline(chunk) {
            return None;
        }
        let left = store.end_journal(chunk, epoch, version);
        (!store.may_be_offline(chunk)).then_some(left)
    });
    let left = left.await.unwrap_or_else(|error| Some(Err(error)))?;
    let RecoveredRecords { records, fault } = match left {
        Ok(left) => left,
        // A replica with a stale epoch stays stale, so retrying would not help.
        Err(error) if says_something(&error) || matches!(error, StoreError::StaleEpoch { .. }) => {
            RecoveredRecords { records: Vec::new(), fault: Some(error.to_string()) }
        }
        Err(error) => {
            warn!(%error, "cannot close the journal");
            return None;
        }
    };
    info!(records = records.len(), ?fault, "journal closed");
    if version < FIRST_RECORD || records.is_empty() {
        return Some(Outcome::JournalEnded { chunk, epoch, records, fault });
    }
    let left = RecoveredRecords { records, fault };
    match node.store.blocking(move |store| store.read_records(chunk, epoch, left)).await.flatten() {
        Ok(records) => node.outcomes.push_records(records),
        Err(error) => warn!(%error, "cannot read the journal's records"),
    }
    None
}

async fn verify(node: &Arc<Node>, chunk: ChunkId, epoch: Epoch, len: u32) -> Option<Outcome> {
    let asked = epoch != ANY_EPOCH;
    // If the disk thread fails, so does the verification.
    let _ = node.store.blocking(move |store| store.find_put_back(chunk, epoch, len)).await;
    // The report names at least the leader's epoch, because this replica is not a valid one for that epoch either.
    let bad = |here: Epoch, reason: String| Some(Outcome::Bad { chunk, epoch: here.max(epoch), reason });
    let verdict = match scrub::verify(node, chunk, Speed::BytesPerS(VERIFY_BYTES_PER_S)).await {
        Ok(verdict) => verdict,
        Err(error) if says_something(&error) => {
            let here = node.store.get(chunk).map_or(epoch, |replica| replica.epoch);
            return bad(here, error.to_string());
        }
        Err(error) => {
            warn!(%error, "cannot verify the replica");
            return None;
        }
    };
    match verdict {
        // The replica missed the end of the chunk. Sealing it at that length decides whether it is short or damaged.
        Verdict::Whole { epoch: here, len: found } if asked && found < len && here < epoch => {
            seal(node, chunk, epoch, len).await
        }
        // A replica that is not sealed yet may be longer, because its seal order truncates it.
        Verdict::Whole { epoch: here, len: found }
            if asked && (found < len && here <= epoch || found != len && here == epoch) =>
        {
            bad(here, format!("the replica has {found} bytes, expected {len}"))
        }
        Verdict::Whole { epoch, len } => asked.then_some(Outcome::Verified { chunk, epoch, len }),
        Verdict::Damaged { epoch: here, reason } => {
            info!(reason, "replica is damaged");
            bad(here, reason)
        }
        Verdict::Changed => None,
    }
}

/// Whether an error proves that the replica is bad, as opposed to a transient failure.
fn says_something(error: &StoreError) -> bool {
    matches!(error, StoreError::NotHere(_) | StoreError::Damaged { .. } | StoreError::VolumeFailed { .. })
}

/// The time that `bytes` take at the given rate.
pub fn rest(bytes: u64, bytes_per_s: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / bytes_per_s.max(1) as f64)
}

#[cfg(test)]
mod tests {
    use dfs_proto::{Access, Capability, CapabilityKey, NodeId, Timestamp};

    use super::*;

    #[test]
    fn no_replica_is_made_while_a_deletion_of_its_chunk_waits() {
        let orders = Orders::default();
        let (chunk, epoch) = (ChunkId(1), Epoch(2));
        let key = CapabilityKey { number: 1, secret: [0; 32] };
        let capability = Capability::sign(&key, chunk, Access::Read, NodeId(1), Timestamp::default());
        let copy = Order::Copy { chunk, epoch, len: 9, sources: Vec::new(), capability };
        orders.accept(Order::Delete { chunk, epoch });
        orders.accept(copy.clone());
        assert!(orders.copying().is_empty());
        orders.done((Kind::Delete, chunk));
        orders.accept(copy);
        assert_eq!(orders.copying(), [chunk]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_compaction_is_not_in_the_queue_of_repairs_and_its_pacing_ends_although_it_is_repeated() {
        let orders = Orders::default();
        let (chunk, epoch) = (ChunkId(1), Epoch(2));
        let compaction = Order::Compact { chunk, epoch, pieces: Vec::new(), sources: Vec::new() };
        orders.accept(compaction.clone());
        assert_eq!(orders.paced_for(key(&compaction)), PACED_FOR);
        tokio::time::sleep(PACED_FOR).await;
        orders.accept(compaction.clone());
        assert_eq!(orders.paced_for(key(&compaction)), Duration::ZERO);
        assert_eq!((orders.paced.receiver.lock().await.len(), orders.copies.receiver.lock().await.len()), (1, 0));
    }

    #[test]
    fn an_order_is_foreign_if_a_source_or_a_stripe_member_is() {
        use dfs_proto::msg::node::CompactionSource;
        use dfs_proto::msg::stripes::{MemberAt, StripeLayout, StripeTicket};

        let (group, epoch, key) = (GroupId::new(1).unwrap(), Epoch(2), CapabilityKey { number: 1, secret: [0; 32] });
        let own = ChunkId(group.counter_base() + 1);
        for chunk in [own, ChunkId(1)] {
            let capability = Capability::sign(&key, chunk, Access::Read, NodeId(1), Timestamp::default());
            let members = [own, chunk].map(|chunk| MemberAt { chunk, epoch, len: 1, replicas: Vec::new() }).into();
            let sources = vec![CompactionSource { chunk, epoch, replicas: Vec::new(), capability }];
            let orders = [
                Order::Seal { chunk, epoch, len: 0 },
                Order::Compact { chunk: own, epoch, pieces: Vec::new(), sources },
                Order::Encode {
                    chunk: own,
                    epoch,
                    stripe: StripeTicket::sign(&key, StripeLayout { data: 1, members }),
                },
            ];
            assert_eq!(orders.map(|order| is_within(&order, group)), [chunk == own; 3]);
        }
    }
}
