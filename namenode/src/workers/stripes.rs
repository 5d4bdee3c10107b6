//! Encodes due chunks, dissolves outdated stripes, and moves members apart. Every step is in the rows, so the next
//! leader continues it. Lost members are the repair worker's task; it calls [`order_rebuild`].

mod advance;
mod begin;
mod spread;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::inspect::health::Known;
use dfs_meta::machine::stripes::{self, StripeCommand};
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::{Command, Fault, View};
use dfs_planner::erasure::{self, DueCursor};
use dfs_planner::placement::{NodeView, Wanted};
use dfs_planner::repair::CopyPlan;
use dfs_planner::retention::space::Space;
use dfs_proto::chunk::digest_shard;
use dfs_proto::erasure::Scheme;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::Order;
use dfs_proto::msg::stripes::{StripeCounts, StripeState, StripeTicket};
use dfs_proto::placement::Rule;
use dfs_proto::{CapabilityKey, ChunkId, ErrorKind, NodeId, WireError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::driver::rest;
use super::{read_capability, signing_key};
use crate::leader::{CopyInFlight, TermState};
use crate::namenode::{Agreement, Namenode};

/// The time between two passes without a hint.
const TICK: Duration = Duration::from_secs(1);
/// Hints that arrive together share a pass.
const PASS_EVERY: Duration = Duration::from_millis(50);
/// One stripe is encoding, and one is dissolving, for this many live datanodes. It is background work.
const NODES_PER_STRIPE: usize = 3;
const STRIPES_AT_ONCE_MAX: usize = 128;
const JOB: &str = "stripes";

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let mut memory = Memory::default();
    while rest(TICK, Some(&namenode.encodings.wanted), &shutdown).await {
        let Ok(term) = namenode.leading() else { continue };
        if memory.term != term {
            memory = Memory { term, ..Memory::default() };
            namenode.encodings.keep_only(&[]);
        }
        if !namenode.in_safe_mode()
            && let Err(error) = step(&namenode, &mut memory).await
        {
            super::log_retry("erasure coding step failed", &error);
        }
        tokio::time::sleep(PASS_EVERY).await;
    }
}

/// What the worker keeps between two passes.
#[derive(Default)]
struct Memory {
    term: u64,
    /// When this leader first saw each encoding stripe, outdated stripe and leftover chunk.
    encoding: FirstSeen,
    outdated: FirstSeen,
    leftover: FirstSeen,
    /// For each dissolving stripe: the replicas and lost members that it awaits, and since when nothing has happened.
    awaiting: BTreeMap<ChunkId, (usize, Instant)>,
    /// The data chunks of stripes that were given up, and when.
    given_up: BTreeMap<ChunkId, Instant>,
    /// Where the next page of the active stripes begins.
    active_from: ChunkId,
    due: BTreeMap<Scheme, DueCursor>,
    round: spread::Round,
}

#[derive(Default)]
struct FirstSeen(BTreeMap<ChunkId, Instant>);

impl FirstSeen {
    /// Forgets all IDs but these.
    fn update(&mut self, ids: impl IntoIterator<Item = ChunkId>, now: Instant) {
        self.0 = ids.into_iter().map(|id| (id, self.0.get(&id).copied().unwrap_or(now))).collect();
    }

    fn age(&self, id: ChunkId, now: Instant) -> Duration {
        self.0.get(&id).map_or(Duration::ZERO, |since| now.saturating_duration_since(*since))
    }
}

async fn step(namenode: &Arc<Namenode>, memory: &mut Memory) -> Result<(), WireError> {
    if namenode.read(rows::stripe_counts)? == StripeCounts::default() {
        *namenode.encodings.blocked.lock() = None;
        namenode.term.repair_state.job_is_stuck(JOB, []);
        return Ok(());
    }
    let mut taken = std::mem::take(memory);
    let (commands, to_replicate);
    ((commands, to_replicate), *memory) =
        namenode.read_long_with(move |me, view| Ok((pass(me, view, &mut taken)?, taken))).await?;
    for chunks in to_replicate.chunks(stripes::SET_CODING_MAX) {
        namenode.propose(Command::SetCoding { chunks: chunks.to_vec(), scheme: None }).await?;
    }
    let creates_parity = commands.iter().any(|command| matches!(command, StripeCommand::Begin { .. }));
    let _turn = if creates_parity { crate::server::placement::chunk_id_turn(namenode).await } else { None };
    // Together, so that they share log entries.
    let proposals = commands.into_iter().map(|command| async move {
        match namenode.propose(Command::Stripe(command.clone())).await {
            Ok(_) => {
                log(&command);
                namenode.encodings.wanted.notify_one();
            }
            Err(error) if error.kind == ErrorKind::Stale => debug!(%error, "a stripe changed before its next step"),
            Err(error) => return Err(error),
        }
        Ok(())
    });
    futures::future::join_all(proposals).await.into_iter().collect()
}

fn log(command: &StripeCommand) {
    match command {
        StripeCommand::Begin { scheme, data, homes } => info!(%scheme, ?data, ?homes, "stripe encoding started"),
        StripeCommand::Finish { stripe, .. } => info!(%stripe, "stripe encoded and verified"),
        StripeCommand::Abort { .. } => {}
        StripeCommand::Dissolve { stripe } => info!(%stripe, "replicating the chunks of a stripe"),
        StripeCommand::End { stripe } => info!(%stripe, "stripe dissolved"),
        StripeCommand::Resume { stripe } => info!(%stripe, "a stripe that could not be dissolved stays encoded"),
    }
}

/// One pass over the rows. It sends the orders itself and collects the commands.
struct Pass<'a> {
    namenode: &'a Namenode,
    view: &'a dyn View,
    known: Known<'a>,
    agreement: Agreement<'a>,
    memory: &'a mut Memory,
    nodes: Vec<NodeView>,
    space: Space,
    rule: Rule,
    /// The ID of the next parity chunk, unless another command creates a chunk first.
    next_chunk: ChunkId,
    key: CapabilityKey,
    now: Instant,
    /// How many stripes may be encoding, and how many dissolving.
    limit: usize,
    encoding: usize,
    dissolving: usize,
    commands: Vec<StripeCommand>,
    /// Chunks that are encoded although no policy asks for it.
    to_replicate: Vec<ChunkId>,
    /// Why stripes cannot proceed, with the number of their data chunks.
    stuck: BTreeMap<&'static str, u64>,
}

fn pass(
    namenode: &Namenode,
    view: &dyn View,
    memory: &mut Memory,
) -> Result<(Vec<StripeCommand>, Vec<ChunkId>), Fault> {
    let (ids, now) = (namenode.datanodes(view)?, Instant::now());
    let key = signing_key(namenode, view)?.filter(|_| namenode.nodes.have_had_their_say(&ids, now));
    let Some(key) = key else { return Ok(Default::default()) };
    let nodes = namenode.nodes.for_placement(&ids, &rows::admin_states(view)?, now);
    let live = |node| namenode.is_live(node);
    let bad = |chunk, node| namenode.term.repair_state.is_bad(chunk, node);
    let mut pass = Pass {
        namenode,
        view,
        known: Known { live: &live, bad: &bad },
        agreement: namenode.agreement(view),
        memory,
        limit: (ids.iter().filter(|node| live(**node)).count() / NODES_PER_STRIPE).clamp(1, STRIPES_AT_ONCE_MAX),
        space: Space::of(&nodes),
        nodes,
        rule: rows::placement_rule(view)?,
        next_chunk: rows::totals(view)?.next_chunk,
        key,
        now,
        encoding: rows::stripe_counts(view)?.encoding as usize,
        dissolving: 0,
        commands: Vec::new(),
        to_replicate: Vec::new(),
        stuck: BTreeMap::new(),
    };
    pass.advance()?;
    pass.dissolve_outdated()?;
    pass.begin()?;
    pass.spread()?;
    namenode.term.repair_state.job_is_stuck(JOB, pass.stuck);
    Ok((pass.commands, pass.to_replicate))
}

impl Pass<'_> {
    /// The one of these datanodes that the placement rule selects for a chunk.
    fn pick(&self, chunk: ChunkId, len: u32, nodes: &[NodeView]) -> Option<NodeId> {
        let wanted = Wanted { bytes: len.into(), ..Wanted::chunk(1) };
        self.namenode.term.placer.chooser.lock().choose(self.rule, nodes, &wanted, chunk, rand::random()).pop()
    }

    /// The good replicas that their datanodes have reported as sealed on their disks, or have verified recently. The
    /// loss of any chunk makes its whole digest shard differ, so the datanode is then asked to verify this one.
    fn confirmed(&mut self, chunk: ChunkId, row: &ChunkRow) -> Result<Vec<NodeId>, Fault> {
        let TermState { repair_state, orders, reports, .. } = &self.namenode.term;
        let (mut confirmed, shard) = (Vec::new(), digest_shard(chunk));
        for node in row.replicas.iter().copied() {
            if !self.known.is_good(chunk, node) {
                continue;
            }
            if self.agreement.holds(node, shard)? || repair_state.was_read_lately(chunk, node) {
                confirmed.push(node);
            } else if reports.goes_on_differing(node, shard, self.now) && repair_state.may_ask(chunk, node, self.now) {
                orders.push(node, Order::Verify { chunk, epoch: row.epoch, len: row.len });
            }
        }
        Ok(confirmed)
    }

    /// Orders a copy of a member, unless the target is receiving or deleting it, or the copy `may_wait` for a rest.
    fn copy(&self, chunk: ChunkId, target: NodeId, may_wait: bool) -> Result<(), Fault> {
        let TermState { repair_state, orders, .. } = &self.namenode.term;
        let is_busy = repair_state.copy_under_way(chunk, target) || repair_state.is_being_deleted(chunk, target);
        let Some(row) = rows::chunk(self.view, chunk)?.filter(|_| !is_busy) else { return Ok(()) };
        let mut sources = Vec::new();
        for node in row.replicas.iter().copied().filter(|node| self.known.is_good(chunk, *node)) {
            sources.extend(rows::datanode(self.view, node)?.map(|known| ReplicaAt { node, addr: known.addr }));
        }
        let Some(source) = sources.first().map(|source| source.node) else { return Ok(()) };
        if may_wait && repair_state.defers_move(Some(source), target, self.now) {
            return Ok(());
        }
        let capability = read_capability(&self.key, chunk, target, self.namenode.consensus.now());
        if orders.push(target, Order::Copy { chunk, epoch: row.epoch, len: row.len, sources, capability }) {
            info!(%chunk, node = %target, reason = "keeping a stripe apart", "replica copy scheduled");
            let flight = CopyInFlight {
                source: Some(source),
                len: row.len,
                since: self.now,
                moves: true,
                rebuilds: false,
                is_cancelled: false,
            };
            repair_state.copy_ordered(chunk, target, flight);
        }
        Ok(())
    }
}

/// The signed layout from which a datanode can decode a chunk, and the chunk's recorded hash. `None` if the chunk is in
/// no stripe with complete parity. For a client it lists only good replicas of the chunk itself.
pub fn ticket(
    namenode: &Namenode,
    view: &dyn View,
    chunk: ChunkId,
    for_client: bool,
) -> Result<Option<(StripeTicket, u64)>, Fault> {
    let Some((_, stripe)) = stripes::of_chunk(view, chunk)? else { return Ok(None) };
    let hash = stripe.members.iter().find(|member| member.chunk == chunk).map(|member| member.hash);
    let hash = hash.filter(|_| stripe.state != StripeState::Encoding);
    let (Some(hash), Some(key)) = (hash, signing_key(namenode, view)?) else { return Ok(None) };
    let is_good = |member, node| namenode.is_good(member, node);
    let mut layout = erasure::layout(view, &stripe, &is_good)?;
    let sources = layout.members.iter().filter(|member| member.chunk != chunk && !member.replicas.is_empty());
    if sources.count() < stripe.data().len() {
        // A damaged replica has good frames too, and a silent datanode may still answer.
        let may_help = |member, node| match member == chunk && for_client {
            true => is_good(member, node),
            false => namenode.liveness(node) != Liveness::Dead,
        };
        layout = erasure::layout(view, &stripe, &may_help)?;
    }
    Ok(Some((StripeTicket::sign(&key, layout), hash)))
}

/// Sends the order for a copy that the planner wants decoded from the chunk's stripe.
pub fn order_rebuild(namenode: &Namenode, view: &dyn View, copy: &CopyPlan) -> Result<(), Fault> {
    let CopyPlan { chunk, epoch, len, target, .. } = *copy;
    let Some((stripe, hash)) = ticket(namenode, view, chunk, false)? else { return Ok(()) };
    if namenode.term.orders.push(target, Order::Rebuild { chunk, epoch, stripe, hash }) {
        info!(%chunk, node = %target, "rebuild from the stripe scheduled");
        let flight = CopyInFlight {
            source: copy.sources.first().copied(),
            len,
            since: Instant::now(),
            moves: false,
            rebuilds: true,
            is_cancelled: false,
        };
        namenode.term.repair_state.copy_ordered(chunk, target, flight);
    }
    Ok(())
}
