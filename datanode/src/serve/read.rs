//! Answers read requests: checks them, and streams the frames that overlap their ranges.

mod records;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::{CHUNK_MAX, FRAME_MAX, READ_RANGES_MAX};
use dfs_proto::msg::activity::Load;
use dfs_proto::msg::data::SHORT_READ_MAX;
use dfs_proto::msg::data::{ChunkRanges, DataRequest, ReadReply};
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{Access, Capability, ChunkId, Epoch, ErrorKind, Role, WireError};
use dfs_rpc::trace::{self, TraceId};
use dfs_rpc::{Connection, SendStream, framed};
use tokio::time::Instant;
use tracing::{Instrument, debug, info, info_span};

use super::admission::admit;
use crate::monitoring::events;
use crate::node::Node;
use crate::queues::Client;
use crate::store::{Store, StoreError};
use records::Records;

/// A reader that accepts no data for this long is dropped, so that it does not hold memory.
const SEND_DEADLINE: Duration = Duration::from_secs(30);

/// How long a read waits for memory that other reads hold.
const MEMORY_DEADLINE: Duration = Duration::from_secs(10);

/// The memory for one batch: its target size, plus the frame that crosses that size.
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

impl Request {
    /// The most that one batch reads.
    fn batch_bytes(&self) -> usize {
        self.ranges.iter().map(|(_, len)| *len as usize).sum::<usize>().min(BATCH_MEMORY as usize)
    }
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

/// Returns whether the response is complete. Otherwise it has ended the stream.
pub async fn serve(
    node: &Arc<Node>,
    connection: &Connection,
    request: DataRequest,
    id: Option<TraceId>,
    send: &mut SendStream,
) -> bool {
    let request_id = trace::field(id);
    let (span, requests) = match request {
        DataRequest::Read { chunk, epoch, offset, len, capability } => (
            info_span!("read", %chunk, offset, len, request_id),
            vec![Request { chunk, epoch, ranges: vec![(offset, len)], capability, sliced: false }],
        ),
        DataRequest::ReadRanges(chunks) => (
            info_span!("read", chunk = chunks.first().map(|first| first.chunk.0), request_id),
            chunks.into_iter().map(Request::from).collect(),
        ),
        _ => {
            refuse(send, WireError::new(ErrorKind::InvalidArgument, "only a read can keep its stream open")).await;
            send.finish();
            return false;
        }
    };
    match trace::scope(id, serve_chunks(node, connection, &requests, send)).instrument(span).await {
        Ok(()) => return true,
        Err(Stop::Finish) => send.finish(),
        Err(Stop::Reset) => send.reset(),
    }
    false
}

async fn serve_chunks(
    node: &Arc<Node>,
    connection: &Connection,
    requests: &[Request],
    send: &mut SendStream,
) -> Result<(), Stop> {
    if requests.iter().map(|request| request.ranges.len()).sum::<usize>() > READ_RANGES_MAX {
        let message = format!("more than {READ_RANGES_MAX} ranges in one read request");
        refuse(send, WireError::new(ErrorKind::InvalidArgument, message)).await;
        return Err(Stop::Finish);
    }
    let peer = connection.peer();
    if is_restricted(peer.id) && requests.len() > 1 {
        // This fills the cache of approvals concurrently. The loop below reports any refusal.
        let mut checks = Vec::new();
        for Request { capability, chunk, .. } in requests.iter().take(READ_RANGES_MAX) {
            checks.push(admit(node, &peer, capability, *chunk, capability.access));
        }
        futures::future::join_all(checks).await;
    }
    for request in requests {
        serve_chunk(node, connection, request, send).await?;
    }
    Ok(())
}

async fn refuse(send: &mut SendStream, error: WireError) {
    debug!(kind = ?error.kind, error = error.message, "read refused");
    let _ = tokio::time::timeout(SEND_DEADLINE, send.send(&Err::<ReadReply, WireError>(error))).await;
}

async fn serve_chunk(
    node: &Arc<Node>,
    connection: &Connection,
    request: &Request,
    send: &mut SendStream,
) -> Result<(), Stop> {
    let client = Client::of(connection, &request.capability);
    let opened = async {
        let start = request.ranges.iter().map(|(offset, _)| *offset).min().unwrap_or(0);
        let end = request.ranges.iter().map(|(offset, len)| offset.saturating_add(*len)).max().unwrap_or(0);
        let (peer, chunk) = (connection.peer(), request.chunk);
        admit(node, &peer, &request.capability, chunk, Access::Range { offset: start, len: end - start }).await?;
        if peer.role == Role::Datanode {
            Box::pin(node.approvals.require(&node.pool, chunk, MetaRequest::MayRead { reader: peer.id, chunk }))
                .await?;
        } else {
            node.clients.note_request();
        }
        let is_inside =
            |&(offset, len): &(u32, u32)| len > 0 && offset.checked_add(len).is_some_and(|end| end <= CHUNK_MAX);
        if request.ranges.is_empty() || !request.ranges.iter().all(is_inside) {
            return Err(WireError::new(ErrorKind::InvalidArgument, "the requested range is outside the chunk"));
        }
        // For the batch that is being sent and the one that is being read meanwhile.
        let memory: u32 = request.ranges.iter().map(|(_, len)| 2 * (*len).min(BATCH_MEMORY) + FRAME_MAX).sum();
        let memory = node.queues.read_memory(client, memory.min(2 * BATCH_MEMORY) as usize);
        let memory = tokio::time::timeout(MEMORY_DEADLINE, memory).await.ok();
        let memory = memory.ok_or_else(|| WireError::new(ErrorKind::Unavailable, "too many concurrent reads"))?;
        let (records, first) = open(node, client, request).await.map_err(|error| {
            suspect(node, request, &error);
            WireError::from(error)
        })?;
        Ok((memory, records, first))
    };
    let began = Instant::now();
    let opened = opened.await;
    events::finished(&events::READ, request.chunk, began.elapsed(), opened.is_err());
    match opened {
        Ok((_memory, records, first)) => {
            node.meter.add(Load::request(began.elapsed()));
            stream(node, client, request, records, first, send).await
        }
        Err(error) => {
            refuse(send, error).await;
            Err(Stop::Finish)
        }
    }
}

/// Sends the reply together with the first batch, and then sends each batch while the next is read from disk.
async fn stream(
    node: &Arc<Node>,
    client: Client,
    request: &Request,
    mut records: Records,
    mut pieces: Vec<Bytes>,
    send: &mut SendStream,
) -> Result<(), Stop> {
    let reply = framed(&Ok::<ReadReply, WireError>(records.reply())).map_err(|error| {
        info!(%error, "cannot encode the reply");
        Stop::Reset
    })?;
    let mut reply = Some(reply);
    loop {
        let is_complete = records.is_complete();
        let next = (!records.is_done()).then(|| {
            let read = move |_: &Store| Ok((records.next_batch()?, records));
            tokio::spawn(on_disk(node.clone(), client, request.chunk, request.batch_bytes(), read))
        });
        events::TOTALS.read_bytes.increment(pieces.iter().map(|piece| piece.len() as u64).sum());
        pieces.splice(..0, reply.take());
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
        (pieces, records) = match next.await {
            Ok(Ok(next)) => next,
            Ok(Err(error)) => {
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

async fn open(node: &Arc<Node>, client: Client, request: &Request) -> Result<(Records, Vec<Bytes>), StoreError> {
    let (&Request { chunk, epoch, sliced, .. }, ranges) = (request, request.ranges.clone());
    let access = request.capability.access;
    on_disk(node.clone(), client, chunk, request.batch_bytes(), move |store| {
        let (offset, len) = ranges[0];
        let reader = match ranges.iter().all(|(_, len)| *len <= SHORT_READ_MAX) {
            true => store.short_reader(chunk, epoch, offset, len)?,
            false => store.reader(chunk, epoch, offset, len)?,
        };
        reader.announce(&ranges);
        let mut records = Records::new(chunk, reader, ranges, sliced, access);
        let first = records.next_batch()?;
        Ok((records, first))
    })
    .await
}

/// Runs `read` on a disk thread when it is the client's turn. It gives up on an unresponsive disk, because the read holds
/// memory that the reads of other disks need.
async fn on_disk<T: Send + 'static>(
    node: Arc<Node>,
    client: Client,
    chunk: ChunkId,
    bytes: usize,
    read: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let in_turn = async {
        let permit = node.queues.disk(node.store.get(chunk).map(|replica| replica.volume), client, bytes).await;
        let work = move |store: &Store| {
            let _permit = permit;
            read(store)
        };
        node.store.blocking(work).await
    };
    node.store.unless_blocked(chunk, in_turn).await
}

/// Schedules a full verification of a replica that could not be read. The verification reports any damage.
fn suspect(node: &Arc<Node>, request: &Request, error: &StoreError) {
    if let StoreError::Damaged { reason, .. } = error {
        info!(reason, "cannot serve the replica");
        node.orders.suspect(request.chunk);
    }
}
