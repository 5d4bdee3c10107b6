//! The leader's soft state for placement rules and storage classes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_planner::placement::{self, Chooser, Wanted};
use dfs_planner::repair::{ChunkView, NodeView, Placing};
use dfs_proto::class::Class;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::node::{Order, VolumeStatus};
use dfs_proto::placement::Rule;
use dfs_proto::{ChunkId, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Nodes;

/// An unanswered `MoveToClass` is repeated after this time. The datanode ignores it while it has the first one.
const ASKED_FOR: Duration = Duration::from_secs(10);
/// An answer counts for this long, so a full class is tried again once a minute.
const ANSWERED_FOR: Duration = Duration::from_secs(60);
/// About 6 MB. No further datanode is asked until some answers have expired.
const ANSWERS_MAX: usize = 65_536;

/// For each class, the datanodes that have it, with the free bytes on their emptiest volume of it.
type Space = BTreeMap<Class, Arc<BTreeMap<NodeId, u64>>>;

#[derive(Default)]
pub struct Placer {
    pub chooser: Mutex<Chooser>,
    /// Under rendezvous hashing, held from the choice of datanodes until the chunks have their IDs.
    pub allocating: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    space: Space,
    /// With the class that was asked for, and the time of expiry.
    answers: HashMap<(ChunkId, NodeId), (Class, ClassAnswer, Instant)>,
    movable: Vec<ChunkId>,
}

/// A datanode's answer to a `MoveToClass`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClassAnswer {
    Awaited,
    Placed,
    NoSpace,
}

impl Placer {
    pub fn clear(&self) {
        *self.state.lock() = State::default();
    }

    /// Reads the labels and the free space again, and expires answers.
    pub fn refresh(&self, view: &dyn View, nodes: &Nodes, now: Instant) -> Result<(), Fault> {
        let mut space: BTreeMap<Class, BTreeMap<NodeId, u64>> = BTreeMap::new();
        for (node, class, volume) in class_space(view, nodes)? {
            let free = space.entry(class).or_default().entry(node).or_default();
            *free = volume.free_bytes.max(*free);
        }
        let mut state = self.state.lock();
        state.space = space.into_iter().map(|(class, nodes)| (class, Arc::new(nodes))).collect();
        state.answers.retain(|_, (.., expires)| now < *expires);
        Ok(())
    }

    pub fn has_class(&self, class: &Class) -> bool {
        self.state.lock().space.contains_key(class)
    }

    /// Fills in `ChunkView::placing`.
    pub fn annotate<'a>(
        &self,
        view: &dyn View,
        nodes: &[NodeView],
        chunks: impl IntoIterator<Item = &'a mut ChunkView>,
    ) -> Result<(), Fault> {
        let hashing = (rows::placement_rule(view)? == Rule::Rendezvous).then(|| for_hashing(nodes));
        for chunk in chunks {
            chunk.placing = match (rows::chunk_class(view, chunk.chunk)?, &hashing) {
                (Some(class), _) => {
                    let is_refused =
                        |node: &NodeId| self.answer(chunk.chunk, *node, &class) == Some(ClassAnswer::NoSpace);
                    let refused = chunk.replicas.iter().copied().filter(is_refused).collect();
                    let space = self.state.lock().space.get(&class).cloned().unwrap_or_default();
                    Placing::Class { class, space, refused }
                }
                // Repair does not pay for the hash, whose cost grows with the number of datanodes.
                (None, Some(nodes)) if chunk.stripe.is_none() && is_intact(chunk, nodes) => {
                    Placing::Hashed(placement::hashed(nodes, &Wanted::chunk(chunk.target.into()), chunk.chunk))
                }
                (None, _) => Placing::Anywhere,
            };
        }
        Ok(())
    }

    /// Turns a `Copy` of a chunk that has a class into a `CopyToClass`.
    pub fn with_class(order: Order, class: Option<Class>) -> Order {
        match (order, class) {
            (Order::Copy { chunk, epoch, len, sources, capability }, Some(class)) => {
                Order::CopyToClass { chunk, epoch, len, sources, capability, class }
            }
            (order, _) => order,
        }
    }

    pub fn answer(&self, chunk: ChunkId, node: NodeId, class: &Class) -> Option<ClassAnswer> {
        self.state.lock().answers.get(&(chunk, node)).filter(|(asked, ..)| asked == class).map(|(_, answer, _)| *answer)
    }

    /// Notes that a datanode is asked. Returns false if too many answers are kept already.
    pub fn ask(&self, chunk: ChunkId, node: NodeId, class: &Class, now: Instant) -> bool {
        let answers = &mut self.state.lock().answers;
        let has_space = answers.len() < ANSWERS_MAX;
        if has_space {
            answers.insert((chunk, node), (class.clone(), ClassAnswer::Awaited, now + ASKED_FOR));
        }
        has_space
    }

    /// Ignores an answer that is not awaited.
    pub fn answered(&self, chunk: ChunkId, node: NodeId, class: &Class, placed: bool, now: Instant) {
        if let Some((asked, answer, expires)) = self.state.lock().answers.get_mut(&(chunk, node))
            && asked == class
        {
            *answer = if placed { ClassAnswer::Placed } else { ClassAnswer::NoSpace };
            *expires = now + ANSWERED_FOR;
        }
    }

    pub fn forget_chunk(&self, chunk: ChunkId, replicas: &[NodeId]) {
        let mut state = self.state.lock();
        for node in replicas {
            state.answers.remove(&(chunk, *node));
        }
    }

    /// Forgets the answers of a datanode whose labels have changed.
    pub fn forget_node(&self, node: NodeId) {
        self.state.lock().answers.retain(|(_, other), _| *other != node);
    }

    /// The chunks that the planner should move to other datanodes.
    pub fn movable(&self) -> Vec<ChunkId> {
        self.state.lock().movable.clone()
    }

    pub fn set_movable(&self, chunks: Vec<ChunkId>) {
        self.state.lock().movable = chunks;
    }
}

/// Every writable volume that has a class, as of its datanode's last heartbeat.
pub fn class_space(view: &dyn View, nodes: &Nodes) -> Result<Vec<(NodeId, Class, VolumeStatus)>, Fault> {
    let mut found = Vec::new();
    for (node, labels) in rows::labels(view)? {
        let volumes = nodes.seen(node).map_or_else(Vec::new, |seen| seen.volumes);
        for volume in volumes.into_iter().filter(|volume| volume.failed.is_none() && !volume.draining) {
            if let Some(label) = labels.iter().find(|label| label.path == volume.path) {
                found.push((node, label.class.clone(), volume));
            }
        }
    }
    Ok(found)
}

/// The datanodes that could take part in a move, sorted by ID.
fn for_hashing(nodes: &[NodeView]) -> Vec<placement::NodeView> {
    let view = |view: &NodeView| {
        let NodeView { node, liveness, free_bytes, total_bytes, most_free_bytes, writable, .. } = *view;
        let place = view.place.clone();
        placement::NodeView { node, liveness, free_bytes, total_bytes, most_free_bytes, writable, load: 0, place }
    };
    let serving = nodes.iter().filter(|node| node.liveness == Liveness::Live && node.writable);
    let mut views: Vec<_> = serving.map(view).collect();
    views.sort_by_key(|view| view.node);
    views
}

fn is_intact(chunk: &ChunkView, serving: &[placement::NodeView]) -> bool {
    let serves = |node: &NodeId| serving.binary_search_by_key(node, |view| view.node).is_ok();
    chunk.replicas.len() >= usize::from(chunk.target) && chunk.replicas.iter().all(serves)
}
