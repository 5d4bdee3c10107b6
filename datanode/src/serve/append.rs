//! Serves one append stream: receives frames, verifies and writes them, and forwards them down the chain.
//!
//! Four futures run concurrently. `intake` receives frames, `write_local` writes them, `Downstream::run` forwards them
//! and receives acknowledgements, and the loop in `pump` acknowledges upstream what this datanode and all later ones
//! have done. They share two queues and a window of bytes. A frame holds its part of the window until it has been both
//! written and forwarded, so a slow disk or a slow neighbour makes the sender wait instead of filling memory.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use dfs_proto::limits::REPLICATION_MAX;
use dfs_proto::msg::data::AppendEvent;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{Access, Capability, ChunkId, Epoch, ErrorKind, NodeId, PeerIdentity, WireError};
use dfs_rpc::{RecvStream, SendStream};
use futures::future::BoxFuture;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{debug, info};

use super::backlog::{Backlog, Job, STREAMED_MIN};
use super::downstream::Downstream;
use super::intake::{Intake, Item};
use super::window::{WINDOW_FRAMES, Window};
use super::within;
use crate::monitoring::events;
use crate::node::Node;
use crate::queues::Client;
use crate::store::{OpenChunk, StoreError, SyncPace};

/// The capacity of each queue. Syncs count as items, so a queue full of syncs also makes the sender wait.
const QUEUE_ITEMS: usize = WINDOW_FRAMES;

/// Jobs of one stream in flight, so that the disk has the next write when it finishes one.
const JOBS_MAX: u32 = 2;

/// How long after their arrival frames may wait for the next node to verify them (`backlog`).
const VOUCH_PATIENCE: Duration = Duration::from_millis(250);

/// The deadline for opening the chunk, or for writing a batch of frames, on the local disk. Datanodes earlier in the
/// chain allow more time, so that the one nearest to a fault times out first and identifies it.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(4);

/// If a write and its sync finish within this time, the write needs no separate acknowledgement.
const QUICK: Duration = Duration::from_millis(200);

/// A disk that writes a stream at this many bytes per second gets long jobs. Writes to the page cache do not count,
/// because it is fast only until it is full.
const QUICK_DISK_RATE: f64 = 20e6;

/// As `WRITE_DEADLINE`, for a sync.
pub const SYNC_DEADLINE: Duration = Duration::from_secs(10);

/// The deadline for queuing an event in the stream's send buffer.
const EVENT_DEADLINE: Duration = Duration::from_secs(5);

pub struct Request {
    pub client: Client,
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub capability: Capability,
    pub chain: Vec<ReplicaAt>,
    /// The number of datanodes, starting with this one, that sync on request. With 0, this replica is synced lazily.
    pub prompt: u8,
}

/// Why a stream failed, and which datanode is at fault.
#[derive(Debug)]
pub struct Failure {
    pub node: NodeId,
    pub error: WireError,
}

pub async fn serve(node: &Arc<Node>, peer: PeerIdentity, request: Request, mut send: SendStream, recv: RecvStream) {
    match run(node, peer, request, &mut send, recv).await {
        Ok(()) => debug!("append stream ended"),
        Err(Failure { node: failed, error }) => {
            info!(node = %failed, kind = ?error.kind, error = error.message, "append stream failed");
            let event = AppendEvent::Failed { node: failed, error };
            let _ = tokio::time::timeout(EVENT_DEADLINE, send.send(&event)).await;
        }
    }
    send.finish();
}

async fn run(
    node: &Arc<Node>,
    peer: PeerIdentity,
    request: Request,
    send: &mut SendStream,
    recv: RecvStream,
) -> Result<(), Failure> {
    let here = |error| Failure { node: node.id(), error };
    super::admission::admit(node, &peer, &request.capability, request.chunk, Access::Append).await.map_err(here)?;
    if request.chain.len() >= REPLICATION_MAX as usize || request.chain.iter().any(|next| next.node == node.id()) {
        return Err(here(WireError::new(
            ErrorKind::InvalidArgument,
            "the write pipeline is too long or contains this datanode twice",
        )));
    }
    let overload = || WireError::new(ErrorKind::Unavailable, "too many concurrent append streams");
    let _place = node.append_streams.try_acquire().map_err(|_| here(overload()))?;

    // This does not return at the first error. If the chunk is created but the chain cannot be opened, the chunk must
    // still be told that its stream has ended.
    let (local, downstream) = tokio::join!(open_local(node, &request), Downstream::open(node, &request));
    let (local, downstream) = (local?, downstream?);
    tell(node, send, &AppendEvent::Ready).await?;
    pump(node, &request, local, downstream, send, recv).await
}

/// Runs an opened stream to its end.
async fn pump(
    node: &Arc<Node>,
    request: &Request,
    local: Local,
    downstream: Option<Downstream>,
    send: &mut SendStream,
    recv: RecvStream,
) -> Result<(), Failure> {
    let progress = Progress::default();
    if downstream.is_none() {
        progress.behind_written.store(u32::MAX, Ordering::Release);
        progress.behind_synced.store(u32::MAX, Ordering::Release);
    }
    let (to_disk, for_disk) = mpsc::channel(QUEUE_ITEMS);
    let (to_chain, for_chain) = mpsc::channel(QUEUE_ITEMS);
    let to_chain = downstream.is_some().then_some(to_chain);
    let is_vouched_for = downstream.is_some();
    let chain = async {
        match downstream {
            Some(downstream) => downstream.run(for_chain, &progress).await,
            None => Ok(()),
        }
    };
    let disk = write_local(node, request, &local, for_disk, &progress, is_vouched_for);
    let work = async { tokio::try_join!(intake(node, recv, to_disk, to_chain), disk, chain) };
    tokio::pin!(work);
    let mut told = (0, 0, 0);
    loop {
        let done = tokio::select! {
            // Acknowledge progress before doing more work.
            biased;
            () = progress.moved.notified() => None,
            () = node.leaving.cancelled() => {
                let error = WireError::new(ErrorKind::Unavailable, "this datanode is shutting down");
                Some(Err(Failure { node: node.id(), error }))
            }
            () = local.0.evicted.cancelled() => {
                let error = WireError::new(ErrorKind::Unavailable, "this replica is being moved elsewhere");
                Some(Err(Failure { node: node.id(), error }))
            }
            done = &mut work => Some(done),
        };
        let holds = progress.holds(&local.0);
        if holds != told {
            // The work pauses during this send, so an upstream peer that reads no acknowledgements is not served.
            tell(node, send, &AppendEvent::Ack { written: holds.0, synced: holds.1 }).await?;
            told = holds;
        }
        if let Some(done) = done {
            return done.map(drop);
        }
    }
}

/// The progress of this datanode and of the rest of the chain.
#[derive(Default)]
pub struct Progress {
    written: AtomicU32,
    /// The number of completed syncs. Each is acknowledged, even if it had nothing to write.
    syncs: AtomicU32,
    pub behind_written: AtomicU32,
    pub behind_synced: AtomicU32,
    pub moved: Notify,
    pub behind_moved: Notify,
}

impl Progress {
    /// Returns the bytes written on this and all later datanodes, the bytes synced on those that do not sync lazily,
    /// and the number of completed syncs.
    fn holds(&self, open: &OpenChunk) -> (u32, u32, u32) {
        let written = self.written.load(Ordering::Acquire).min(self.behind_written.load(Ordering::Acquire));
        // The writer does not wait for the sync of a lazily synced replica.
        let synced = if open.is_lazy() { written } else { open.synced() };
        let synced = synced.min(self.behind_synced.load(Ordering::Acquire));
        (written, synced.min(written), self.syncs.load(Ordering::Acquire))
    }
}

/// The locally open chunk. Dropping it ends the chunk's stream on every exit path.
struct Local(Arc<OpenChunk>);

impl Drop for Local {
    fn drop(&mut self) {
        self.0.end_of_stream();
    }
}

async fn open_local(node: &Arc<Node>, request: &Request) -> Result<Local, Failure> {
    let &Request { chunk, epoch, prompt, .. } = request;
    let pace = if prompt == 0 { SyncPace::Lazy } else { SyncPace::Prompt };
    let open = node.store.blocking(move |store| store.create(chunk, epoch, pace).map(Local));
    disk(node.id(), WRITE_DEADLINE, open).await
}

/// Receives items from the stream and puts each into both queues.
async fn intake(
    node: &Arc<Node>,
    recv: RecvStream,
    to_disk: mpsc::Sender<Item>,
    to_chain: Option<mpsc::Sender<Item>>,
) -> Result<(), Failure> {
    let mut intake = Intake::new(recv, Window::new(node.append_spare.clone()));
    while let Some(item) = intake.next().await.map_err(|error| Failure { node: node.id(), error })? {
        // A closed queue means that its consumer has failed, and the consumer reports the reason itself.
        if let Some(to_chain) = &to_chain {
            let _ = to_chain.send(item.clone()).await;
        }
        let _ = to_disk.send(item).await;
    }
    Ok(())
}

/// A job that is running on a disk thread.
struct Running<'a> {
    job: Job,
    /// Yields the chunk's length after the job.
    work: BoxFuture<'static, Result<Result<u32, StoreError>, StoreError>>,
    /// Yields the same length earlier, before the job's sync.
    written: oneshot::Receiver<u32>,
    _places: [Option<SemaphorePermit<'a>>; 2],
}

/// Verifies and writes the queued frames in batches, with one sync for all sync requests in a batch. A sync is in the
/// same disk job as the bytes before it, and one acknowledgement covers both. Long jobs without a sync overlap, and all
/// others run alone.
async fn write_local(
    node: &Arc<Node>,
    request: &Request,
    local: &Local,
    mut queue: mpsc::Receiver<Item>,
    progress: &Progress,
    is_vouched_for: bool,
) -> Result<(), Failure> {
    let (places, is_disk_quick) = (Semaphore::new(JOBS_MAX as usize), AtomicBool::new(false));
    let (chunk, volume) = (request.chunk, node.store.get(request.chunk).map(|replica| replica.volume));
    let (started, running) = mpsc::channel(JOBS_MAX as usize);
    let start_jobs = async {
        let (started, mut backlog, mut end, mut previous) = (started, Backlog::default(), 0u32, None);
        let mut last_sync = 0;
        loop {
            // The semaphore is never closed.
            let place = places.acquire().await.ok();
            let Some(verified) = await_job(&mut backlog, &mut queue, progress, is_vouched_for).await else {
                return Ok(());
            };
            let job = backlog.next_job(verified, is_disk_quick.load(Ordering::Relaxed));
            let frames: Vec<_> = job.frames.iter().flat_map(|item| item.iter()).collect();
            // The range comes from the lengths and not from the sender's offsets, so that two jobs never get the same
            // range.
            let (start, len) = (end, frames.iter().map(|(frame, _)| frame.len).sum::<u32>());
            end = end.saturating_add(len);
            if job.syncs > 0 && (1..STREAMED_MIN as u32).contains(&(end - std::mem::replace(&mut last_sync, end))) {
                local.0.note_small_sync();
            }
            let overlaps = job.syncs == 0 && len as usize >= STREAMED_MIN;
            let other_places = if overlaps { None } else { places.acquire_many(JOBS_MAX - 1).await.ok() };
            let turn = async { Ok(Ok(node.queues.disk(volume, request.client, len as usize).await)) };
            let permit = if len > 0 { disk(node.id(), WRITE_DEADLINE, turn).await? } else { None };
            let ((wrote, written), (ends, ended)) = (oneshot::channel(), oneshot::channel::<()>());
            let (open, sync, previous) =
                (local.0.clone(), job.syncs > 0 && !local.0.is_lazy(), previous.replace(ended));
            let work = node.store.start_blocking(move |store| {
                let _ends = ends;
                if overlaps {
                    let staged = store.stage(&open, start, &frames, verified)?;
                    // If the previous job has failed, the store refuses these frames.
                    let _ = previous.map(oneshot::Receiver::blocking_recv);
                    store.append_staged(&open, &staged)?;
                } else if len > 0 {
                    store.append(&open, &frames, verified)?;
                }
                // Concurrent syncs share their work, so they do not queue.
                drop(permit);
                // The receiver listens only if the job is slow.
                let _ = wrote.send(end);
                if sync { store.sync_open(&open).map(|_| end) } else { Ok(end) }
            });
            let _ = started.send(Running { job, work, written, _places: [place, other_places] }).await;
        }
    };
    tokio::try_join!(start_jobs, finish_jobs(node, chunk, local, running, progress, &is_disk_quick)).map(drop)
}

/// Waits for the jobs in order, so that an acknowledgement covers a prefix of the chunk. A job's deadline starts when the
/// previous job has ended.
async fn finish_jobs(
    node: &Arc<Node>,
    chunk: ChunkId,
    local: &Local,
    mut running: mpsc::Receiver<Running<'_>>,
    progress: &Progress,
    is_disk_quick: &AtomicBool,
) -> Result<(), Failure> {
    let mut early: Option<JoinHandle<()>> = None;
    let (mut past_cache, mut was_quick) = (0, false);
    while let Some(Running { job, work, written, _places }) = running.recv().await {
        node.clients.note_request();
        let (began, before) = (Instant::now(), progress.written.load(Ordering::Acquire));
        if !job.frames.is_empty() {
            let end = in_two_steps(node.id(), work, written, progress).await;
            events::finished(&events::WRITE, chunk, began.elapsed(), end.is_err());
            let end = end?;
            events::TOTALS.written_bytes.increment((end - before).into());
            // The file's total may include the next job.
            let direct_bytes = (local.0.past_cache() - past_cache).min((end - before).into());
            past_cache += direct_bytes;
            let is_quick = direct_bytes as f64 > QUICK_DISK_RATE * began.elapsed().as_secs_f64();
            // A job that overlapped a slow one can seem to take no time.
            is_disk_quick.store(std::mem::replace(&mut was_quick, is_quick) && is_quick, Ordering::Relaxed);
            progress.written.store(end, Ordering::Release);
            node.meter.wrote((end - before).into(), began);
            if local.0.is_due_early() && early.as_ref().is_none_or(JoinHandle::is_finished) {
                let (store, open) = (node.store.clone(), local.0.clone());
                // If this sync fails, the next one reports the error.
                early = Some(tokio::task::spawn_blocking(move || drop(store.sync_open(&open))));
            }
        } else if !local.0.is_lazy() {
            disk(node.id(), SYNC_DEADLINE, work).await?;
            node.meter.wrote(0, began);
        }
        progress.syncs.fetch_add(job.syncs, Ordering::AcqRel);
        progress.moved.notify_one();
    }
    if let Some(sync) = early {
        // The early sync must not outlive its stream.
        let _ = tokio::time::timeout(SYNC_DEADLINE, sync).await;
    }
    Ok(())
}

/// Fills the backlog until its first item is due. Returns the offset up to which the next datanode has verified the
/// chunk, or `None` at the end of the stream.
async fn await_job(
    backlog: &mut Backlog,
    queue: &mut mpsc::Receiver<Item>,
    progress: &Progress,
    is_vouched_for: bool,
) -> Option<u32> {
    if backlog.len() == 0 {
        backlog.push(queue.recv().await?);
    }
    loop {
        while backlog.len() < QUEUE_ITEMS
            && let Ok(item) = queue.try_recv()
        {
            backlog.push(item);
        }
        if !is_vouched_for {
            return Some(0);
        }
        let verified = progress.behind_written.load(Ordering::Acquire);
        let Some(frames) = backlog.unhurried().filter(|frames| frames.end() > verified) else { return Some(verified) };
        let until = frames.arrived + VOUCH_PATIENCE;
        tokio::select! {
            biased;
            () = progress.behind_moved.notified() => {}
            Some(item) = queue.recv(), if backlog.len() < QUEUE_ITEMS => backlog.push(item),
            () = tokio::time::sleep_until(until) => return Some(verified),
        }
    }
}

/// Waits for a job that writes and may then sync. If the sync is slow, the write is acknowledged first, because the
/// peer's deadline for a write is shorter.
async fn in_two_steps(
    node: NodeId,
    work: impl Future<Output = Result<Result<u32, StoreError>, StoreError>>,
    written: oneshot::Receiver<u32>,
    progress: &Progress,
) -> Result<u32, Failure> {
    let mut work = pin!(work);
    if let Ok(done) = tokio::time::timeout(QUICK, &mut work).await {
        return disk(node, WRITE_DEADLINE, std::future::ready(done)).await;
    }
    if let Ok(end) = disk(node, WRITE_DEADLINE - QUICK, async { Ok(Ok(written.await)) }).await? {
        progress.written.store(end, Ordering::Release);
        progress.moved.notify_one();
    }
    disk(node, SYNC_DEADLINE, work).await
}

/// Waits for the disk, with a deadline.
async fn disk<T>(
    node: NodeId,
    deadline: Duration,
    work: impl Future<Output = Result<Result<T, StoreError>, StoreError>>,
) -> Result<T, Failure> {
    let error = match tokio::time::timeout(deadline, work).await {
        Ok(Ok(Ok(value))) => return Ok(value),
        Ok(Ok(Err(error)) | Err(error)) => error.into(),
        Err(_) => WireError::new(ErrorKind::Timeout, format!("the disk took more than {} ms", deadline.as_millis())),
    };
    Err(Failure { node, error })
}

async fn tell(node: &Arc<Node>, send: &mut SendStream, event: &AppendEvent) -> Result<(), Failure> {
    within(EVENT_DEADLINE, send.send(event)).await.map_err(|error| Failure { node: node.id(), error: error.to_wire() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: NodeId = NodeId(1);

    /// Runs a job that writes 7 bytes at once and lasts for `takes` in total.
    async fn steps(takes: Duration, progress: &Progress) -> Result<u32, ErrorKind> {
        let (wrote, written) = oneshot::channel();
        wrote.send(7).unwrap();
        let work = async {
            tokio::time::sleep(takes).await;
            Ok(Ok(7))
        };
        in_two_steps(HERE, work, written, progress).await.map_err(|failure| failure.error.kind)
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_written_is_told_before_a_slow_sync_and_together_with_a_quick_one() {
        let told = |progress: &Progress| progress.written.load(Ordering::Acquire);
        let progress = Progress::default();
        assert_eq!(steps(QUICK / 2, &progress).await, Ok(7));
        assert_eq!(told(&progress), 0, "by whoever waits for it");

        let slow = steps(WRITE_DEADLINE + QUICK, &progress);
        let mut slow = pin!(slow);
        assert!(tokio::time::timeout(2 * QUICK, &mut slow).await.is_err());
        assert_eq!(told(&progress), 7);
        tokio::time::timeout(QUICK, progress.moved.notified()).await.unwrap();
        assert_eq!(slow.await, Ok(7), "a sync has longer than a write");
        assert_eq!(steps(2 * SYNC_DEADLINE, &progress).await, Err(ErrorKind::Timeout));
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_does_not_write_in_time_is_not_waited_for_as_if_it_synced() {
        let (_wrote, written) = oneshot::channel();
        let started = Instant::now();
        let failed = in_two_steps(HERE, std::future::pending(), written, &Progress::default()).await;
        assert_eq!(failed.map_err(|failure| failure.error.kind).unwrap_err(), ErrorKind::Timeout);
        assert_eq!(started.elapsed(), WRITE_DEADLINE);
    }
}
