//! Which datanode may read which chunk from the others. Every datanode has the secret that signs capabilities, so only the
//! leader can tell whether it has a reason to read. `PROTOCOL.md`, "Reads between datanodes".

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::msg::node::Order;
use dfs_proto::msg::stripes::StripeLayout;
use dfs_proto::{ChunkId, ErrorKind, NodeId, WireError};
use parking_lot::Mutex;
use tokio::time::Instant;

/// An order can wait in its datanode's queue. One that starts later than this fails, and the leader repeats it.
const VALID_FOR: Duration = Duration::from_secs(30 * 60);

/// About 16 MiB for each generation, and far more than the orders in progress need.
const GENERATION_MAX: usize = 400_000;

#[derive(Default)]
pub struct PeerReads(Mutex<Generations>);

/// When each read was last allowed. A new generation discards the one before the last.
#[derive(Default)]
struct Generations {
    current: HashMap<(NodeId, ChunkId), Instant>,
    previous: HashMap<(NodeId, ChunkId), Instant>,
    began: Option<Instant>,
}

impl PeerReads {
    pub fn allow_orders(&self, reader: NodeId, orders: &[Order], now: Instant) {
        self.allow(reader, orders.iter().flat_map(sources), now);
    }

    /// The client chooses one of the stripe's datanodes to decode.
    pub fn allow_decoding(&self, layout: &StripeLayout, now: Instant) {
        for decoder in layout.members.iter().flat_map(|member| &member.replicas) {
            self.allow(decoder.node, layout.members.iter().map(|member| member.chunk), now);
        }
    }

    pub fn check(&self, reader: NodeId, chunk: ChunkId, now: Instant) -> Result<(), WireError> {
        let (all, read) = (self.0.lock(), (reader, chunk));
        if all.current.get(&read).or(all.previous.get(&read)).is_some_and(|at| now < *at + VALID_FOR) {
            return Ok(());
        }
        let message = format!("the leader has not ordered datanode {reader} to read chunk {chunk}");
        Err(WireError::new(ErrorKind::Forbidden, message))
    }

    pub fn clear(&self) {
        *self.0.lock() = Generations::default();
    }

    fn allow(&self, reader: NodeId, chunks: impl Iterator<Item = ChunkId>, now: Instant) {
        let mut all = self.0.lock();
        if all.current.len() >= GENERATION_MAX || all.began.is_none_or(|at| now >= at + VALID_FOR) {
            all.previous = std::mem::take(&mut all.current);
            all.began = Some(now);
        }
        all.current.extend(chunks.map(|chunk| ((reader, chunk), now)));
    }
}

/// The chunks that an order reads from other datanodes.
fn sources(order: &Order) -> Vec<ChunkId> {
    match order {
        Order::Copy { chunk, .. } | Order::CopyToClass { chunk, .. } => vec![*chunk],
        Order::Compact { sources, .. } => sources.iter().map(|source| source.chunk).collect(),
        Order::Encode { stripe, .. } | Order::CheckStripe { stripe, .. } | Order::Rebuild { stripe, .. } => {
            stripe.layout.members.iter().map(|member| member.chunk).collect()
        }
        Order::Seal { .. }
        | Order::Delete { .. }
        | Order::Verify { .. }
        | Order::EndAppends { .. }
        | Order::Scrub { .. }
        | Order::EndJournal { .. }
        | Order::CancelCopy { .. }
        | Order::MoveToClass { .. } => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_approval_covers_one_reader_and_one_chunk_until_it_expires() {
        let (reads, start) = (PeerReads::default(), Instant::now());
        for step in 0..3 {
            reads.allow(NodeId(1), std::iter::once(ChunkId(u64::from(step))), start + VALID_FOR / 2 * step);
        }
        let allows = |node, chunk| reads.check(NodeId(node), ChunkId(chunk), start + VALID_FOR).is_ok();
        assert_eq!([0, 1, 2, 3].map(|chunk| allows(1, chunk)), [false, true, true, false]);
        assert!(!allows(2, 2));
    }
}
