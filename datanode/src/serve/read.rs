//! Sends the frames that overlap a range.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dfs_proto::limits::{CHUNK_MAX, FRAME_MAX};
use dfs_proto::msg::activity::Load;
use dfs_proto::msg::data::{FRAME_HEADER_LEN, ReadReply};
use dfs_proto::{Access, Capability, ChunkId, Epoch, ErrorKind, PeerIdentity, WireError};
use dfs_rpc::{SendStream, framed};
use tokio::time::Instant;
use tracing::{debug, info};

use crate::monitoring::events;
use crate::node::Node;
use crate::store::{Batch, Reader, State, StoreError};

/// A reader that takes nothing for so long is given up, so that it does not hold memory.
const SEND_DEADLINE: Duration = Duration::from_secs(30);

/// How long a read waits for memory that other reads hold.
const MEMORY_DEADLINE: Duration = Duration::from_secs(10);

/// Memory that a batch may take: what it aims at, and the frame that goes over it.
const BATCH_MEMORY: u32 = (1 << 20) + FRAME_MAX;

pub struct Request {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub offset: u32,
    pub len: u32,
    pub capability: Capability,
}

pub async fn serve(node: &Arc<Node>, peer: PeerIdentity, request: Request, mut send: SendStream) {
    let memory = (2 * request.len.min(BATCH_MEMORY) + FRAME_MAX).min(2 * BATCH_MEMORY);
    let opened = async {
        node.admit(&peer, &request.capability, request.chunk, Access::Read)?;
        if request.len == 0 || request.offset.checked_add(request.len).is_none_or(|end| end > CHUNK_MAX) {
            return Err(WireError::new(ErrorKind::InvalidArgument, "the requested range is outside the chunk"));
        }
        // For the batch that is being sent and the one that is being read meanwhile.
        let memory = tokio::time::timeout(MEMORY_DEADLINE, node.read_memory.acquire_many(memory)).await;
        let memory = memory.ok().and_then(Result::ok);
        let memory = memory.ok_or_else(|| WireError::new(ErrorKind::Unavailable, "too many concurrent reads"))?;
        let (reader, first) = open(node, &request).await.map_err(|error| {
            suspect(node, &request, &error);
            error.to_wire()
        })?;
        Ok((memory, reader, first))
    };
    let began = Instant::now();
    let opened = opened.await;
    events::finished(&events::READ, request.chunk, began.elapsed(), opened.is_err());
    let (_memory, reader, first) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            debug!(kind = ?error.kind, error = error.message, "read refused");
            let _ = tokio::time::timeout(SEND_DEADLINE, send.send(&Err::<ReadReply, WireError>(error))).await;
            return send.finish();
        }
    };
    node.meter.add(Load::request(began.elapsed()));
    stream(node, &request, reader, first, send).await;
}

/// Sends the reply and the first batch in one go, and one batch while the next is read from disk. The end goes out with
/// the last bytes, if they are still here: by itself it would be a datagram more, and an answer to it.
async fn stream(node: &Arc<Node>, request: &Request, mut reader: Reader, first: Option<Batch>, mut send: SendStream) {
    let reply = ReadReply { len: reader.replica().len, sealed: reader.replica().state == State::Sealed };
    let mut pieces = match framed(&Ok::<ReadReply, WireError>(reply)) {
        Ok(reply) => vec![reply],
        Err(error) => {
            info!(%error, "cannot encode the reply");
            return send.reset();
        }
    };
    pieces.extend(first.into_iter().flat_map(|batch| records(&batch)));
    loop {
        let next = (!reader.is_done()).then(|| {
            tokio::task::spawn_blocking(move || {
                let next = reader.next_batch();
                (reader, next)
            })
        });
        let read_bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        match tokio::time::timeout(SEND_DEADLINE, send.send_raw_all(&mut pieces)).await {
            Ok(Ok(())) => node.meter.add(Load { read_bytes, ..Load::default() }),
            Ok(Err(error)) => return debug!(%error, "the reader disconnected"),
            Err(_) => {
                info!("timed out sending data to the reader");
                return send.reset();
            }
        }
        let Some(next) = next else { return send.finish() };
        pieces = match next.await {
            Ok((back, Ok(next))) => {
                reader = back;
                next.iter().flat_map(records).collect()
            }
            Ok((_, Err(error))) => {
                suspect(node, request, &error);
                info!(%error, "read interrupted");
                return match error {
                    // Ends too early for the reader, who takes what is in front of the damage; a reset would undo that.
                    StoreError::Damaged { .. } => send.finish(),
                    _ => send.reset(),
                };
            }
            Err(error) => {
                info!(%error, "read interrupted");
                return send.reset();
            }
        };
    }
}

async fn open(node: &Arc<Node>, request: &Request) -> Result<(Reader, Option<Batch>), StoreError> {
    let &Request { chunk, epoch, offset, len, .. } = request;
    node.store
        .blocking(move |store| {
            let mut reader = store.reader(chunk, epoch, offset, len)?;
            let first = reader.next_batch()?;
            Ok((reader, first))
        })
        .await?
}

/// Has a replica that could not be read verified as a whole; what is found is reported.
fn suspect(node: &Arc<Node>, request: &Request, error: &StoreError) {
    if let StoreError::Damaged { reason, .. } = error {
        info!(reason, "cannot serve the replica");
        node.orders.suspect(request.chunk);
    }
}

/// The frame records of a batch: headers in one allocation, bytes as they were read.
fn records(batch: &Batch) -> Vec<Bytes> {
    events::TOTALS.read_bytes.increment(batch.data.len() as u64);
    let mut headers = BytesMut::with_capacity(batch.frames.len() * FRAME_HEADER_LEN);
    batch.frames.iter().for_each(|frame| headers.extend_from_slice(&frame.to_bytes()));
    let mut headers = headers.freeze();
    batch.iter().flat_map(|(_, bytes)| [headers.split_to(FRAME_HEADER_LEN), bytes]).collect()
}
