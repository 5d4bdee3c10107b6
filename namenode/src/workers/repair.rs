//! Brings every sealed chunk back to the replicas it should have, and moves some from full nodes to empty ones: looks,
//! has `dfs_meta::repair` plan, and turns the plan into orders and commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::repair::balance::{self, Found, Share};
use dfs_meta::repair::{self, Census, ChunkView, CopyPlan, CutPlan, DropPlan, Known, Plan, Policy, Shortlist};
use dfs_meta::{Body, Fault, View, duty, rows};
use dfs_proto::chunk::digest_shard;
use dfs_proto::msg::admin::{Balance, Liveness};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::Order;
use dfs_proto::{Access, Capability, CapabilityKey, NodeId, Timestamp, WireError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::leader::CopyInFlight;
use crate::namenode::Namenode;

/// Time between two passes without a hint.
const TICK: Duration = Duration::from_secs(1);
/// Hints that come in a crowd share a pass.
pub const PASS_EVERY: Duration = Duration::from_millis(100);
/// The size of the shortlist's queues; see [`repair::survey`].
const SHORTLIST_LIMIT: usize = 16_384;
/// A survey is followed by a pause of this many times its duration, in which passes work from its shortlist.
const SURVEY_PAUSE_FACTOR: u32 = 4;
/// How long a copy's capability is good for; longer than a copy may take.
const CAPABILITY_SECS: i64 = 600;
/// Counting all chunks takes at most one part in so many of this worker's time.
const CENSUS_SHARE: u32 = 20;
/// Between two counts while copies are on their way: somebody may wait for the last one.
const CENSUS_EVERY: Duration = Duration::from_millis(200);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let mut next_census = Instant::now();
    let mut next_pass = Instant::now();
    let mut survey = None;
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = namenode.repair_wanted.notified() => {}
            () = tokio::time::sleep_until(next_pass) => {}
        }
        namenode.notice_pause();
        next_pass = Instant::now() + TICK;
        if namenode.leading().is_ok() {
            match pass(&namenode, &mut next_census, &mut survey).await {
                Ok(()) => next_pass = next_pass.min(next_census),
                Err(error) => super::log_retry("re-replication round failed", &error),
            }
        }
        tokio::time::sleep(PASS_EVERY).await;
    }
}

/// The last survey of the backlog.
struct Survey {
    shortlist: Shortlist,
    expires: Instant,
}

/// What one pass sees.
struct Sight {
    survey: Survey,
    chunks: Vec<ChunkView>,
    /// Of full nodes, or with copies that could be further apart; and none of `chunks`.
    movable: Vec<ChunkView>,
    found: Vec<Found>,
    nodes: Vec<repair::NodeView>,
    addrs: BTreeMap<NodeId, ReplicaAt>,
    key: CapabilityKey,
    policy: Policy,
    balance: Balance,
    /// With how long it took.
    census: Option<(Census, Duration)>,
}

async fn pass(
    namenode: &Arc<Namenode>,
    next_census: &mut Instant,
    last_survey: &mut Option<Survey>,
) -> Result<(), WireError> {
    let started = Instant::now();
    let gone = |node| namenode.nodes.liveness(node, started) == Liveness::Dead;
    namenode.board.sweep(&gone, started);
    let (me, count) = (namenode.clone(), started >= *next_census);
    let survey = last_survey.take().filter(|survey| started < survey.expires);
    let sight = namenode.read_long(move |view| look(&me, view, count, survey)).await?;
    let Some(Sight { survey, chunks, movable, found, nodes, addrs, key, policy, balance, census }) = sight else {
        *next_census = started + TICK;
        return Ok(());
    };
    for chunk in &chunks {
        prove(namenode, chunk, &nodes);
    }
    let copying = chunks.iter().any(|chunk| !chunk.in_flight.is_empty());
    let plan = repair::plan(&chunks, &movable, &nodes, &policy);
    if let Some((_, took)) = &census {
        let every = if plan.copies.is_empty() && !copying { TICK } else { CENSUS_EVERY };
        *next_census = Instant::now() + (*took * CENSUS_SHARE).max(every);
    }
    let moves = plan.copies.iter().filter(|copy| copy.why.moves()).count();
    let above = Share::from_points(balance.points);
    namenode.board.searched(balance::full_nodes(&nodes, above).len(), &found, moves > 0, Instant::now());
    namenode.board.balance(balance, balance::bytes_to_move(&nodes, above));
    let queued = (plan.copies.len() - moves + plan.cuts.len() + plan.waits.len()) as u64 + survey.shortlist.omitted;
    *last_survey = Some(survey);
    namenode.board.pass_done(census.map(|(census, _)| census), plan.wait_summary(), queued, started);
    if namenode.in_safe_mode() {
        return Ok(());
    }
    carry_out(namenode, plan, &addrs, &key).await
}

/// Collects what the planner needs; `None` before genesis, and while datanodes may be there that were not
/// heard yet.
fn look(namenode: &Namenode, view: &dyn View, count: bool, survey: Option<Survey>) -> Result<Option<Sight>, Fault> {
    let key = dfs_meta::chunk_keys::ChunkKeys::read(view)?.signing(namenode.consensus.now()).cloned();
    let (Some(config), Some(key)) = (rows::config(view)?, key) else {
        return Ok(None);
    };
    let datanodes = rows::datanodes(view)?;
    let ids: Vec<NodeId> = datanodes.iter().map(|(node, _)| *node).collect();
    if !namenode.nodes.have_had_their_say(&ids, Instant::now()) {
        return Ok(None);
    }
    let duties = rows::duties(view)?;
    let nodes = namenode.nodes.for_repair(&ids, &duties, Instant::now());
    let leaves = |node: &NodeId| duties.get(node).is_some_and(duty::leaves);
    let unwell = nodes.iter().filter(|view| view.liveness != Liveness::Live || leaves(&view.node));
    let unwell: BTreeSet<NodeId> = unwell.map(|view| view.node).collect();
    let balance = rows::balance(view)?;
    let uneven_above = balance.on.then(|| Share::from_points(balance.points));
    let policy = Policy { min_copies: config.min_copies, uneven_above, ..Policy::default() };
    let live_nodes = nodes.iter().filter(|view| view.liveness == Liveness::Live);
    let live_nodes: BTreeSet<NodeId> = live_nodes.map(|view| view.node).collect();
    let live = |node| live_nodes.contains(&node);
    let mut agreement = namenode.agreement(view);
    let mut annotate = |chunk: &mut ChunkView| -> Result<(), Fault> {
        namenode.board.annotate(chunk);
        chunk.mark_leaving(&duties, &live);
        // A lost replica counts until its shard has been compared, so it must not justify dropping another.
        if chunk.replicas.len() > usize::from(chunk.target) {
            let mut doubtful = Vec::new();
            for node in &chunk.replicas {
                if !agreement.holds(*node, digest_shard(chunk.chunk))? {
                    doubtful.push(*node);
                }
            }
            namenode.board.doubt(chunk, &|node| doubtful.contains(&node));
        }
        Ok(())
    };
    let survey = match survey {
        Some(survey) => survey,
        None => {
            let begun = Instant::now();
            let shortlist = repair::survey(view, &unwell, &nodes, &policy, SHORTLIST_LIMIT, &mut annotate)?;
            Survey { shortlist, expires: Instant::now() + begun.elapsed() * SURVEY_PAUSE_FACTOR }
        }
    };
    let mut wanted = namenode.board.troubled_chunks();
    wanted.extend(namenode.board.chunks_in_flight());
    wanted.extend(&survey.shortlist.chunks);
    let mut chunks = Vec::new();
    for chunk in wanted {
        chunks.extend(ChunkView::load(view, chunk)?);
    }
    let found = match uneven_above {
        Some(above) => balance::candidates(view, &nodes, above, &|node| namenode.board.search_from(node))?,
        None => Vec::new(),
    };
    let seen: BTreeSet<_> = chunks.iter().map(|chunk| chunk.chunk).collect();
    let mut movable = Vec::new();
    let (crowded, crowded_after) = namenode.board.crowded();
    for chunk in found.iter().flat_map(|found| &found.chunks).chain(&crowded).collect::<BTreeSet<_>>() {
        if !seen.contains(chunk) {
            movable.extend(ChunkView::load(view, *chunk)?);
        }
    }
    chunks.iter_mut().chain(&mut movable).try_for_each(annotate)?;
    let census = match count {
        true => {
            let begun = Instant::now();
            let bad = |chunk, node| namenode.board.is_bad(chunk, node);
            let known = Known { live: &live, bad: &bad };
            let (census, breakdown) = repair::census_by_node(view, known, &nodes, crowded_after)?;
            let down = ids.iter().copied().filter(|node| !live(*node)).collect();
            namenode.board.counted(census.health, breakdown, down, begun);
            Some((census, begun.elapsed()))
        }
        false => None,
    };
    let addrs = datanodes.into_iter().map(|(node, row)| (node, ReplicaAt { node, addr: row.addr })).collect();
    Ok(Some(Sight { survey, chunks, movable, found, nodes, addrs, key, policy, balance, census }))
}

/// Has the other replicas of a damaged chunk read: only those that are well then make up for the damaged one. And those
/// on nodes that go on differing from the rows.
fn prove(namenode: &Namenode, chunk: &ChunkView, nodes: &[repair::NodeView]) {
    let live = |node: &NodeId| nodes.iter().any(|view| view.node == *node && view.liveness == Liveness::Live);
    let (shard, now) = (digest_shard(chunk.chunk), Instant::now());
    let is_asked = |node: &&NodeId| !chunk.bad.is_empty() || namenode.reports.goes_on_differing(**node, shard, now);
    for node in chunk.unproven.iter().filter(|node| live(node)).filter(is_asked) {
        if namenode.board.may_ask(chunk.chunk, *node, Instant::now()) {
            namenode.orders.push(*node, Order::Verify { chunk: chunk.chunk, epoch: chunk.epoch, len: chunk.len });
        }
    }
}

async fn carry_out(
    namenode: &Arc<Namenode>,
    plan: Plan,
    addrs: &BTreeMap<NodeId, ReplicaAt>,
    key: &CapabilityKey,
) -> Result<(), WireError> {
    let clock = namenode.consensus.now();
    for copy in plan.copies {
        order_copy(namenode, &copy, addrs, key, clock);
    }
    // Together, so that they share log entries. The deletion is ordered when its drop is applied, by the
    // event: never before it is committed.
    let drops = plan.drops.into_iter().map(|DropPlan { chunk, epoch, node }| async move {
        namenode.propose(Body::DropReplica { chunk, epoch, node }).await?;
        info!(%chunk, %node, "replica removed");
        Ok::<_, WireError>(())
    });
    futures::future::try_join_all(drops).await?;
    // The replicas are told by the event that comes with the command, and by their digests.
    let cuts = plan.cuts.into_iter().map(|CutPlan { chunk, epoch, len, replicas }| async move {
        namenode.propose(Body::CutChunk { chunk, epoch, len, replicas }).await?;
        namenode.board.cut(chunk);
        warn!(target: "audit", %chunk, len, "data lost: no replica has the end of this chunk; truncated the chunk");
        Ok::<_, WireError>(())
    });
    futures::future::try_join_all(cuts).await.map(|_| ())
}

fn order_copy(
    namenode: &Namenode,
    copy: &CopyPlan,
    addrs: &BTreeMap<NodeId, ReplicaAt>,
    key: &CapabilityKey,
    clock: Timestamp,
) {
    let CopyPlan { chunk, epoch, len, target, .. } = *copy;
    let expires = Timestamp { secs: clock.secs + CAPABILITY_SECS, ..clock };
    let order = Order::Copy {
        chunk,
        epoch,
        len,
        sources: copy.sources.iter().filter_map(|node| addrs.get(node).copied()).collect(),
        capability: Capability::sign(key, chunk, Access::Read, target, expires),
    };
    if namenode.orders.push(target, order) {
        info!(%chunk, node = %target, reason = %copy.why, "replica copy scheduled");
        let moves = copy.why.moves();
        let flight = CopyInFlight { source: copy.sources.first().copied(), len, since: Instant::now(), moves };
        namenode.board.copy_ordered(chunk, target, flight);
    }
}
