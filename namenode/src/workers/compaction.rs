//! Has what lives in mostly dead chunks gathered into new ones: finds the chunks, gives the orders, relocates extents.
//! `dfs_meta::compaction` plans; what is under way is in the rows, so the next leader goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::compaction::{self, Candidate, GatherPlan};
use dfs_meta::repair::Known;
use dfs_meta::rows::{ChunkRow, ChunkState, CompactionRow};
use dfs_meta::{Body, duty, placement, rows};
use dfs_proto::limits::{CHUNK_MAX, RANGE_EXTENTS_MAX};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::{GatherSource, Order};
use dfs_proto::{Access, Capability, ChunkId, ErrorKind, NodeId, Timestamp, WireError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::leader::Next;
use crate::namenode::Namenode;

/// Time between two steps without a hint.
const TICK: Duration = Duration::from_secs(2);
/// Looking through all chunks takes at most one part in so many of this worker's time.
const LOOK_SHARE: u32 = 20;
/// Chunks of which one look takes note; the next one sees the rest.
const CANDIDATES_MAX: usize = 4096;
/// Sources of a compaction that was given up are left alone for so long.
const GIVEN_UP: Duration = Duration::from_secs(60);
/// And for so long where writers get no chunk any more. There the reason is mostly that a node's last room went to
/// somebody else since it was heard of, and nothing else makes any.
const GIVEN_UP_WHEN_FULL: Duration = Duration::from_secs(4);
/// Compactions at a time, at most one for each three nodes: they are for the background. The orders of all of them to
/// one node fit into half of an answer to a heartbeat.
const UNDER_WAY_MAX: usize = 5;
const NODES_EACH: usize = 3;
/// Extents that are looked for at a time.
const LEFT_MAX: usize = 64 << 10;
/// How long an order's capabilities are good for; longer than gathering may take.
const CAPABILITY_SECS: i64 = 600;

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let mut search = Search::default();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = namenode.compaction_wanted.notified() => {}
            () = tokio::time::sleep(TICK) => {}
        }
        if namenode.leading().is_ok()
            && !namenode.in_safe_mode()
            && let Err(error) = step(&namenode, &mut search).await
        {
            super::log_retry("compaction failed", &error);
        }
    }
}

/// What this worker remembers of chunks that are mostly dead.
#[derive(Default)]
struct Search {
    next: Option<Instant>,
    /// Since when each is known.
    since: BTreeMap<ChunkId, Instant>,
    /// When each was last the source of a compaction that was given up, for `GIVEN_UP`.
    given_up: BTreeMap<ChunkId, Instant>,
    /// Compactions that were given up one after the other.
    failures: u32,
}

impl Search {
    /// What a compaction may take of so much room: less after each failure, as the room may be less than was heard.
    fn share(&self, room: u32) -> u32 {
        room.checked_shr(2 * self.failures).unwrap_or(0)
    }

    /// Whether it is time to gather from a chunk. `full`: writers get no chunk any more.
    fn is_ripe(&self, candidate: &Candidate, settled_after: Duration, full: bool, now: Instant) -> bool {
        let passed = |times: &BTreeMap<ChunkId, Instant>, wait| {
            times.get(&candidate.chunk).is_none_or(|time| now >= *time + wait)
        };
        match full {
            true => passed(&self.given_up, GIVEN_UP_WHEN_FULL),
            false => !candidate.short && passed(&self.given_up, GIVEN_UP) && passed(&self.since, settled_after),
        }
    }
}

async fn step(namenode: &Arc<Namenode>, search: &mut Search) -> Result<(), WireError> {
    let under_way = namenode
        .read_long(|view| {
            let rows = rows::compactions(view)?.into_iter();
            rows.map(|(chunk, row)| Ok((chunk, row, rows::chunk(view, chunk)?))).collect::<Result<Vec<_>, _>>()
        })
        .await?;
    let count = under_way.len();
    for (chunk, compaction, row) in under_way {
        let Some(row) = row else { continue };
        advance(namenode, search, chunk, &compaction, &row).await?;
    }
    let now = Instant::now();
    if search.next.is_some_and(|next| now < next) {
        return Ok(());
    }
    let began = begin(namenode, search, count).await;
    search.next = Some(Instant::now() + (now.elapsed() * LOOK_SHARE).max(TICK));
    began
}

/// The next step of a compaction that is in the rows.
async fn advance(
    namenode: &Arc<Namenode>,
    search: &mut Search,
    chunk: ChunkId,
    compaction: &CompactionRow,
    row: &ChunkRow,
) -> Result<(), WireError> {
    if row.state != ChunkState::Gathering {
        return relocate(namenode, chunk, compaction, row).await;
    }
    let next = match unfit(namenode, &row.replicas)? {
        Some(reason) => Next::GiveUp(reason),
        None => namenode.gatherings.next(chunk, &row.replicas, Instant::now()),
    };
    match next {
        Next::Order(nodes) if nodes.is_empty() => Ok(()),
        Next::Order(nodes) => order(namenode, chunk, compaction, row, &nodes),
        Next::Complete => {
            search.failures = 0;
            relocate(namenode, chunk, compaction, row).await
        }
        Next::GiveUp(reason) => {
            info!(%chunk, reason, "compaction of a chunk was abandoned");
            let now = Instant::now();
            search.given_up.extend(compaction.sources.iter().map(|(source, _)| (*source, now)));
            search.failures += 1;
            end(namenode, chunk, None).await
        }
    }
}

/// Why nodes cannot take the chunk any more, if one of them cannot.
fn unfit(namenode: &Namenode, nodes: &[NodeId]) -> Result<Option<String>, WireError> {
    let duties = namenode.read(rows::duties)?;
    // What was gathered is worth waiting for a process that is being started again.
    let patience = namenode.config.timers.patience().dead;
    let silent = |node: NodeId| {
        namenode.liveness(node) == Liveness::Dead && namenode.nodes.silent(node, Instant::now()) >= patience
    };
    let reason = |node: &NodeId| match duties.get(node) {
        Some(duty) if duty::leaves(duty) => Some(format!("node {node} is being decommissioned or removed")),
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
        let key = dfs_meta::chunk_keys::ChunkKeys::read(view)?.signing(namenode.consensus.now()).cloned();
        Ok((key, addrs, sources.collect::<Result<Vec<_>, _>>()?))
    })?;
    let Some(key) = key else { return Ok(()) };
    let now = namenode.consensus.now();
    let expires = Timestamp { secs: now.secs + CAPABILITY_SECS, ..now };
    for node in nodes {
        let source = |(source, epoch, replicas): &(ChunkId, _, Vec<NodeId>)| GatherSource {
            chunk: *source,
            epoch: *epoch,
            replicas: replicas.iter().filter_map(|node| addrs.get(node).copied()).collect(),
            capability: Capability::sign(&key, *source, Access::Read, *node, expires),
        };
        let sources = sources.iter().map(source).collect();
        let pieces = compaction.pieces.clone();
        namenode.orders.push(*node, Order::Gather { chunk, epoch: row.epoch, pieces, sources });
    }
    Ok(())
}

/// Points everything that lives to the new chunk; then the compaction is over.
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
        let left = namenode.read_long(move |view| compaction::left(view, chunk, &looked_for, LEFT_MAX)).await?;
        let mut moved = false;
        for extents in left.chunks(RANGE_EXTENTS_MAX) {
            match namenode.propose(Body::Relocate { chunk, extents: extents.to_vec() }).await {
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
    end(namenode, chunk, Some(freed_bytes)).await
}

/// Of the sources that are still there.
fn lengths(namenode: &Namenode, compaction: &CompactionRow) -> Result<BTreeMap<ChunkId, u32>, WireError> {
    namenode.read(|view| {
        let mut found = BTreeMap::new();
        for (source, _) in &compaction.sources {
            found.extend(rows::chunk(view, *source)?.map(|row| (*source, row.len)));
        }
        Ok(found)
    })
}

/// `freed_bytes` if it has come to its end.
async fn end(namenode: &Arc<Namenode>, chunk: ChunkId, freed_bytes: Option<u64>) -> Result<(), WireError> {
    namenode.propose(Body::EndCompaction { chunk }).await?;
    namenode.gatherings.ended(chunk, freed_bytes);
    Ok(())
}

/// Looks for mostly dead chunks and begins to gather what lives in some of them.
async fn begin(namenode: &Arc<Namenode>, search: &mut Search, under_way: usize) -> Result<(), WireError> {
    let me = namenode.clone();
    let (live_nodes, candidates) = namenode
        .read_long(move |view| {
            let datanodes = me.datanodes(view)?;
            let live = |node| me.liveness(node) == Liveness::Live;
            let bad = |chunk, node| me.board.is_bad(chunk, node);
            let live_nodes = datanodes.iter().filter(|node| live(**node)).count();
            let known = Known { live: &live, bad: &bad };
            Ok((live_nodes, compaction::candidates(view, known, live_nodes, CANDIDATES_MAX)?))
        })
        .await?;
    let now = Instant::now();
    let found: BTreeSet<ChunkId> = candidates.iter().map(|candidate| candidate.chunk).collect();
    search.since.retain(|chunk, _| found.contains(chunk));
    search.given_up.retain(|_, time| now < *time + GIVEN_UP);
    for chunk in found {
        search.since.entry(chunk).or_insert(now);
    }
    if under_way >= (live_nodes / NODES_EACH).clamp(1, UNDER_WAY_MAX) {
        return Ok(());
    }
    let (datanodes, duties) = namenode.read(|view| Ok((namenode.datanodes(view)?, rows::duties(view)?)))?;
    let mut nodes = namenode.nodes.for_placement(&datanodes, &duties, now);
    let settled_after = Duration::from_millis(namenode.config.timers.compaction_after_ms);
    let backups = namenode.read(rows::backups)?;
    let ripe = |candidate: &Candidate| {
        let full = compaction::room(&nodes, candidate.target) < CHUNK_MAX;
        // A pinned source stays, so compacting it would only use up the last free space.
        !(full && backups.covers(candidate.chunk)) && search.is_ripe(candidate, settled_after, full, now)
    };
    let ripe: Vec<Candidate> = candidates.into_iter().filter(ripe).collect();
    if ripe.is_empty() {
        return Ok(());
    }
    let mut chosen = compaction::choose(ripe.clone(), &|copies| search.share(compaction::room(&nodes, copies)));
    if chosen.is_empty() {
        nodes = compaction::with_reserves(&nodes);
        chosen = compaction::choose(ripe, &|copies| search.share(compaction::room(&nodes, copies)));
    }
    if chosen.is_empty() {
        // Nothing is small enough for a share that became so small.
        search.failures = 0;
        return Ok(());
    }
    let plan = namenode.read_long(move |view| compaction::plan(view, &chosen)).await?;
    let Some(GatherPlan { sources, pieces, target, needed }) = plan else { return Ok(()) };
    let bytes = pieces.iter().map(|piece| u64::from(piece.len)).sum();
    let avoid = namenode.nodes.slow(&datanodes, now);
    let wanted = placement::Wanted { bytes, avoid: &avoid, ..placement::Wanted::chunk(usize::from(target)) };
    let nodes = placement::choose(&nodes, &wanted, rand::random());
    if nodes.len() < usize::from(needed) {
        return Ok(());
    }
    nodes.iter().for_each(|node| namenode.nodes.placed(*node));
    info!(sources = sources.len(), pieces = pieces.len(), ?nodes, "compaction started");
    namenode.propose(Body::BeginCompaction { sources, pieces, nodes }).await?;
    namenode.compaction_wanted.notify_one();
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfs_proto::limits::{CHUNK_MAX, CONTROL_FRAME_MAX, GATHER_PIECES_MAX, GATHER_SOURCES_MAX, REPLICATION_MAX};
    use dfs_proto::msg::node::Piece;
    use dfs_proto::{CapabilityKey, Epoch, codec};

    use super::*;

    #[test]
    fn full_disks_leave_no_time_to_settle_little_after_a_failure_and_none_for_repair() {
        let (start, settled_after) = (Instant::now(), Duration::from_secs(10));
        let candidate = |chunk, short| Candidate {
            chunk: ChunkId(chunk),
            epoch: Epoch(2),
            len: CHUNK_MAX,
            live_bytes: 1,
            target: 3,
            replicas: 2,
            short,
        };
        let (fresh, failed, short) = (&candidate(1, false), &candidate(2, false), &candidate(3, true));
        let mut search = Search::default();
        search.since.extend([fresh, failed, short].map(|candidate| (candidate.chunk, start)));
        search.given_up.insert(failed.chunk, start);
        let ripe = |candidate, full, after| search.is_ripe(candidate, settled_after, full, start + after);
        assert!(ripe(fresh, true, Duration::ZERO) && !ripe(fresh, false, Duration::ZERO));
        assert!(ripe(fresh, false, settled_after));
        assert!(!ripe(failed, true, Duration::ZERO) && ripe(failed, true, GIVEN_UP_WHEN_FULL));
        assert!(!ripe(failed, false, settled_after) && ripe(failed, false, GIVEN_UP));
        assert!(ripe(short, true, Duration::ZERO) && !ripe(short, false, GIVEN_UP));
        search.failures = 2;
        assert_eq!(search.share(64 << 20), 4 << 20);
        search.failures = 99;
        assert_eq!(search.share(64 << 20), 0);
    }

    #[test]
    fn the_largest_orders_of_all_compactions_fit_into_one_answer_to_a_heartbeat() {
        let key = CapabilityKey { number: u32::MAX, secret: [7; 32] };
        let at = |node| ReplicaAt { node: NodeId(node), addr: "[2001:db8::1]:65535".parse().unwrap() };
        let far = Timestamp { secs: i64::MAX, nanos: u32::MAX };
        let source = |number| GatherSource {
            chunk: ChunkId(u64::MAX - number),
            epoch: Epoch(u64::MAX),
            replicas: (0..u64::from(REPLICATION_MAX)).map(|node| at(u64::MAX - node)).collect(),
            capability: Capability::sign(&key, ChunkId(number), Access::Read, NodeId(u64::MAX), far),
        };
        let piece =
            |number| Piece { source: 63, offset: CHUNK_MAX - number, len: CHUNK_MAX / GATHER_PIECES_MAX as u32 };
        let order = Order::Gather {
            chunk: ChunkId(u64::MAX),
            epoch: Epoch(u64::MAX),
            pieces: (0..GATHER_PIECES_MAX as u32).map(piece).collect(),
            sources: (0..GATHER_SOURCES_MAX as u64).map(source).collect(),
        };
        let bytes = codec::encode(&order).unwrap().len();
        // The other half is for orders of other kinds.
        assert!(bytes * UNDER_WAY_MAX <= CONTROL_FRAME_MAX / 2, "{bytes} bytes each");
    }
}
