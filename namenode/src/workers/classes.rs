//! Brings pending chunks to their storage classes. Holders that have the class move their replicas between their own
//! volumes. The other replicas are handed to the repair planner.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::classes::ClassCommand;
use dfs_meta::state::rows::{self, PendingRow};
use dfs_meta::{Command, Fault, View};
use dfs_planner::repair::{ChunkView, ClassJudge, NodeView, Placing, Policy};
use dfs_proto::class::Class;
use dfs_proto::msg::node::Order;
use dfs_proto::msg::placement::ClassState;
use dfs_proto::{ChunkId, WireError};
use tokio::time::Instant;

use super::driver::{RunsOn, Step, Worker};
use crate::leader::ClassAnswer;
use crate::namenode::Namenode;
use crate::server::placement::load_chunks;

/// The pause between two steps without and with chunks in progress.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
const BUSY_PAUSE: Duration = Duration::from_millis(200);
/// A pause is also this many times as long as the step, for when many chunks cannot move.
const PAUSE_FACTOR: u32 = 10;
/// The chunks of one class that are in progress at a time.
const WINDOW: usize = 512;
/// Of these, the chunks that the planner is offered in each pass.
const MOVABLE_MAX: usize = 128;
/// After this time a chunk gives up its place in the window until the cursor returns to it.
const WINDOW_TIME: Duration = Duration::from_secs(300);

/// The progress through the pending chunks of one class.
#[derive(Default)]
struct Lane {
    /// The ID from which the window is refilled.
    cursor: u64,
    /// The chunks in progress, with the time at which each entered.
    window: BTreeMap<ChunkId, Instant>,
}

type Lanes = BTreeMap<Class, Lane>;

#[derive(Default)]
pub struct Classes(Lanes);

impl Worker for Classes {
    const INTERVAL: Duration = IDLE_PAUSE;
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "moving chunks between storage classes failed";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let (lanes, begun) = (std::mem::take(&mut self.0), Instant::now());
        let (lanes, commands) = namenode.read_long_with(move |me, view| look(me, view, lanes)).await?;
        let is_busy = !commands.is_empty() || lanes.values().any(|lane| !lane.window.is_empty());
        let pause = (begun.elapsed() * PAUSE_FACTOR).max(if is_busy { BUSY_PAUSE } else { IDLE_PAUSE });
        for command in commands {
            namenode.propose(Command::Classes(command)).await?;
        }
        self.0 = lanes;
        Ok(Step::After(pause))
    }
}

fn look(namenode: &Namenode, view: &dyn View, mut lanes: Lanes) -> Result<(Lanes, Vec<ClassCommand>), Fault> {
    let placer = &namenode.term.placer;
    placer.refresh(view, &namenode.nodes, Instant::now())?;
    let mut counts = rows::class_counts(view)?;
    counts.retain(|class, count| count.pending > 0 && placer.has_class(class));
    lanes.retain(|class, _| counts.contains_key(class));
    let (mut commands, mut movable) = (Vec::new(), Vec::new());
    if !counts.is_empty() {
        let nodes = namenode.node_views(view)?;
        for class in counts.into_keys() {
            let lane = lanes.entry(class.clone()).or_default();
            lane.refill(view, &class)?;
            commands.extend(lane.advance(namenode, view, &nodes, class, &mut movable)?);
        }
    }
    if !movable.is_empty() {
        namenode.repair_wanted.notify_one();
    }
    placer.set_movable(movable);
    // After the `Settle`s, which may rest on answers from before a change of labels.
    commands.extend(rows::node_under_review(view)?.map(|node| ClassCommand::Review { node }));
    Ok((lanes, commands))
}

impl Lane {
    fn refill(&mut self, view: &dyn View, class: &Class) -> Result<(), Fault> {
        for (chunk, since) in std::mem::take(&mut self.window) {
            if since.elapsed() < WINDOW_TIME && rows::get(view, &PendingRow::key(class, chunk))?.is_some() {
                self.window.insert(chunk, since);
            }
        }
        let wanted = WINDOW - self.window.len();
        let found = rows::pending_chunks(view, class, ChunkId(self.cursor), wanted)?;
        if found.len() < wanted {
            self.cursor = 0;
        } else if let Some(last) = found.last() {
            self.cursor = last.0 + 1;
        }
        for chunk in found {
            self.window.entry(chunk).or_insert_with(Instant::now);
        }
        Ok(())
    }

    /// Takes the next step for each chunk in the window. Chunks that are done or cannot move leave it.
    fn advance(
        &mut self,
        namenode: &Namenode,
        view: &dyn View,
        nodes: &[NodeView],
        class: Class,
        movable: &mut Vec<ChunkId>,
    ) -> Result<Option<ClassCommand>, Fault> {
        let (window, policy) = (std::mem::take(&mut self.window), Policy::default());
        let (judge, movable_max) = (ClassJudge::new(nodes, &policy), movable.len() + MOVABLE_MAX);
        let mut settled = Vec::new();
        for chunk in load_chunks(namenode, view, nodes, window.keys().copied())? {
            let state = judge.state(&chunk);
            if matches!(state, ClassState::Absent | ClassState::Waiting) {
                continue;
            }
            let answers = ask_holders(namenode, &chunk, &class);
            if answers.iter().all(|answer| *answer == Some(ClassAnswer::Placed))
                && answers.len() == usize::from(chunk.target)
            {
                namenode.term.placer.forget_chunk(chunk.chunk, &chunk.replicas);
                settled.push((chunk.chunk, chunk.replicas));
                continue;
            }
            if state == ClassState::Moving || answers.contains(&Some(ClassAnswer::Awaited)) {
                self.window.insert(chunk.chunk, window[&chunk.chunk]);
            }
            let must_leave = chunk.replicas.iter().any(|node| chunk.placing.is_misplaced(*node));
            if state == ClassState::Moving && must_leave && chunk.in_flight.is_empty() && movable.len() < movable_max {
                movable.push(chunk.chunk);
            }
        }
        Ok((!settled.is_empty()).then_some(ClassCommand::Settle { class, chunks: settled }))
    }
}

/// The answer of each holder. Sends `MoveToClass` to those that have the class and have not been asked.
fn ask_holders(namenode: &Namenode, chunk: &ChunkView, class: &Class) -> Vec<Option<ClassAnswer>> {
    let ChunkView { chunk: id, epoch, ref replicas, ref placing, .. } = *chunk;
    let Placing::Class { space, .. } = placing else { return vec![None] };
    let answers = replicas.iter().map(|node| {
        let known = namenode.term.placer.answer(id, *node, class);
        if known.is_some() || !space.contains_key(node) {
            return known;
        }
        if namenode.term.placer.ask(id, *node, class, Instant::now()) {
            namenode.term.orders.push(*node, Order::MoveToClass { chunk: id, epoch, class: class.clone() });
        }
        Some(ClassAnswer::Awaited)
    });
    answers.collect()
}
