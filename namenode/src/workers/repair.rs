//! Restores the replicas of every sealed chunk, and moves replicas from full datanodes to emptier ones. Each pass
//! advances the survey, gets a plan from `dfs_planner::repair`, and turns it into orders and commands. On a follower, a
//! pass only advances the survey.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::chunk_keys::ChunkKeys;
use dfs_meta::state::rows;
use dfs_meta::{Command, Fault};
use dfs_planner::repair::balance::{self, Share};
use dfs_planner::repair::{self, ChunkView, CopyPlan, CutPlan, DropPlan, Examiner, Plan, Survey, Window};
use dfs_proto::chunk::digest_shard;
use dfs_proto::class::Class;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::Order;
use dfs_proto::release::PREVIOUS_RULES;
use dfs_proto::{CapabilityKey, NodeId, Timestamp, WireError};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::read_capability;
use crate::leader::{CopyInFlight, Placer};
use crate::namenode::{Namenode, REPAIR_PROPOSALS_MAX};
use crate::store::state::Roster;
use crate::survey::{self, Scene};

/// Time between two passes without a hint.
const TICK: Duration = Duration::from_secs(1);
/// The same while copies or drops are under way: a user may be waiting for the last one.
const BUSY_TICK: Duration = Duration::from_millis(200);
/// Hints that arrive together share a pass.
pub const PASS_EVERY: Duration = Duration::from_millis(100);
/// The pause between two passes while the survey is behind.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(10);
/// The longest time between two plans in which the survey only catches up.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);

/// Datanodes of earlier rules cannot decode `Order::CancelCopy`.
const CANCEL_RULES: u32 = 10;
const _: () = assert!(CANCEL_RULES > PREVIOUS_RULES);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let mut next_pass = Instant::now();
    let mut progress = Progress::default();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = namenode.repair_wanted.notified() => {}
            () = tokio::time::sleep_until(next_pass) => {}
        }
        namenode.notice_pause();
        let started = Instant::now();
        if let Err(error) = pass(&namenode, &mut progress).await {
            super::log_retry("re-replication round failed", &error);
        }
        let (pause, tick) = match progress {
            Progress { is_behind: true, .. } => (CATCH_UP_PAUSE, Duration::ZERO),
            Progress { is_busy: true, .. } => (PASS_EVERY, BUSY_TICK),
            _ => (PASS_EVERY, TICK),
        };
        next_pass = started + tick;
        tokio::time::sleep(pause).await;
    }
}

/// The state that one pass leaves for the next.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// When the health counts were last complete.
    counted: Option<Instant>,
    /// While the survey is behind, no plan is made before this.
    next_plan: Option<Instant>,
    is_behind: bool,
    is_busy: bool,
}

async fn pass(namenode: &Arc<Namenode>, progress: &mut Progress) -> Result<(), WireError> {
    let (mut next, started) = (*progress, Instant::now());
    (progress.is_behind, progress.is_busy) = (false, false);
    let stepped = namenode.blocking(move |me| {
        me.term.repair_state.sweep(&|node| me.nodes.liveness(node, started) == Liveness::Dead, started);
        survey::step(me, |survey, examiner, scene| {
            (next.is_behind, next.is_busy) = (survey.is_behind(), false);
            if survey.is_current() {
                next.counted = Some(started);
            }
            let is_early = next.is_behind && next.next_plan.is_some_and(|at| started < at);
            if is_early || me.leading().is_err() {
                return Ok((next, None));
            }
            let began = Instant::now();
            let plan = plan_and_order(me, survey, examiner, scene, &mut next)?;
            Ok((next, Some((plan, began))))
        })
    });
    let Some((next, planned)) = stepped.await? else { return Ok(()) };
    *progress = next;
    let Some((plan, began)) = planned else { return Ok(()) };
    let proposed = propose(namenode, plan).await;
    progress.next_plan = Some(Instant::now() + catch_up_time(began.elapsed()));
    proposed
}

/// How long a survey that is behind runs alone after a plan that `took` this long. A plan for a large cluster takes
/// much longer than a step, so with one step per plan, the health counts would stay out of date for most of a rack's
/// repair.
fn catch_up_time(took: Duration) -> Duration {
    (4 * took).clamp(PASS_EVERY, CATCH_UP_MAX)
}

/// Plans, publishes the state of repair, and gives the orders. Returns the plan, whose commands remain to be proposed.
fn plan_and_order(
    namenode: &Namenode,
    survey: &mut Survey,
    examiner: &mut Examiner<'_>,
    scene: &Scene<'_>,
    progress: &mut Progress,
) -> Result<Plan, Fault> {
    let (Scene { view, roster, nodes, policy }, repair_state) = (*scene, &namenode.term.repair_state);
    let Window { mut chunks, others, awaited } = survey.window(examiner, repair_state.chunks_in_flight())?;
    let found = match policy.uneven_above {
        Some(above) => balance::candidates(view, nodes, above, &|node| repair_state.search_from(node))?,
        None => Vec::new(),
    };
    let mut candidates: BTreeSet<_> = found.iter().flat_map(|found| &found.chunks).copied().collect();
    candidates.extend(survey.crowded(examiner)?);
    candidates.extend(namenode.term.placer.movable());
    let mut movable = Vec::new();
    for id in candidates {
        if chunks.binary_search_by_key(&id, |chunk| chunk.chunk).is_err() {
            movable.extend(examiner.load(id)?);
        }
    }
    chunks.iter().for_each(|chunk| prove(namenode, chunk));
    namenode.term.placer.annotate(view, nodes, chunks.iter_mut().chain(&mut movable))?;
    let broken = namenode.nodes.paths().broken();
    for chunk in chunks.iter_mut().chain(&mut movable).filter(|_| !broken.is_empty()) {
        let mut sources = chunk.replicas.clone();
        sources.retain(|node| !chunk.bad.contains(node) && namenode.is_live(*node));
        chunk.failed.extend(broken.cut_off_from(&sources));
    }
    let mut plan = repair::plan(&chunks, &movable, nodes, policy);
    for CopyPlan { target, sources, .. } in &mut plan.copies {
        sources.sort_by_key(|source| broken.contains(*target, *source));
    }
    // Each attempt reads the whole stripe, and a large cluster always has another target.
    plan.copies.retain(|copy| !copy.rebuild || !repair_state.is_paused(copy.chunk, Instant::now()));

    let copying = !plan.copies.is_empty() || chunks.iter().any(|chunk| !chunk.in_flight.is_empty());
    progress.is_busy = copying || !plan.drops.is_empty();
    let moves = plan.copies.iter().filter(|copy| copy.why.moves()).count();
    let wanted = rows::balance(view)?;
    let above = Share::from_points(wanted.points);
    repair_state.searched(balance::full_nodes(nodes, above).len(), &found, moves > 0, Instant::now());
    repair_state.balance(wanted, balance::bytes_to_move(nodes, above));
    let queued = (plan.copies.len() - moves + plan.cuts.len() + plan.waits.len()) as u64 + others;
    let counts = survey.summary(examiner)?.map(|counts| (counts, *progress.counted.get_or_insert_with(Instant::now)));
    repair_state.pass_done(counts, plan.wait_summary(&awaited), queued);

    let (clock, keys) = (namenode.consensus.now(), ChunkKeys::read(view)?);
    let Some(key) = keys.signing(clock).filter(|_| !namenode.in_safe_mode()) else { return Ok(Plan::default()) };
    for &chunk in plan.restored.iter().filter(|_| namenode.is_finalized()) {
        for target in repair_state.cancel_repairs(chunk) {
            namenode.term.orders.push(target, Order::CancelCopy { chunk });
        }
    }
    for copy in &plan.copies {
        match copy.rebuild {
            true => super::stripes::order_rebuild(namenode, view, copy)?,
            false => order_copy(namenode, copy, rows::chunk_class(view, copy.chunk)?, roster, key, clock),
        }
    }
    Ok(plan)
}

/// Orders the verification of a damaged chunk's other replicas, because only verified ones may replace the damaged one.
/// Also verifies the replicas on datanodes whose digests keep differing from the rows.
fn prove(namenode: &Namenode, chunk: &ChunkView) {
    let (shard, now) = (digest_shard(chunk.chunk), Instant::now());
    let is_asked =
        |node: &&NodeId| !chunk.bad.is_empty() || namenode.term.reports.goes_on_differing(**node, shard, now);
    for node in chunk.unproven.iter().filter(|node| namenode.is_live(**node)).filter(is_asked) {
        if namenode.term.repair_state.may_ask(chunk.chunk, *node, Instant::now()) {
            namenode.term.orders.push(*node, Order::Verify { chunk: chunk.chunk, epoch: chunk.epoch, len: chunk.len });
        }
    }
}

async fn propose(namenode: &Arc<Namenode>, plan: Plan) -> Result<(), WireError> {
    // Propose them together, so that they share log entries. The event of an applied drop orders the deletion, so that
    // never precedes the commit.
    let drops = plan.drops.into_iter().map(|DropPlan { chunk, epoch, node }| async move {
        namenode.propose(Command::DropReplica { chunk, epoch, node }).await?;
        info!(%chunk, %node, "replica removed");
        Ok::<_, WireError>(())
    });
    stream::iter(drops).buffer_unordered(REPAIR_PROPOSALS_MAX).try_collect::<()>().await?;
    // The command's event tells the replicas, and the comparison of digests does so if the event is lost.
    let cuts = plan.cuts.into_iter().map(|CutPlan { chunk, epoch, len, replicas }| async move {
        namenode.propose(Command::CutChunk { chunk, epoch, len, replicas }).await?;
        namenode.term.repair_state.cut(chunk);
        warn!(target: "audit", %chunk, len, "data lost: no replica has the end of this chunk; truncated the chunk");
        Ok::<_, WireError>(())
    });
    stream::iter(cuts).buffer_unordered(REPAIR_PROPOSALS_MAX).try_collect().await
}

fn order_copy(
    namenode: &Namenode,
    copy: &CopyPlan,
    class: Option<Class>,
    roster: &Roster,
    key: &CapabilityKey,
    clock: Timestamp,
) {
    let CopyPlan { chunk, epoch, len, target, .. } = *copy;
    let (source, moves) = (copy.sources.first().copied(), copy.why.moves());
    if moves && namenode.term.repair_state.defers_move(source, target, Instant::now()) {
        return;
    }
    let locate = |node: &NodeId| Some(ReplicaAt { node: *node, addr: *roster.addrs.get(node)? });
    let sources = copy.sources.iter().filter_map(locate).collect();
    let order = Order::Copy { chunk, epoch, len, sources, capability: read_capability(key, chunk, target, clock) };
    if namenode.term.orders.push(target, Placer::with_class(order, class)) {
        info!(%chunk, node = %target, reason = %copy.why, "replica copy scheduled");
        let flight = CopyInFlight { source, len, since: Instant::now(), moves, rebuilds: false, is_cancelled: false };
        namenode.term.repair_state.copy_ordered(chunk, target, flight);
    }
}
