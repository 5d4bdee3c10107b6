//! Requests from datanodes to namenodes (registration, heartbeats and reports), and the orders in the replies.
//!
//! Every datanode sends heartbeats to every namenode, so that the next leader already knows which are alive. Only the
//! leader replies with orders.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::attr::Timestamp;
use crate::capability::{Capability, CapabilityKey};
use crate::class::Class;
use crate::ids::{ChunkId, Epoch, NodeId};
use crate::journal_record::FoundRecord;
use crate::msg::activity::DatanodeReport;
use crate::msg::meta::ReplicaAt;
use crate::msg::placement::VolumeLabel;
use crate::msg::stripes::StripeTicket;
use crate::tags::tagged;

#[tagged]
#[derive(Clone, Debug)]
pub enum NodeRequest {
    /// Every `heartbeat_interval_ms` (1 s). Answer: `Heartbeat`.
    Heartbeat(Box<Heartbeat>) = 0,
    /// The replicas of one shard of the chunk-id space, by id, in pages. Answer: `Done`.
    ShardReport {
        shard: u16,
        /// The digest of the sealed replicas in this report.
        digest: u64,
        /// Pages count from zero, and the last one has `last` set.
        page: u32,
        last: bool,
        replicas: Vec<ReplicaReport>,
    } = 1,
    /// A long poll that the leader answers when it has orders that should not wait for the next heartbeat. The datanode
    /// then sends a heartbeat to fetch them. Answer: `Done`, which also comes after ten seconds without orders.
    AwaitOrders = 2,
    /// After a heartbeat if it has changed, and otherwise after every tenth. Answer: `Done`.
    Report(DatanodeReport) = 3,
    /// All volumes that have a storage class. Sent to each new leader, and after a change. Answer: `Done`.
    Classes(Vec<VolumeLabel>) = 4,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum NodeReply {
    Done = 0,
    Heartbeat(Box<HeartbeatReply>) = 1,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct Heartbeat {
    /// A random number, chosen when the process starts, by which the namenode detects a restart.
    pub boot: u64,
    /// Where clients and other datanodes reach the data plane.
    pub addr: SocketAddr,
    pub volumes: Vec<VolumeStatus>,
    /// Per shard (`limits::DIGEST_SHARDS` of them): XOR of `replica_digest` over the sealed replicas.
    pub digests: Vec<u64>,
    /// Open replicas, at most 4096; the rest is in shard reports.
    pub open: Vec<ReplicaReport>,
    /// Outcomes of orders since the last heartbeat that this namenode answered.
    pub outcomes: Vec<Outcome>,
    /// The copies in progress, so that a new leader does not order them again.
    pub copying: Vec<ChunkId>,
    /// The first scan of the volumes has finished, so the digests are complete. Until then, an unreported replica may
    /// still exist.
    pub scanned: bool,
    /// The datanode is shutting down gracefully.
    pub leaving: bool,
    /// The datanode's clock when it sent this.
    pub now: Timestamp,
    /// How far the datanode's clock is from this namenode's, once some heartbeats have been answered.
    pub skew: Option<Skew>,
    pub scrub: ScrubStatus,
    pub sync_latency: SyncLatency,
    /// The failure domain from the datanode's configuration, or empty. At most `limits::NODE_NAME_MAX` bytes.
    pub rack: String,
}

/// A datanode's sync latency over the last ten seconds. An idle datanode has no samples.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct SyncLatency {
    /// Syncs that ended in that time, at most 512.
    pub syncs: u32,
    /// The 90th percentile of their latency, in milliseconds.
    pub sync_ms: u32,
}

/// The difference between two clocks, as NTP estimates it from the four time stamps of a request and its answer.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Skew {
    /// The datanode's clock minus the namenode's, in milliseconds.
    pub offset_ms: i64,
    /// The round-trip time in milliseconds. The true offset is within half of this from `offset_ms`.
    pub round_trip_ms: u64,
}

/// The progress of a datanode's scrub. Times are seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ScrubStatus {
    /// Every replica must be verified at least once in this period.
    pub period_s: u64,
    /// The time of an administrator's last scrub request by the datanode's clock, or 0 if there was none.
    pub asked_s: u64,
    /// Sealed replicas, and the bytes in them.
    pub chunks: u64,
    pub bytes: u64,
    /// Those of them that have not been verified since `asked_s`.
    pub left_chunks: u64,
    pub left_bytes: u64,
    /// When the replica that has waited longest was last verified; 0 without replicas.
    pub oldest_s: u64,
    /// Replicas found damaged since the process started, by scrub, order or reader.
    pub damaged: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct VolumeStatus {
    pub path: String,
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub chunks: u64,
    /// Set at the first failed sync, at a failed write other than "disk full", or when the directory has disappeared.
    /// It then stays set.
    pub failed: Option<String>,
    /// An administrator is draining the volume, so it accepts no new replicas.
    pub draining: bool,
}

/// Why a volume that has not failed takes no new data. It ends when its cause does.
#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeProblem {
    NoInodes = 0,
    /// A write has failed for lack of space, for example under a quota.
    RefusesWrites {
        error: String,
    } = 1,
    /// An operation on the disk has neither completed nor failed for this long.
    Unresponsive {
        waited_s: u64,
    } = 2,
}

/// The predicate of a sentence whose subject is the volume.
impl fmt::Display for VolumeProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            VolumeProblem::NoInodes => f.write_str("is full: its file system has no free inodes"),
            VolumeProblem::RefusesWrites { error } => write!(f, "refuses writes although it shows free space: {error}"),
            VolumeProblem::Unresponsive { waited_s } => write!(f, "has not responded for {waited_s} s"),
        }
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct HeartbeatReply {
    /// Whether the sender leads; the rest is empty otherwise.
    pub leading: bool,
    /// The leader's term: orders of an older term than one already seen are ignored.
    pub term: u64,
    pub orders: Vec<Order>,
    /// The capability keys to accept, newest last.
    pub keys: Vec<CapabilityKey>,
    /// Shards whose digest differs from the namenode's: send their reports.
    pub want_shards: Vec<u16>,
    /// The namenode's clock when the heartbeat came, and when this answer left.
    pub received: Timestamp,
    pub sent: Timestamp,
}

/// An order to a datanode. Each carries an epoch that is committed in the log, and a replica with a higher epoch
/// ignores it. Orders are idempotent.
#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Order {
    /// Truncate the replica at `len`, adopt the epoch, and accept no more appends.
    Seal { chunk: ChunkId, epoch: Epoch, len: u32 } = 0,
    /// Move the replica to the trash if its epoch is at most this one.
    Delete { chunk: ChunkId, epoch: Epoch } = 1,
    /// Fetch a sealed chunk, verify every frame, sync it, and report that in `outcomes`.
    Copy {
        chunk: ChunkId,
        epoch: Epoch,
        len: u32,
        /// The sources, in the order in which to try them.
        sources: Vec<ReplicaAt>,
        capability: Capability,
    } = 2,
    /// Verify the whole replica, and report the result.
    Verify { chunk: ChunkId, epoch: Epoch, len: u32 } = 3,
    /// End the append stream of this open replica, if it has one. Its writer then seals the chunk and continues in
    /// another.
    EndAppends { chunk: ChunkId, epoch: Epoch } = 4,
    /// Verify now every sealed replica that has not been verified since this order arrived. `wish` identifies the
    /// administrator's request, so that a repeated order does not restart the scrub.
    Scrub { wish: u64 } = 5,
    /// Build a sealed replica with this epoch by concatenating `pieces` of other chunks. Verify every source frame,
    /// sync the replica, and report that in `outcomes`. At most `limits::COMPACTION_PIECES_MAX` pieces.
    Compact { chunk: ChunkId, epoch: Epoch, pieces: Vec<Piece>, sources: Vec<CompactionSource> } = 6,
    /// The writer of this journal is gone. Accept no more appends, and report the records whose file version is at
    /// least `version`.
    EndJournal { chunk: ChunkId, epoch: Epoch, version: u64 } = 7,
    /// Compute this parity chunk from the stripe's data chunks and sync it. Outcome: `Encoded`.
    Encode { chunk: ChunkId, epoch: Epoch, stripe: StripeTicket } = 8,
    /// Read all members from sealed replicas and verify the parity by decoding. Outcome: `StripeChecked`.
    CheckStripe { id: ChunkId, stripe: StripeTicket } = 9,
    /// As `Copy`, but decode the chunk from the other members. Its bytes must have this `hash`.
    Rebuild { chunk: ChunkId, epoch: Epoch, stripe: StripeTicket, hash: u64 } = 10,
    /// As `Copy`, to a volume of this class if one has free space, and otherwise to any.
    CopyToClass {
        chunk: ChunkId,
        epoch: Epoch,
        len: u32,
        sources: Vec<ReplicaAt>,
        capability: Capability,
        class: Class,
    } = 11,
    /// Move the sealed replica to a volume of this class unless it is on one, and answer with `Outcome::Class`.
    MoveToClass { chunk: ChunkId, epoch: Epoch, class: Class } = 12,
    /// Stop the queued or running copy of this chunk, and report `CopyFailed`. A copy that has all its frames, and a
    /// rebuild that has begun, still finish. No replica changes.
    #[since(10)]
    CancelCopy { chunk: ChunkId } = 13,
}

/// A range of a source chunk that a compaction copies into a new chunk.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct Piece {
    /// The index of the source.
    pub source: u16,
    /// The byte offset in the source.
    pub offset: u32,
    /// The length in bytes, above 0.
    pub len: u32,
}

/// A source chunk of a compaction.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CompactionSource {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    /// The replicas to try, in order, after the datanode's own.
    pub replicas: Vec<ReplicaAt>,
    pub capability: Capability,
}

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// A copy is complete, verified and synced here.
    Copied {
        chunk: ChunkId,
        epoch: Epoch,
        len: u32,
    } = 0,
    /// A copy could not be made; `bad_sources` served wrong or no bytes.
    CopyFailed {
        chunk: ChunkId,
        epoch: Epoch,
        reason: String,
        bad_sources: Vec<NodeId>,
    } = 1,
    /// This node's own replica is missing or damaged.
    Bad {
        chunk: ChunkId,
        epoch: Epoch,
        reason: String,
    } = 2,
    /// Every frame was read and matched.
    Verified {
        chunk: ChunkId,
        epoch: Epoch,
        len: u32,
    } = 3,
    Deleted {
        chunk: ChunkId,
        epoch: Epoch,
    } = 4,
    /// The replica is intact, but its volume is draining and no other volume of this datanode has space. The leader
    /// should copy it to another datanode.
    Unwanted {
        chunk: ChunkId,
        epoch: Epoch,
    } = 5,
    /// The replica is shorter than the length in the order with this epoch. Its bytes were just read from the disk and
    /// are intact. They end at a frame boundary, and nothing readable follows them.
    Short {
        chunk: ChunkId,
        epoch: Epoch,
        /// The replica's length.
        len: u32,
    } = 6,
    /// The replica that a compaction has built is complete, verified and synced here.
    Compacted {
        chunk: ChunkId,
        epoch: Epoch,
        /// The first eight bytes of the BLAKE3 hash of all its bytes, in little-endian order. Every datanode must
        /// report the same value.
        hash: u64,
    } = 7,
    CompactionFailed {
        chunk: ChunkId,
        epoch: Epoch,
        reason: String,
    } = 8,
    /// The journal's replica accepts no more appends. It has these records, in order, and they and their data are
    /// synced.
    JournalEnded {
        chunk: ChunkId,
        epoch: Epoch,
        /// Without the last record, they have at most `limits::JOURNAL_RANGES_MAX` ranges in total.
        records: Vec<FoundRecord>,
        /// Why the list may be incomplete.
        fault: Option<String>,
    } = 9,
    /// The parity chunk is complete and synced here, unless there is a `fault`.
    Encoded {
        chunk: ChunkId,
        fault: Option<String>,
    } = 10,
    /// The parity decodes to the data, unless there is a `fault`. `hashes` has one for each member, as in `Compacted`.
    StripeChecked {
        stripe: ChunkId,
        hashes: Vec<u64>,
        fault: Option<String>,
    } = 11,
    /// The replica on `node` was damaged or missing when this datanode read it for a stripe.
    Suspected {
        chunk: ChunkId,
        epoch: Epoch,
        node: NodeId,
    } = 12,
    /// The replica is on a volume of this class, or else no such volume has space for it.
    Class {
        chunk: ChunkId,
        class: Class,
        placed: bool,
    } = 13,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplicaReport {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    /// The length of the replica's intact frames.
    pub len: u32,
    pub sealed: bool,
}

/// Tells apart the clusters that were formed with the same keys, and so have the same ID. Backups keep it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Forming {
    /// The creation time of the root directory. Only equality matters.
    pub at: Timestamp,
    /// Datanodes older than version 0.4.0 may have stored chunks without recording `at`.
    pub is_upgraded: bool,
    /// Rules 7 or later are in force, so no release that omits the record of `at` can run the cluster any more.
    pub is_finalized: bool,
}
