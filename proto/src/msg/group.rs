//! The members of a namenode group, and changes of its membership while it serves.
//!
//! `namenode/CONSISTENCY.md`, section 11, explains why a change loses no data.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::tags::tagged;

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupRequest {
    /// Lists the members and their states. Any namenode answers it for any role, which is how clients and datanodes
    /// learn of members that are not in their configuration. Answer: `Members`.
    Show = 0,
    /// Adds a running, empty namenode as a voter. Answer: `Changed`, once it votes. A repeated request joins the change
    /// in progress, or reports that it is done. While the new namenode catches up, the answer is `Unavailable`, and the
    /// caller should retry.
    Add(NamenodeAddr) = 1,
    /// Permanently removes a member. Answer: `Changed`.
    Remove { node: NodeId } = 2,
    /// `new` takes the place of `old` in one step. Answer: `Changed`.
    Replace { old: NodeId, new: NamenodeAddr } = 3,
    /// Transfers the leadership to another member. The request names that member, so it is idempotent: it does nothing
    /// once that member leads. Answer: `Leads`.
    HandOver { to: NodeId } = 4,
    /// Makes every namenode record the hash of its state at one log entry, which `GroupStatus::checks` then reports.
    /// Answer: `Changed`.
    CheckState = 5,
}

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupReply {
    Members(GroupStatus) = 0,
    Changed = 1,
    /// The ID of the leader.
    Leads(NodeId) = 2,
}

/// A namenode's ID, name and address.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NamenodeAddr {
    pub node: NodeId,
    /// A human-readable name of at most `limits::NODE_NAME_MAX` bytes.
    pub name: String,
    /// The address of its meta plane.
    pub addr: SocketAddr,
    pub raft_addr: SocketAddr,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct GroupStatus {
    /// The namenode that answers.
    pub from: NodeId,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Ordered by ID. The list is empty before the group is formed.
    pub members: Vec<GroupMember>,
    /// Describes a change that is in progress at the answering leader, or that was interrupted.
    pub change: Option<String>,
    /// Every ID that a namenode of this cluster has or has had. None is reused.
    pub used: Vec<NodeId>,
    /// The hash of the answering node's state before each of the last entries that asked for it, oldest first.
    pub checks: Vec<StateCheck>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StateCheck {
    pub index: u64,
    pub hash: [u8; 32],
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct GroupMember {
    pub node: NodeId,
    /// Empty if the group was formed before names were part of the membership.
    pub name: String,
    pub addr: SocketAddr,
    pub raft_addr: Option<SocketAddr>,
    pub role: MemberRole,
    /// Whether the answering namenode has heard from it recently. This is always true for the answering namenode
    /// itself.
    pub reachable: bool,
    /// If the leader answers, the last log index that is known to be on that namenode's disk.
    pub matched_index: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum MemberRole {
    Voter,
    /// Receives the log and does not count in any majority.
    Learner,
    /// Votes until the change in progress has finished.
    Leaving,
}
