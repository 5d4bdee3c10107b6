//! Forwards an append stream to the rest of the chain, and receives its acknowledgements.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::data::{AppendEvent, DataRequest, append_item};
use dfs_proto::{ChunkId, ErrorKind, NodeId, WireError};
use dfs_rpc::{RecvStream, RpcError, SendStream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::append::{Failure, Progress, Request, SYNC_DEADLINE, WRITE_DEADLINE};
use super::intake::{Frames, Item};
use super::within;
use crate::node::{Node, data_target};
use crate::store::StoreError;

/// The extra time that each datanode in the chain gets, compared with the next one.
const HOP_DEADLINE: Duration = Duration::from_secs(1);

/// The deadline for connecting to the next datanode. It equals the handshake deadline of `dfs_rpc`.
const DIAL_DEADLINE: Duration = Duration::from_secs(3);

/// How often the datanode checks for an overdue acknowledgement.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// After a send has failed, how long to wait for the event with the reason, which may be on its way upstream.
const REASON_DEADLINE: Duration = Duration::from_secs(1);

/// The limits on the items and bytes that one call forwards within one deadline.
const FORWARD_ITEMS: usize = 32;
const FORWARD_BYTES: usize = 512 << 10;

const ENDED_EARLY: &str = "the stream ended before everything was acknowledged";

pub struct Downstream {
    chunk: ChunkId,
    here: NodeId,
    /// The next datanode. It gets the blame for a failure that names no other datanode.
    next: NodeId,
    send: SendStream,
    recv: RecvStream,
    /// The time that the chain gets in addition to the disk's deadline.
    allowance: Duration,
}

/// The data that has been forwarded and not yet acknowledged.
#[derive(Default)]
struct Owed {
    written: AtomicU32,
    synced: AtomicU32,
    /// Frames that have been dropped were written locally, and were therefore valid.
    frames: Mutex<VecDeque<Weak<Frames>>>,
}

impl Owed {
    fn add(&self, frames: &Arc<Frames>) {
        self.written.store(frames.end(), Ordering::Release);
        let mut all = self.frames.lock();
        while all.pop_front_if(|oldest| oldest.strong_count() == 0).is_some() {}
        all.push_back(Arc::downgrade(frames));
    }

    /// Blames corrupt bytes on the first datanode that had them. This datanode may not have verified them yet, so it
    /// does that now. That takes a few milliseconds, at most once per stream.
    fn blame(&self, failure: Failure, chunk: ChunkId, here: NodeId) -> Failure {
        if failure.error.kind != ErrorKind::Malformed {
            return failure;
        }
        let wrong_in = |frames: Arc<Frames>| frames.iter().find(|(header, bytes)| !header.matches(chunk, bytes));
        let Some((header, _)) = self.frames.lock().iter().filter_map(Weak::upgrade).find_map(wrong_in) else {
            return failure;
        };
        Failure { node: here, error: StoreError::WrongDigest { chunk, offset: header.offset }.into() }
    }
}

impl Downstream {
    /// Opens the chunk on all later datanodes. Returns `None` at the end of the chain.
    pub async fn open(node: &Arc<Node>, request: &Request) -> Result<Option<Downstream>, Failure> {
        let Some((next, behind)) = request.chain.split_first() else { return Ok(None) };
        let allowance = HOP_DEADLINE * request.chain.len() as u32;
        let target = data_target(next);
        let opened = async {
            let (mut send, mut recv) = node.connect(&target).await?.open_bulk().await?;
            let append = DataRequest::Append {
                chunk: request.chunk,
                epoch: request.epoch,
                capability: request.capability.clone(),
                chain: behind.to_vec(),
                prompt: request.prompt.saturating_sub(1),
            };
            send.send_request(&append).await?;
            let event = recv.recv::<AppendEvent>().await?;
            Ok((send, recv, event))
        };
        let deadline = DIAL_DEADLINE * request.chain.len() as u32 + WRITE_DEADLINE + allowance;
        match within(deadline, opened).await {
            Ok((send, recv, AppendEvent::Ready)) => {
                Ok(Some(Downstream { chunk: request.chunk, here: node.id(), next: next.node, send, recv, allowance }))
            }
            Ok((_, _, AppendEvent::Failed { node, error })) => Err(Failure { node, error }),
            Ok((_, _, AppendEvent::Ack { .. })) => Err(Failure {
                node: next.node,
                error: WireError::new(ErrorKind::Malformed, "received an acknowledgement before the stream was ready"),
            }),
            Err(error) => {
                // A datanode that timed out is probably dead, so the next attempt reconnects. The pool must also not
                // keep an unreachable address that only a client has supplied.
                if matches!(error, RpcError::Timeout(_) | RpcError::Unreachable { .. }) {
                    node.pool.forget(&target);
                }
                Err(Failure { node: next.node, error: error.to_wire() })
            }
        }
    }

    /// Forwards the queued items and receives the acknowledgements, until both directions have ended.
    pub async fn run(self, queue: mpsc::Receiver<Item>, progress: &Progress) -> Result<(), Failure> {
        let Downstream { chunk, here, next, send, recv, allowance } = self;
        let owed = Owed::default();
        tokio::try_join!(
            async {
                let Err(error) = forward(send, queue, &owed, allowance).await else { return Ok(()) };
                // A failing datanode stops the stream and reports who is at fault. Wait for that report first.
                tokio::time::sleep(REASON_DEADLINE).await;
                Err(Failure { node: next, error: error.to_wire() })
            },
            acks(next, recv, &owed, progress, allowance),
        )
        .map_err(|failure| owed.blame(failure, chunk, here))?;
        if progress.behind_written.load(Ordering::Acquire) < owed.written.load(Ordering::Acquire) {
            return Err(Failure { node: next, error: WireError::new(ErrorKind::Unavailable, ENDED_EARLY) });
        }
        Ok(())
    }
}

async fn forward(
    mut send: SendStream,
    mut queue: mpsc::Receiver<Item>,
    owed: &Owed,
    allowance: Duration,
) -> Result<(), RpcError> {
    while let Some(items) = next_batch(&mut queue).await {
        let mut pieces = Vec::new();
        for item in &items {
            match item {
                Item::Frames(frames) => {
                    pieces.push(append_item::announce(append_item::FRAMES, &frames.headers).into());
                    pieces.push(frames.bytes.clone());
                    owed.add(frames);
                }
                Item::Sync => {
                    pieces.push(Bytes::from_static(&[append_item::SYNC]));
                    owed.synced.store(owed.written.load(Ordering::Acquire), Ordering::Release);
                }
            }
        }
        within(SYNC_DEADLINE + allowance, send.send_raw_all(&mut pieces)).await?;
        // The frames release their part of the window only here.
        drop(items);
    }
    send.finish();
    Ok(())
}

/// Waits for an item, and adds as many queued items as fit into one call.
async fn next_batch(queue: &mut mpsc::Receiver<Item>) -> Option<Vec<Item>> {
    let bytes = |item: &Item| match item {
        Item::Frames(frames) => frames.bytes.len(),
        Item::Sync => 0,
    };
    let mut items = vec![queue.recv().await?];
    while items.len() < FORWARD_ITEMS
        && items.iter().map(bytes).sum::<usize>() < FORWARD_BYTES
        && let Ok(item) = queue.try_recv()
    {
        items.push(item);
    }
    Some(items)
}

/// Receives the chain's acknowledgements, and fails if one is overdue.
async fn acks(
    next: NodeId,
    mut recv: RecvStream,
    owed: &Owed,
    progress: &Progress,
    allowance: Duration,
) -> Result<(), Failure> {
    let failed = |kind, text: &str| Failure { node: next, error: WireError::new(kind, text) };
    let (mut written, mut synced) = (0, 0);
    let mut quiet_since = Instant::now();
    loop {
        let is_owed = || (owed.written.load(Ordering::Acquire) > written, owed.synced.load(Ordering::Acquire) > synced);
        // The same future is polled across timeouts, because dropping it would lose bytes.
        let mut event = pin!(recv.recv_optional());
        let received = loop {
            if let Ok(received) = tokio::time::timeout(LOOK_INTERVAL, &mut event).await {
                break received;
            }
            let (owes_bytes, owes_sync) = is_owed();
            let disk = if owes_sync { SYNC_DEADLINE } else { WRITE_DEADLINE };
            if !owes_bytes && !owes_sync {
                quiet_since = Instant::now();
            } else if quiet_since.elapsed() > disk + allowance {
                return Err(failed(ErrorKind::Timeout, "the next datanode in the write pipeline is not responding"));
            }
        };
        let (owes_bytes, owes_sync) = is_owed();
        quiet_since = Instant::now();
        match received.map_err(|error| Failure { node: next, error: error.to_wire() })? {
            Some(AppendEvent::Ack { written: w, synced: s }) => {
                if w < written || s < synced || s > w || w > owed.written.load(Ordering::Acquire) {
                    return Err(failed(ErrorKind::Malformed, "received an acknowledgement for data that was not sent"));
                }
                (written, synced) = (w, s);
                progress.behind_written.store(written, Ordering::Release);
                progress.behind_synced.store(synced, Ordering::Release);
                progress.moved.notify_one();
                progress.behind_moved.notify_one();
            }
            Some(AppendEvent::Failed { node, error }) => return Err(Failure { node, error }),
            Some(AppendEvent::Ready) => return Err(failed(ErrorKind::Malformed, "received a second ready message")),
            None if owes_bytes || owes_sync => return Err(failed(ErrorKind::Unavailable, ENDED_EARLY)),
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_deadline_is_not_for_more_than_a_slow_link_carries() {
        let (to_chain, mut queue) = mpsc::channel(64);
        for len in [1 << 20, 300 << 10, 300 << 10].into_iter().chain([9; 40]) {
            assert!(to_chain.try_send(Item::Frames(Arc::new(Frames::of_zeros(0, len)))).is_ok());
        }
        drop(to_chain);
        let mut batches = Vec::new();
        while let Some(items) = next_batch(&mut queue).await {
            batches.push(items.len());
        }
        assert_eq!(batches, [1, 2, 32, 8]);
    }
}
