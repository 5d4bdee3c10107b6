//! Turns the events of applied commands into orders at once. Events may be lost; the comparison of digests then finds
//! the same work.

use std::sync::Arc;

use dfs_meta::Event;
use dfs_proto::msg::node::Order;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::namenode::Namenode;

pub async fn run(namenode: Arc<Namenode>, mut events: mpsc::Receiver<Event>, shutdown: CancellationToken) {
    while let Some(Some(event)) = shutdown.run_until_cancelled(events.recv()).await {
        // The state machine drops events while the queue is full.
        if events.len() + 1 >= events.max_capacity() {
            namenode.compaction_hints.changes_lost();
            namenode.journals_wanted.notify_one();
        }
        // Followers apply the same commands; the orders are the leader's.
        // In safe mode the datanodes change nothing, and their reports make up for it afterwards.
        if namenode.leading().is_ok()
            && (!namenode.in_safe_mode() || matches!(event, Event::LocksReleased(_) | Event::JournalLeft))
        {
            act(&namenode, event);
        } else if let Event::ChunkDeleted { chunk, replicas, .. } = event {
            // Safe mode releases the missing chunks of removed backups, which then no longer count as damaged.
            replicas.into_iter().for_each(|node| namenode.term.repair_state.dropped(chunk, node));
        }
    }
}

fn act(namenode: &Namenode, event: Event) {
    let now = Instant::now();
    match event {
        Event::Sealed { chunk, epoch, len, replicas } => {
            namenode.term.space.sealed(chunk, replicas.clone(), len, now);
            for node in replicas {
                namenode.term.orders.push(node, Order::Seal { chunk, epoch, len });
            }
        }
        Event::Compactable(chunk) => namenode.compaction_hints.chunk_changed(chunk),
        Event::ChunkDeleted { chunk, epoch, replicas } => {
            namenode.term.space.deleted(chunk);
            namenode.compaction_hints.chunk_changed(chunk);
            for node in replicas {
                namenode.term.repair_state.dropped(chunk, node);
                namenode.term.orders.push(node, Order::Delete { chunk, epoch });
            }
        }
        // The volume may be back. The datanode's reports then show whether to adopt or delete the replica.
        Event::ReplicaDropped { chunk, node, .. } if namenode.term.repair_state.may_return(chunk, node) => {
            namenode.term.repair_state.dropped(chunk, node);
        }
        Event::ReplicaDropped { chunk, epoch, node } => {
            namenode.term.repair_state.dropped(chunk, node);
            namenode.term.repair_state.deletion_ordered(chunk, node, now);
            namenode.term.orders.push(node, Order::Delete { chunk, epoch });
        }
        // The datanode still lists the replica as open, and gets an order when it is safe to delete.
        Event::LeftOut { chunk, node } => namenode.term.repair_state.dropped(chunk, node),
        Event::Attention(_) => namenode.repair_wanted.notify_one(),
        Event::Orphaned(_) => namenode.reclaim_wanted.notify_one(),
        // Another worker checks on every tick whether its holders can be decided.
        Event::Undecided(_) => {}
        Event::JournalLeft => namenode.journals_wanted.notify_one(),
        Event::LocksReleased(inode) => namenode.term.lock_waits.released(inode),
    }
}
