//! Answers read requests: checks them, and streams the frames that overlap their ranges.

mod records;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::{CHUNK_MAX, FRAME_MAX, READ_RANGES_MAX};
use dfs_proto::msg::activity::Load;
use dfs_proto::msg::data::{ChunkRanges, ReadReply};
use dfs_proto::{Access, Capability, ChunkId, Epoch, ErrorKind, PeerIdentity, WireError};
use dfs_rpc::{SendStream, framed};
use tokio::time::Instant;
use tracing::{debug, info};

use crate::monitoring::events;
use crate::node::Node;
use crate::store::StoreError;
use records::Records;

/// A reader that takes nothing for so long is given up, so that it does not hold memory.
const SEND_DEADLINE: Duration = Duration::from_secs(30);

/// How long a read waits for memory that other reads hold.
const MEMORY_DEADLINE: Duration = Duration::from_secs(10);

/// Memory that a batch may take: what it aims at, and the frame that goes over it.
const BATCH_MEMORY: u32 = (1 << 20) + FRAME_MAX;

/// The part of a read request that concerns one chunk.
pub struct Request {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    /// Offset and length.
    pub ranges: Vec<(u32, u32)>,
    pub capability: Capability,
    /// Frames are cut to the ranges.
    pub sliced: bool,
}

impl From<ChunkRanges> for Request {
    fn from(ChunkRanges { chunk, capability, ranges }: ChunkRanges) -> Request {
        Request { chunk, epoch: Epoch::FIRST, ranges, capability, sliced: true }
    }
}

/// Why a response ends early.
enum Stop {
    /// The reader can use what it has received; a reset would discard that.
    Finish,
    Reset,
}

pub async fn serve(node: &Arc<Node>, peer: PeerIdentity, requests: Vec<Request>, mut send: SendStream) {
    if requests.iter().map(|request| request.ranges.len()).sum::<usize>() > READ_RANGES_MAX {
        let message = format!("more than {READ_RANGES_MAX} ranges in one read request");
        refuse(&mut send, WireError::new(ErrorKind::InvalidArgument, message)).await;
        return send.finish();
    }
    for request in &requests {
        match serve_chunk(node, peer, request, &mut send).await {
            Ok(()) => {}
            Err(Stop::Finish) => break,
            Err(Stop::Reset) => return send.reset(),
        }
    }
    // No wait since the last bytes were queued, so the end shares their datagram.
    send.finish();
}

async fn refuse(send: &mut SendStream, error: WireError) {
    debug!(kind = ?error.kind, error = error.message, "read refused");
    let _ = tokio::time::timeout(SEND_DEADLINE, send.send(&Err::<ReadReply, WireError>(error))).await;
}

async fn serve_chunk(
    node: &Arc<Node>,
    peer: PeerIdentity,
    request: &Request,
    send: &mut SendStream,
) -> Result<(), Stop> {
    let opened = async {
        let start = request.ranges.iter().map(|(offset, _)| *offset).min().unwrap_or(0);
        let end = request.ranges.iter().map(|(offset, len)| offset.saturating_add(*len)).max().unwrap_or(0);
        node.admit(&peer, &request.capability, request.chunk, Access::Range { offset: start, len: end - start })?;
        let is_inside =
            |&(offset, len): &(u32, u32)| len > 0 && offset.checked_add(len).is_some_and(|end| end <= CHUNK_MAX);
        if request.ranges.is_empty() || !request.ranges.iter().all(is_inside) {
            return Err(WireError::new(ErrorKind::InvalidArgument, "the requested range is outside the chunk"));
        }
        // For the batch that is being sent and the one that is being read meanwhile.
        let memory: u32 = request.ranges.iter().map(|(_, len)| 2 * (*len).min(BATCH_MEMORY) + FRAME_MAX).sum();
        let memory = node.read_memory.acquire_many(memory.min(2 * BATCH_MEMORY));
        let memory = tokio::time::timeout(MEMORY_DEADLINE, memory).await.ok().and_then(Result::ok);
        let memory = memory.ok_or_else(|| WireError::new(ErrorKind::Unavailable, "too many concurrent reads"))?;
        let (records, first) = open(node, request).await.map_err(|error| {
            suspect(node, request, &error);
            error.to_wire()
        })?;
        Ok((memory, records, first))
    };
    let began = Instant::now();
    let opened = opened.await;
    events::finished(&events::READ, request.chunk, began.elapsed(), opened.is_err());
    match opened {
        Ok((_memory, records, first)) => {
            node.meter.add(Load::request(began.elapsed()));
            stream(node, request, records, first, send).await
        }
        Err(error) => {
            refuse(send, error).await;
            Err(Stop::Finish)
        }
    }
}

/// Sends the reply and the first batch in one go, and one batch while the next is read from disk.
async fn stream(
    node: &Arc<Node>,
    request: &Request,
    mut records: Records,
    mut pieces: Vec<Bytes>,
    send: &mut SendStream,
) -> Result<(), Stop> {
    let reply = framed(&Ok::<ReadReply, WireError>(records.reply())).map_err(|error| {
        info!(%error, "cannot encode the reply");
        Stop::Reset
    })?;
    pieces.insert(0, reply);
    loop {
        let is_complete = records.is_complete();
        let next = (!records.is_done()).then(|| {
            tokio::task::spawn_blocking(move || {
                let next = records.next_batch();
                (records, next)
            })
        });
        let read_bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        match tokio::time::timeout(SEND_DEADLINE, send.send_raw_all(&mut pieces)).await {
            Ok(Ok(())) => node.meter.add(Load { read_bytes, ..Load::default() }),
            Ok(Err(error)) => {
                debug!(%error, "the reader disconnected");
                return Err(Stop::Reset);
            }
            Err(_) => {
                info!("timed out sending data to the reader");
                return Err(Stop::Reset);
            }
        }
        let Some(next) = next else { return if is_complete { Ok(()) } else { Err(Stop::Finish) } };
        (records, pieces) = match next.await {
            Ok((records, Ok(next))) => (records, next),
            Ok((_, Err(error))) => {
                suspect(node, request, &error);
                info!(%error, "read interrupted");
                return Err(if matches!(error, StoreError::Damaged { .. }) { Stop::Finish } else { Stop::Reset });
            }
            Err(error) => {
                info!(%error, "read interrupted");
                return Err(Stop::Reset);
            }
        };
    }
}

async fn open(node: &Arc<Node>, request: &Request) -> Result<(Records, Vec<Bytes>), StoreError> {
    let (&Request { chunk, epoch, sliced, .. }, ranges) = (request, request.ranges.clone());
    let access = request.capability.access;
    node.store
        .blocking(move |store| {
            let (offset, len) = ranges[0];
            let mut records = Records::new(chunk, store.reader(chunk, epoch, offset, len)?, ranges, sliced, access);
            let first = records.next_batch()?;
            Ok((records, first))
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
