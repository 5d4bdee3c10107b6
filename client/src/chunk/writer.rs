//! Drives one open chunk: a task per append stream, around the `AppendState` that decides.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::data::{AppendEvent, DataRequest, append_item};
use dfs_proto::msg::meta::{ChunkCommit, ChunkLocation, ReplicaAt};
use dfs_proto::{ChunkId, NodeId};
use dfs_rpc::{Connection, RecvStream, Ring, RpcError, SendStream, trace};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info, info_span, warn};

use crate::chunk::append::{AppendState, PieceId, Settled};
use crate::chunk::frames::{self, Frames, Rings};
use crate::cluster::datanodes::Datanodes;

/// Bytes placed in one chunk and not acknowledged. Enough for each node of a chain to have a long write under way and
/// the next one here; it also bounds the lanes' queues, as every piece counts for at least `PIECE_COST_MIN`.
pub(super) const WINDOW: usize = 16 << 20;
const PIECE_COST_MIN: usize = 4 << 10;

/// A lane that owes bytes and shows no progress for so long has failed. A chain gets more for each of
/// its nodes, as its nodes do, so that the one nearest to the trouble speaks up first and names it.
const PROGRESS: Duration = Duration::from_secs(5);
const PROGRESS_HOP: Duration = Duration::from_secs(1);

/// A lane that owes only a sync gets longer: a busy disk takes its time.
const PROGRESS_SYNC: Duration = Duration::from_secs(30);

/// Disks that take longer to sync are helped by the others.
const SYNC_PATIENCE: Duration = Duration::from_millis(20);

/// How long a journal's notes wait for each other on their way to a node that is not asked to sync. Together they cost both
/// ends hardly more than one does.
const TRAIL: Duration = Duration::from_millis(10);

/// A lane of a node that has just failed another lane gets no more than this, for bytes or a sync.
const PROGRESS_SUSPECT: Duration = Duration::from_secs(3);

/// How often a waiting lane looks whether its node has come under suspicion, and whether it is heard at all.
const CHECK: Duration = Duration::from_millis(500);

/// A node that owes something and is not heard at so many checks in a row is gone: who lives says something once a
/// second, and may be late by as much again. Its connection would notice later. Checks are counted, and not time,
/// because this process may have stood still itself.
const SILENT_CHECKS: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    Chain,
    FanOut,
}

/// Receives the events of a whole chunk. The writer calls it synchronously and holds none of its own locks meanwhile.
pub(crate) trait ChunkListener: Send + Sync {
    /// The chunk takes no more appends. Called after the pieces that the same event acknowledged have been reported,
    /// and before those that it failed.
    fn ended(self: Arc<Self>, writer: &Arc<ChunkWriter>);

    /// A commit that was waiting for this chunk may be able to proceed.
    fn commit_unblocked(&self);
}

/// Receives the outcome of one piece, under the same rules as a [`ChunkListener`].
pub(crate) trait PieceListener: Send + Sync {
    /// Every live replica has the piece, at offset `at`. The chunk is not sealed before this call returns.
    fn acked(self: Box<Self>, writer: &Arc<ChunkWriter>, at: u32);

    /// The piece has to be written to another chunk.
    fn failed(self: Box<Self>);
}

/// Where the outcome of a piece is reported.
pub(crate) enum Owner {
    Listener(Box<dyn PieceListener>),
    /// Receives the piece's position. The sender is dropped if the piece fails.
    Direct(oneshot::Sender<Stored>),
    /// A journal record. Nothing is reported: the caller waits with `sync_note`.
    Note,
}

/// A piece that is stored. The chunk is not sealed while this lives, so that it can be committed.
pub(crate) struct Stored {
    pub writer: Arc<ChunkWriter>,
    /// Where it starts in the chunk.
    pub at: u32,
}

impl Drop for Stored {
    fn drop(&mut self) {
        self.writer.state.lock().untold -= 1;
    }
}

/// Bytes to append in a row.
pub(crate) struct Piece {
    pub owner: Owner,
    /// Each is in frames of its own: whoever reads one need not read another.
    pub runs: Vec<Vec<Bytes>>,
    /// Somebody waits until it is synced: the disks are told so right behind it, and not a round trip later.
    pub sync: bool,
}

pub(crate) struct ChunkWriter {
    pub location: ChunkLocation,
    pub shape: Shape,
    /// Weak, because the listener owns the writer. The lanes keep it alive while they run.
    listener: Weak<dyn ChunkListener>,
    state: Mutex<State>,
    /// Held while a piece is placed, hashed and queued, so that lanes get pieces in chunk order.
    order: tokio::sync::Mutex<()>,
    window: Arc<Semaphore>,
    lanes: Vec<LaneHandle>,
    /// Cancelled when the chunk ends by a failure: lanes stop where they are.
    stop: CancellationToken,
    /// Something was synced, or the chunk ended.
    progress: Notify,
}

struct State {
    append: AppendState,
    owners: HashMap<PieceId, Placed>,
    /// Bytes that the namenode has committed.
    committed: u32,
    /// Acknowledged pieces whose owners have not heard of it yet: not the time to seal.
    untold: usize,
    /// A commit waits for lanes that trail.
    commit_waits: bool,
    /// A task of `sync_for_commit` is running.
    syncs_for_commit: bool,
    last_used: Instant,
}

impl State {
    fn note(&mut self, settled: Settled) -> Settled {
        self.untold += settled.acked.len();
        settled
    }
}

struct Placed {
    owner: Owner,
    at: u32,
    _window: OwnedSemaphorePermit,
}

struct LaneHandle {
    /// Unbounded as a type; `WINDOW` bounds what is in it.
    queue: mpsc::UnboundedSender<LaneItem>,
    /// The lane owes something from here on.
    owing: Notify,
    /// What is in the queue is not to wait for more.
    hurry: Notify,
}

impl LaneHandle {
    /// A lane that has ended does not hear it, and its pieces have been settled.
    fn send(&self, item: LaneItem) {
        let may_wait = item.may_wait();
        let _ = self.queue.send(item);
        self.owing.notify_one();
        if !may_wait {
            self.hurry.notify_one();
        }
    }
}

const SYNC: Bytes = Bytes::from_static(&[append_item::SYNC]);

enum LaneItem {
    Frames(Arc<Frames>, Urgency),
    Sync,
    Finish,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    /// With a sync behind them.
    Synced,
    Now,
    /// After `TRAIL`, or with the next item that cannot wait.
    Trailing,
}

impl LaneItem {
    fn may_wait(&self) -> bool {
        matches!(self, LaneItem::Frames(_, Urgency::Trailing))
    }
}

/// Why a lane ended, and whose fault it is.
struct LaneFailure {
    node: NodeId,
    reason: String,
}

impl ChunkWriter {
    /// Starts the append streams of a chunk just allocated.
    pub fn open(
        datanodes: &Arc<Datanodes>,
        rings: &Rings,
        listener: Arc<dyn ChunkListener>,
        location: ChunkLocation,
        shape: Shape,
        required: usize,
    ) -> Arc<ChunkWriter> {
        let replicas = &location.replicas;
        let routes: Vec<(ReplicaAt, Vec<ReplicaAt>)> = match shape {
            Shape::Chain => {
                let chain = datanodes.chain(replicas);
                chain.split_first().map(|(&head, rest)| (head, rest.to_vec())).into_iter().collect()
            }
            Shape::FanOut => replicas.iter().map(|&replica| (replica, Vec::new())).collect(),
        };
        let nodes = |(head, rest): &(ReplicaAt, Vec<ReplicaAt>)| {
            std::iter::once(head).chain(rest).map(|replica| replica.node).collect()
        };
        let append = AppendState::new(routes.iter().map(nodes).collect(), required);
        let (lanes, queues): (Vec<_>, Vec<_>) = routes
            .iter()
            .map(|_| mpsc::unbounded_channel())
            .map(|(queue, items)| (LaneHandle { queue, owing: Notify::new(), hurry: Notify::new() }, items))
            .unzip();
        let writer = Arc::new(ChunkWriter {
            location,
            shape,
            listener: Arc::downgrade(&listener),
            state: Mutex::new(State {
                append,
                owners: HashMap::new(),
                committed: 0,
                untold: 0,
                commit_waits: false,
                syncs_for_commit: false,
                last_used: Instant::now(),
            }),
            order: tokio::sync::Mutex::new(()),
            window: Arc::new(Semaphore::new(WINDOW)),
            lanes,
            stop: CancellationToken::new(),
            progress: Notify::new(),
        });
        for (lane, (route, items)) in routes.into_iter().zip(queues).enumerate() {
            let span = info_span!("append", chunk = %writer.chunk(), node = %route.0.node);
            let run = run_lane(datanodes.clone(), rings.clone(), listener.clone(), writer.clone(), lane, route, items);
            tokio::spawn(trace::inherit(run).instrument(span));
        }
        writer
    }

    pub fn chunk(&self) -> ChunkId {
        self.location.chunk
    }

    /// Queues a piece behind those before it. Waits while the window is full. Gives the piece back if the chunk does
    /// not take it: it is full, closed or has failed.
    pub async fn append(&self, piece: Piece) -> Result<(), Piece> {
        self.place(piece).await.map(drop)
    }

    /// As `append`, of a journal's note and its bytes, which are then to be promised. `None` if the chunk does not take them.
    pub async fn append_note(self: &Arc<Self>, bytes: Vec<Bytes>) -> Option<Stored> {
        self.state.lock().untold += 1;
        let mut stored = Stored { writer: self.clone(), at: 0 };
        stored.at = self.place(Piece { owner: Owner::Note, runs: vec![bytes], sync: true }).await.ok()?;
        Some(stored)
    }

    /// Returns where the piece starts in the chunk.
    async fn place(&self, piece: Piece) -> Result<u32, Piece> {
        let run_len = |run: &Vec<Bytes>| run.iter().map(Bytes::len).sum::<usize>();
        let len: usize = piece.runs.iter().map(run_len).sum();
        let cost = len.clamp(PIECE_COST_MIN, WINDOW) as u32;
        // Closed when the chunk takes no more.
        let Ok(permit) = self.window.clone().acquire_many_owned(cost).await else {
            return Err(piece);
        };
        let _order = self.order.lock().await;
        let (at, sync, others) = {
            let mut state = self.state.lock();
            let Some((id, at)) = state.append.place(piece.runs.iter().map(|run| run_len(run) as u32)) else {
                return Err(piece);
            };
            state.last_used = Instant::now();
            let trails = matches!(piece.owner, Owner::Note) && state.append.may_trail();
            state.owners.insert(id, Placed { owner: piece.owner, at, _window: permit });
            let end = at + len as u32;
            let sync = if piece.sync { state.append.want_sync(end) } else { Vec::new() };
            (at, sync, if trails { Urgency::Trailing } else { Urgency::Now })
        };
        // At most 1 MiB, a quarter of a millisecond: not worth another thread.
        let frames = Arc::new(frames::cut(self.chunk(), at, piece.runs));
        for (number, lane) in self.lanes.iter().enumerate() {
            let urgency = if sync.contains(&number) { Urgency::Synced } else { others };
            lane.send(LaneItem::Frames(frames.clone(), urgency));
        }
        Ok(at)
    }

    /// Takes no more pieces; what is placed is finished and synced, then the chunk is sealed.
    pub async fn close(&self) {
        // Behind whoever is placing a piece, so that its frames go before the end.
        let _order = self.order.lock().await;
        if self.state.lock().append.close() {
            self.finish_lanes();
        }
    }

    /// For whoever closed the chunk and holds `order`. Lanes that have failed do not hear it.
    fn finish_lanes(&self) {
        self.window.close();
        for lane in &self.lanes {
            lane.send(LaneItem::Sync);
            lane.send(LaneItem::Finish);
        }
    }

    /// Ends the append streams where they are.
    pub fn halt(&self) {
        self.stop.cancel();
    }

    /// Waits until enough replicas have synced everything up to `end`. `false` if that cannot be told any
    /// more, because the chunk failed.
    pub async fn sync(&self, end: u32) -> bool {
        self.sync_until(end, |append| append.is_synced(end)).await
    }

    /// Whether a commit of bytes up to `end` has to wait for the disks. If so, this starts one sync for all files in the
    /// chunk, and wakes the committer after it.
    pub fn sync_for_commit(self: &Arc<Self>, stopped: &CancellationToken, end: u32) -> bool {
        let mut state = self.state.lock();
        if state.append.commit_limit() >= end || state.append.end().is_some() {
            return false;
        }
        if !std::mem::replace(&mut state.syncs_for_commit, true) {
            let (writer, stopped) = (self.clone(), stopped.clone());
            tokio::spawn(async move {
                stopped.run_until_cancelled(writer.sync(writer.acked())).await;
                writer.state.lock().syncs_for_commit = false;
                writer.unblock_commit();
            });
        }
        true
    }

    /// As `sync`, until a note that ends at `end` can be promised.
    pub async fn sync_note(&self, end: u32) -> bool {
        self.sync_until(end, |append| append.can_promise(end)).await
    }

    /// From here on every commit of the chunk names that note. `false` if a node that had synced it has failed since.
    pub fn promise(&self, end: u32) -> bool {
        self.state.lock().append.promise(end)
    }

    /// Whether a commit has to wait, as a lane lacks what was promised. It is sent then, and the committer hears of any progress.
    pub fn holds_up_commit(&self) -> bool {
        let mut state = self.state.lock();
        state.commit_waits = state.append.trails();
        if state.commit_waits {
            self.lanes.iter().for_each(|lane| lane.hurry.notify_one());
        }
        state.commit_waits
    }

    async fn sync_until(&self, end: u32, done: impl Fn(&AppendState) -> bool) -> bool {
        let late = Instant::now() + SYNC_PATIENCE;
        loop {
            let progress = self.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            let ask = {
                let mut state = self.state.lock();
                if done(&state.append) {
                    return true;
                }
                if state.append.end().is_some() {
                    return false;
                }
                if Instant::now() < late { state.append.want_sync(end) } else { state.append.want_sync_of_all(end) }
            };
            for lane in ask {
                self.lanes[lane].send(LaneItem::Sync);
            }
            if Instant::now() < late {
                let _ = tokio::time::timeout_at(late, progress).await;
            } else {
                progress.await;
            }
        }
    }

    /// Bytes of the chunk that are on every live replica.
    pub fn acked(&self) -> u32 {
        self.state.lock().append.acked()
    }

    /// A commit may put bytes up to this offset into files.
    pub fn commit_limit(&self) -> u32 {
        self.state.lock().append.commit_limit()
    }

    /// Whether the chunk has ended with acknowledged bytes that the client has to send again.
    pub fn strands_bytes(&self) -> bool {
        self.state.lock().append.strands_bytes()
    }

    /// Nothing under way, nothing placed for `age`, and open.
    pub fn is_idle_since(&self, age: Duration) -> bool {
        let state = self.state.lock();
        state.append.is_idle() && !state.append.is_closing() && state.last_used.elapsed() >= age
    }

    /// Whether it takes no more pieces.
    pub fn is_closed(&self) -> bool {
        let state = self.state.lock();
        state.append.is_closing() || state.append.end().is_some()
    }

    /// Too few replicas are left for what is not committed.
    pub fn is_lost(&self) -> bool {
        self.state.lock().append.end().is_some_and(|end| end.lost)
    }

    /// Whether the chunk has ended and every owner has heard what became of its piece.
    pub fn is_settled(&self) -> bool {
        let state = self.state.lock();
        state.append.end().is_some() && state.untold == 0
    }

    /// What a commit says about this chunk. With `used` it makes extents of it part of files; `seal` is
    /// for a chunk that has ended.
    pub fn chunk_commit(&self, used: bool, seal: bool) -> ChunkCommit {
        let state = self.state.lock();
        // A lost chunk is sealed where it was committed last: then all its replicas had everything.
        let lost = state.append.end().is_some_and(|end| end.lost);
        let (len, replicas) = state.append.committable();
        let len = if lost && !used { state.committed } else { len.min(state.append.durable()).max(state.committed) };
        let replicas = replicas.to_vec();
        ChunkCommit { chunk: self.chunk(), epoch: self.location.epoch, len, replicas, seal }
    }

    pub fn handle_committed(&self, len: u32) {
        let mut state = self.state.lock();
        state.committed = state.committed.max(len);
    }

    /// The namenode no longer lets this client write here: as if too few replicas were left.
    pub fn abandon(self: &Arc<Self>, reason: &str) {
        let settled = self.state.lock().append.abandon();
        if settled.ended {
            info!(chunk = %self.chunk(), reason, "chunk abandoned");
            self.settle(settled);
        }
    }

    fn handle_ack(self: &Arc<Self>, lane: usize, written: u32, synced: u32) {
        let settled = {
            let mut state = self.state.lock();
            let settled = state.append.handle_ack(lane, written, synced);
            state.note(settled)
        };
        self.settle(settled);
    }

    async fn handle_failure(self: &Arc<Self>, datanodes: &Datanodes, lane: usize, failure: LaneFailure) {
        let (had_ended, settled) = {
            let mut state = self.state.lock();
            let had_ended = state.append.end().is_some();
            let settled = state.append.handle_failure(lane, failure.node);
            (had_ended, state.note(settled))
        };
        if had_ended {
            return self.settle(settled);
        }
        datanodes.health.suspect(failure.node);
        warn!(
            chunk = %self.chunk(),
            node = %failure.node,
            reason = failure.reason,
            resent = settled.failed.len(),
            "append failed: seal and switch"
        );
        if settled.closed {
            // Behind whoever is placing a piece, as in `close`.
            let _order = self.order.lock().await;
            self.finish_lanes();
        }
        self.settle(settled);
    }

    /// Reports to the listeners, with no lock held: they take their own. `untold` depends on the order of the calls.
    fn settle(self: &Arc<Self>, settled: Settled) {
        if settled.ended {
            self.window.close();
            let append = &self.state.lock().append;
            let ended_well =
                append.is_closing() && settled.failed.is_empty() && append.end().is_some_and(|end| !end.lost);
            // Those lanes end by themselves, and so do those that trail: theirs may be the last copy of a promise.
            if !ended_well && !append.trails() {
                self.stop.cancel();
            }
        }
        for id in settled.acked {
            let Some(placed) = self.state.lock().owners.remove(&id) else { continue };
            match placed.owner {
                Owner::Listener(listener) => {
                    listener.acked(self, placed.at);
                    self.state.lock().untold -= 1;
                }
                // Comes back and is dropped if the receiver gave up waiting.
                Owner::Direct(reply) => drop(reply.send(Stored { writer: self.clone(), at: placed.at })),
                Owner::Note => self.state.lock().untold -= 1,
            }
        }
        if settled.ended
            && let Some(listener) = self.listener.upgrade()
        {
            listener.ended(self);
        }
        for id in settled.failed {
            let Some(placed) = self.state.lock().owners.remove(&id) else { continue };
            match placed.owner {
                Owner::Listener(listener) => listener.failed(),
                Owner::Direct(_) | Owner::Note => {}
            }
        }
        if std::mem::take(&mut self.state.lock().commit_waits) {
            self.unblock_commit();
        }
        self.progress.notify_waiters();
    }

    fn unblock_commit(&self) {
        if let Some(listener) = self.listener.upgrade() {
            listener.commit_unblocked();
        }
    }
}

/// Runs one append stream to its end. Holding `_listener` keeps it alive until every piece has been reported.
async fn run_lane(
    datanodes: Arc<Datanodes>,
    rings: Rings,
    _listener: Arc<dyn ChunkListener>,
    writer: Arc<ChunkWriter>,
    lane: usize,
    (head, chain): (ReplicaAt, Vec<ReplicaAt>),
    items: mpsc::UnboundedReceiver<LaneItem>,
) {
    let work = async {
        let blame = |error: RpcError| LaneFailure { node: head.node, reason: error.to_string() };
        // Small writes gain nothing by one.
        let wants_ring = writer.shape == Shape::Chain && datanodes.is_local(head.addr.ip());
        let (ring, place) = wants_ring.then(|| rings.take()).flatten().unzip();
        let started = start(&datanodes, &writer, lane, head, chain.clone(), ring.as_ref()).await;
        let (connection, send, recv) = started.map_err(blame)?;
        // A stream that came in another way leaves its place to others.
        let _place = place.filter(|_| send.ring().is_some());
        let sending = async { send_items(&writer, lane, send, items).await.map_err(blame) };
        let route: Vec<ReplicaAt> = std::iter::once(head).chain(chain).collect();
        let receiving = receive_events(&datanodes, &writer, lane, &route, &connection, recv);
        tokio::try_join!(sending, receiving).map(|_| ())
    };
    tokio::select! {
        () = writer.stop.cancelled() => debug!("append stream given up"),
        outcome = work => match outcome {
            Ok(()) => debug!("append stream finished"),
            Err(failure) => writer.handle_failure(&datanodes, lane, failure).await,
        }
    }
}

async fn start(
    datanodes: &Datanodes,
    writer: &ChunkWriter,
    lane: usize,
    head: ReplicaAt,
    chain: Vec<ReplicaAt>,
    ring: Option<&Arc<Ring>>,
) -> Result<(Connection, SendStream, RecvStream), RpcError> {
    let capability = writer
        .location
        .capability
        .clone()
        .ok_or_else(|| RpcError::Malformed("the namenode sent no append capability".into()))?;
    let (chunk, epoch) = (writer.chunk(), writer.location.epoch);
    let prompt = writer.state.lock().append.prompt(lane) as u8;
    let request = DataRequest::Append { chunk, epoch, capability, chain, prompt };
    let patience = if datanodes.health.is_suspect(head.node) { PROGRESS_SUSPECT } else { PROGRESS };
    tokio::time::timeout(patience, async {
        let connection = datanodes.connect(&head).await?;
        let (mut send, recv) = connection.open_bulk_with(ring).await?;
        send.send_request(&request).await?;
        Ok((connection, send, recv))
    })
    .await
    .unwrap_or(Err(RpcError::Timeout(patience.as_millis())))
}

/// Whether the node keeps up is watched where its acknowledgements arrive.
async fn send_items(
    writer: &ChunkWriter,
    lane: usize,
    mut send: SendStream,
    mut items: mpsc::UnboundedReceiver<LaneItem>,
) -> Result<(), RpcError> {
    let mut parts = Vec::new();
    while let Some(first) = items.recv().await {
        // What has waited for each other goes in one piece.
        let mut others = 0;
        if first.may_wait() {
            let _ = tokio::time::timeout(TRAIL, writer.lanes[lane].hurry.notified()).await;
            others = items.len();
        }
        let mut finished = false;
        for item in std::iter::once(first).chain(std::iter::from_fn(|| items.try_recv().ok()).take(others)) {
            match item {
                LaneItem::Frames(frames, urgency) => {
                    let written = writer.state.lock().append.written(lane);
                    let announced = send.ring().and_then(|ring| frames::leave(ring, &frames, written));
                    parts.extend(announced.unwrap_or_else(|| frames::items(&frames)));
                    // In one go with the bytes: a node that finds both writes and syncs without a wait in between.
                    parts.extend((urgency == Urgency::Synced).then_some(SYNC));
                }
                LaneItem::Sync => parts.push(SYNC),
                LaneItem::Finish => {
                    finished = true;
                    break;
                }
            }
        }
        send.send_raw_all(&mut parts).await?;
        parts.clear();
        if finished {
            send.finish();
            break;
        }
    }
    Ok(())
}

async fn receive_events(
    datanodes: &Datanodes,
    writer: &Arc<ChunkWriter>,
    lane: usize,
    route: &[ReplicaAt],
    connection: &Connection,
    recv: RecvStream,
) -> Result<(), LaneFailure> {
    let head = route[0].node;
    let mut last_progress = Instant::now();
    let mut silence = Silence::default();
    let mut next_check = last_progress + CHECK;
    let mut event = Box::pin(next_event(recv));
    loop {
        let (owes_bytes, owes_sync) = writer.state.lock().append.owes(lane);
        let patience = match (owes_bytes, owes_sync, writer.shape) {
            (true, _, Shape::FanOut) => Some(PROGRESS),
            (true, _, Shape::Chain) => Some(PROGRESS + PROGRESS_HOP * writer.location.replicas.len() as u32),
            (false, true, _) => Some(PROGRESS_SYNC),
            (false, false, _) => None,
        };
        let patience = match patience {
            Some(patience) if datanodes.health.is_suspect(head) => Some(patience.min(PROGRESS_SUSPECT)),
            patience => patience,
        };
        let check = async {
            match patience {
                Some(patience) => {
                    let too_late = last_progress + patience;
                    tokio::time::sleep_until(too_late.min(next_check)).await;
                    Instant::now() >= too_late
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            (received, recv) = &mut event => {
                match received {
                    // They have made the chunk and synced it: whatever they were suspected of is over.
                    Ok(Some(AppendEvent::Ready)) => route.iter().for_each(|replica| datanodes.health.trust(replica.node)),
                    Ok(Some(AppendEvent::Ack { written, synced })) => writer.handle_ack(lane, written, synced),
                    Ok(Some(AppendEvent::Failed { node, error })) => {
                        return Err(LaneFailure { node, reason: error.to_string() });
                    }
                    Ok(None) if writer.state.lock().append.is_over(lane) => return Ok(()),
                    Ok(None) => {
                        return Err(LaneFailure { node: head, reason: "append stream ended early".into() });
                    }
                    Err(error) => return Err(LaneFailure { node: head, reason: error.to_string() }),
                }
                last_progress = Instant::now();
                // Within a machine it did not come by the connection.
                silence = Silence::default();
                event = Box::pin(next_event(recv));
            }
            // The clock starts when the lane begins to owe something.
            () = writer.lanes[lane].owing.notified() => if patience.is_none() {
                last_progress = Instant::now();
                silence = Silence::default();
                next_check = last_progress + CHECK;
            },
            too_late = check => {
                if too_late {
                    // In a chain, the first node would have named another one by now.
                    return Err(LaneFailure { node: head, reason: "no progress within the deadline".into() });
                }
                next_check = Instant::now() + CHECK;
                if silence.lasts(connection.received()) {
                    // So that nobody else waits for it.
                    connection.close();
                    return Err(LaneFailure { node: head, reason: "not heard any more".into() });
                }
            }
        }
    }
}

/// Checks at which nothing new had been received.
#[derive(Default)]
struct Silence {
    received: u64,
    checks: u32,
}

impl Silence {
    fn lasts(&mut self, received: u64) -> bool {
        self.checks = if received == self.received { self.checks + 1 } else { 0 };
        self.received = received;
        self.checks >= SILENT_CHECKS
    }
}

/// The next event together with the stream: receiving cannot be broken off and taken up again.
async fn next_event(mut recv: RecvStream) -> (Result<Option<AppendEvent>, RpcError>, RecvStream) {
    (recv.recv_optional().await, recv)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_gone_when_it_was_not_heard_at_four_checks_in_a_row() {
        let mut silence = Silence::default();
        let heard = [7, 7, 7, 7, 8, 8, 8, 8, 8, 9];
        let gone = heard.map(|received| silence.lasts(received));
        assert_eq!(gone.iter().position(|gone| *gone), Some(8));
        assert!(!gone[9], "it has been heard");
    }
}
