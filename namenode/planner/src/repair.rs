//! Plans copies and drops, so that every sealed chunk gets back its target number of replicas.
//!
//! Chunks are ordered by risk: those with one replica left, then those below `min_copies`, then the rest. A replica
//! counts while its datanode is live. It also counts if the datanode is silent but not yet dead, was shut down recently
//! or is in maintenance, unless only one live replica is left. A replica that must leave its datanode is copied like a
//! lost one, serves as a source meanwhile, and is dropped last.
//!
//! A copy goes from live holders to the live datanode that the placement rule selects, within each datanode's budget.
//! Copies go to different racks and machines as far as possible ([`dfs_meta::state::spread`]). A replica is dropped
//! only if the target number of live, confirmed and good replicas remains without it, or at least one if it is itself
//! bad. While one replica is damaged, only those that were verified since count as confirmed.
//!
//! If all remaining replicas are damaged, a copy is tried from all of them, because each frame needs to be good in only
//! one.
//!
//! If all remaining replicas are *short*, which means intact but without the chunk's end, no copy can restore that end.
//! The chunk is then truncated to the longest of them. This needs a report from the datanode of every counted replica,
//! which must be live and have scanned its disks. An absent replica may have the end, and one that is damaged in the
//! middle may have good frames after the damage.
//!
//! The remaining budget moves healthy chunks: out of racks that have more than one of their replicas, and from full
//! datanodes to emptier ones. A move is an extra copy, after which another replica is surplus ([`balance`]).
//!
//! A plan names every chunk with its epoch, so executing it late or twice does no harm.

mod apart;
mod backlog;
pub mod balance;
mod by_rule;
mod census;
mod check;
pub mod forecast;
mod limits;
mod placing;
pub mod plan;
mod rebuild;
mod survey;
mod targets;
mod view;

pub use census::{NodeChunks, Summary};
pub use check::check;
pub use forecast::forecast;
pub use limits::Hardware;
pub use placing::{ClassJudge, Placing};
pub use plan::plan;
pub use survey::{Changes, Examiner, Survey, Trouble, Window, held_by_several};
pub use view::{ChunkView, Flight, NodeView};

use std::collections::BTreeMap;
use std::fmt;

use dfs_proto::msg::admin::Balance;
use dfs_proto::placement::Rule;
use dfs_proto::stuck::{NO_NODE_WITHOUT_REPLICA, Stuck};
use dfs_proto::{ChunkId, Epoch, NodeId};

use balance::Share;

/// The limits on concurrent work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The most copies that one datanode receives at a time, and also the most that it serves.
    pub copies_per_node: u32,
    /// The same limit for chunks with only one replica left.
    pub urgent_copies_per_node: u32,
    /// A move is planned only within this limit on all the copies that a datanode receives or serves.
    pub moves_per_node: u32,
    /// Replicas are moved between datanodes whose usage differs by more than this. `None` turns balancing off.
    pub uneven_above: Option<Share>,
    /// The most replicas that one plan drops, and the most chunks that it truncates. This bounds the commands of one
    /// pass.
    pub drops_per_pass: u32,
    /// How long a datanode that was shut down may stay away before its data is copied.
    pub leaving_grace_ms: u64,
    /// The cluster's `Config::min_copies`.
    pub min_copies: u8,
    /// Selects the target of a copy among equally crowded datanodes.
    pub rule: Rule,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            copies_per_node: 2,
            urgent_copies_per_node: 8,
            moves_per_node: 1,
            uneven_above: Some(Share::from_points(Balance::default().points)),
            drops_per_pass: 64,
            leaving_grace_ms: 300_000,
            min_copies: 2,
            rule: Rule::Weighted,
        }
    }
}

impl Policy {
    fn copies(&self, urgent: bool) -> u32 {
        if urgent { self.urgent_copies_per_node } else { self.copies_per_node }
    }
}

/// The actions of one pass, with every choice already made.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// Most urgent first.
    pub copies: Vec<CopyPlan>,
    /// The chunks that have copies in flight, but enough replicas without them. Only moves are still of use there.
    pub restored: Vec<ChunkId>,
    pub drops: Vec<DropPlan>,
    pub cuts: Vec<CutPlan>,
    /// The chunks that need a copy or a drop but get none in this pass, each with the first reason.
    pub waits: Vec<Wait>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopyPlan {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub len: u32,
    pub target: NodeId,
    /// The sources to try, in order. The copy counts against the budget of the first.
    pub sources: Vec<NodeId>,
    pub why: Risk,
    /// The target decodes the chunk from its stripe, and `sources` have other members.
    pub rebuild: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DropPlan {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub node: NodeId,
}

/// Truncates a chunk to `len`, the length of its longest replica, because all of them are short.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CutPlan {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub len: u32,
    /// All counted replicas, as the planner judged them.
    pub replicas: Vec<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wait {
    pub chunk: ChunkId,
    pub reason: Reason,
}

/// How close a chunk is to being lost, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Risk {
    OneCopyLeft,
    BelowMinCopies,
    BelowTarget,
    /// No risk: one datanode is fuller than another.
    Uneven,
    /// No risk, unless a rack or a machine that its replicas share fails.
    Crowded,
    /// No risk: a replica is not on its storage class, or not on a datanode that the placement hash selects.
    Misplaced,
}

impl Risk {
    /// Whether the copy only moves a replica.
    pub fn moves(self) -> bool {
        matches!(self, Risk::Uneven | Risk::Crowded | Risk::Misplaced)
    }
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Risk::OneCopyLeft => "one replica left",
            Risk::BelowMinCopies => "below the minimum replication",
            Risk::BelowTarget => "under-replicated",
            Risk::Uneven => "balancing disk usage",
            Risk::Crowded => "spreading over racks or machines",
            Risk::Misplaced => "moving to its storage class or hashed datanode",
        })
    }
}

/// Why a chunk waits. `dfs status` shows each reason's text with its number of chunks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    NoLiveSource,
    /// Every live node has a replica or takes no writes.
    NoNodeWithoutReplica,
    /// The nodes that could take a replica are full.
    NoSpace,
    NoMachineOutsideStripe,
    NoSpaceOutsideStripe,
    /// The chunk has no good replica, and its stripe cannot decode it.
    TooFewMembers,
    /// Decoding the chunk has failed on several datanodes, or on all that could take it.
    RebuildFailed,
    /// The node could take a copy once it has deleted its old replica.
    Deleting(NodeId),
    BudgetUsedUp(NodeId),
    LeftInOrder(NodeId),
    InMaintenance(NodeId),
    Silent(NodeId),
    CopyUnderWay,
    DropBudgetUsedUp,
    /// A surplus replica stays until this datanode has confirmed its own.
    Unconfirmed(NodeId),
    /// All reachable replicas are short. This datanode may have the end.
    MayHaveEnd(NodeId),
    CutBudgetUsedUp,
    /// A damaged replica stays until this datanode has verified its own.
    Unproven(NodeId),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::NoLiveSource => write!(f, "no live replica to copy from"),
            Reason::NoNodeWithoutReplica => f.write_str(NO_NODE_WITHOUT_REPLICA),
            Reason::NoSpace => f.write_str(Stuck::NoSpace.text()),
            Reason::NoMachineOutsideStripe => f.write_str(Stuck::NoMachineOutsideStripe.text()),
            Reason::NoSpaceOutsideStripe => f.write_str(Stuck::NoSpaceOutsideStripe.text()),
            Reason::TooFewMembers => f.write_str(Stuck::TooFewMembers.text()),
            Reason::RebuildFailed => f.write_str(Stuck::RebuildFailed.text()),
            Reason::Deleting(node) => write!(f, "node {node} is still deleting an old replica"),
            Reason::BudgetUsedUp(node) => write!(f, "node {node} is at its limit of concurrent copies"),
            Reason::LeftInOrder(node) => write!(f, "node {node} shut down cleanly and may return"),
            Reason::InMaintenance(node) => write!(f, "node {node} is in maintenance"),
            Reason::Silent(node) => write!(f, "node {node} is not responding but not yet declared dead"),
            Reason::CopyUnderWay => write!(f, "a copy is in progress"),
            Reason::DropBudgetUsedUp => write!(f, "excess replicas will be dropped in a later pass"),
            Reason::Unconfirmed(node) => write!(f, "node {node} is still scanning its disks"),
            Reason::MayHaveEnd(node) => write!(f, "waiting for node {node}, which may have the end of the chunk"),
            Reason::CutBudgetUsedUp => write!(f, "the chunk will be shortened in a later pass"),
            Reason::Unproven(node) => write!(f, "node {node} is verifying its replica"),
        }
    }
}

impl Plan {
    /// The reasons why chunks wait, each with its number of chunks, the most frequent first.
    /// `others` wait outside the plan.
    pub fn wait_summary(&self, others: &[(Reason, u64)]) -> Vec<(String, u64)> {
        let mut counted: BTreeMap<Reason, u64> = others.iter().copied().collect();
        for wait in &self.waits {
            *counted.entry(wait.reason).or_default() += 1;
        }
        let mut summary: Vec<_> = counted.into_iter().map(|(reason, chunks)| (reason.to_string(), chunks)).collect();
        // The sort is stable, so equal counts stay in the order of their reasons.
        summary.sort_by_key(|(_, chunks)| std::cmp::Reverse(*chunks));
        summary
    }
}

#[cfg(test)]
mod tests;
