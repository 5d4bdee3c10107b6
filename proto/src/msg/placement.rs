//! Storage classes and placement, as datanodes report them and as the leader explains them.

use serde::{Deserialize, Serialize};

use crate::class::Class;
use crate::ids::{ChunkId, NodeId};
use crate::placement::Rule;
use crate::tags::tagged;

/// The most chunks in one `PlacementRequest::Chunks`.
pub const EXPLAINED_MAX: usize = 1024;

/// The storage class of one volume.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct VolumeLabel {
    pub path: String,
    pub class: Class,
    /// The volume has not failed and is not draining.
    pub writable: bool,
}

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementRequest {
    /// Answer: `Classes`.
    Classes = 0,
    /// The labelled volumes of the datanodes from this ID on. Answer: `Labels`.
    Labels { from: NodeId } = 1,
    /// Why these chunks are where they are. Answer: `Chunks`, without those that do not exist.
    Chunks(Vec<ChunkId>) = 2,
}

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementReply {
    Classes(Vec<ClassStatus>) = 0,
    /// `next` is `None` on the last page.
    Labels {
        nodes: Vec<(NodeId, Vec<VolumeLabel>)>,
        next: Option<NodeId>,
    } = 1,
    Chunks(Vec<ChunkPlacement>) = 2,
}

/// A class that a volume has or that a chunk belongs on.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ClassStatus {
    pub class: Class,
    /// The writable volumes of live datanodes in service, and their raw space.
    pub volumes: u64,
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The chunks that belong on the class.
    pub chunks: u64,
    /// Those of them that are not known to have all replicas there.
    pub pending_chunks: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkPlacement {
    pub chunk: ChunkId,
    /// The rule in force when the chunk was created or encoded, or `None` if the leader no longer knows it.
    pub rule: Option<Rule>,
    /// The number of racks that hold its replicas, and the number that accept replicas.
    pub racks: u32,
    pub cluster_racks: u32,
    pub class: Option<(Class, ClassState)>,
    /// The datanodes that the hash selects now. Empty unless the rule is `Rendezvous` and the chunk has no class.
    pub hashed: Vec<NodeId>,
}

/// How far a chunk has moved to its class.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ClassState {
    /// All replicas are on the class.
    Placed,
    Moving,
    /// The chunk is open or needs repair first.
    Waiting,
    /// No live datanode has a writable volume of the class.
    Absent,
    /// No further datanode has free space in the class.
    Full,
    /// A move would put more replicas into one rack or onto one machine.
    Spread,
}
