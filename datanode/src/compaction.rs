//! Compaction: builds a new replica from pieces of other chunks, on the leader's order.
//!
//! The datanode reads its own replicas, or those of other datanodes if it has no intact one. It verifies each source
//! frame, and then puts the bytes into new frames with digests for their new position. No checksum protects the bytes
//! between those two steps, so every datanode that builds the chunk reports a hash of all of it, and the leader
//! compares the hashes.

mod framing;
pub mod runs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfs_proto::limits::{CHUNK_MAX, COMPACTION_PIECES_MAX, COMPACTION_SOURCES_MAX};
use dfs_proto::msg::data::DataRequest;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::{CompactionSource, Outcome, Piece};
use dfs_proto::{ChunkId, Epoch, NodeId};
use dfs_rpc::RpcError;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::{Instrument, Span, debug, info, warn};

use crate::node::Node;
use crate::pacing::Pacer;
use crate::source::{self, SourceError};
use crate::store::{Incoming, Purpose, Reader, Store, StoreError, Target};
use framing::{Framer, Part};
use runs::{Cut, Placed, Run, Runs, in_order};

/// The number of runs that are fetched from other datanodes concurrently. With small pieces, round trips dominate the
/// time. These runs and the frames that overlap their ends take 3 MiB of memory, in addition to the 1 MiB batch being
/// read and the one being written.
const FETCHES_AT_ONCE: usize = 8;

pub struct CompactionOrder {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub pieces: Vec<Piece>,
    pub sources: Vec<CompactionSource>,
}

/// Executes a compaction order. The outcome has the hash of the verified and synced replica, or the reason for the
/// failure.
pub async fn compact(node: &Arc<Node>, order: CompactionOrder, mut pacer: Pacer<'_>) -> Outcome {
    let CompactionOrder { chunk, epoch, .. } = order;
    match make(node, order, &mut pacer).await {
        Ok(hash) => Outcome::Compacted { chunk, epoch, hash },
        Err(reason) => {
            info!(%epoch, reason, "failed to write a compacted chunk");
            Outcome::CompactionFailed { chunk, epoch, reason }
        }
    }
}

/// The replica's length in bytes, if the order is valid.
fn length(order: &CompactionOrder) -> Result<u32, String> {
    let malformed = |what: &str| Err(format!("malformed compaction command: {what}"));
    if order.pieces.is_empty() || order.pieces.len() > COMPACTION_PIECES_MAX {
        return malformed(&format!("{} pieces", order.pieces.len()));
    }
    if order.sources.len() > COMPACTION_SOURCES_MAX {
        return malformed(&format!("{} sources", order.sources.len()));
    }
    let mut total = 0;
    for piece in &order.pieces {
        if usize::from(piece.source) >= order.sources.len() {
            return malformed("a piece refers to an unknown source");
        }
        if piece.len == 0 || piece.offset.checked_add(piece.len).is_none_or(|end| end > CHUNK_MAX) {
            return malformed("a piece has an invalid range");
        }
        total += u64::from(piece.len);
    }
    match u32::try_from(total) {
        Ok(total) if total <= CHUNK_MAX => Ok(total),
        _ => malformed(&format!("{total} bytes in one chunk")),
    }
}

/// Builds the replica unless it already exists, and returns the hash of its bytes.
async fn make(node: &Arc<Node>, order: CompactionOrder, pacer: &mut Pacer<'_>) -> Result<u64, String> {
    let (chunk, epoch, len) = (order.chunk, order.epoch, length(&order)?);
    match already_here(node, &order, len, pacer).await {
        Ok(None) => {}
        Ok(Some(hash)) => return Ok(hash),
        Err(error) => warn!(%epoch, %error, "the existing replica is unusable; compacting again"),
    }
    let begin =
        node.store.blocking(move |store| store.begin(chunk, epoch, len, Purpose::Compaction, Target::ANY)).await;
    let incoming = begin.flatten().map_err(|error| error.to_string())?;
    let framer = Framer::new(chunk, order.pieces.len() as u32, len);
    let mut making = Making { incoming, framer, hasher: blake3::Hasher::new() };
    let sources = Arc::new(Sources { list: order.sources, known: Mutex::default() });
    let mut runs = Runs::new(&order.pieces);
    let mut parts = read(node, &sources, runs.next_batch()).await?;
    while !parts.is_empty() {
        // One batch is written while the next is read. Both finish before a failure is reported, so that no file is
        // left behind.
        let next = read(node, &sources, runs.next_batch());
        let (written, read) = tokio::join!(write(node, making, parts), next);
        (making, parts) = (written?, read?);
        pacer.rest().await;
    }
    let Making { incoming, hasher, .. } = making;
    node.store.blocking(move |store| store.publish(incoming)).await.flatten().map_err(|error| error.to_string())?;
    info!(%epoch, len, "compacted chunk written");
    Ok(short_hash(&hasher))
}

/// A replica that is being built.
struct Making {
    incoming: Incoming,
    framer: Framer,
    /// The hash of all bytes so far.
    hasher: blake3::Hasher,
}

async fn write(node: &Arc<Node>, mut making: Making, parts: Vec<Part>) -> Result<Making, String> {
    let written = node.store.blocking(move |store| {
        let mut frames = Vec::new();
        for part in &parts {
            making.hasher.update(&part.bytes);
            making.framer.take(part, &mut frames);
        }
        store.copy_frames(&mut making.incoming, &frames)?;
        Ok(making)
    });
    written.await.flatten().map_err(|error: StoreError| error.to_string())
}

/// The first eight bytes of the hash, in little-endian order.
pub fn short_hash(hasher: &blake3::Hasher) -> u64 {
    u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// The hash of the ordered replica, if this datanode already has it. The whole replica is read and verified again.
///
/// # Errors
/// Fails if the replica exists but is not intact.
async fn already_here(
    node: &Arc<Node>,
    order: &CompactionOrder,
    len: u32,
    pacer: &mut Pacer<'_>,
) -> Result<Option<u64>, StoreError> {
    let &CompactionOrder { chunk, epoch, .. } = order;
    if !node.store.has_sealed(chunk, epoch, len) {
        return Ok(None);
    }
    let reader = node.store.blocking(move |store| store.reader(chunk, epoch, 0, len)).await??;
    let mut rereading = Rereading { chunk, reader, hasher: blake3::Hasher::new(), have: 0 };
    loop {
        let (back, more) = node.store.blocking(move |_| rereading.step().map(|more| (rereading, more))).await??;
        rereading = back;
        if !more {
            break;
        }
        pacer.rest().await;
    }
    match rereading.have {
        have if have == len => Ok(Some(short_hash(&rereading.hasher))),
        here => Err(StoreError::Short { chunk, here, asked: len }),
    }
}

struct Rereading {
    chunk: ChunkId,
    reader: Reader,
    hasher: blake3::Hasher,
    /// The length of the prefix that has been read and verified.
    have: u32,
}

impl Rereading {
    /// Reads about 1 MiB more, and returns whether any bytes remain.
    fn step(&mut self) -> Result<bool, StoreError> {
        let chunk = self.chunk;
        let Some(batch) = self.reader.next_batch()? else { return Ok(false) };
        for (frame, bytes) in batch.iter() {
            if frame.offset != self.have {
                return Err(StoreError::NotContiguous { chunk, end: self.have, found: frame.offset });
            }
            if !frame.matches(chunk, &bytes) {
                return Err(StoreError::WrongDigest { chunk, offset: frame.offset });
            }
            self.hasher.update(&bytes);
            self.have = frame.end();
        }
        Ok(true)
    }
}

/// The source chunks, and the failures seen so far while reading them.
struct Sources {
    list: Vec<CompactionSource>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The datanodes that did not answer, with the reason. They are not asked again, because each run would wait for a
    /// timeout.
    silent: BTreeMap<NodeId, String>,
    /// The replicas, by source and datanode, that have failed for a run. They may be intact for another run, so they
    /// are still tried, but last.
    failed: BTreeSet<(usize, NodeId)>,
    /// The sources whose local replica needs verification.
    suspected: BTreeSet<usize>,
}

impl Sources {
    /// The replicas of a source on other nodes, in the order in which to ask them.
    fn in_turn(&self, source: usize, me: NodeId) -> Vec<ReplicaAt> {
        let known = self.known.lock();
        let others = self.list[source].replicas.iter().filter(|replica| replica.node != me);
        let mut others: Vec<_> = others.cloned().collect();
        others.sort_by_key(|replica| known.failed.contains(&(source, replica.node)));
        others
    }

    fn silence(&self, node: NodeId) -> Option<String> {
        self.known.lock().silent.get(&node).cloned()
    }

    fn record_failure(&self, source: usize, node: NodeId, error: &SourceError) {
        let mut known = self.known.lock();
        match error {
            SourceError::Here(_) => {}
            // The datanode responds, although it cannot serve this chunk.
            SourceError::Bad(_) | SourceError::Away(RpcError::Refused(_)) => {
                known.failed.insert((source, node));
            }
            SourceError::Away(error) => {
                known.silent.insert(node, error.to_string());
            }
        }
    }

    /// Schedules a full verification of the local replica of a source if the read error points to that replica. The
    /// verification reports any damage.
    fn suspect(&self, node: &Node, source: usize, error: &StoreError) {
        use StoreError::{Damaged, NotContiguous, WrongDigest};
        let damaged = matches!(error, Damaged { .. } | NotContiguous { .. } | WrongDigest { .. });
        if damaged && self.known.lock().suspected.insert(source) {
            info!(%error, "cannot use the local replica of a compaction source");
            node.orders.suspect(self.list[source].chunk);
        }
    }
}

/// Reads a batch of runs from the local replicas in one call, and fetches the rest from other datanodes. Returns the
/// parts of all runs, in order.
///
/// # Errors
/// Returns the reason why no replica could supply a run.
async fn read(node: &Arc<Node>, sources: &Arc<Sources>, batch: Vec<Run>) -> Result<Vec<Part>, String> {
    let own = sources.clone();
    let here = node.store.blocking(move |store| read_here(store, &own.list, batch));
    let mut parts = Vec::new();
    // Dropping the set cancels the fetches in progress.
    let mut fetches = JoinSet::new();
    for (run, found) in here.await.map_err(|error| error.to_string())? {
        match found {
            Ok(found) => parts.extend(found),
            Err(error) => {
                sources.suspect(node, run.source, &error);
                if fetches.len() == FETCHES_AT_ONCE {
                    keep_next(&mut fetches, &mut parts).await?;
                }
                fetches.spawn(fetch(node.clone(), sources.clone(), run, error).instrument(Span::current()));
            }
        }
    }
    while !fetches.is_empty() {
        keep_next(&mut fetches, &mut parts).await?;
    }
    Ok(in_order(parts))
}

/// Waits for the next fetch to finish, and adds its parts.
async fn keep_next(fetches: &mut JoinSet<Result<Vec<Placed>, String>>, parts: &mut Vec<Placed>) -> Result<(), String> {
    if let Some(fetched) = fetches.join_next().await {
        parts.extend(fetched.map_err(|error| error.to_string())??);
    }
    Ok(())
}

/// A run, and its parts or the reason why this datanode cannot read them.
type Found = (Run, Result<Vec<Placed>, StoreError>);

/// Reads a batch from this datanode's own replicas. The runs of a source follow each other, and share one reader.
pub fn read_here(store: &Store, sources: &[CompactionSource], batch: Vec<Run>) -> Vec<Found> {
    let mut open: Option<(usize, Reader)> = None;
    let mut read_run = |run: &Run| -> Result<Vec<Placed>, StoreError> {
        let &CompactionSource { chunk, epoch, .. } = &sources[run.source];
        let mut reader = match open.take() {
            Some((source, mut reader)) if source == run.source => {
                reader.seek(run.offset(), run.span())?;
                reader
            }
            _ => store.reader(chunk, epoch, run.offset(), run.span())?,
        };
        let mut cut = Cut::new(chunk, run);
        while !cut.is_complete()
            && let Some(frames) = reader.next_batch()?
        {
            frames.iter().try_for_each(|(frame, bytes)| cut.take(frame, &bytes))?;
        }
        open = Some((run.source, reader));
        cut.finish()
    };
    let mut found = Vec::new();
    for run in batch {
        let parts = read_run(&run);
        found.push((run, parts));
    }
    found
}

/// Tries the replicas on other datanodes in turn until one supplies the whole run. `here` is why the local read failed.
async fn fetch(node: Arc<Node>, sources: Arc<Sources>, run: Run, here: StoreError) -> Result<Vec<Placed>, String> {
    let mut reasons = Vec::new();
    for replica in sources.in_turn(run.source, node.id()) {
        if let Some(silence) = sources.silence(replica.node) {
            reasons.push(format!("node {}: {silence}", replica.node));
            continue;
        }
        match fetch_from(&node, &sources.list[run.source], &run, &replica).await {
            Ok(parts) => return Ok(parts),
            Err(error) => {
                debug!(source = %replica.node, offset = run.offset(), %error, "read from a source replica failed");
                sources.record_failure(run.source, replica.node, &error);
                reasons.push(format!("node {}: {error}", replica.node));
            }
        }
    }
    reasons.push(format!("local replica: {here}"));
    let chunk = sources.list[run.source].chunk;
    Err(format!("cannot read chunk {chunk} at byte {}: {}", run.offset(), reasons.join("; ")))
}

async fn fetch_from(
    node: &Arc<Node>,
    source: &CompactionSource,
    run: &Run,
    replica: &ReplicaAt,
) -> Result<Vec<Placed>, SourceError> {
    let &CompactionSource { chunk, epoch, ref capability, .. } = source;
    let read =
        DataRequest::Read { chunk, epoch, offset: run.offset(), len: run.span(), capability: capability.clone() };
    let (mut recv, _) = source::request(node, read, replica).await?;
    // One call can receive a whole run, including the frames that overlap its ends.
    let (frames, end) = source::receive_frames(&mut recv).await;
    let mut cut = Cut::new(chunk, run);
    let cutting = node.store.blocking(move |_| {
        frames.iter().try_for_each(|(frame, bytes)| cut.take(frame, bytes))?;
        cut.finish()
    });
    match (cutting.await?, end) {
        (Ok(parts), _) => Ok(parts),
        (Err(StoreError::Short { .. }), Some(Err(broke_off))) => Err(broke_off),
        (Err(error), _) => Err(SourceError::Bad(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::{Access, Capability, CapabilityKey, Timestamp};

    use super::*;

    #[test]
    fn an_order_that_makes_no_sense_is_refused() {
        let key = CapabilityKey { number: 1, secret: [9; 32] };
        let capability = Capability::sign(&key, ChunkId(1), Access::Read, NodeId(1), Timestamp { secs: 0, nanos: 0 });
        let source = CompactionSource { chunk: ChunkId(1), epoch: Epoch(2), replicas: Vec::new(), capability };
        let order = |pieces: Vec<(u16, u32, u32)>, sources: usize| CompactionOrder {
            chunk: ChunkId(9),
            epoch: Epoch(2),
            pieces: pieces.into_iter().map(|(source, offset, len)| Piece { source, offset, len }).collect(),
            sources: vec![source.clone(); sources],
        };
        assert_eq!(length(&order(vec![(0, 0, CHUNK_MAX)], 1)), Ok(CHUNK_MAX));
        assert_eq!(
            length(&order(vec![(63, CHUNK_MAX - 2, 2); COMPACTION_PIECES_MAX], COMPACTION_SOURCES_MAX)),
            Ok(16_384)
        );
        let malformed = [
            order(vec![], 1),
            order(vec![(0, 0, 1); COMPACTION_PIECES_MAX + 1], 1),
            order(vec![(0, 0, 1)], COMPACTION_SOURCES_MAX + 1),
            order(vec![(1, 0, 1)], 1),
            order(vec![(0, 0, 1)], 0),
            order(vec![(0, 0, 0)], 1),
            order(vec![(0, u32::MAX, 2)], 1),
            order(vec![(0, 1, CHUNK_MAX)], 1),
            order(vec![(0, 0, CHUNK_MAX), (0, 0, 1)], 1),
            order(vec![(0, 0, CHUNK_MAX); 65], 1),
        ];
        for order in malformed {
            assert!(
                length(&order).unwrap_err().starts_with("malformed compaction command: "),
                "{:?}",
                order.pieces.first()
            );
        }
    }
}
