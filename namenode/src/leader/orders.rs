//! Orders that wait for their datanode's next heartbeat.
//!
//! Each order is sent once, and is lost if the reply is lost. The need for it then still shows in the digests, or as a
//! copy that never ends, and the leader orders it again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use dfs_proto::limits::ORDERS_MAX;
use dfs_proto::msg::node::Order;
use dfs_proto::{ChunkId, Epoch, NodeId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The most orders queued for one datanode: a few minutes' worth at the rate at which it fetches them. The comparison
/// of digests finds the dropped ones again.
const QUEUE: usize = 16_384;

#[derive(Default)]
pub struct Orders {
    queues: Mutex<HashMap<NodeId, Queue>>,
    /// Cancelled to end all waits for orders.
    stopped: CancellationToken,
}

#[derive(Default)]
struct Queue {
    /// By arrival.
    waiting: BTreeMap<u64, Order>,
    /// Where in `waiting` the order of one kind for one chunk is.
    places: HashMap<(Kind, ChunkId), u64>,
    next: u64,
    /// Whether an urgent order has arrived since the datanode last fetched its orders. `pressed` wakes the task that
    /// waits for one.
    pressing: bool,
    pressed: Arc<Notify>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Seal,
    Delete,
    Copy,
    CancelCopy,
    Verify,
    EndAppends,
    Scrub,
    Compact,
    EndJournal,
    CheckStripe,
    Move,
}

impl Orders {
    /// Queues an order. It replaces a queued order of the same kind for the same chunk, unless that has a higher epoch.
    /// Returns false if the queue is full.
    pub fn push(&self, node: NodeId, order: Order) -> bool {
        let mut queues = self.queues.lock();
        let queue = queues.entry(node).or_default();
        let (kind, chunk, epoch) = key(&order);
        if let Some(place) = queue.places.get(&(kind, chunk)) {
            if let Some(waiting) = queue.waiting.get_mut(place)
                && key(waiting).2 <= epoch
            {
                *waiting = order;
            }
            return true;
        }
        if queue.waiting.len() >= QUEUE {
            return false;
        }
        queue.places.insert((kind, chunk), queue.next);
        queue.waiting.insert(queue.next, order);
        queue.next += 1;
        if kind.is_pressing() {
            queue.pressing = true;
            queue.pressed.notify_waiters();
        }
        true
    }

    /// Waits until the datanode has an urgent order, which should not wait for its next heartbeat.
    pub async fn pressing(&self, node: NodeId) {
        let pressed = self.queues.lock().entry(node).or_default().pressed.clone();
        loop {
            let next = pressed.notified();
            if self.queues.lock().get(&node).is_some_and(|queue| queue.pressing) {
                return;
            }
            tokio::select! {
                () = self.stopped.cancelled() => return,
                () = next => {}
            }
        }
    }

    /// Ends all current and future waits for orders.
    pub fn stop(&self) {
        self.stopped.cancel();
    }

    /// Takes the oldest orders of a node.
    pub fn take(&self, node: NodeId, max: usize) -> Vec<Order> {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.get_mut(&node) else {
            return Vec::new();
        };
        queue.pressing = false;
        let mut taken = Vec::new();
        while taken.len() < max
            && let Some((_, order)) = queue.waiting.pop_first()
        {
            let (kind, chunk, _) = key(&order);
            queue.places.remove(&(kind, chunk));
            taken.push(order);
        }
        taken
    }

    /// Whether more orders wait for the node than one reply holds.
    pub fn is_backed_up(&self, node: NodeId) -> bool {
        self.queues.lock().get(&node).is_some_and(|queue| queue.waiting.len() > ORDERS_MAX)
    }

    /// Whether an order to delete this replica is queued.
    pub fn will_delete(&self, node: NodeId, chunk: ChunkId) -> bool {
        self.queues.lock().get(&node).is_some_and(|queue| queue.places.contains_key(&(Kind::Delete, chunk)))
    }

    /// Drops all orders, because the leader has changed.
    pub fn clear(&self) {
        for queue in self.queues.lock().values_mut() {
            let pressed = queue.pressed.clone();
            *queue = Queue { pressed, ..Queue::default() };
        }
    }
}

impl Kind {
    /// Whether the order is urgent: something waits for its result, or a disk is idle until it arrives.
    fn is_pressing(self) -> bool {
        match self {
            Kind::Copy
            | Kind::CancelCopy
            | Kind::Move
            | Kind::Verify
            | Kind::EndAppends
            | Kind::Compact
            | Kind::EndJournal
            | Kind::CheckStripe => true,
            Kind::Seal | Kind::Delete | Kind::Scrub => false,
        }
    }
}

fn key(order: &Order) -> (Kind, ChunkId, Epoch) {
    match order {
        Order::Seal { chunk, epoch, .. } => (Kind::Seal, *chunk, *epoch),
        Order::Delete { chunk, epoch } => (Kind::Delete, *chunk, *epoch),
        Order::Copy { chunk, epoch, .. } | Order::CopyToClass { chunk, epoch, .. } => (Kind::Copy, *chunk, *epoch),
        Order::CancelCopy { chunk } => (Kind::CancelCopy, *chunk, Epoch::FIRST),
        Order::MoveToClass { chunk, epoch, .. } => (Kind::Move, *chunk, *epoch),
        Order::Verify { chunk, epoch, .. } => (Kind::Verify, *chunk, *epoch),
        Order::EndAppends { chunk, epoch } => (Kind::EndAppends, *chunk, *epoch),
        Order::Compact { chunk, epoch, .. } => (Kind::Compact, *chunk, *epoch),
        Order::EndJournal { chunk, epoch, .. } => (Kind::EndJournal, *chunk, *epoch),
        Order::Encode { chunk, epoch, .. } => (Kind::Compact, *chunk, *epoch),
        Order::CheckStripe { id, .. } => (Kind::CheckStripe, *id, Epoch::FIRST),
        Order::Rebuild { chunk, epoch, .. } => (Kind::Copy, *chunk, *epoch),
        // A scrub covers the whole datanode, and the latest request wins.
        Order::Scrub { wish } => (Kind::Scrub, ChunkId(0), Epoch(*wish)),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn seal(chunk: u64, epoch: u64) -> Order {
        Order::Seal { chunk: ChunkId(chunk), epoch: Epoch(epoch), len: 9 }
    }

    #[test]
    fn orders_come_out_in_order_and_once() {
        let orders = Orders::default();
        let delete = Order::Delete { chunk: ChunkId(1), epoch: Epoch(1) };
        for order in [seal(1, 2), seal(2, 2), delete.clone(), seal(1, 1), seal(2, 3)] {
            assert!(orders.push(NodeId(1), order));
        }
        assert_eq!(orders.take(NodeId(1), 2), [seal(1, 2), seal(2, 3)]);
        assert_eq!(orders.take(NodeId(1), 2), [delete]);
        assert!(orders.take(NodeId(1), 2).is_empty() && orders.take(NodeId(2), 2).is_empty());
    }

    #[test]
    fn a_node_is_told_of_orders_that_should_not_wait() {
        let orders = Orders::default();
        let node = NodeId(1);
        let mut pressing = Box::pin(orders.pressing(node));
        orders.push(node, seal(1, 2));
        assert_eq!(pressing.as_mut().now_or_never(), None);
        orders.push(NodeId(2), Order::EndAppends { chunk: ChunkId(7), epoch: Epoch(1) });
        assert_eq!(pressing.as_mut().now_or_never(), None);
        orders.push(node, Order::EndAppends { chunk: ChunkId(7), epoch: Epoch(1) });
        assert_eq!(pressing.now_or_never(), Some(()));
        // The datanode has fetched its orders, and there are no new ones.
        orders.take(node, 10);
        let mut pressing = Box::pin(orders.pressing(node));
        assert_eq!(pressing.as_mut().now_or_never(), None);
        // A wait survives a change of leader, but ends when the namenode stops.
        orders.clear();
        assert_eq!(pressing.as_mut().now_or_never(), None);
        orders.stop();
        assert_eq!(pressing.now_or_never(), Some(()));
    }

    #[test]
    fn a_full_queue_refuses_and_still_replaces() {
        let orders = Orders::default();
        assert!((0..QUEUE as u64).all(|chunk| orders.push(NodeId(1), seal(chunk, 1))));
        assert!(!orders.push(NodeId(1), seal(u64::MAX, 1)));
        assert!(orders.push(NodeId(1), seal(5, 2)));
    }
}
