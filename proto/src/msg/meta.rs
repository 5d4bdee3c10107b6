//! Requests from clients to namenodes: sessions, mutations and queries.

use std::cell::Cell;
use std::net::SocketAddr;

use serde::{Deserialize, Deserializer, Serialize};

use crate::attr::{Attr, Caller, FileKind, SetAttr, Timestamp};
use crate::capability::{Access, Capability, Grant};
use crate::chunk::Extent;
use crate::content_hash::FileHashes;
use crate::error::WireError;
use crate::ids::{ChunkId, Epoch, InodeId, NodeId, RequestId, SessionId};
use crate::msg::delegation::{DelegatedXattrs, Delegation, DelegationRequest, EarlierFiles};
use crate::msg::gateway::{
    Condition, FilePermissions, Lease, LeaseChange, NamePage, NewFile, RangeLocation, Resolved, SummaryPart, Unvisited,
};
use crate::msg::hadoop::{CallAttempt, ForHadoop};
use crate::msg::history::{HistoryReply, HistoryRequest};
use crate::msg::listing::{KeyListing, KeyPage};
use crate::msg::policy::{Allowance, EffectivePolicy};
use crate::msg::qualifier::Qualifier;
use crate::msg::stripes::StripeTicket;
use crate::msg::write_behind::{LossReport, SpaceReply, SpaceRequest};
use crate::msg::{
    activity, admin, backup, clients, compression, confirmation, groups, history, junctions, keys, migration, mounts,
    node, protection, quotas, rates, reachability, session_journal, tokens,
};
use crate::name::Name;
use crate::tags::{self, tagged};
use crate::xattr::{XattrMode, XattrName, XattrValue};

/// A request on the meta plane. The roles that may send it depend on the variant.
///
/// The reply is a [`MetaReply`], unless a variant names another type. Such a variant is `#[non_exhaustive]`, so other crates
/// can build it only through its [`Call`](super::calls::Call), which decodes the right type.
#[tagged(retired(8))]
#[derive(Clone, Debug)]
pub enum MetaRequest {
    // Sessions and mounts.
    /// Answered with `MetaReply::Session`. Only the leader answers, as with every request of a session.
    OpenSession {
        /// A human-readable description of at most 255 bytes: host, process and mount point.
        description: String,
    } = 0,
    /// Renews the session's lease. The client sends it three times per lease period.
    Renew { session: SessionId } = 1,
    /// The session has stored all changes from before the flush request with this number (`InvalidateInodes::store`).
    /// Answered with `Done`.
    Stored { session: SessionId, number: u64 } = 12,
    /// Replaces the session's space reservation. Answered with `Space`.
    ReserveSpace { session: SessionId, request: SpaceRequest } = 16,
    /// For activity accounting; sent about once a second while the session reads. Answered with `Done`.
    ReportReads { session: SessionId, report: activity::ReadReport } = 14,
    /// Repeated until an administrator has acknowledged the losses. Answered with `LossesAcknowledged`.
    ReportLoss { session: SessionId, report: LossReport } = 17,
    /// Reply: `ServiceReply::Term`.
    #[non_exhaustive]
    MountState(mounts::MountState) = [256, 0, 5],
    /// The mount has stored or reported the pending changes of its ended session. Reply: `Done`.
    SettleMount { session: SessionId } = [256, 0, 6],
    /// Counts the ended sessions whose pending changes are unaccounted for. Reply: `ServiceReply::UnsettledMounts`.
    #[non_exhaustive]
    UnsettledMounts = [256, 0, 7],
    /// Reply: `ServiceReply::Clients`.
    #[non_exhaustive]
    Clients(clients::ClientsRequest) = [256, 0, 21],
    /// Reply: `ServiceReply::Rates`.
    #[non_exhaustive]
    Rates(rates::RateRequest) = [256, 0, 22],

    // Mutations.
    /// A change of the namespace or of a file's extent map, which takes effect exactly once.
    Mutate {
        id: RequestId,
        /// The client has the replies to all of this session's requests with lower numbers, so the namenodes can drop
        /// them.
        acked_below: u64,
        caller: Caller,
        op: Op,
        /// The session's watch stream. With one, the reply can be `MutatedWithEntries`.
        #[tag(13)]
        cache_stream: Option<u64>,
        /// Set if a gateway acts for a Hadoop client.
        #[tag(18)]
        hadoop: Option<ForHadoop>,
    } = 2,
    /// A mutation, with a qualifier for its operation. Reply: that of the mutation.
    Qualified {
        qualifier: Qualifier,
        #[serde(deserialize_with = "enclosed_request")]
        request: Box<MetaRequest>,
    } = [256, 1],
    /// Fences the earlier attempts at a call. Answered with `Mutated` if one has a recorded reply, and otherwise with `Done`.
    ResumeCall { session: SessionId, call: CallAttempt } = 19,

    // Queries and caching.
    /// A linearizable read. Answered with `Answer`.
    Query {
        session: SessionId,
        caller: Caller,
        query: Query,
        /// The leader registers the answer for invalidation on this stream, and replies with `CacheableAnswer` instead.
        #[tag(7)]
        cache_stream: Option<u64>,
    } = 3,
    /// A `Query` with a cache stream, whose sender accepts a lease on a part of the answer. Reply: a `PartialReply`.
    #[non_exhaustive]
    PartialQuery {
        #[serde(deserialize_with = "enclosed_request")]
        request: Box<MetaRequest>,
    } = [256, 2],
    /// A look-up as in a `PartialQuery`, and a read-only open of the file that it finds. Reply: `ServiceReply::LookedUp`.
    #[non_exhaustive]
    LookupAndOpen { session: SessionId, cache_stream: u64, caller: Caller, parent: InodeId, name: Name } = [256, 0, 34],
    /// Opens the stream on which the leader invalidates the session's cache, and ends the session's previous one. Reply:
    /// `ServiceReply::CacheStreamOpened`. The client then answers each `Invalidation` with an `InvalidationAck`, once it has dropped those entries.
    #[non_exhaustive]
    OpenCacheStream { session: SessionId } = [256, 0, 18],

    // Open files, locks and tokens.
    /// The session has closed its last handle on these inodes. The client sends this lazily, in batches of at most
    /// `limits::OPENS_PAGE_MAX`. Answered with `Done`.
    Closed { session: SessionId, inodes: Vec<InodeId> } = 10,
    /// The inodes that the session has open, in pages of at most `limits::OPENS_PAGE_MAX`. The leader asks for them
    /// with `MetaReply::Announce`. Answered with `Done`.
    Announce { session: SessionId, inodes: Vec<InodeId>, last: bool } = 11,
    /// Waits until an `Op::Lock` with the same claim may succeed, for at most `wait_ms` and `limits::LOCK_WAIT_MAX_MS`.
    /// It changes no replicated state. `Done` means that the client should request the lock now. `WouldBlock` means not
    /// yet, and the leader briefly keeps the client's place in the queue. The answer can also be `Deadlock`. A
    /// `wait_ms` of 0 gives up the place.
    AwaitLock {
        session: SessionId,
        inode: InodeId,
        claim: LockClaim,
        /// The owner waits for nothing else meanwhile, so the leader refuses a cycle of such owners as a deadlock.
        detect_deadlock: bool,
        wait_ms: u64,
    } = 9,
    /// Reply: `Done`. The stream then carries `FromMount` and `ToMount` messages.
    TokenStream { session: SessionId } = [256, 0, 8],
    /// Reply: `Done`.
    ClaimTokens { session: SessionId, claims: Vec<tokens::Claim> } = [256, 0, 9],
    /// A mount has extended a file. Reply: `Done`, when the other mounts that have it open know its size.
    #[since(10)]
    AnnounceSize { session: SessionId, inode: InodeId } = [256, 0, 35],

    // Chunks.
    /// A client found a replica missing or damaged.
    ReportBad { chunk: ChunkId, epoch: Epoch, node: NodeId, reason: String } = 4,
    /// Asks for the stripe of a chunk that the client may read but cannot. Answered with `Stripe`.
    LocateStripe { capability: Capability } = 15,
    /// Reply: `ServiceReply::Compression`.
    #[non_exhaustive]
    Compression(compression::CompressionRequest) = [256, 0, 14],

    // Snapshots, the change feed and quotas.
    /// Snapshots of directories, diffs and the change feed. Answered with `History`.
    History { session: SessionId, caller: Caller, request: Box<HistoryRequest> } = 20,
    /// Reply: `ServiceReply::Protection`.
    #[non_exhaustive]
    Protection { request: protection::ProtectionRequest, caller: Caller } = [256, 0, 12],
    /// A page of the whole change feed with its authors. Without a cursor it is the oldest. Reply: `ServiceReply::Blame`.
    #[non_exhaustive]
    Blame { from: Option<history::Cursor> } = [256, 0, 13],
    /// Reply: `ServiceReply::Quota`.
    #[non_exhaustive]
    Quota { session: SessionId, caller: Caller, request: quotas::QuotaRequest } = [256, 0, 3],

    // Keys.
    /// To group 0: records a key for one user, with that user's supplementary groups. Reply: `Done`.
    RegisterUserKey { key: Box<keys::KeyInfo>, groups: Vec<u32> } = [256, 0, 30],
    /// A restricted key can ask only about itself. Reply: `ServiceReply::KeyGroups`.
    #[non_exhaustive]
    KeyGroups { key: NodeId } = [256, 0, 31],
    /// Lets a subtree key reach the snapshots, trash and changes from before its creation. Reply: `Done`.
    OpenHistory { key: NodeId } = [256, 0, 4],
    /// Reply: `ServiceReply::ConfirmedKeys`.
    #[non_exhaustive]
    ConfirmedKeys = [256, 0, 23],
    /// To group 0: enables keys that a full restore has disabled. Reply: `Done`.
    ConfirmKeys(confirmation::ConfirmedKeys) = [256, 0, 24],

    // Metadata groups.
    /// Reply: `ServiceReply::Groups`.
    #[non_exhaustive]
    Groups(groups::GroupsRequest) = [256, 0, 15],
    /// Reply: `ServiceReply::Junctions`.
    #[non_exhaustive]
    Junctions(junctions::JunctionRequest) = [256, 0, 17],
    /// Reply: `ServiceReply::Migration`.
    #[non_exhaustive]
    Migration(migration::MigrationRequest) = [256, 0, 26],

    // Administration and diagnosis.
    /// Answered with `Admin`.
    Admin(admin::AdminRequest) = 6,
    /// Runs steps of `fsck /`, and starts no further one after `budget_ms`. Reply: `ServiceReply::Checked`.
    #[non_exhaustive]
    Check { from: u32, budget_ms: u32 } = [256, 0, 16],
    /// Reply: `ServiceReply::Time`.
    #[non_exhaustive]
    Time = [256, 0, 11],
    /// Reply: `ServiceReply::DiskSpace`.
    #[non_exhaustive]
    DiskSpace = [256, 0, 33],
    /// The processes that the leader has recently refused. Reply: `ServiceReply::Duplicates`.
    #[non_exhaustive]
    Duplicates = [256, 0, 20],
    /// Reply: `ServiceReply::Paths`.
    #[non_exhaustive]
    Paths(reachability::PathRequest) = [256, 0, 19],

    // From datanodes.
    /// Heartbeats and reports. Answered with `Node`.
    Node(node::NodeRequest) = 5,
    /// Asks any namenode of a formed cluster. Reply: `ServiceReply::Forming`.
    #[non_exhaustive]
    Forming = [256, 0, 0],
    /// A datanode reports the backup that it remembers, and an administrator none. Reply: `ServiceReply::NewestBackup`.
    #[non_exhaustive]
    NewestBackup { known: Option<backup::KnownBackup> } = [256, 0, 2],
    /// A datanode's list of revoked certificates, which a leader in safe mode adds to its own. Reply: `Done`.
    KnownRevocations(Vec<NodeId>) = [256, 0, 1],
    /// A datanode gives its copy of the confirmed keys to a new leader of group 0. Reply: `Done`.
    KnownConfirmations(confirmation::ConfirmedKeys) = [256, 0, 29],
    /// A datanode sends the path of each volume with a name for its file system. Only volumes that share their space have
    /// the same name. Reply: `Done`.
    FileSystems(Vec<(String, String)>) = [256, 0, 32],
    /// From a datanode. Reply: `Done`.
    LeftRecords(session_journal::LeftRecords) = [256, 0, 10],
    /// A datanode asks whether it may serve a chunk to the datanode `reader`. Reply: `Done`, or the error `Forbidden`.
    MayRead { reader: NodeId, chunk: ChunkId } = [256, 0, 25],
    /// A datanode asks whether a leader has signed this capability of a restricted key. Reply: `Done`, or the error
    /// `Forbidden` or `CapabilityExpired`.
    VerifyCapability(Capability) = [256, 0, 27],
    /// The same for a ticket that the restricted key `holder` has presented.
    VerifyTicket { holder: NodeId, ticket: StripeTicket } = [256, 0, 28],
}

fn enclosed_request<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<MetaRequest>, D::Error> {
    thread_local!(static WITHIN: Cell<bool> = const { Cell::new(false) });
    tags::read_unnested(&WITHIN, "requests", deserializer)
}

#[tagged(retired(8))]
#[derive(Clone, Debug)]
pub enum MetaReply {
    Done = 0,
    Session(SessionGrant) = 1,
    Mutated {
        reply: OpReply,
        /// The changed inodes that the session has cached, if any. The session gets no other invalidation for them.
        #[tag(7)]
        changed: Option<Vec<InodeId>>,
    } = 2,
    Answer(Answer) = 3,
    Node(node::NodeReply) = 4,
    Admin(Box<admin::AdminReply>) = 5,
    CacheableAnswer {
        /// The client may cache a `NotFound` error like any other answer.
        answer: Result<Answer, WireError>,
        /// How long after sending the request the client may use everything that it has cached under this stream,
        /// unless it is invalidated. With 0, the client must not cache this answer.
        valid_ms: u32,
    } = 6,
    /// The lease is renewed. This leader is new, so the session must report its open files.
    Announce = 9,
    /// As `Mutated`, with the current targets and directories of the names in the operation. The client may
    /// cache them like a `CacheableAnswer` with this `valid_ms`.
    MutatedWithEntries {
        reply: OpReply,
        changed: Vec<InodeId>,
        post_op: Vec<PostOpEntry>,
        valid_ms: u32,
    } = 10,
    /// `None` if the chunk is in no stripe with complete parity.
    Stripe(Option<StripeTicket>) = 11,
    /// As `Session`, in a cluster that has had a quota or a policy. The client asks for allowances before it buffers changes.
    SessionWithDomains(SessionGrant) = 12,
    /// As `Done` or `Announce` for a renewal, in a cluster whose terms may have changed since the session was opened.
    Renewed {
        announce: bool,
        has_domains: bool,
        default_replication: u8,
    } = 13,
    Space(SpaceReply) = 14,
    /// How many of the mount's lost changes an administrator has acknowledged.
    LossesAcknowledged(u64) = 15,
    History(Box<HistoryReply>) = 16,
}

/// The state of a name after a mutation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PostOpEntry {
    pub directory: Attr,
    pub name: Name,
    /// `None` if the name does not exist.
    pub leads_to: Option<Attr>,
    /// The name refers to an empty directory.
    pub empty: bool,
}

/// An invalidation, from the leader to a client on its cache stream. The client must drop the cached attributes of
/// these inodes, and the cached names in those that are directories.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct InvalidateInodes {
    /// Consecutive numbers from 1, or 0 if no change waits for the acknowledgement. With 0 and `inodes`, the client
    /// reports those that it has closed before it answers.
    pub number: u64,
    /// At most `limits::REVOKED_MAX`.
    pub inodes: Vec<InodeId>,
    /// The recalled delegations: directories that are delegated to this session and files with a journal of this
    /// session, which another client wants to access. The client must return them with all their pending changes. The
    /// leader repeats the recall until then. At most `limits::REVOKED_MAX`.
    pub recalled: Vec<InodeId>,
    /// Unless this is 0, the session must store all its pending changes, and confirm that with `MetaRequest::Stored`.
    pub store: u64,
}

/// From a client to the leader: it has processed all invalidations up to this number.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct InvalidationAck {
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SessionGrant {
    pub session: SessionId,
    /// The session ends if it is not renewed for this long.
    pub lease_ms: u64,
    /// The replicas that a write needs before it is acknowledged.
    pub min_copies: u8,
    /// The replication of new files that do not specify one.
    pub default_replication: u8,
}

/// A mutation. Permissions are checked when it is applied, for the caller in the request.
#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    /// Creates a file, directory, symlink or special file. Reply: `Made`.
    Make {
        parent: InodeId,
        name: Name,
        node: NewNode,
        /// The permission bits, with the umask already applied.
        mode: u16,
        /// `false`: an existing regular file is returned instead of `Exists` (O_CREAT without O_EXCL).
        exclusive: bool,
        /// Also open it: the reply carries a grant with these accesses (read, write).
        open: Option<(bool, bool)>,
        replication: Option<u8>,
    } = 0,
    /// Creates a hard link. Reply: `Attr`.
    Link { inode: InodeId, parent: InodeId, name: Name } = 1,
    /// Removes a name that does not refer to a directory. Reply: `Removed`.
    Unlink { parent: InodeId, name: Name, hold: Option<Hold> } = 2,
    /// Removes an empty directory. Reply: `Done`.
    Rmdir { parent: InodeId, name: Name } = 3,
    /// Reply: `Removed`, with the inode that the new name referred to before, if any.
    Rename {
        from_parent: InodeId,
        from_name: Name,
        to_parent: InodeId,
        to_name: Name,
        mode: RenameMode,
        /// For the file that is replaced.
        hold: Option<Hold>,
    } = 4,
    /// Reply: `Attr`. A change of size through an open handle includes the handle's write grant. If the size in the
    /// reply exceeds the requested one, the truncation is incomplete and nothing else has changed, so the client must
    /// repeat the request.
    SetAttr { inode: InodeId, set: SetAttr, grant: Option<Grant> } = 5,
    /// The session no longer has these held, nameless inodes open. Reply: `Done`.
    Release { inodes: Vec<InodeId> } = 6,
    /// New chunks for this session to append to. Reply: `Chunks`.
    AllocateChunks {
        count: u8,
        replication: u8,
        /// The datanodes that have recently failed for this client, the most recent first. The leader uses them only if
        /// there are no others, and then in reverse order.
        avoid: Vec<NodeId>,
    } = 7,
    /// Atomically makes appended bytes part of files, and seals chunks. Reply: `Committed`.
    Commit {
        chunks: Vec<ChunkCommit>,
        files: Vec<FileCommit>,
        /// The content hashes to record, with at most `limits::COMMIT_SUBTREES_MAX` subtrees. `hashes[i]` belongs to
        /// `files[i]`, and is ignored unless the file has the version and size that it states.
        #[tag(24)]
        hashes: Option<Vec<Option<FileHashes>>>,
    } = 8,
    /// Ends the session gracefully. It seals the session's open chunks except journals, and releases everything that
    /// the session held. Reply: `Done`.
    CloseSession = 9,
    /// Makes the range part of the file, as fallocate(2). Reply: `Ranged`.
    Fallocate {
        inode: InodeId,
        /// A write grant of this session.
        grant: Grant,
        offset: u64,
        len: u64,
        /// Discards the range's data, so that it reads as zeros.
        zero: bool,
        /// The file does not grow to the end of the range.
        keep_size: bool,
    } = 10,
    /// Makes `[offset, offset + len)` of a file share the bytes of another range of this or another file, without
    /// copying them. It stops at the end of the source, and before bytes that cannot be shared. Reply: `Ranged`.
    CloneRange {
        source: InodeId,
        /// A read grant of this session for the source.
        source_grant: Grant,
        source_offset: u64,
        inode: InodeId,
        /// A write grant of this session.
        grant: Grant,
        offset: u64,
        len: u64,
    } = 11,
    /// Updates the atime of files that were read. It skips files that have been removed or changed since. Reply:
    /// `Done`.
    RecordReads { reads: Vec<FileRead> } = 12,
    /// Locks a range of a file for an owner in this session, replacing that owner's locks in the range. Fails with
    /// `WouldBlock` if another owner holds a conflicting lock. Reply: `Done`, or `Fenced` with `fencing`.
    Lock {
        inode: InodeId,
        claim: LockClaim,
        #[tag(25)]
        fencing: Option<Fencing>,
    } = 13,
    /// Releases an owner's locks in a range. It succeeds even if there are none. Reply: `Done`.
    Unlock { inode: InodeId, owner: LockOwner, range: LockRange } = 14,
    /// As `Make`, but with a separate umask, which is ignored if the parent has a default ACL. Reply: `Made`.
    MakeMasked {
        parent: InodeId,
        name: Name,
        node: NewNode,
        mode: u16,
        /// Bits of `mode` that a new inode does not get unless its parent has a default ACL.
        umask: u16,
        exclusive: bool,
        open: Option<(bool, bool)>,
        replication: Option<u8>,
        /// A new directory is delegated to this session. The session then changes it locally and sends the changes in a
        /// `Batch`, until it returns the delegation.
        delegated: bool,
    } = 15,
    /// Reply: `Attr`.
    SetXattr { inode: InodeId, name: XattrName, value: XattrValue, mode: XattrMode } = 16,
    /// Reply: `Attr`.
    RemoveXattr { inode: InodeId, name: XattrName } = 17,
    /// Reserves inode numbers for this session to use in a `Batch`. If the session then has more than
    /// `limits::RESERVE_MAX`, it loses the older ones. Reply: `Reserved`.
    Reserve { count: u32 } = 18,
    /// A batch of the session's changes in its delegated directories, in order, with at most `limits::BATCH_STEPS_MAX`
    /// steps. It is applied atomically. Reply: `Batch`.
    Batch { steps: Vec<Step> } = 19,
    /// Opens a file at this point in the order of changes, and returns a grant as proof. Reply: `Opened`.
    Open { inode: InodeId, read: bool, write: bool } = 20,
    /// Returns the delegations of these directories, and ends the journals of these files. It skips those that this
    /// session does not hold. At most `limits::BATCH_STEPS_MAX`. Reply: `Done`.
    Undelegate { inodes: Vec<InodeId> } = 21,
    /// Makes an open, empty chunk of this session the journal of a file. The session then has exclusive access to the
    /// file until it returns the delegation. Refused with `Exists` while the file has another journal. Reply: `Attr`.
    ///
    /// Without a chunk, the session asks for the file's delegation alone. That is refused with `NotSupported` while
    /// the cluster's delegations are off.
    BeginJournal {
        inode: InodeId,
        /// A write grant of this session.
        grant: Grant,
        #[serde(with = "crate::compat::journal_chunk")]
        chunk: Option<ChunkId>,
    } = 22,
    /// Stands for elided changes: names that were created and removed in a delegated directory before the client sent
    /// them. It gives the number of entries that were created, and the number of changes to the directory. As a step,
    /// it consumes the reserved inode numbers up to that of the step. Reply: `Done`.
    Elided { directory: InodeId, entries: u32, changes: u32 } = 23,
    /// Creates and opens a file without a name, which the session holds. It inherits from `directory` as an entry would.
    /// Reply: `Made`.
    MakeNameless { directory: InodeId, new: NewFile } = 26,
    /// Sets extended attributes on a nameless file that the session holds, and gives it a name. Reply: `Attr`.
    Publish {
        inode: InodeId,
        parent: InodeId,
        name: Name,
        condition: Condition,
        xattrs: Vec<(XattrName, XattrValue)>,
        /// The leader refuses with `Exists` to replace a file that has other permissions.
        #[tag(37)]
        expected: Option<Box<FilePermissions>>,
    } = 27,
    /// As `Unlink`, under a condition. Reply: `Removed`.
    UnlinkIf { parent: InodeId, name: Name, condition: Condition, skip_trash: bool } = 28,
    /// Appends the files with these names to `inode`, and removes the names. Reply: `Attr`.
    Concat { inode: InodeId, sources: Vec<(InodeId, Name)> } = 29,
    /// Detaches the directory `inode` from its name. The leader then removes everything in it. Reply: `Done`.
    RemoveTree { parent: InodeId, name: Name, inode: InodeId, skip_trash: bool } = 30,
    /// Creates an empty file with a write lease. `replace` first removes a file of that name. Reply: `Leased`.
    MakeLeased { parent: InodeId, name: Name, new: NewFile, replace: bool, holder: String } = 31,
    /// The reply depends on the change.
    Lease { inode: InodeId, change: LeaseChange } = 32,
    /// Renews every write lease of the holder. Reply: `Done`.
    RenewLeases { holder: String } = 33,
    /// Delegates an existing directory to this session, which then changes it locally. Refused with `NotSupported`
    /// while the setting `directory-delegations` is off, and with `NotPermitted` if the directory is not available.
    /// Reply: `Delegated` or `DelegatedWithXattrs`.
    Delegate(Box<DelegationRequest>) = 34,
    /// Returns the delegations of these files, at most `limits::DELEGATED_MAX`. Unlike `Undelegate`, it leaves their journals
    /// alone. Reply: `Done`.
    Return { inodes: Vec<InodeId> } = 35,
    /// Commits and returns the session's earlier files, then creates a file exclusively, opens it for writing and delegates
    /// it to the session. All of it or nothing. Refused with `NotSupported` while the setting `directory-delegations` is
    /// off, and with `Delegated` instead of waiting for a recall. Reply: `MadeDelegated`.
    MakeDelegated { parent: InodeId, name: Name, new: NewFile, read: bool, earlier: Box<EarlierFiles> } = 36,
}

/// What a session wants for a file that loses its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// If the name refers to this inode, the session holds the inode without a name until `Release`. This is not
    /// needed for a file that the leader knows to be open.
    Inode(InodeId),
    /// After an `Unlink`, the trash keeps the file whatever its age. In a `Rename`, this says only that the session does
    /// not hold the replaced file.
    KeepInTrash,
    /// After a `Rename`, the trash does not get the replaced file.
    SkipTrash,
}

/// A change that a session has made in a delegated directory, and has already acknowledged to the application.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Step {
    /// The time of the change, by the session's estimate of the cluster time.
    pub at: Timestamp,
    pub caller: Caller,
    /// The number of the inode that the step creates. The session must have reserved it.
    pub inode: Option<InodeId>,
    /// `MakeMasked`, `Open`, `Link`, `Unlink`, `Rmdir`, `Rename`, `SetAttr` without a size, `SetXattr`,
    /// `RemoveXattr`, `Release` or `Elided`. The last step may be a `Commit`; its grants may be unsigned, because
    /// the sequence may create its files. A restricted key must then have opened each file in the sequence, or own it.
    #[serde(deserialize_with = "op_of_step")]
    pub op: Op,
}

fn op_of_step<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Op, D::Error> {
    thread_local! {
        static WITHIN: Cell<bool> = const { Cell::new(false) };
    }
    tags::read_unnested(&WITHIN, "sequence operations", deserializer)
}

/// A report that a file was read.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileRead {
    pub inode: InodeId,
    /// A read grant of this session.
    pub grant: Grant,
    /// The file's ctime as the reader knew it.
    pub seen_ctime: Timestamp,
    /// The time of the read, by the client's clock.
    pub at: Timestamp,
}

/// The owner of a lock within a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct LockOwner {
    pub space: LockSpace,
    /// The client's own number: one for each process, or for each open file description.
    pub number: u64,
}

/// Locks in different spaces do not conflict, as on a local Linux file system. The exception is a delegation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum LockSpace {
    /// `fcntl` locks on byte ranges.
    Range,
    /// `flock` locks on whole files.
    Whole,
    /// The *delegation* of the file's locks. The session's owner 0 holds it exclusively, and the session then manages
    /// the locks in the other spaces locally. No other session gets a lock on the file until the delegation is
    /// returned.
    Delegation,
}

/// The bytes from `first` to `last`, inclusive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct LockRange {
    pub first: u64,
    pub last: u64,
}

impl LockOwner {
    /// The owner that stands for the session itself, when it holds a file's delegation.
    pub const DELEGATION: LockOwner = LockOwner { space: LockSpace::Delegation, number: 0 };
}

impl LockRange {
    pub const ALL: LockRange = LockRange { first: 0, last: u64::MAX };

    pub fn overlaps(&self, other: &LockRange) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub enum LockMode {
    /// Any number of owners.
    Shared,
    /// One owner.
    Exclusive,
}

/// A request for a lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct LockClaim {
    pub owner: LockOwner,
    pub range: LockRange,
    pub mode: LockMode,
    /// The process ID, for display and for `F_GETLK`. It is meaningful only on the client's machine.
    pub process: u32,
}

/// Asks for a new fencing token with a lock.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Fencing;

impl LockClaim {
    /// The claim that requests the delegation of a file's locks ([`LockSpace::Delegation`]).
    pub const DELEGATION: LockClaim =
        LockClaim { owner: LockOwner::DELEGATION, range: LockRange::ALL, mode: LockMode::Exclusive, process: 0 };
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum NewNode {
    File,
    Directory,
    /// The target's bytes, 1 to `limits::PATH_MAX`.
    Symlink(Vec<u8>),
    /// A fifo, socket or device with its device number.
    Special(FileKind, u32),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RenameMode {
    Replace,
    NoReplace,
    Exchange,
}

/// What has been appended to one chunk, and on which replicas.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkCommit {
    pub chunk: ChunkId,
    /// The epoch under which the client writes. The leader refuses one that is lower than its own.
    pub epoch: Epoch,
    /// The bytes that every replica in `replicas` has acknowledged. This is never less than the committed length.
    pub len: u32,
    /// The replicas that stay valid, which must be a subset of the valid ones before.
    pub replicas: Vec<NodeId>,
    /// Nothing more will be appended.
    pub seal: bool,
}

/// The extents to add to one file. They replace whatever they overlap.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileCommit {
    pub inode: InodeId,
    /// A write grant of this session.
    pub grant: Grant,
    /// In any order, not overlapping; each within a committed length of a chunk of this session.
    pub extents: Vec<Extent>,
    /// When the last of the bytes was written, by the client's clock; `None` leaves mtime alone.
    pub mtime: Option<Timestamp>,
    /// O_APPEND: the extents' file offsets are relative to the end of the file as it is found when the
    /// commit is applied.
    pub append: bool,
}

/// The reply to a mutation. The replicated state keeps it until the client acknowledges it.
#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OpReply {
    Done = 0,
    Attr(Attr) = 1,
    Made {
        attr: Attr,
        created: bool,
        grant: Option<Grant>,
    } = 2,
    Removed {
        /// The inode that lost a name, if any, with its attributes afterwards.
        inode: Option<Attr>,
    } = 3,
    Chunks(Vec<ChunkLocation>) = 4,
    /// The files' attributes after the commit, in the order of the request.
    Committed {
        files: Vec<Attr>,
    } = 5,
    /// The first `done_bytes` of the range are done. The client must request the rest again.
    Ranged {
        attr: Attr,
        done_bytes: u64,
    } = 6,
    /// The first of the reserved numbers, which are consecutive.
    Reserved {
        first: InodeId,
    } = 7,
    Opened {
        grant: Grant,
    } = 8,
    /// A grant for each file that the batch opened, in order.
    Batch {
        grants: Vec<Grant>,
    } = 9,
    /// The reply to a sequence whose last step is a `Commit`: `Batch` and `Committed` in one.
    BatchCommitted {
        grants: Vec<Grant>,
        files: Vec<Attr>,
    } = 10,
    /// The lock is granted. The token is higher than every earlier token of the cluster.
    Fenced {
        token: u64,
    } = 11,
    /// The write lease is granted.
    Leased {
        attr: Attr,
        epoch: u64,
    } = 12,
    Delegated(Box<Delegation>) = 13,
    /// The new file, and the earlier files as in `Committed`.
    MadeDelegated {
        attr: Attr,
        grant: Grant,
        files: Vec<Attr>,
    } = 14,
    /// The last field lists the newly delegated directories that have a quota or a policy of their own. Those with a
    /// locked file below them follow after the number 0.
    DelegatedWithXattrs(Box<Delegation>, DelegatedXattrs, Vec<InodeId>) = 15,
}

/// A linearizable read.
#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query {
    /// Answer: `Attr`.
    Lookup { parent: InodeId, name: Name } = 0,
    /// Answer: `Attr`.
    GetAttr { inode: InodeId } = 1,
    /// Answer: `Target`.
    ReadLink { inode: InodeId } = 2,
    /// Answer: `Page`. `after` is the cookie of the last entry seen, 0 to start.
    ReadDir { inode: InodeId, after: u64, limit: u32, attrs: bool } = 3,
    /// Checks permission, answers `Opened`.
    Open { inode: InodeId, read: bool, write: bool } = 4,
    /// Answer: `Map`: the extents that overlap the range, with where their chunks are.
    Locate { inode: InodeId, grant: Grant, offset: u64, len: LocateLen } = 5,
    /// Fresh locations and capabilities of chunks whose capability expired or whose replicas moved, or
    /// whose append capability must be renewed. Answer: `Chunks`.
    LocateChunks { inode: InodeId, grant: Grant, chunks: Vec<ChunkId> } = 6,
    /// Answer: `StatFs`.
    StatFs = 7,
    /// Whether the caller may access with these bits (4 read, 2 write, 1 execute). Answer: `Attr`.
    Access { inode: InodeId, mask: u8 } = 8,
    /// Looks for a lock that conflicts with the claim. Answer: `Lock`.
    TestLock { inode: InodeId, claim: LockClaim } = 9,
    /// Answer: `Xattr`.
    GetXattr { inode: InodeId, name: XattrName } = 10,
    /// The attribute names that the caller may see. Answer: `XattrNames`.
    ListXattrs { inode: InodeId } = 11,
    /// As `Open` for reading. It also opens those of `others` that are regular files which the caller may read.
    /// `others` has at most `limits::OPEN_AHEAD_MAX` inodes, and all of them count as open until the client sends
    /// `Closed`. Answer: `OpenedAhead`.
    OpenAhead { inode: InodeId, others: Vec<InodeId> } = 12,
    /// The recorded content hashes of a regular file that the caller may read. Answer: `Hashes`.
    Hashes { inode: InodeId } = 13,
    /// Looks up each name in the directory before it, without following symlinks. Answer: `Resolved`.
    Resolve { start: InodeId, names: Vec<Name>, xattr: Option<XattrName> } = 14,
    /// The entries whose names are greater than `after` and begin with `prefix`. Answer: `Names`.
    ListNames { inode: InodeId, after: Vec<u8>, prefix: Vec<u8>, limit: u32, xattr: Option<XattrName> } = 15,
    /// Counts a bounded part of the tree `inode`: from its top if `rest` is empty. `removal` also checks that the caller
    /// may remove each entry. Answer: `Summary`.
    Summarize { inode: InodeId, rest: Vec<Unvisited>, removal: bool } = 16,
    /// The progress of a `RemoveTree`. Answer: `Removing`.
    Removing { top: InodeId } = 17,
    /// Answer: `Lease`.
    Lease { inode: InodeId } = 18,
    /// The datanodes that store a range of a file that the caller may read. Answer: `Locations`.
    Locations { inode: InodeId, offset: u64, len: u64 } = 19,
    /// How much the client may buffer for this file or directory. Recalls no delegation. Answer: `Allowance`.
    Allowance { inode: InodeId } = 20,
    /// The quotas and the policy that apply to an inode. Recalls no delegation. Answer: `EffectivePolicy`.
    EffectivePolicy { inode: InodeId } = 21,
    /// A bounded part of the tree `inode`, in the order of whole paths. Answer: `Keys`.
    ListKeys { inode: InodeId, listing: Box<KeyListing> } = 22,
}

/// How far a `Query::Locate` reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LocateLen {
    Bytes(u64),
    /// To the end of the file. The client also reports that it is reading a fragmented range sequentially.
    Sequential,
}

impl LocateLen {
    pub fn bytes(self) -> u64 {
        if let LocateLen::Bytes(len) = self { len } else { u64::MAX }
    }
}

impl Query {
    /// The inode that the query names. For a look-up, that is the directory.
    pub fn inode(&self) -> Option<InodeId> {
        match self {
            Query::Lookup { parent, .. } => Some(*parent),
            Query::GetAttr { inode }
            | Query::ReadLink { inode }
            | Query::ReadDir { inode, .. }
            | Query::Open { inode, .. }
            | Query::OpenAhead { inode, .. }
            | Query::Locate { inode, .. }
            | Query::LocateChunks { inode, .. }
            | Query::Access { inode, .. }
            | Query::TestLock { inode, .. }
            | Query::GetXattr { inode, .. }
            | Query::Hashes { inode }
            | Query::Resolve { start: inode, .. }
            | Query::ListNames { inode, .. }
            | Query::ListKeys { inode, .. }
            | Query::Summarize { inode, .. }
            | Query::Lease { inode }
            | Query::Locations { inode, .. }
            | Query::ListXattrs { inode } => Some(*inode),
            Query::StatFs | Query::Removing { .. } => None,
            // Their answers do not depend on a delegation of the inode.
            Query::Allowance { .. } | Query::EffectivePolicy { .. } => None,
        }
    }
}

#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    Attr(Attr) = 0,
    Target(Vec<u8>) = 1,
    Page(DirPage) = 2,
    Opened(OpenedFile) = 3,
    Map(FileMap) = 4,
    Chunks(Vec<ChunkLocation>) = 5,
    StatFs(StatFs) = 6,
    /// The first conflicting lock in the order of ranges, with its session.
    Lock(Option<(SessionId, LockClaim)>) = 7,
    Xattr(XattrValue) = 8,
    /// In order.
    XattrNames(Vec<XattrName>) = 9,
    OpenedAhead {
        opened: OpenedFile,
        others: Vec<OpenedFile>,
    } = 10,
    Hashes(FileHashes) = 11,
    Resolved {
        resolved: Resolved,
        /// The caller may not search the last directory that was reached.
        denied: bool,
    } = 12,
    Names(NamePage) = 13,
    Summary(SummaryPart) = 14,
    /// The number of entries removed so far; `None` when the tree is gone.
    Removing(Option<u64>) = 15,
    Lease {
        attr: Attr,
        lease: Option<Lease>,
    } = 16,
    Locations {
        ranges: Vec<RangeLocation>,
        /// The offset at which to continue, if the answer is incomplete.
        next: Option<u64>,
    } = 17,
    Allowance(Allowance) = 18,
    EffectivePolicy(EffectivePolicy) = 19,
    Keys(KeyPage) = 20,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OpenedFile {
    pub attr: Attr,
    pub grant: Grant,
    /// For a regular file that was opened for reading, the start of its extent map, with at most
    /// `limits::OPENED_EXTENTS_MAX` extents.
    pub front: Option<Box<FileMap>>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirPage {
    /// The directory's own parent, for `..`.
    pub parent: InodeId,
    pub entries: Vec<DirEntry>,
    /// Nothing follows the last entry.
    pub end: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirEntry {
    pub name: Name,
    pub inode: InodeId,
    pub kind: FileKind,
    /// The position at which to continue after this entry. It is greater than 2, and stays valid while other entries
    /// are added and removed.
    pub cookie: u64,
    /// With `ReadDir { attrs: true }`.
    pub attr: Option<Attr>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileMap {
    /// Version and size of the file that this map belongs to.
    pub version: u64,
    pub size_bytes: u64,
    /// Ordered by file offset. Any range below the size that no extent covers is a hole.
    pub extents: Vec<Extent>,
    /// Every chunk that the extents name, by id. A restricted key gets a chunk once for each range that it may read.
    pub chunks: Vec<ChunkLocation>,
    /// The map is complete up to this file offset, where the limit on extents may have cut it.
    pub complete_to: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkLocation {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    /// The committed bytes that exist. In a reply of the leader, any part of an extent beyond this length is lost: the
    /// chunk was truncated because no disk had its end.
    pub len: u32,
    /// Live replicas first, then those whose node is silent.
    pub replicas: Vec<ReplicaAt>,
    /// `None` in replicated replies: the leader signs it while answering.
    pub capability: Option<Capability>,
}

impl ChunkLocation {
    /// Whether its capability allows reading these bytes of the chunk.
    pub fn covers(&self, offset: u32, len: u32) -> bool {
        self.capability.as_ref().is_none_or(|capability| capability.access.allows(Access::Range { offset, len }))
    }

    /// Whether its capability allows reading only a part of the chunk.
    pub fn is_partial(&self) -> bool {
        !self.covers(0, self.len)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct ReplicaAt {
    pub node: NodeId,
    pub addr: SocketAddr,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StatFs {
    /// The capacity of the live datanodes' disks, divided by the default replication.
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub files: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::limits::CONTROL_FRAME_MAX;

    fn steps(op: Op) -> Op {
        let caller = Caller::new(0, 0, Vec::new());
        Op::Batch { steps: vec![Step { at: Timestamp::default(), caller, inode: None, op }] }
    }

    #[test]
    fn a_request_cannot_enclose_one_that_encloses_another() {
        let partial = |request| MetaRequest::PartialQuery { request: Box::new(request) };
        let qualified = |request| MetaRequest::Qualified { qualifier: Qualifier::Leased, request: Box::new(request) };
        let decodes = |request| codec::decode::<MetaRequest>(&codec::encode(&request).unwrap()).is_ok();
        assert!(!decodes(partial(partial(MetaRequest::Time))));
        assert!(!decodes(qualified(partial(MetaRequest::Time))));
        assert!(decodes(qualified(MetaRequest::Time)));
    }

    #[test]
    fn a_message_cannot_nest_deeper_than_a_stack() {
        let plain = codec::encode(&steps(Op::CloseSession)).unwrap();
        assert!(codec::decode::<Op>(&plain).is_ok());
        let (inner, outer) =
            (codec::encode(&Op::CloseSession).unwrap(), codec::encode(&steps(Op::CloseSession)).unwrap());
        let head = outer.strip_suffix(&inner[..]).unwrap();
        assert!(codec::decode::<Op>(&[head, head, &inner].concat()).is_err());
        let deep = [head.repeat(CONTROL_FRAME_MAX / head.len() - 1), inner].concat();
        assert!(codec::decode::<Op>(&deep).is_err());
        assert!(codec::decode::<Op>(&plain).is_ok(), "the refusal is over with the message");
    }
}
