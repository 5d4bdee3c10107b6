//! One append stream of a chunk: sends the queued frames, receives acknowledgements, and detects a stalled datanode.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::data::{AppendEvent, DataRequest, append_item};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{ErrorKind, NodeId};
use dfs_rpc::{Connection, RecvStream, RpcError, SendStream};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tracing::debug;

use super::{ChunkListener, ChunkWriter, Shape};
use crate::chunk::frames::{self, Frames};
use crate::cluster::datanodes::Datanodes;
use crate::deadline::within;

/// A lane fails if it has unacknowledged bytes and makes no progress for this long. A chain gets extra time for each of
/// its datanodes, as the datanodes do themselves, so that the one nearest to the failure reports first and names the
/// culprit.
const PROGRESS: Duration = Duration::from_secs(5);
const PROGRESS_HOP: Duration = Duration::from_secs(1);

/// A lane that only has a sync outstanding gets longer, because a busy disk is slow.
const PROGRESS_SYNC: Duration = Duration::from_secs(30);

/// How long journal records are collected for a datanode that is not asked to sync. A batch costs both ends hardly more
/// than one record.
const LAG_MAX: Duration = Duration::from_millis(10);

/// The limit for a lane whose datanode has just failed another lane, for both bytes and syncs.
const PROGRESS_SUSPECT: Duration = Duration::from_secs(3);

/// How often a waiting lane checks whether its datanode has become suspect or silent.
const CHECK: Duration = Duration::from_millis(500);

/// A datanode with outstanding work counts as dead if it is silent at this many checks in a row. A live one reports
/// once a second, and may be a second late. The connection's own timeout would take longer. The client counts checks
/// instead of time, because this process may itself have been paused.
const SILENT_CHECKS: u32 = 4;

pub(super) struct LaneHandle {
    /// The channel is unbounded, but the writer's window limits its content.
    pub queue: mpsc::UnboundedSender<LaneItem>,
    /// Notified when the lane has new outstanding work.
    pub owing: Notify,
    /// Notified when the queued items must be sent without further delay.
    pub hurry: Notify,
}

impl LaneHandle {
    /// A lane that has ended ignores the item, and its pieces have already been settled.
    pub fn send(&self, item: LaneItem) {
        let may_wait = item.may_wait();
        let _ = self.queue.send(item);
        self.owing.notify_one();
        if !may_wait {
            self.hurry.notify_one();
        }
    }
}

const SYNC: Bytes = Bytes::from_static(&[append_item::SYNC]);

pub(super) enum LaneItem {
    Frames(Arc<Frames>, Urgency),
    Sync,
    Finish,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// Sent at once, followed by a sync.
    Synced,
    Now,
    /// After `LAG_MAX`, or with the next item that cannot wait.
    Lagging,
}

impl LaneItem {
    fn may_wait(&self) -> bool {
        matches!(self, LaneItem::Frames(_, Urgency::Lagging))
    }
}

/// Why a lane ended, and which datanode caused it.
pub(super) struct LaneFailure {
    pub node: NodeId,
    pub kind: ErrorKind,
    pub reason: String,
}

impl LaneFailure {
    fn new(node: NodeId, kind: ErrorKind, reason: impl ToString) -> LaneFailure {
        LaneFailure { node, kind, reason: reason.to_string() }
    }

    /// Whether the cause also occurs in a healthy cluster: the leader moves a replica, or a datanode is busy or restarts.
    /// The client cannot tell a restart from a crash, so it leaves warnings about unreachable datanodes to the leader.
    pub fn is_routine(&self) -> bool {
        !matches!(self.kind, ErrorKind::Internal | ErrorKind::Corrupt)
    }
}

/// Runs one append stream to its end. Holding `_listener` keeps it alive until every piece has been reported.
pub(super) async fn run_lane(
    datanodes: Arc<Datanodes>,
    _listener: Arc<dyn ChunkListener>,
    writer: Arc<ChunkWriter>,
    lane: usize,
    (head, chain): (ReplicaAt, Vec<ReplicaAt>),
    items: mpsc::UnboundedReceiver<LaneItem>,
) {
    let work = async {
        let blame = |error: RpcError| LaneFailure::new(head.node, error.kind(), error);
        let (connection, send, recv) = start(&datanodes, &writer, lane, head, chain.clone()).await.map_err(blame)?;
        let sending = async { send_items(&writer, lane, send, items).await.map_err(blame) };
        let route: Vec<ReplicaAt> = std::iter::once(head).chain(chain).collect();
        let receiving = receive_events(&datanodes, &writer, lane, &route, &connection, recv);
        tokio::try_join!(sending, receiving).map(|_| ())
    };
    tokio::select! {
        () = writer.stop.cancelled() => debug!("append stream cancelled"),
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
    within(patience, async {
        let connection = datanodes.connect(&head).await?;
        let (mut send, recv) = connection.open_bulk().await?;
        send.send_request(&request).await?;
        Ok((connection, send, recv))
    })
    .await
}

/// Sends the queued items. The code that receives the acknowledgements checks whether the datanode keeps up.
async fn send_items(
    writer: &ChunkWriter,
    lane: usize,
    mut send: SendStream,
    mut items: mpsc::UnboundedReceiver<LaneItem>,
) -> Result<(), RpcError> {
    let mut parts = Vec::new();
    while let Some(first) = items.recv().await {
        // Items that were collected are sent in one write.
        let mut others = 0;
        if first.may_wait() {
            let _ = tokio::time::timeout(LAG_MAX, writer.lanes[lane].hurry.notified()).await;
            others = items.len();
        }
        let mut finished = false;
        for item in std::iter::once(first).chain(std::iter::from_fn(|| items.try_recv().ok()).take(others)) {
            match item {
                LaneItem::Frames(frames, urgency) => {
                    parts.extend(frames::items(&frames));
                    // Send the sync with the data, so that the datanode writes and syncs without a wait in between.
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
                    // These datanodes have created and synced the chunk, so they are no longer suspect.
                    Ok(Some(AppendEvent::Ready)) => route.iter().for_each(|replica| datanodes.health.trust(replica.node)),
                    Ok(Some(AppendEvent::Ack { written, synced })) => writer.handle_ack(lane, written, synced),
                    Ok(Some(AppendEvent::Failed { node, error })) => {
                        return Err(LaneFailure::new(node, error.kind, error));
                    }
                    Ok(None) if writer.state.lock().append.is_over(lane) => return Ok(()),
                    Ok(None) => {
                        return Err(LaneFailure::new(head, ErrorKind::Unavailable, "the datanode closed the append stream early"));
                    }
                    Err(error) => return Err(LaneFailure::new(head, error.kind(), error)),
                }
                last_progress = Instant::now();
                // On the same machine, the event did not arrive through the connection.
                silence = Silence::default();
                event = Box::pin(next_event(recv));
            }
            // The timeout starts when the lane begins to have outstanding work.
            () = writer.lanes[lane].owing.notified() => if patience.is_none() {
                last_progress = Instant::now();
                silence = Silence::default();
                next_check = last_progress + CHECK;
            },
            too_late = check => {
                if too_late {
                    // In a chain, the first node would have named another one by now.
                    return Err(LaneFailure::new(head, ErrorKind::Timeout, "timed out waiting for an acknowledgement"));
                }
                next_check = Instant::now() + CHECK;
                if silence.lasts(connection.received()) {
                    // Close the connection, so that no other request waits for this datanode.
                    connection.close();
                    return Err(LaneFailure::new(head, ErrorKind::Timeout, "the datanode stopped responding"));
                }
            }
        }
    }
}

/// Counts the checks at which nothing new had been received.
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

/// Returns the next event together with the stream, because receiving cannot be cancelled and resumed.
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
