//! What the planner sees of chunks and datanodes.

use std::collections::BTreeMap;

use dfs_meta::machine::admin_state;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::spread::Place;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::admin::{AdminState, Liveness};
use dfs_proto::{ChunkId, Epoch, NodeId};

use crate::erasure::Siblings;

/// A sealed chunk's row, with the leader's soft state about it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChunkView {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub len: u32,
    /// The wanted number of replicas.
    pub target: u8,
    pub replicas: Vec<NodeId>,
    /// The `replicas` that were reported as missing, short or damaged, or that are on a dead datanode which is being
    /// removed. They are to be dropped, and count neither as sources nor as replicas.
    pub bad: Vec<NodeId>,
    /// The `bad` replicas that are intact but end before the chunk does, with their lengths.
    pub short: BTreeMap<NodeId, u32>,
    /// The `bad` replicas on dead datanodes that an administrator has given up.
    pub gone: Vec<NodeId>,
    /// The good `replicas` that must move, because their datanode or volume is being emptied. They serve as sources,
    /// and are dropped once the target number of others exists.
    pub leaving: Vec<NodeId>,
    /// While one of the `replicas` is damaged, the others that have not been verified since. The same cause may have
    /// damaged them too.
    pub unproven: Vec<NodeId>,
    /// A recent attempt to assemble a copy from the damaged replicas has failed.
    pub hopeless: bool,
    /// The copies that were ordered and have not ended.
    pub in_flight: Vec<Flight>,
    /// The datanodes to which a copy has recently failed. They are used only if there is no other target.
    pub failed: Vec<NodeId>,
    /// The datanodes with a pending order to delete this chunk. They cannot be targets meanwhile.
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
    /// How long it has had this liveness, in milliseconds.
    pub since_ms: u64,
    pub free_bytes: u64,
    /// The capacity of its healthy volumes, to which `free_bytes` also refers.
    pub total_bytes: u64,
    /// The free space on its emptiest volume. A replica must fit on one volume.
    pub most_free_bytes: u64,
    /// It is in service and has a volume that takes writes.
    pub writable: bool,
    /// It is in maintenance, so its silence does not start a repair.
    pub excused: bool,
    /// It has finished its first scan and reported its replicas. Until then, they do not justify dropping any other.
    pub scanned: bool,
    pub place: Place,
}

impl NodeView {
    pub fn is_live(&self) -> bool {
        self.liveness == Liveness::Live
    }

    pub fn takes_copies(&self) -> bool {
        self.is_live() && self.writable
    }
}

impl ChunkView {
    /// One sealed chunk, or `None` if it is open, gone or written off.
    pub fn load(view: &dyn View, chunk: ChunkId) -> Result<Option<ChunkView>, Fault> {
        Ok(rows::chunk(view, chunk)?
            .filter(|row| row.is_sealed() && !row.is_written_off())
            .map(|row| ChunkView::of(chunk, row)))
    }

    pub(super) fn of(chunk: ChunkId, row: ChunkRow) -> ChunkView {
        let ChunkRow { epoch, len, target, replicas, .. } = row;
        ChunkView { chunk, epoch, len, target, replicas, ..ChunkView::default() }
    }

    /// Marks the replicas on leaving datanodes. Those on a silent datanode that is being removed count as lost.
    pub fn mark_leaving(&mut self, admin_states: &BTreeMap<NodeId, AdminState>, live: &dyn Fn(NodeId) -> bool) {
        for node in &self.replicas {
            match admin_states.get(node) {
                Some(AdminState::Removing { .. }) if !live(*node) => {
                    self.bad.push(*node);
                    self.gone.push(*node);
                }
                Some(admin_state) if admin_state::leaves(admin_state) => self.leaving.push(*node),
                _ => {}
            }
        }
        for nodes in [&mut self.bad, &mut self.leaving] {
            nodes.sort_unstable();
            nodes.dedup();
        }
    }

    /// Whether the datanode has a replica of this chunk, or is receiving or deleting one.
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
