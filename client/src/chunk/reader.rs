//! Reads a range of one chunk from its replicas, and verifies every frame.
//!
//! The reader prefers a local replica, hedges a slow read with a second replica, and reports bad replicas to the
//! leader. Retrying with new replica locations is left to the caller.

mod degraded;
mod ranges;
mod streams;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::FRAME_MAX;
use dfs_proto::msg::data::{ChunkRanges, DataRequest, FRAME_HEADER_LEN};
use dfs_proto::msg::meta::{ChunkLocation, ReplicaAt};
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{Capability, ChunkId, Epoch, ErrorKind, Extent, FrameHeader, NodeId, WireError};
use dfs_rpc::buffers::Buffer;
use dfs_rpc::{RecvStream, RpcError};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::chunk::append::FRAME_CUT;
use crate::chunk::read_order::Turn;
use crate::chunk::short_circuit::Local;
use crate::cluster::datanodes::Datanodes;
use crate::cluster::leader::{ATTEMPT, Group};
use crate::deadline::{Deadline, within};
pub(crate) use ranges::ChunkRead;
use streams::{Stream, Streams};

/// The client gives up on a replica that delivers nothing for this long.
const PROGRESS: Duration = Duration::from_secs(5);

/// Shorter reads ask for slices of frames, because whole frames would multiply the bytes on the network.
const WHOLE_FRAMES_MIN: u32 = FRAME_CUT;

/// The deadline for reporting a bad replica. If the report is lost, the next reader sends another.
const REPORT: Duration = Duration::from_secs(10);

/// Why one replica did not deliver.
#[derive(Debug)]
enum Miss {
    /// The replica's data is wrong.
    Bad(String),
    /// The datanode cannot serve the replica, or it is too short. It may just have been moved or compacted.
    Missing(String),
    /// The location or the capability is out of date.
    Outdated(String),
    /// The datanode did not answer, or is temporarily unable to serve the read.
    Away(String),
}

impl From<RpcError> for Miss {
    fn from(error: RpcError) -> Miss {
        match error {
            RpcError::Refused(WireError { kind: ErrorKind::BadReplica, message, .. }) => Miss::Missing(message),
            RpcError::Refused(WireError { kind: ErrorKind::Corrupt, message, .. }) => Miss::Bad(message),
            RpcError::Refused(error) if is_outdated(error.kind) => Miss::Outdated(error.message),
            RpcError::Malformed(message) => Miss::Bad(message),
            other => Miss::Away(other.to_string()),
        }
    }
}

/// A round over all replicas in which none delivered everything.
#[derive(Default)]
pub(crate) struct Round {
    pub all_bad: bool,
    pub outdated: bool,
    /// The deadline came before all had answered.
    pub cut_short: bool,
    pub last: String,
    /// The longest verified prefix that a replica delivered.
    pub front: Bytes,
    /// The datanodes with a bad replica, each with the reason.
    bad: Vec<(NodeId, String)>,
}

impl Round {
    fn outdated(reason: &str) -> Round {
        Round { outdated: true, last: reason.into(), ..Round::default() }
    }
}

pub(crate) struct Reader {
    datanodes: Arc<Datanodes>,
    group: Arc<Group>,
    pub local: Local,
    pub streams: Streams,
    pub stripes: degraded::Stripes,
    /// Only one read at a time is hedged while its bytes are still arriving. If all reads are that slow, the bottleneck
    /// is this machine's link, and hedging them all would triple its load.
    racing: Semaphore,
}

impl Reader {
    pub fn new(datanodes: Arc<Datanodes>, group: Arc<Group>) -> Reader {
        Reader {
            datanodes,
            group,
            local: Local::default(),
            streams: Streams::default(),
            stripes: Default::default(),
            racing: Semaphore::new(1),
        }
    }

    /// The wait for a datanode that general slowness does not explain.
    pub fn overdue(&self) -> Duration {
        self.datanodes.health.overdue()
    }

    /// Reads the extent from the first replica that delivers all of it, asking each at most once.
    /// `flows` is set whenever a frame has come over the network.
    pub async fn fetch_from_any(
        &self,
        location: &ChunkLocation,
        extent: &Extent,
        deadline: Deadline,
        turn: Option<Turn>,
        flows: &AtomicBool,
    ) -> Result<Bytes, Round> {
        let chunk = location.chunk;
        if let Some(bytes) = self.local.read_cached(location, extent) {
            return Ok(bytes);
        }
        let mut round = Round { all_bad: true, last: "the chunk has no replicas".into(), ..Round::default() };
        let Some(capability) = &location.capability else {
            return Err(Round::outdated("the client has no read capability for the chunk"));
        };
        let mut candidates = self.datanodes.read_order(chunk, extent.chunk_offset, &location.replicas).into_iter();
        let mut racing = None;
        let mut asked = FuturesUnordered::new();
        let health = &self.datanodes.health;
        let patience = health.patience();
        let ask = |replica, turn| {
            let answer = self.ask_replica(replica, location, extent, capability.clone(), turn, flows);
            answer.map(move |outcome| (replica, outcome))
        };
        let first = candidates.next();
        // The datanodes that have not answered yet, and when each was asked. The first to finish wins.
        let mut waiting = Vec::from_iter(first.map(|replica| (replica.node, Instant::now())));
        asked.extend(first.map(|replica| ask(replica, turn)));
        loop {
            let wait = if candidates.len() > 0 { deadline.cap(patience) } else { deadline.cap(Duration::MAX / 4) };
            tokio::select! {
                answer = asked.next() => match answer {
                    Some((replica, Ok(bytes))) => {
                        self.note_winner(replica.node, extent.len, &waiting);
                        self.report(location, &round);
                        return Ok(bytes);
                    }
                    Some((replica, Err((front, miss)))) => {
                        self.note(&mut round, chunk, replica, miss);
                        if front.len() > round.front.len() {
                            round.front = front;
                        }
                        waiting.retain(|(node, _)| *node != replica.node);
                    }
                    None => return Err(round),
                },
                () = tokio::time::sleep(wait) => {
                    if deadline.passed() {
                        round.all_bad = false;
                        round.cut_short = true;
                        round.last = "no replica answered before the deadline".into();
                        return Err(round);
                    }
                    let permit = flows.swap(false, Ordering::Relaxed).then(|| self.racing.try_acquire());
                    let Ok(permit) = permit.transpose() else { continue };
                    if !waiting.last().is_some_and(|(node, at)| health.admit_hedge(*node, extent.len, at.elapsed())) {
                        continue;
                    }
                    if let Some(permit) = permit {
                        racing.replace(permit);
                    }
                }
            }
            if let Some(replica) = candidates.next() {
                waiting.push((replica.node, Instant::now()));
                asked.push(ask(replica, None));
            }
        }
    }

    fn note_winner(&self, winner: NodeId, bytes: u32, waiting: &[(NodeId, Instant)]) {
        let Some(position) = waiting.iter().position(|(node, _)| *node == winner) else { return };
        let (health, took) = (&self.datanodes.health, waiting[position].1.elapsed());
        waiting[..position].iter().for_each(|(node, at)| health.overtaken(*node, at.elapsed(), took));
        health.trust(winner);
        health.delivered(winner, bytes, took);
    }

    fn note(&self, round: &mut Round, chunk: ChunkId, replica: ReplicaAt, miss: Miss) {
        let (node, name) = (replica.node, self.datanodes.name(replica.node));
        round.all_bad &= matches!(miss, Miss::Bad(_) | Miss::Missing(_));
        round.outdated |= matches!(miss, Miss::Outdated(_));
        let reason = match miss {
            Miss::Bad(reason) => {
                warn!(%chunk, node = %name, %reason, "found a damaged replica");
                round.bad.push((node, reason.clone()));
                reason
            }
            Miss::Missing(reason) => {
                info!(%chunk, node = %name, %reason, "a datanode does not have the requested data");
                round.bad.push((node, reason.clone()));
                reason
            }
            Miss::Outdated(reason) => reason,
            Miss::Away(reason) => {
                self.datanodes.health.suspect(node);
                reason
            }
        };
        round.last = format!("{name}: {reason}");
    }

    /// Reports the bad replicas of a round to the leader, in the background.
    pub fn report(&self, location: &ChunkLocation, round: &Round) {
        for (node, reason) in &round.bad {
            let (group, chunk, node) = (self.group.clone(), location.chunk, *node);
            let request = MetaRequest::ReportBad { chunk, epoch: location.epoch, node, reason: reason.clone() };
            tokio::spawn(async move {
                if let Err(failed) = group.call(&request, ATTEMPT, Deadline::after(REPORT)).await {
                    debug!(%chunk, %node, error = %failed.error, "failed to report a bad replica");
                }
            });
        }
    }

    /// `flows` is set whenever a frame has come over the network.
    async fn ask_replica(
        &self,
        replica: ReplicaAt,
        location: &ChunkLocation,
        extent: &Extent,
        capability: Capability,
        turn: Option<Turn>,
        flows: &AtomicBool,
    ) -> Result<Bytes, (Bytes, Miss)> {
        let _reading = self.datanodes.health.reading(replica.node);
        let chunk = location.chunk;
        // A datanode passes the chunk's file only for a capability that covers all of it.
        if !location.is_partial()
            && let Some(file) = self.local.file(&self.datanodes, &replica, chunk, extent.chunk_end(), &capability).await
        {
            let (offset, len) = (extent.chunk_offset, extent.len);
            let read = tokio::task::spawn_blocking(move || {
                let failed = |(front, reason)| {
                    let miss = if file.is_removed() { Miss::Outdated(reason) } else { Miss::Bad(reason) };
                    (front, miss)
                };
                file.read(offset, len, turn).map_err(failed)
            });
            let read = read.await.map_err(|error| (Bytes::new(), Miss::Away(error.to_string())))?;
            match read {
                Ok(_) => self.local.count_read(replica.node, len),
                Err(_) => self.local.close_file(chunk, replica.node),
            }
            return read;
        }
        // Over a network, concurrent reads are faster.
        drop(turn);
        let (offset, len) = (extent.chunk_offset, extent.len);
        let sliced = len < WHOLE_FRAMES_MIN;
        let request = match sliced {
            true => DataRequest::ReadRanges(vec![ChunkRanges { chunk, capability, ranges: vec![(offset, len)] }]),
            // Each byte of a chunk is written once, so a replica that has it has the right value at any epoch.
            false => DataRequest::Read { chunk, epoch: Epoch::FIRST, offset, len, capability },
        };
        let requested = within(PROGRESS, self.request(&replica, request, len)).await;
        let mut stream = requested.map_err(|error| (Bytes::new(), Miss::from(error)))?;
        let bytes = match sliced {
            true => ranges::receive(&mut stream.recv, chunk, offset, len, flows).await?,
            false => receive(&mut stream.recv, chunk, offset, len, flows).await?,
        };
        self.streams.keep(stream);
        Ok(bytes)
    }

    /// Sends a request for `len` bytes, and returns the stream of its response after the first `ReadReply`.
    async fn request(&self, replica: &ReplicaAt, request: DataRequest, len: u32) -> Result<Stream, RpcError> {
        self.streams.request(self.datanodes.connect(replica).await?, request, len).await
    }
}

/// Receives frames until the range is complete. An error comes with the bytes that were received before it.
async fn receive(
    recv: &mut RecvStream,
    chunk: ChunkId,
    offset: u32,
    len: u32,
    flows: &AtomicBool,
) -> Result<Bytes, (Bytes, Miss)> {
    // The first and the last frame may reach beyond the range.
    let mut frames = Buffer::with_capacity((len + 2 * FRAME_MAX) as usize);
    let mut reached = None;
    let complete = loop {
        if reached.is_some_and(|reached| reached >= offset + len) {
            break Ok(());
        }
        match receive_frame(recv, chunk, offset, reached, &mut frames).await {
            Ok(Some(end)) => reached = Some(end),
            Ok(None) => break Err(Miss::Missing(format!("the replica ends before offset {}", offset + len))),
            Err(miss) => break Err(miss),
        }
        flows.store(true, Ordering::Relaxed);
    };
    let frames = frames.freeze();
    // Every frame in the buffer was verified, and the buffer ends at `reached`.
    let skip = reached.map_or(0, |reached| frames.len() - (reached - offset) as usize);
    let range = frames.slice(skip..frames.len().min(skip + len as usize));
    complete.map(|()| range.clone()).map_err(|miss| (range, miss))
}

/// Receives and verifies the frame that starts at `reached`, or the one with byte `offset`. Returns where it ends, or
/// `None` at the end of the stream.
async fn receive_frame(
    recv: &mut RecvStream,
    chunk: ChunkId,
    offset: u32,
    reached: Option<u32>,
    frames: &mut Buffer,
) -> Result<Option<u32>, Miss> {
    let Some(header) = receive_header(recv, offset, reached).await? else { return Ok(None) };
    let bytes = frames.grow(header.len as usize);
    let received = within(PROGRESS, recv.read_exact(bytes)).await;
    if received.is_ok() && header.matches(chunk, bytes) {
        return Ok(Some(header.end()));
    }
    frames.shrink(header.len as usize);
    received?;
    Err(Miss::Bad(format!("checksum mismatch in the frame at offset {}", header.offset)))
}

/// Receives the header of the frame that starts at `reached`, or of the one with byte `offset`. `None` at the end of the
/// stream.
async fn receive_header(recv: &mut RecvStream, offset: u32, reached: Option<u32>) -> Result<Option<FrameHeader>, Miss> {
    let mut head = [0; FRAME_HEADER_LEN];
    if !within(PROGRESS, recv.read_exact_or_end(&mut head)).await? {
        return Ok(None);
    }
    let header = FrameHeader::from_bytes(&head).ok_or_else(|| Miss::Bad("invalid frame header".into()))?;
    let follows = match reached {
        None => header.offset <= offset && offset < header.end(),
        Some(reached) => header.offset == reached,
    };
    if !follows {
        return Err(Miss::Bad(format!("the frame at offset {} is out of sequence", header.offset)));
    }
    Ok(Some(header))
}

/// Whether the error means that the location is outdated, and not that the replica is bad.
fn is_outdated(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::CapabilityExpired | ErrorKind::StaleEpoch | ErrorKind::Forbidden)
}
