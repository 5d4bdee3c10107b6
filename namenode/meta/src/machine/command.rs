//! What stands in the replicated log, and what applying it answers.

use std::net::SocketAddr;

use dfs_proto::class::Class;
use dfs_proto::erasure::Scheme;
use dfs_proto::msg::admin::{Balance, Duty, Trash};
use dfs_proto::msg::hadoop::CallAttempt;
use dfs_proto::msg::history::SnapshotChange;
use dfs_proto::msg::keys::{KeyInfo, Renewal};
use dfs_proto::msg::meta::{Op, OpReply, SessionGrant};
use dfs_proto::msg::node::Piece;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::settings::Setting;
use dfs_proto::tags::tagged;
use dfs_proto::{
    Caller, CapabilityKey, ChunkId, ClusterId, Epoch, Extent, InodeId, Name, NodeId, RequestId, SessionId, Timestamp,
    WireError,
};
use serde::{Deserialize, Serialize};

use crate::machine::backup::BackupCommand;
use crate::machine::classes::ClassCommand;
use crate::machine::domain::DomainCommand;
use crate::machine::domain::settings::RestoreSettings;
use crate::machine::groups::GroupsCommand;
use crate::machine::history::Flush;
use crate::machine::ops::rotation::RotationCommand;
use crate::machine::stripes::StripeCommand;
use crate::state::view::Change;

/// One entry of the log. The leader has put everything into it that applying must not look up
/// elsewhere: the time, the placement, new secrets.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct Command {
    /// The leader's clock when it proposed this. It becomes time stamps, and decides only whether a removed file is old
    /// enough for the trash and whether a write lease or a recorded call has expired.
    pub now: Timestamp,
    pub body: Body,
}

#[tagged]
#[derive(Clone, PartialEq, Debug)]
pub enum Body {
    // The cluster and its namenodes.
    /// Makes the cluster: configuration, root directory, first capability key. Once.
    Genesis { cluster: ClusterId, default_replication: u8, min_copies: u8, lease_ms: u64, key: CapabilityKey } = 0,
    /// From here on these rules hold (`crate::machine::rules`). Never earlier ones than before.
    SetRules(u32) = 23,
    /// Changes a cluster setting.
    SetSetting { setting: Setting, value: u64 } = 30,
    /// Changes nothing: each namenode notes the hash that its state had before this entry, and they compare.
    CheckState = 14,
    /// A namenode's number is given to the data folder with this number. Refused if it was given before.
    AdmitNamenode { node: NodeId, disk: u64 } = 12,
    /// A namenode's number is used up.
    RetireNamenode { node: NodeId } = 13,
    /// A majority of the namenodes is lost for good, and the `survivor` goes on without them. All sessions end.
    Recover {
        survivor: NodeId,
        /// Those that were members with it.
        others: Vec<NodeId>,
    } = 21,

    // Sessions and their mutations.
    /// Reply: `Session`.
    OpenSession {
        description: String,
        /// Number of the client's certificate; what capabilities are made out to.
        holder: NodeId,
    } = 1,
    /// Ends sessions whose lease has run out: their open chunks, but for journals, are sealed, what they held is reclaimed.
    ExpireSessions { sessions: Vec<SessionId> } = 3,
    /// The session is being evicted, so its mount can reclaim nothing.
    #[since(7)]
    Forfeit(SessionId) = [44, 7, 20],
    /// Records that a session belongs to a mount.
    #[since(6)]
    DeclareMount { session: SessionId, is_writable: bool } = [44, 6],
    #[since(7)]
    Losses(super::losses::LossCommand) = [44, 7, 4],
    /// A client's mutation. Reply: `Op`.
    Client {
        id: RequestId,
        /// Replies with lower numbers are forgotten.
        acked_below: u64,
        caller: Caller,
        op: Op,
        /// For `Op::AllocateChunks`: the nodes of each chunk, one list per chunk. Empty otherwise.
        placement: Vec<Vec<NodeId>>,
    } = 2,
    /// A client's mutation that can take a last name away, with what the leader knows of open files.
    /// Otherwise as `Client`. Reply: `Op`.
    Removal {
        id: RequestId,
        acked_below: u64,
        caller: Caller,
        op: Op,
        /// What the name led to when the leader looked, and who had that open.
        expected: Option<InodeId>,
        holders: Vec<SessionId>,
        /// Others may have it open.
        undecided: bool,
    } = 9,
    /// As `Client`, or with `openers` as `Removal`, for a Hadoop client (`crate::machine::hadoop`). Reply: `Op`.
    Hadoop {
        id: RequestId,
        acked_below: u64,
        caller: Caller,
        op: Op,
        openers: Option<Openers>,
        call: Option<CallAttempt>,
    } = 42,
    /// A client's mutation, whose operation has a qualifier.
    #[since(7)]
    Qualified { qualifier: Qualifier, body: Box<Body> } = [44, 7, 0],
    /// Fences the earlier attempts at a call. Reply: `Op` if one has a recorded reply, and otherwise `Done`.
    ResumeCall(CallAttempt) = 43,

    // Journals.
    /// A journal whose session has ended is over: what its notes say that the file of this version lacks, `extents` in the
    /// journal, becomes part of the file. Refused if the file has another version. That no note is missing which anybody
    /// was promised is for the proposer to know.
    RollForward { inode: InodeId, chunk: ChunkId, version: u64, extents: Vec<Extent>, mtime: Option<Timestamp> } = 20,
    #[since(7)]
    ReplaySession(super::ops::session_journal::ReplaySession) = [44, 7, 7],
    /// Takes the journal of a leased file from a session that does not answer its recall.
    #[since(7)]
    RevokeJournal { inode: InodeId, chunk: ChunkId } = [44, 7, 8],

    // Background work on the namespace.
    /// Takes apart inodes without a name, at most `extents_max` extents in all.
    Reclaim { inodes: Vec<InodeId>, extents_max: u32 } = 8,
    /// Who holds nameless inodes has changed, or become known. What is no orphan is passed over.
    Holders { changes: Vec<HolderChange> } = 10,
    /// Does the next step of a truncation that its client has left incomplete.
    #[since(7)]
    ContinueTruncation(InodeId) = [44, 7, 5],
    /// Removes entries of the detached tree `top`, children before their directories. Skips those that have changed or
    /// are delegated. With `last`, also removes `top` if it is empty.
    Prune { top: InodeId, entries: Vec<Pruned>, last: bool } = 29,
    /// Adds these names of a directory to the parent index, and the next page of its other names.
    IndexDirectory { directory: InodeId, names: Vec<Name> } = 34,
    /// Adds the next page of older names to the link index.
    #[since(6)]
    IndexLinks = [44, 0],
    /// Whether and for how long what is removed is kept.
    SetTrash(Trash) = 24,
    /// What has these names, each told by its directory, goes for good. Passed over is what does not lie in the trash any
    /// more, and directories that are not empty.
    EmptyTrash { entries: Vec<(InodeId, Name)> } = 25,

    // Datanodes and chunks.
    /// A datanode is new, or is reached at another address.
    PutDatanode { node: NodeId, addr: SocketAddr } = 4,
    /// A datanode's duty changes, if it still is what the proposer saw.
    SetDuty { node: NodeId, before: Duty, after: Duty } = 11,
    /// Whether and from when on chunks are moved from full datanodes to empty ones.
    SetBalance(Balance) = 19,
    /// A copy was completed, verified and synced on `node`. Refused if the chunk has changed since.
    AddReplica { chunk: ChunkId, epoch: Epoch, len: u32, node: NodeId } = 5,
    /// The replica on `node` no longer counts. Nothing happens if it did not count before; the last
    /// replica is never dropped. That good copies remain is for the proposer to know.
    DropReplica { chunk: ChunkId, epoch: Epoch, node: NodeId } = 6,
    /// A sealed chunk ends at `len` bytes: what was committed behind that was never synced, and is on no disk. Refused
    /// unless the chunk is what the proposer saw, with exactly these replicas. That none of them can be longer is for
    /// the proposer to know.
    CutChunk { chunk: ChunkId, epoch: Epoch, len: u32, replicas: Vec<NodeId> } = 15,
    /// Gives up a sealed chunk that is lost for good. `replicas` are those that the proposer has judged. Needs rules 6.
    WriteOff { chunk: ChunkId, epoch: Epoch, replicas: Vec<NodeId> } = 41,
    /// A new chunk is to be gathered on `nodes` out of `pieces` of the `sources`, which are sealed chunks at these
    /// epochs. It is found again in the rows (`Compactions`).
    BeginCompaction { sources: Vec<(ChunkId, Epoch)>, pieces: Vec<Piece>, nodes: Vec<NodeId> } = 16,
    /// All nodes of a chunk that was gathered have it: extents that name bytes of its pieces come to name it instead.
    /// Each is told by its inode and the end of its range in the file; at most `RANGE_EXTENTS_MAX`. Those that are not
    /// there, or name something else by now, are passed over; refused if that is all of them.
    Relocate { chunk: ChunkId, extents: Vec<(InodeId, u64)> } = 17,
    /// A compaction is over, or given up: then the chunk, which is still gathering, is deleted.
    EndCompaction { chunk: ChunkId } = 18,
    /// These sealed chunks are due to be erasure-coded with this scheme, or to be replicated again. At most
    /// `stripes::SET_CODING_MAX`. Skips those that are gone, open, unused or have lost their end.
    SetCoding { chunks: Vec<ChunkId>, scheme: Option<Scheme> } = 36,
    /// A step in the life of a stripe.
    Stripe(StripeCommand) = 37,
    /// These chunks, at most `classes::BATCH_MAX`, belong on this storage class from now on. Skips those that are gone.
    SetClass { chunks: Vec<ChunkId>, class: Option<Class> } = 39,
    /// Records the labels of volumes, and the progress of moves between classes.
    Classes(ClassCommand) = 40,

    // Snapshots, the change feed and backups.
    /// Takes a snapshot of the whole tree, unless there is one of that name with the same mark: then this has been done.
    /// Refused as `Private` while a file has a journal, unless it is to be taken `anyway`. Of so many clients and files that
    /// were `late` what was done last may be missing.
    TakeSnapshot { name: Name, mark: u64, late: u32, anyway: bool } = 26,
    /// What only this snapshot has is forgotten later, by `ForgetPast`.
    RemoveSnapshot { name: Name } = 27,
    /// Forgets what rows were: keys of `Table::Past` that no snapshot needs, at most `PAST_FORGOTTEN_MAX`; those that are
    /// gone are passed over. `swept`: nothing is left of so many removed snapshots. That both is true is for the proposer
    /// to know.
    ForgetPast { keys: Vec<Vec<u8>>, swept: Option<u64> } = 28,
    /// A client's request. `is_admin` is the role of its key.
    #[since(6)]
    ChangeSnapshot {
        key: NodeId,
        is_admin: bool,
        caller: Caller,
        directory: InodeId,
        change: SnapshotChange,
        flush: Flush,
        /// The call of a Hadoop client that this change is part of.
        #[tag([44, 5])]
        call: Option<CallAttempt>,
    } = [44, 1],
    /// Takes the snapshots of all schedules that are due and have no junction below them.
    #[since(6)]
    TakeScheduled { name: Name, flush: Flush } = [44, 2],
    /// Removes the snapshots that a schedule no longer keeps, or the schedule if its directory is gone.
    #[since(6)]
    ExpireSnapshots { directory: InodeId } = [44, 3],
    /// Deletes a page of the change feed's expired records.
    #[since(6)]
    TrimFeed = [44, 4],
    #[since(7)]
    Protect(super::history::protection::Protect) = [44, 7, 9],
    /// Advances the clock of the locks to this value.
    #[since(7)]
    TickLocks { to_ms: u64 } = [44, 7, 10],
    /// Changes the pins of backups, or safe mode.
    Backup(BackupCommand) = 35,

    // Quotas, policies and rate limits.
    /// Changes a quota or a policy, or continues applying one.
    Domain(DomainCommand) = 38,
    #[since(7)]
    OwnerQuota { directory: InodeId, change: dfs_proto::msg::owners::OwnerChange } = [44, 7, 11],
    /// Frees the next counted extents of removed snapshots, or passes them to older ones.
    #[since(7)]
    RecountSnapshots = [44, 7, 1],
    #[since(7)]
    RestoreSettings(RestoreSettings) = [44, 7, 2],
    #[since(7)]
    RateLimit(dfs_proto::msg::rates::LimitChange) = [44, 7, 14],

    // Keys, certificates and secrets.
    /// Records a key with its restrictions.
    RegisterKey(KeyInfo) = 31,
    /// The certificate with this number is good no longer.
    RevokeKey { client: NodeId } = 22,
    /// Gives a subtree key the history from before its creation.
    #[since(7)]
    OpenHistory { key: NodeId } = [44, 7, 3],
    #[since(7)]
    RestoreKeys(super::history::keys::RestoreKeys) = [44, 7, 6],
    #[since(7)]
    ConfirmKeys(dfs_proto::msg::confirmation::ConfirmedKeys) = [44, 7, 15],
    /// Narrows the confirmed keys by a datanode's copy.
    #[since(7)]
    NarrowKeys(dfs_proto::msg::confirmation::ConfirmedKeys) = [44, 7, 19],
    #[since(7)]
    Access(Box<super::scope::copies::AccessCommand>) = [44, 7, 16],
    /// Stores a renewed certificate for its holder to fetch.
    PublishCertificate(Renewal) = 32,
    /// Records a step in the rotation of the certificate authority.
    Rotation(RotationCommand) = 45,
    /// A new capability key; the newest two are kept.
    RotateKey { key: CapabilityKey } = 7,
    /// A new secret for chunk capabilities (`crate::machine::chunk_keys`).
    RotateChunkKey { key: CapabilityKey } = 33,
    /// Sets a grant secret that no datanode gets, and that no revoked namenode knows.
    #[since(7)]
    SeparateSecrets(CapabilityKey) = [44, 7, 18],

    // Metadata groups.
    #[since(7)]
    Groups(GroupsCommand) = [44, 7, 12],
    #[since(7)]
    Transaction(Box<super::transactions::TransactionCommand>) = [44, 7, 13],
    #[since(7)]
    Migration(Box<super::migration::MigrationCommand>) = [44, 7, 17],
}

/// Which sessions have open the file that may lose its name. The fields are those of `Body::Removal`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Openers {
    pub expected: Option<InodeId>,
    pub holders: Vec<SessionId>,
    pub undecided: bool,
}

/// An entry of a detached tree, as the leader saw it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Pruned {
    pub parent: InodeId,
    pub name: Name,
    pub inode: InodeId,
    /// A session may have the inode open.
    pub open: bool,
}

/// Sessions that no longer hold a nameless inode (`rows::UNDECIDED` among them), and those that do.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HolderChange {
    pub inode: InodeId,
    pub leave: Vec<SessionId>,
    pub join: Vec<SessionId>,
}

impl Body {
    /// The client's request that this carries out.
    pub fn request(&self) -> Option<RequestId> {
        match self.unqualified().0 {
            Body::Client { id, .. } | Body::Removal { id, .. } | Body::Hadoop { id, .. } => Some(*id),
            _ => None,
        }
    }

    /// Separates a command from its qualifier.
    pub(crate) fn unqualified(&self) -> (&Body, Option<&Qualifier>) {
        match self {
            Body::Qualified { qualifier, body } => (body, Some(qualifier)),
            other => (other, None),
        }
    }
}

/// A command that was done.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Reply {
    Done,
    Session(SessionGrant),
    Op(OpReply),
}

/// What the proposer is told. A refusal has changed nothing (but that it is remembered).
pub type Outcome = Result<Reply, WireError>;

/// The result of applying a batch.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Applied {
    /// One per command, in order.
    pub outcomes: Vec<Outcome>,
    /// The net result of the batch: one per key, by table and key.
    pub changes: Vec<Change>,
    pub events: Vec<Event>,
    /// One per command, in order: the inodes whose rows it has changed, made or removed. A name that comes
    /// or goes changes its directory's row.
    pub changed: Vec<Vec<InodeId>>,
}

/// A hint for the leader's workers, so that they act at once. Nothing depends on one arriving: what
/// they say can be found again in the rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// Tell the replicas where the chunk ends: it was sealed, or cut.
    Sealed { chunk: ChunkId, epoch: Epoch, len: u32, replicas: Vec<NodeId> },
    /// Tell the replicas to delete it, up to `epoch`.
    ChunkDeleted { chunk: ChunkId, epoch: Epoch, replicas: Vec<NodeId> },
    /// Tell `node` to delete its replica, if its epoch is at most `epoch`.
    ReplicaDropped { chunk: ChunkId, epoch: Epoch, node: NodeId },
    /// The chunk was sealed without `node`, whose replica goes once those that count are sealed on their disks.
    LeftOut { chunk: ChunkId, node: NodeId },
    /// A sealed chunk has more or fewer replicas than wanted.
    Attention(ChunkId),
    /// An inode waits in the reclaim queue.
    Orphaned(InodeId),
    /// A nameless inode waits for word of who has it open.
    Undecided(InodeId),
    /// Some lock of the inode has gone: whoever waits may look again.
    LocksReleased(InodeId),
    /// A session has ended and left a journal.
    JournalLeft,
    /// The row or the erasure coding of a mostly dead or small chunk has changed.
    Compactable(ChunkId),
}
