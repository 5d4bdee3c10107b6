//! Runs compactions: starts those that `search` chooses, orders the datanodes to write the new chunks, and relocates the
//! extents. The compactions in progress are in the rows, so the next leader continues them.

mod regions;
mod search;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::admin_state;
use dfs_meta::state::rows::{self, ChunkRow, ChunkState, CompactionRow};
use dfs_meta::{Command, Fault, View};
use dfs_planner::compaction::{self, CompactionPlan};
use dfs_proto::limits::RANGE_EXTENTS_MAX;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::{CompactionSource, Order};
use dfs_proto::{ChunkId, ErrorKind, NodeId, WireError};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::driver::rest;
use super::{read_capability, signing_key};
use crate::leader::Next;
use crate::namenode::Namenode;
use crate::server::placement::chunk_id_turn;
use crate::survey;
use search::{Search, Start};

/// Time between two steps without a hint.
const TICK: Duration = Duration::from_secs(2);
/// After looking for work, the worker waits this many times as long before it looks again.
const REST_FACTOR: u32 = 9;
/// The most extents that one search returns.
const LEFT_MAX: usize = 64 << 10;

/// The worker's state during one term.
struct Term {
    number: u64,
    /// Shared with the thread that reads the rows.
    search: Arc<Mutex<Search>>,
    next_look: Instant,
}

impl Term {
    fn new(number: u64) -> Term {
        let now = Instant::now();
        Term { number, search: Arc::new(Mutex::new(Search::new(now))), next_look: now }
    }
}

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let (mut current, mut pause): (Option<Term>, _) = (None, TICK);
    while rest(pause, Some(&namenode.compaction_wanted), &shutdown).await {
        pause = TICK;
        let Some(number) = namenode.leading().ok().filter(|_| !namenode.in_safe_mode()) else {
            current = None;
            continue;
        };
        let mut term = current.take().filter(|term| term.number == number).unwrap_or_else(|| Term::new(number));
        match step(&namenode, &mut term).await {
            Ok(true) => pause = term.next_look.saturating_duration_since(Instant::now()).min(TICK),
            Ok(false) => {}
            Err(error) => super::log_retry("compaction failed", &error),
        }
        current = Some(term);
    }
}

/// Returns whether the worker should look for work as soon as it has rested.
async fn step(namenode: &Arc<Namenode>, term: &mut Term) -> Result<bool, WireError> {
    let under_way = namenode
        .read_long(|view| {
            let rows = rows::compactions(view)?.into_iter();
            rows.map(|(chunk, row)| Ok((chunk, row, rows::chunk(view, chunk)?))).collect::<Result<Vec<_>, _>>()
        })
        .await?;
    for (chunk, compaction, row) in under_way {
        let Some(row) = row else { continue };
        advance(namenode, &term.search, chunk, &compaction, &row).await?;
    }
    if Instant::now() < term.next_look {
        return Ok(true);
    }
    let search = term.search.clone();
    let (starts, took, has_more) = namenode.blocking(move |me| look(me, &mut search.lock())).await?;
    term.next_look = Instant::now() + took * REST_FACTOR;
    for start in starts {
        begin(namenode, start).await?;
    }
    Ok(has_more)
}

/// Returns the compactions to start, the time that the search took, and whether it can go on catching up. Blocks.
fn look(namenode: &Namenode, search: &mut Search) -> Result<(Vec<Start>, Duration, bool), WireError> {
    let hinted = namenode.compaction_hints.take();
    search.record_losses(&hinted);
    // The step brings the index up to date, so every change is either in it or in a later hint.
    let index = match search.is_catching_up() {
        true => survey::step(namenode, |survey, _, _| Ok(survey.compactable()))?.flatten(),
        false => None,
    };
    let began = Instant::now();
    let starts = namenode.read(|view| search.look(namenode, view, hinted, index.as_deref()))?;
    Ok((starts, began.elapsed(), index.is_some() && search.is_catching_up()))
}

/// The next step of a compaction that is in the rows.
async fn advance(
    namenode: &Arc<Namenode>,
    search: &Mutex<Search>,
    chunk: ChunkId,
    compaction: &CompactionRow,
    row: &ChunkRow,
) -> Result<(), WireError> {
    if row.state != ChunkState::Compacting {
        return relocate(namenode, chunk, compaction, row).await;
    }
    let next = match unfit(namenode, &row.replicas)? {
        Some(reason) => Next::GiveUp(reason),
        None => namenode.term.compactions.next(chunk, &row.replicas, Instant::now()),
    };
    match next {
        Next::Order(nodes) if nodes.is_empty() => Ok(()),
        Next::Order(nodes) => order(namenode, chunk, compaction, row, &nodes),
        Next::Complete => {
            search.lock().succeeded();
            relocate(namenode, chunk, compaction, row).await
        }
        Next::GiveUp(reason) => {
            info!(%chunk, reason, "compaction of a chunk was abandoned");
            search.lock().failed(compaction, Instant::now());
            end(namenode, chunk, None).await
        }
    }
}

/// The reason why one of these datanodes can no longer take the chunk, if there is one.
fn unfit(namenode: &Namenode, nodes: &[NodeId]) -> Result<Option<String>, WireError> {
    let admin_states = namenode.read(rows::admin_states)?;
    // The work done so far is worth waiting for a datanode that is restarting.
    let patience = namenode.process.config.timers.patience().dead;
    let silent = |node: NodeId| {
        namenode.liveness(node) == Liveness::Dead && namenode.nodes.silent(node, Instant::now()) >= patience
    };
    let reason = |node: &NodeId| match admin_states.get(node) {
        Some(admin_state) if admin_state::leaves(admin_state) => {
            Some(format!("node {node} is being decommissioned or removed"))
        }
        _ if silent(*node) => Some(format!("node {node} is not responding")),
        _ => None,
    };
    Ok(nodes.iter().find_map(reason))
}

fn order(
    namenode: &Arc<Namenode>,
    chunk: ChunkId,
    compaction: &CompactionRow,
    row: &ChunkRow,
    nodes: &[NodeId],
) -> Result<(), WireError> {
    let (key, addrs, sources) = namenode.read(|view| {
        let addrs: BTreeMap<NodeId, ReplicaAt> =
            rows::datanodes(view)?.into_iter().map(|(node, row)| (node, ReplicaAt { node, addr: row.addr })).collect();
        let sources = compaction.sources.iter().map(|(source, epoch)| {
            let replicas = rows::chunk(view, *source)?.map_or_else(Vec::new, |row| row.replicas);
            Ok((*source, *epoch, replicas))
        });
        Ok((signing_key(namenode, view)?, addrs, sources.collect::<Result<Vec<_>, _>>()?))
    })?;
    let Some(key) = key else { return Ok(()) };
    let now = namenode.consensus.now();
    for node in nodes {
        let source = |(source, epoch, replicas): &(ChunkId, _, Vec<NodeId>)| CompactionSource {
            chunk: *source,
            epoch: *epoch,
            replicas: replicas.iter().filter_map(|node| addrs.get(node).copied()).collect(),
            capability: read_capability(&key, *source, *node, now),
        };
        let sources = sources.iter().map(source).collect();
        let pieces = compaction.pieces.clone();
        namenode.term.orders.push(*node, Order::Compact { chunk, epoch: row.epoch, pieces, sources });
    }
    Ok(())
}

/// Points the extents of all files and snapshots at the new chunk, and ends the compaction.
async fn relocate(
    namenode: &Arc<Namenode>,
    chunk: ChunkId,
    compaction: &CompactionRow,
    row: &ChunkRow,
) -> Result<(), WireError> {
    let before = lengths(namenode, compaction)?;
    let mut relocated = row.state == ChunkState::Sealed;
    loop {
        let looked_for = compaction.clone();
        let commands = namenode.read_long(move |view| relocations(view, chunk, &looked_for)).await?;
        let mut moved = false;
        for command in commands {
            match namenode.propose(command).await {
                Ok(_) => moved = true,
                // All of them have changed meanwhile.
                Err(error) if error.kind == ErrorKind::Stale => {}
                Err(error) => return Err(error),
            }
        }
        relocated |= moved;
        if !moved {
            break;
        }
    }
    if !relocated {
        info!(%chunk, "discarding a compacted chunk because all its data has been deleted");
        return end(namenode, chunk, None).await;
    }
    let after = lengths(namenode, compaction)?;
    let gone = before.iter().filter(|(source, _)| !after.contains_key(source)).map(|(_, len)| u64::from(*len));
    let freed_bytes = gone.sum::<u64>().saturating_sub(u64::from(row.len));
    info!(%chunk, bytes = row.len, sources = compaction.sources.len(), freed_bytes, "chunks compacted");
    // Files with fewer replicas can churn for ever on the only datanode with space, which helps no other writer.
    let min_copies = namenode.read(rows::config)?.map_or(1, |config| usize::from(config.min_copies));
    if freed_bytes > 0 && row.replicas.len() >= min_copies {
        namenode.term.space.freed(Instant::now());
    }
    end(namenode, chunk, Some(freed_bytes)).await
}

/// The next commands that point extents at the new chunk. The pre-images come first, because a chunk that has none follows
/// the replication and the policies of its files alone.
fn relocations(view: &dyn View, chunk: ChunkId, compaction: &CompactionRow) -> Result<Vec<Command>, Fault> {
    let pre_images = compaction::pre_images_left(view, chunk, compaction, LEFT_MAX)?;
    let extents = compaction::left(view, chunk, compaction, LEFT_MAX)?;
    let of_snapshots = pre_images
        .chunks(RANGE_EXTENTS_MAX)
        .map(|page| Command::RelocatePreImages { chunk, pre_images: page.to_vec() });
    let of_files = extents.chunks(RANGE_EXTENTS_MAX).map(|page| Command::Relocate { chunk, extents: page.to_vec() });
    Ok(of_snapshots.chain(of_files).collect())
}

/// The lengths of the sources that still exist.
fn lengths(namenode: &Namenode, compaction: &CompactionRow) -> Result<BTreeMap<ChunkId, u32>, WireError> {
    namenode.read(|view| {
        let mut found = BTreeMap::new();
        for (source, _) in &compaction.sources {
            found.extend(rows::chunk(view, *source)?.map(|row| (*source, row.len)));
        }
        Ok(found)
    })
}

/// `freed_bytes` is `Some` if the compaction has succeeded.
async fn end(namenode: &Arc<Namenode>, chunk: ChunkId, freed_bytes: Option<u64>) -> Result<(), WireError> {
    namenode.propose(Command::EndCompaction { chunk }).await?;
    namenode.term.compactions.ended(chunk, freed_bytes);
    Ok(())
}

async fn begin(namenode: &Arc<Namenode>, start: Start) -> Result<(), WireError> {
    let _turn = chunk_id_turn(namenode).await;
    let nodes = start.nodes(namenode.read(rows::totals)?.next_chunk);
    let Start { purpose, plan: CompactionPlan { sources, pieces, .. }, .. } = start;
    nodes.iter().for_each(|node| namenode.nodes.placed(*node));
    info!(?purpose, sources = sources.len(), pieces = pieces.len(), ?nodes, "compaction started");
    match namenode.propose(Command::BeginCompaction { sources, pieces, nodes }).await {
        Ok(_) => {}
        // A source has changed since it was chosen.
        Err(error) if error.kind == ErrorKind::Stale => return Ok(()),
        Err(error) => return Err(error),
    }
    namenode.compaction_wanted.notify_one();
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_proto::limits::{
        CHUNK_MAX, COMPACTION_PIECES_MAX, COMPACTION_SOURCES_MAX, CONTROL_FRAME_MAX, REPLICATION_MAX,
    };
    use dfs_proto::msg::node::Piece;
    use dfs_proto::{Access, Capability, CapabilityKey, Epoch, Timestamp, codec};

    use super::*;

    #[test]
    fn the_largest_orders_for_one_datanode_fit_into_one_answer_to_a_heartbeat() {
        let key = CapabilityKey { number: u32::MAX, secret: [7; 32] };
        let at = |node| ReplicaAt { node: NodeId(node), addr: "[2001:db8::1]:65535".parse().unwrap() };
        let far = Timestamp { secs: i64::MAX, nanos: u32::MAX };
        let source = |number| CompactionSource {
            chunk: ChunkId(u64::MAX - number),
            epoch: Epoch(u64::MAX),
            replicas: (0..u64::from(REPLICATION_MAX)).map(|node| at(u64::MAX - node)).collect(),
            capability: Capability::sign(&key, ChunkId(number), Access::Read, NodeId(u64::MAX), far),
        };
        let piece =
            |number| Piece { source: 63, offset: CHUNK_MAX - number, len: CHUNK_MAX / COMPACTION_PIECES_MAX as u32 };
        let order = Order::Compact {
            chunk: ChunkId(u64::MAX),
            epoch: Epoch(u64::MAX),
            pieces: (0..COMPACTION_PIECES_MAX as u32).map(piece).collect(),
            sources: (0..COMPACTION_SOURCES_MAX as u64).map(source).collect(),
        };
        let bytes = codec::encode(&order).unwrap().len();
        // The other half is for orders of other kinds.
        assert!(bytes * search::PER_NODE_MAX <= CONTROL_FRAME_MAX / 2, "{bytes} bytes each");
    }
}
