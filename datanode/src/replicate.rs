//! Creates a replica by copying it from other datanodes, on the leader's order.
//!
//! Every frame is verified on arrival. If a source fails, the frames received so far are kept, and the next source
//! continues from there. Three sources that are damaged in different places therefore still yield an intact copy.

use std::sync::Arc;

use dfs_proto::class::Class;
use dfs_proto::msg::activity::Load;
use dfs_proto::msg::data::DataRequest;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::Outcome;
use dfs_proto::{Capability, ChunkId, Epoch, NodeId};
use tracing::{debug, info};

use crate::monitoring::events;
use crate::node::Node;
use crate::scrub::{self, Speed};
use crate::source::{self, SourceError};
use crate::store::{Incoming, Purpose, StoreError, Target, Verdict};

/// The read rate for verifying an existing replica before it is reported as copied.
const VERIFY_BYTES_PER_S: u64 = 256 << 20;

/// Why a copy has failed after `Order::CancelCopy`.
pub const CANCELLED: &str = "the leader cancelled the copy";

pub struct CopyOrder {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub len: u32,
    /// The sources, in the order in which to try them.
    pub sources: Vec<ReplicaAt>,
    pub capability: Capability,
    pub class: Option<Class>,
}

/// Executes a copy order. The outcome reports a verified and synced replica, or the reason for the failure.
pub async fn copy(node: &Arc<Node>, order: CopyOrder) -> Outcome {
    let &CopyOrder { chunk, epoch, len, .. } = &order;
    if already_here(node, chunk, epoch, len).await {
        return Outcome::Copied { chunk, epoch, len };
    }
    let mut bad_sources = Vec::new();
    let began = tokio::time::Instant::now();
    let fetched = fetch(node, &order, &mut bad_sources).await;
    let has_failed = fetched.is_err() && !node.orders.is_copy_cancelled(chunk);
    events::finished(&events::COPY, chunk, began.elapsed(), has_failed);
    match fetched {
        Ok(()) => {
            events::TOTALS.written_bytes.increment(len.into());
            node.meter.add(Load { operations: 1, written_bytes: len.into(), ..Load::default() });
            info!(%epoch, len, "chunk copied");
            Outcome::Copied { chunk, epoch, len }
        }
        Err(reason) => {
            // The leader logs the warning, because only it knows whether the chunk was deleted meanwhile.
            info!(%epoch, reason, ?bad_sources, "failed to copy a chunk");
            Outcome::CopyFailed { chunk, epoch, reason, bad_sources }
        }
    }
}

/// Whether this datanode already has an intact replica with this epoch and length.
pub async fn already_here(node: &Arc<Node>, chunk: ChunkId, epoch: Epoch, len: u32) -> bool {
    if !node.store.has_sealed(chunk, epoch, len) {
        return false;
    }
    let verdict = scrub::verify(node, chunk, Speed::BytesPerS(VERIFY_BYTES_PER_S)).await;
    matches!(verdict, Ok(Verdict::Whole { epoch: here, len: found }) if (here, found) == (epoch, len))
}

async fn fetch(node: &Arc<Node>, order: &CopyOrder, bad_sources: &mut Vec<NodeId>) -> Result<(), String> {
    let (&CopyOrder { chunk, epoch, len, .. }, class) = (order, order.class.clone());
    let begin = node.store.blocking(move |store| {
        store.begin(chunk, epoch, len, Purpose::Data, Target { class: class.as_ref(), ..Target::ANY })
    });
    let mut incoming = begin.await.flatten().map_err(|error| error.to_string())?;
    let mut reasons = Vec::new();
    // This datanode is a source too if every replica is damaged. The loop repeats as long as a round makes progress,
    // because a source that is damaged in one place may be intact in the next.
    let mut before_round = None;
    while incoming.have() < len && before_round != Some(incoming.have()) {
        before_round = Some(incoming.have());
        reasons.clear();
        for source in &order.sources {
            let result;
            (incoming, result) = fetch_from(node, order, source, incoming).await.ok_or("the disk I/O task failed")?;
            match result {
                Ok(()) if incoming.have() < len => return Err(CANCELLED.into()),
                Ok(()) => {}
                Err(SourceError::Here(error)) => return Err(error.to_string()),
                Err(error) => {
                    debug!(
                        source = %source.node, copied_bytes = incoming.have(), %error,
                        "read from a source replica failed"
                    );
                    if matches!(error, SourceError::Bad(_)) && !bad_sources.contains(&source.node) {
                        bad_sources.push(source.node);
                    }
                    reasons.push(format!("node {}: {error}", source.node));
                }
            }
            if incoming.have() == len {
                break;
            }
        }
    }
    if incoming.have() < len {
        return Err(if reasons.is_empty() { "no source replica".into() } else { reasons.join("; ") });
    }
    node.store.blocking(move |store| store.publish(incoming)).await.flatten().map_err(|error| error.to_string())
}

/// Fetches the rest of the copy from one source, unless the leader cancels it. Returns the copy with the frames received, or `None` if the thread
/// that held it is gone.
async fn fetch_from(
    node: &Arc<Node>,
    order: &CopyOrder,
    source: &ReplicaAt,
    mut incoming: Incoming,
) -> Option<(Incoming, Result<(), SourceError>)> {
    let (&CopyOrder { chunk, epoch, len, .. }, offset) = (order, incoming.have());
    let read = DataRequest::Read { chunk, epoch, offset, len: len - offset, capability: order.capability.clone() };
    let mut recv = match source::request(node, read, source).await {
        Ok((recv, _)) => recv,
        Err(error) => return Some((incoming, Err(error))),
    };
    loop {
        let (frames, end) = source::receive_frames(&mut recv).await;
        let write = node.store.blocking(move |store| (store.copy_frames(&mut incoming, &frames), incoming));
        let written;
        (written, incoming) = write.await.ok()?;
        let result = match written {
            Ok(()) => match end {
                None if node.orders.is_copy_cancelled(chunk) => Ok(()),
                None => continue,
                Some(Ok(())) if incoming.have() < len => {
                    Err(SourceError::Bad(format!("the replica ends after {} of {len} bytes", incoming.have())))
                }
                Some(result) => result,
            },
            Err(error @ (StoreError::WrongDigest { .. } | StoreError::NotContiguous { .. } | StoreError::Full(_))) => {
                Err(SourceError::Bad(error.to_string()))
            }
            Err(error) => Err(error.into()),
        };
        return Some((incoming, result));
    }
}
