//! Writes one open chunk. `AppendState` makes the decisions, and one task per lane does the I/O.

mod lane;
mod piece;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::ChunkId;
use dfs_proto::msg::meta::{ChunkCommit, ChunkLocation, ReplicaAt};
use dfs_rpc::trace;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info, info_span, warn};

use crate::chunk::append::{AppendState, PieceId, Settled};
use crate::chunk::frames;
use crate::chunk::window::WINDOW_MAX;
use crate::cluster::datanodes::Datanodes;
use crate::cluster::datanodes::small_syncs::{SmallSync, SmallSyncs};
use lane::{LaneFailure, LaneHandle, LaneItem, Urgency, run_lane};
pub(crate) use piece::{ChunkListener, Owner, Piece, PieceListener, Stored};

/// The most unacknowledged bytes in a chunk with fan-out, and the usual window of a stream. Enough for each node of a
/// chain to have a long write in progress while the client prepares the next.
pub(super) const WINDOW: usize = 16 << 20;

/// Every piece takes at least this much of the window, which thereby also bounds the queues of the lanes.
pub(super) const PIECE_COST_MIN: usize = 4 << 10;

/// If the chosen replicas take longer than this to sync, the client asks the others too.
const SYNC_PATIENCE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    Chain,
    FanOut,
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
    small_syncs: Arc<SmallSyncs>,
    lanes: Vec<LaneHandle>,
    /// Cancelled when a failure ends the chunk, which stops the lanes at once.
    stop: CancellationToken,
    /// Notified when data is synced or the chunk ends.
    progress: Notify,
}

struct State {
    append: AppendState,
    owners: HashMap<PieceId, Placed>,
    /// Bytes that the namenode has committed.
    committed: u32,
    /// The number of acknowledged pieces whose owners have not been notified. The chunk must not be sealed while there
    /// are any.
    unreported: usize,
    /// A commit waits for lagging lanes.
    commit_waits: bool,
    /// A task of `sync_for_commit` is running.
    syncs_for_commit: bool,
    last_used: Instant,
}

impl State {
    fn note(&mut self, settled: Settled) -> Settled {
        self.unreported += settled.acked.len();
        settled
    }
}

struct Placed {
    owner: Owner,
    at: u32,
    _window: OwnedSemaphorePermit,
    _small_sync: Option<SmallSync>,
}

impl ChunkWriter {
    /// Starts the append streams of a chunk just allocated.
    pub fn open(
        datanodes: &Arc<Datanodes>,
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
                unreported: 0,
                commit_waits: false,
                syncs_for_commit: false,
                last_used: Instant::now(),
            }),
            order: tokio::sync::Mutex::new(()),
            window: Arc::new(Semaphore::new(if shape == Shape::Chain { WINDOW_MAX } else { WINDOW })),
            small_syncs: datanodes.small_syncs.clone(),
            lanes,
            stop: CancellationToken::new(),
            progress: Notify::new(),
        });
        for (lane, (route, items)) in routes.into_iter().zip(queues).enumerate() {
            let span = info_span!("append", chunk = %writer.chunk(), node = %datanodes.name(route.0.node));
            let run = run_lane(datanodes.clone(), listener.clone(), writer.clone(), lane, route, items);
            tokio::spawn(trace::inherit(run).instrument(span));
        }
        writer
    }

    pub fn chunk(&self) -> ChunkId {
        self.location.chunk
    }

    /// Queues a piece after the earlier ones. Waits while the window is full. Returns the piece if the chunk is full,
    /// is closed or has failed.
    pub async fn append(&self, piece: Piece) -> Result<(), Piece> {
        self.place(piece).await.map(drop)
    }

    /// As `append`, for a journal record and its data, which the caller then passes to `acknowledge`. `None` if the chunk
    /// does not accept them.
    pub async fn append_record(self: &Arc<Self>, bytes: Vec<Bytes>) -> Option<Stored> {
        self.state.lock().unreported += 1;
        let mut stored = Stored { writer: self.clone(), at: 0 };
        stored.at = self.place(Piece { owner: Owner::Record, runs: vec![bytes], sync: true }).await.ok()?;
        Some(stored)
    }

    /// Returns where the piece starts in the chunk.
    async fn place(&self, piece: Piece) -> Result<u32, Piece> {
        let run_len = |run: &Vec<Bytes>| run.iter().map(Bytes::len).sum::<usize>();
        let len: usize = piece.runs.iter().map(run_len).sum();
        let cost = len.clamp(PIECE_COST_MIN, WINDOW) as u32;
        // The semaphore is closed when the chunk accepts no more pieces.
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
            let lags = matches!(piece.owner, Owner::Record) && state.append.may_lag();
            let small_sync = (piece.sync && self.shape == Shape::FanOut).then(|| self.small_syncs.start());
            state.owners.insert(id, Placed { owner: piece.owner, at, _window: permit, _small_sync: small_sync });
            let end = at + len as u32;
            let sync = if piece.sync { state.append.want_sync(end) } else { Vec::new() };
            (at, sync, if lags { Urgency::Lagging } else { Urgency::Now })
        };
        // At most 1 MiB, a quarter of a millisecond: not worth another thread.
        let frames = Arc::new(frames::cut(self.chunk(), at, piece.runs));
        for (number, lane) in self.lanes.iter().enumerate() {
            let urgency = if sync.contains(&number) { Urgency::Synced } else { others };
            lane.send(LaneItem::Frames(frames.clone(), urgency));
        }
        Ok(at)
    }

    /// Stops accepting pieces. The placed pieces are finished and synced, and then the chunk is sealed.
    pub async fn close(&self) {
        // Wait for any task that is placing a piece, so that its frames precede the end of the stream.
        let _order = self.order.lock().await;
        if self.state.lock().append.close() {
            self.finish_lanes();
        }
    }

    /// The caller has closed the chunk and holds `order`. Failed lanes do not receive the message.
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

    /// Waits until enough replicas have synced everything up to `end`. Returns `false` if the chunk has failed, so that
    /// the outcome is unknown.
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

    /// As `sync`, until a record that ends at `end` can count as journaled.
    pub async fn sync_record(&self, end: u32) -> bool {
        self.sync_until(end, |append| append.can_acknowledge(end)).await
    }

    /// Makes every later commit of the chunk include that record. Returns `false` if a datanode that had synced it has
    /// failed since.
    pub fn acknowledge(&self, end: u32) -> bool {
        self.state.lock().append.acknowledge(end)
    }

    /// Whether a commit must wait because a lane lacks journaled data. If so, the lanes send that data at once, and any
    /// progress wakes the committer.
    pub fn holds_up_commit(&self) -> bool {
        let mut state = self.state.lock();
        state.commit_waits = state.append.lags();
        if state.commit_waits {
            self.lanes.iter().for_each(|lane| lane.hurry.notify_one());
        }
        state.commit_waits
    }

    async fn sync_until(&self, end: u32, done: impl Fn(&AppendState) -> bool) -> bool {
        let late = Instant::now() + SYNC_PATIENCE;
        loop {
            let progress = self.progress.notified();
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

    /// Whether the chunk is open, has no piece in flight, and has received none for `age`.
    pub fn is_idle_since(&self, age: Duration) -> bool {
        let state = self.state.lock();
        state.append.is_idle() && !state.append.is_closing() && state.last_used.elapsed() >= age
    }

    /// Whether it takes no more pieces.
    pub fn is_closed(&self) -> bool {
        let state = self.state.lock();
        state.append.is_closing() || state.append.end().is_some()
    }

    /// Whether too few replicas are left for the uncommitted data.
    pub fn is_lost(&self) -> bool {
        self.state.lock().append.end().is_some_and(|end| end.lost)
    }

    /// Whether the chunk has ended, and the owner of every piece has been notified of its outcome.
    pub fn is_settled(&self) -> bool {
        let state = self.state.lock();
        state.append.end().is_some() && state.unreported == 0
    }

    /// This chunk's part of a commit. `used` says that the commit adds extents of it to files, and `seal` is for a
    /// chunk that has ended.
    pub fn chunk_commit(&self, used: bool, seal: bool) -> ChunkCommit {
        let state = self.state.lock();
        // A lost chunk is sealed at its last committed length, up to which all its replicas had the data.
        let lost = state.append.end().is_some_and(|end| end.lost);
        let (len, replicas) = state.append.committable();
        let len = if lost && !used { state.committed } else { len.min(state.append.durable()).max(state.committed) };
        let replicas = replicas.to_vec();
        ChunkCommit { chunk: self.chunk(), epoch: self.location.epoch, len, replicas, seal }
    }

    pub fn has_committed(&self) -> bool {
        self.state.lock().committed > 0
    }

    pub fn handle_committed(&self, len: u32) {
        let mut state = self.state.lock();
        state.committed = state.committed.max(len);
    }

    /// Ends a chunk to which the namenode no longer lets this client write, as if too few replicas were left.
    pub fn abandon(self: &Arc<Self>, reason: &str) {
        let settled = self.state.lock().append.abandon();
        if settled.ended {
            debug!(chunk = %self.chunk(), reason, "abandoned an open chunk");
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
        let (chunk, node, reason) = (self.chunk(), datanodes.name(failure.node), &failure.reason);
        if failure.is_routine() {
            info!(%chunk, %node, %reason, "a datanode left the write pipeline; continuing in a new chunk");
        } else {
            warn!(%chunk, %node, %reason, "a write to a datanode failed; continuing in a new chunk");
        }
        if settled.closed {
            // After any task that is placing a piece, as in `close`.
            let _order = self.order.lock().await;
            self.finish_lanes();
        }
        self.settle(settled);
    }

    /// Reports to the listeners, with no lock held: they take their own. `unreported` depends on the order of the calls.
    fn settle(self: &Arc<Self>, settled: Settled) {
        if settled.ended {
            self.window.close();
            let append = &self.state.lock().append;
            let ended_well =
                append.is_closing() && settled.failed.is_empty() && append.end().is_some_and(|end| !end.lost);
            // After a clean end, the lanes stop by themselves. So do lagging lanes, which may hold the last copy of
            // journaled data.
            if !ended_well && !append.lags() {
                self.stop.cancel();
            }
        }
        for id in settled.acked {
            let Some(placed) = self.state.lock().owners.remove(&id) else { continue };
            match placed.owner {
                Owner::Listener(listener) => {
                    listener.acked(self, placed.at);
                    self.state.lock().unreported -= 1;
                }
                // If the receiver has stopped waiting, the value comes back and is dropped.
                Owner::Direct(reply) => drop(reply.send(Stored { writer: self.clone(), at: placed.at })),
                Owner::Record => self.state.lock().unreported -= 1,
            }
        }
        if settled.ended
            && let Some(listener) = self.listener.upgrade()
        {
            listener.ended(self);
        }
        for id in settled.failed {
            let Some(placed) = self.state.lock().owners.remove(&id) else { continue };
            if let Owner::Listener(listener) = placed.owner {
                listener.failed();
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
