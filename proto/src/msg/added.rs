//! The messages of the meta plane that are newer than version 0.3.0. Append variants here: the enums of the other
//! modules are released, and cannot grow. `PROTOCOL.md`, section 1.

use std::borrow::Cow;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::attr::{Caller, Timestamp};
use crate::extended::Extended;
use crate::ids::NodeId;
use crate::msg::gateway::FilePermissions;
use crate::msg::keys::{KeyInfo, Users};
use crate::msg::meta::{MetaReply, MetaRequest, NewNode, Op, OpenedFile, RenameMode};
use crate::msg::quotas::{QuotaReply, QuotaRequest};
use crate::msg::watches::{PartialQuery, PartialReply};
use crate::tags::tagged;

/// The supplementary groups of a request's caller. A step of a sequence has at most `limits::GROUPS_MAX`.
pub const REQUEST_GROUPS_MAX: usize = 1024;

/// As [`Users::map`], for a key that has the supplementary groups `groups`.
pub fn map_caller<'a>(users: Users, groups: &[u32], caller: &'a Caller) -> Cow<'a, Caller> {
    match users {
        Users::Only { uid, gid } => Cow::Owned(Caller { uid, gid, groups: groups.to_vec() }),
        Users::Any | Users::RootSquash => users.map(caller),
    }
}

/// What a namenode receives.
pub type AnyRequest = Extended<MetaRequest, Added>;

#[derive(Clone, Serialize, Deserialize, Debug)]
pub enum Added {
    /// Reply: an [`AddedReply`].
    Request(AddedRequest),
    /// Reply: that of the mutation.
    Qualified(Box<Qualified>),
    /// Reply: a [`PartialReply`].
    PartialQuery(Box<PartialQuery>),
}

#[tagged]
#[derive(Clone, Debug)]
pub enum AddedRequest {
    /// Asks any namenode of a formed cluster. Reply: `Forming`.
    Forming = 0,
    /// A datanode's list of revoked certificates, which a leader in safe mode adds to its own. Reply: `Done`.
    KnownRevocations(Vec<NodeId>) = 1,
    /// A datanode reports the backup that it remembers, and an administrator none. Reply: `NewestBackup`.
    NewestBackup(Option<KnownBackup>) = 2,
    /// Reply: `Quota`.
    Quota { session: crate::SessionId, caller: crate::Caller, request: QuotaRequest } = 3,
    /// Lets a subtree key reach the snapshots, trash and changes from before its creation. Reply: `Done`.
    OpenHistory { key: NodeId } = 4,
    /// Reply: `Term`.
    MountState(super::mounts::MountState) = 5,
    /// The mount has stored or reported the pending changes of its ended session. Reply: `Done`.
    SettleMount { session: crate::SessionId } = 6,
    /// Counts the ended sessions whose pending changes are unaccounted for. Reply: `UnsettledMounts`.
    UnsettledMounts = 7,
    /// Reply: `Done`. The stream then carries `FromMount` and `ToMount` messages.
    TokenStream { session: crate::SessionId } = 8,
    /// Reply: `Done`.
    ClaimTokens { session: crate::SessionId, claims: Vec<super::tokens::Claim> } = 9,
    /// From a datanode. Reply: `Done`.
    LeftRecords(super::session_journal::LeftRecords) = 10,
    /// Reply: `Time`.
    Time = 11,
    /// Reply: `Protection`.
    Protection { request: super::protection::ProtectionRequest, caller: crate::Caller } = 12,
    /// A page of the whole change feed with its authors. Without a cursor it is the oldest. Reply: `Blame`.
    Blame { from: Option<super::history::Cursor> } = 13,
    /// Reply: `Compression`.
    Compression(super::compression::CompressionRequest) = 14,
    /// Reply: `Groups`.
    Groups(super::groups::GroupsRequest) = 15,
    /// Runs steps of `fsck /`, and starts no further one after `budget_ms`. Reply: `Checked`.
    Check { from: u32, budget_ms: u32 } = 16,
    /// Reply: `Junctions`.
    Junctions(super::junctions::JunctionRequest) = 17,
    /// Opens the stream on which the leader invalidates the session's cache, and ends the session's previous one. Reply:
    /// `Watching`. The client then answers each `Invalidation` with a `RevocationDone`, once it has dropped those entries.
    WatchStream { session: crate::SessionId } = 18,
    /// Reply: `Paths`.
    Paths(super::reachability::PathRequest) = 19,
    /// The processes that the leader has recently refused. Reply: `Duplicates`.
    Duplicates = 20,
    /// Reply: `Clients`.
    Clients(super::clients::ClientsRequest) = 21,
    /// Reply: `Rates`.
    Rates(super::rates::RateRequest) = 22,
    /// Reply: `ConfirmedKeys`.
    ConfirmedKeys = 23,
    /// To group 0: enables keys that a full restore has disabled. Reply: `Done`.
    ConfirmKeys(super::confirmation::ConfirmedKeys) = 24,
    /// A datanode asks whether it may serve a chunk to the datanode `reader`. Reply: `Done`, or the error `Forbidden`.
    MayRead { reader: NodeId, chunk: crate::ChunkId } = 25,
    /// Reply: `Migration`.
    Migration(super::migration::MigrationRequest) = 26,
    /// A datanode asks whether a leader has signed this capability of a restricted key. Reply: `Done`, or the error
    /// `Forbidden` or `CapabilityExpired`.
    VerifyCapability(crate::Capability) = 27,
    /// The same for a ticket that the restricted key `holder` has presented.
    VerifyTicket { holder: NodeId, ticket: super::stripes::StripeTicket } = 28,
    /// A datanode gives its copy of the confirmed keys to a new leader of group 0. Reply: `Done`.
    KnownConfirmations(super::confirmation::ConfirmedKeys) = 29,
    /// To group 0: records a key for one user, with that user's supplementary groups. Reply: `Done`.
    RegisterUserKey { key: Box<KeyInfo>, groups: Vec<u32> } = 30,
    /// A restricted key can ask only about itself. Reply: `KeyGroups`.
    KeyGroups { key: NodeId } = 31,
    /// A datanode sends the path of each volume with a name for its file system. Only volumes that share their space have
    /// the same name. Reply: `Done`.
    FileSystems(Vec<(String, String)>) = 32,
    /// Reply: `DiskSpace`.
    DiskSpace = 33,
    /// A look-up as in a `PartialQuery`, and a read-only open of the file that it finds. Reply: `LookedUp`.
    LookupAndOpen { session: crate::SessionId, life: u64, caller: Caller, parent: crate::InodeId, name: crate::Name } =
        34,
    /// A mount has extended a file. Reply: `Done`, when the other mounts that have it open know its size.
    #[since(10)]
    AnnounceSize { session: crate::SessionId, inode: crate::InodeId } = 35,
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub enum AddedReply {
    Done,
    Forming(Forming),
    /// In safe mode: the newest reported backup that the restored state lacks. Otherwise the newest complete one.
    NewestBackup {
        backup: Option<KnownBackup>,
        in_safe_mode: bool,
    },
    Quota(QuotaReply),
    Term(u64),
    UnsettledMounts(u32),
    /// The cluster time, and the time on which the machines' clocks agree.
    Time {
        now: Timestamp,
        agreed: Timestamp,
    },
    Protection(super::protection::ProtectionReply),
    Blame(super::blame::BlamePage),
    Compression(super::compression::CompressionReply),
    Groups(super::groups::GroupsReply),
    /// The findings of the steps before `next`. The check is complete when that equals `steps`.
    Checked {
        report: Box<super::admin::FsckReport>,
        next: u32,
        steps: u32,
    },
    Junctions(super::junctions::JunctionReply),
    Watching {
        life: u64,
    },
    Paths(super::reachability::PathReply),
    Duplicates(Vec<super::duplicates::Duplicate>),
    Clients(super::clients::ClientsReply),
    Rates(super::rates::RateReply),
    ConfirmedKeys(super::confirmation::ConfirmedKeys),
    Migration(super::migration::MigrationReply),
    /// The supplementary groups of a key's user. `None` unless `RegisterUserKey` has recorded the key.
    KeyGroups(Option<Vec<u32>>),
    /// The space of the live datanodes' working volumes, in which a shared file system counts once.
    DiskSpace {
        total_bytes: u64,
        free_bytes: u64,
    },
    /// The leader may count the file as open even if `opened` is `None`.
    LookedUp {
        lookup: Box<PartialReply>,
        opened: Option<Box<OpenedFile>>,
    },
}

/// A metadata backup, which the datanodes remember beyond the loss of the namenodes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KnownBackup {
    /// The number of its pin, which does not depend on a clock.
    pub number: u64,
    pub name: String,
    pub location: String,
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

/// A `Mutate` or a `WatchedMutate`, with a qualifier for its operation.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Qualified {
    pub qualifier: Qualifier,
    pub request: MetaRequest,
}

/// Turns a released operation into a new one, by a condition or an option. The `Op` still says which names and inodes the
/// operation touches, which a key must be allowed, and what the audit log records.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Qualifier {
    /// For a replacing `Rename` or a publication: the trash keeps the replaced file.
    Replace {
        /// A `Rename` fails with `Exists` if that file has other permissions.
        expected: Option<FilePermissions>,
        /// The trash also keeps a file below its minimum age.
        keeps_young: bool,
    },
    /// For an exclusive `MakeMasked` by root: the new inode belongs to this user.
    Owner { uid: u32 },
    /// For a publication or an `UnlinkIf` that keeps no S3 version: it fails with `Stale` if the bucket has versioning. The
    /// trash keeps a replaced file as it keeps a removed one.
    Unversioned { bucket: crate::InodeId },
    /// For the `RemoveXattr` of a file's S3 ACL: it does nothing unless the file has another ACL than `source`, which is in
    /// a snapshot. The caller need only own the file or have permission to write to it.
    Unshare { source: crate::InodeId },
    /// For a `Sequence`, which may then have commits anywhere: `chunk` is the session's journal, and the steps include its
    /// records before the number `next`.
    Journaled { chunk: crate::ChunkId, next: u64 },
    /// For an empty `Release`: the session takes over all locks of another session of its key, and its nameless
    /// files when that session ends.
    InheritLocks { from: crate::SessionId },
    /// For a `BeginJournal`: it fails with `NotPermitted` unless the session writes under the file's lease.
    Leased,
    /// For a publication: the same command publishes and protects the object's copy, or does neither.
    LockedCopy(Box<super::protection::LockedCopy>),
    /// For a publication, a `Rename` or an `UnlinkIf`: the same command removes this lockable S3 version, or does neither.
    /// With `bypass`, a governance lock does not prevent that.
    DeleteVersion { file: crate::InodeId, bypass: bool },
    /// For an empty `SetAttr` of a directory by root: the session's mirror must not undo other clients' changes of
    /// attributes below it. See `client/MIRROR.md`, section 3.8.
    TrackConflicts(Tracking),
    /// For a `Lock`: it fails with `NoLocks` unless `from`, an expired session of the same key, had locks on the file, and
    /// no other session has taken a conflicting one since.
    Reclaim { from: crate::SessionId },
    /// For a `MakeMasked`: the new inode gets this number, if `from`, an expired session of the same key, had reserved it and
    /// has not used it.
    Numbered { from: crate::SessionId, inode: crate::InodeId },
    /// For the exclusive `MakeMasked` of a directory: the same command creates the path `below` in it, and gives each new
    /// directory the `user` attribute `name`.
    Marked { below: Vec<crate::Name>, name: crate::XattrName, value: crate::XattrValue },
    /// For an `Rmdir`: it fails with `NotEmpty` if the directory's attribute `name` begins with `prefix`.
    UnlessMarked { name: crate::XattrName, prefix: crate::XattrValue },
}

/// The directories that one [`Qualifier::Marked`] creates.
pub const MARKED_DIRECTORIES_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Tracking {
    /// Discards the changes that the leader has recorded.
    Begin,
    /// Keeps them, for the session that continues an interrupted pass.
    Resume,
    End,
}

impl Qualifier {
    /// The state machine refuses a qualifier on any other operation.
    pub fn applies_to(&self, op: &Op) -> bool {
        match self {
            Qualifier::Replace { expected, .. } => match op {
                Op::Rename { mode, .. } => *mode == RenameMode::Replace,
                Op::Publish { .. } | Op::PublishOver { .. } => expected.is_none(),
                _ => false,
            },
            Qualifier::Owner { .. } => matches!(op, Op::MakeMasked { exclusive: true, .. }),
            Qualifier::Unversioned { .. } => {
                matches!(op, Op::Publish { .. } | Op::PublishOver { .. } | Op::UnlinkIf { .. })
            }
            Qualifier::LockedCopy(_) => matches!(op, Op::Publish { .. } | Op::PublishOver { .. }),
            Qualifier::DeleteVersion { .. } => {
                matches!(op, Op::Publish { .. } | Op::Rename { .. } | Op::UnlinkIf { .. })
            }
            Qualifier::TrackConflicts(_) => {
                matches!(op, Op::SetAttr { set, grant: None, .. } if *set == crate::SetAttr::default())
            }
            Qualifier::Unshare { .. } => matches!(op, Op::RemoveXattr { .. }),
            Qualifier::Journaled { .. } => matches!(op, Op::Sequence { .. }),
            Qualifier::Leased => matches!(op, Op::BeginJournal { .. }),
            Qualifier::Reclaim { .. } => matches!(op, Op::Lock { .. }),
            Qualifier::Numbered { .. } => matches!(op, Op::MakeMasked { .. }),
            Qualifier::Marked { below, name, .. } => {
                matches!(
                    op,
                    Op::MakeMasked { node: NewNode::Directory, exclusive: true, open: None, private: false, .. }
                ) && below.len() < MARKED_DIRECTORIES_MAX
                    && name.as_bytes().starts_with(b"user.")
            }
            Qualifier::UnlessMarked { .. } => matches!(op, Op::Rmdir { .. }),
            Qualifier::InheritLocks { .. } => matches!(op, Op::Release { inodes } if inodes.is_empty()),
        }
    }
}

/// A request to a namenode, and the type of its reply.
pub trait Call: Sync {
    type Reply: DeserializeOwned + Send + Sync;

    /// The value to send.
    fn framed(&self) -> impl Serialize + Send + Sync;

    fn released(&self) -> Option<&MetaRequest> {
        None
    }

    /// Whether this is an added request that has no deadline for as long as it makes progress.
    fn is_scan(&self) -> bool {
        false
    }
}

impl Call for MetaRequest {
    type Reply = MetaReply;

    fn framed(&self) -> impl Serialize + Send + Sync {
        self
    }

    fn released(&self) -> Option<&MetaRequest> {
        Some(self)
    }
}

impl Call for AddedRequest {
    type Reply = AddedReply;

    fn is_scan(&self) -> bool {
        matches!(self, AddedRequest::Check { .. })
    }

    fn framed(&self) -> impl Serialize + Send + Sync {
        AnyRequest::Added(Added::Request(self.clone()))
    }
}

impl Call for Qualified {
    type Reply = MetaReply;

    fn framed(&self) -> impl Serialize + Send + Sync {
        AnyRequest::Added(Added::Qualified(Box::new(self.clone())))
    }
}

impl Call for PartialQuery {
    type Reply = PartialReply;

    fn framed(&self) -> impl Serialize + Send + Sync {
        AnyRequest::Added(Added::PartialQuery(Box::new(self.clone())))
    }
}
