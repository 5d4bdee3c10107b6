//! What the planner sees of chunks and datanodes.

use std::collections::BTreeMap;

use dfs_meta::machine::admin_state;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::spread::Place;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::admin::{Duty, Liveness};
use dfs_proto::{ChunkId, Epoch, NodeId};

use crate::erasure::Siblings;

/// A sealed chunk: its row, and what the leader knows besides.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkView {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub len: u32,
    /// Copies wanted.
    pub target: u8,
    pub replicas: Vec<NodeId>,
    /// Of `replicas`: reported missing, short or damaged, or on a dead node that is being removed. To be dropped;
    /// no source, no copy that counts.
    pub bad: Vec<NodeId>,
    /// Of `bad`: those that are whole as far as they go, and end in front of the chunk's end; with their bytes.
    pub short: BTreeMap<NodeId, u32>,
    /// Of `bad`: on dead nodes that an administrator has said will not come back.
    pub gone: Vec<NodeId>,
    /// Of `replicas`: good, but to be elsewhere, because node or volume is being emptied. A source, and to be
    /// dropped once as many others as wanted are there.
    pub leaving: Vec<NodeId>,
    /// Of `replicas`, while one of them is damaged: not known to be bad, but not read since that came out either.
    /// Whatever hurt the one may have hurt the other.
    pub unproven: Vec<NodeId>,
    /// It was tried lately to put a copy together from what is left of damaged ones, and did not succeed.
    pub hopeless: bool,
    /// Copies that have been ordered and not ended.
    pub in_flight: Vec<Flight>,
    /// Nodes to which a copy of it has failed lately: taken only if there is no other.
    pub failed: Vec<NodeId>,
    /// Nodes with another order for this chunk on its way (a deletion): no target meanwhile.
    pub busy: Vec<NodeId>,
    /// The rest of its erasure-coded stripe.
    pub stripe: Option<Siblings>,
    /// Where its replicas belong, apart from the rack rule.
    pub placing: super::Placing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flight {
    pub target: NodeId,
    /// The first of its sources, where known.
    pub source: Option<NodeId>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeView {
    pub node: NodeId,
    pub liveness: Liveness,
    /// How long it has been so, in milliseconds.
    pub since_ms: u64,
    pub free_bytes: u64,
    /// On its healthy volumes, as `free_bytes`.
    pub total_bytes: u64,
    /// Of `free_bytes`, on the roomiest volume: a replica lies on one.
    pub roomiest_bytes: u64,
    /// It is in service and has a volume that takes writes.
    pub writable: bool,
    /// It is in maintenance: that it is silent is no reason to repair.
    pub excused: bool,
    /// Its first scan is over: it has said what it has. Nothing is dropped on the strength of a node
    /// that has not.
    pub scanned: bool,
    pub place: Place,
}

impl ChunkView {
    /// One sealed chunk, or `None` if it is open, gone or written off.
    pub fn load(view: &dyn View, chunk: ChunkId) -> Result<Option<ChunkView>, Fault> {
        Ok(rows::chunk(view, chunk)?
            .filter(|row| row.is_sealed() && !row.is_written_off())
            .map(|row| ChunkView::of(chunk, row)))
    }

    pub(super) fn of(chunk: ChunkId, row: ChunkRow) -> ChunkView {
        ChunkView {
            chunk,
            epoch: row.epoch,
            len: row.len,
            target: row.target,
            replicas: row.replicas,
            bad: Vec::new(),
            short: BTreeMap::new(),
            gone: Vec::new(),
            leaving: Vec::new(),
            unproven: Vec::new(),
            hopeless: false,
            in_flight: Vec::new(),
            failed: Vec::new(),
            busy: Vec::new(),
            stripe: None,
            placing: Default::default(),
        }
    }

    /// Marks the replicas on nodes that are to leave. One that is being removed and does not answer has nothing that
    /// could be waited for: its replicas are as good as lost.
    pub fn mark_leaving(&mut self, duties: &BTreeMap<NodeId, Duty>, live: &dyn Fn(NodeId) -> bool) {
        for node in &self.replicas {
            match duties.get(node) {
                Some(Duty::Removing { .. }) if !live(*node) => {
                    self.bad.push(*node);
                    self.gone.push(*node);
                }
                Some(duty) if admin_state::leaves(duty) => self.leaving.push(*node),
                _ => {}
            }
        }
        for nodes in [&mut self.bad, &mut self.leaving] {
            nodes.sort_unstable();
            nodes.dedup();
        }
    }

    /// Whether there is anything of this chunk on the node, or on its way there or away.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.replicas.contains(&node)
            || self.busy.contains(&node)
            || self.in_flight.iter().any(|flight| flight.target == node)
    }

    /// Whether the row lists as many replicas as wanted, none of them is bad, and no copy is under way.
    pub(super) fn is_undisturbed(&self) -> bool {
        self.replicas.len() == usize::from(self.target) && self.bad.is_empty() && self.in_flight.is_empty()
    }

    /// Replicas that are not known to be bad.
    pub(super) fn unharmed(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas.iter().copied().filter(|node| !self.bad.contains(node))
    }
}
