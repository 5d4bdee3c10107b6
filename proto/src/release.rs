//! What the previous release understands. `PROTOCOL.md`, section 1.
//!
//! Messages and commands change only by variants that are appended to enums. The previous release can therefore decode
//! a value exactly if the index of every variant in it is below the number of variants that its enum had then.

mod walk;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{ErrorKind, WireError};

/// The protocol versions that a peer speaks, as the handshake has shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum Release {
    Previous,
    Current,
}

impl Release {
    /// In the order of preference.
    pub const ALL: [Release; 2] = [Release::Current, Release::Previous];
}

/// The commit of the previous release, which `cargo xtask upgrade` builds.
pub const PREVIOUS_COMMIT: &str = "ecd42746";

/// The rules of the previous release. No leader serves under older ones, so a fallback for those is dead code. Each
/// fallback asserts that the rules which end it are above these: see `docs/CONTRIBUTING.md`.
pub const PREVIOUS_RULES: u32 = 9;

/// The enums in the messages and commands of the previous release: the name, the number of variants and the last one.
/// An enum with no variants there is new, and occurs outside any new variant of the others.
///
/// `JunctionRequest::Step` and its reply carry encoded bytes, so [`new_variant`] does not see a new step of a transaction.
pub const PREVIOUS_ENUMS: &[(&str, u32, &str)] = &[
    ("Access", 3, "Range"),
    ("AccessCommand", 7, "UserKey"),
    ("Action", 3, "Remove"),
    ("Added", 3, "PartialQuery"),
    ("AddedCommand", 21, "Forfeit"),
    ("AddedDataRequest", 2, "Boot"),
    ("AddedReply", 23, "LookedUp"),
    ("AddedRequest", 35, "LookupAndOpen"),
    ("AdminReply", 23, "Losses"),
    ("AdminRequest", 30, "Losses"),
    ("Answer", 21, "Keys"),
    ("AppendEvent", 3, "Failed"),
    ("BackupCommand", 7, "RecordRun"),
    ("BackupReply", 7, "Runs"),
    ("BackupRequest", 9, "RecordRun"),
    ("Body", 46, "Rotation"),
    ("ChangeAction", 8, "Snapshot"),
    ("ClassCommand", 3, "Settle"),
    ("ClassState", 6, "Spread"),
    ("ClientsReply", 3, "Evicted"),
    ("ClientsRequest", 5, "Released"),
    ("Coding", 2, "Erasure"),
    ("CompressionReply", 2, "Total"),
    ("CompressionRequest", 2, "Total"),
    ("Condition", 3, "Is"),
    ("ConsoleReply", 2, "Json"),
    ("ConsoleRequest", 2, "Page"),
    ("Consumer", 2, "User"),
    ("DataRequest", 7, "ReadDecoded"),
    ("Decision", 4, "AuthoredJunction"),
    ("DiagnoseReply", 6, "Encryption"),
    ("DiagnoseRequest", 7, "SnapshotPaths"),
    ("DomainCommand", 6, "Uncharge"),
    ("Duty", 6, "Removed"),
    ("DutyChange", 4, "Remove"),
    ("ErrorKind", 37, "CrossQuota"),
    ("FileChange", 5, "Release"),
    ("FileKind", 7, "BlockDevice"),
    ("FromMount", 4, "Noted"),
    ("GroupReply", 3, "Leads"),
    ("GroupRequest", 6, "CheckState"),
    ("GroupsCommand", 3, "Remove"),
    ("GroupsReply", 9, "Access"),
    ("GroupsRequest", 13, "OfKey"),
    ("HistoryCommand", 8, "Added"),
    ("HistoryReply", 10, "Unreadable"),
    ("HistoryRequest", 11, "Unreadable"),
    ("Inquiry", 3, "Readers"),
    ("JunctionReply", 7, "Step"),
    ("JunctionRequest", 8, "Step"),
    ("KeyReply", 10, "Generations"),
    ("KeyRequest", 12, "Generations"),
    ("LeaseChange", 5, "Advance"),
    ("List", 4, "Removed"),
    ("Liveness", 4, "Leaving"),
    ("LocalUse", 3, "RingStream"),
    ("LockMode", 2, "Exclusive"),
    ("LockSpace", 3, "Delegation"),
    ("LossCommand", 4, "Acknowledge"),
    ("Manage", 9, "Encryption"),
    ("ManageReply", 6, "Encryption"),
    ("MemberRole", 3, "Leaving"),
    ("MetaReply", 17, "History"),
    ("MetaRequest", 21, "History"),
    ("MigrationCommand", 7, "RecordCopies"),
    ("MigrationReply", 7, "Mounts"),
    ("MigrationRequest", 14, "ListMounts"),
    ("NewNode", 4, "Special"),
    ("Next", 3, "Never"),
    ("NodeReply", 2, "Heartbeat"),
    ("NodeRequest", 5, "Classes"),
    ("Op", 38, "PublishOver"),
    ("OpReply", 16, "DelegatedWithXattrs"),
    ("Order", 13, "MoveToClass"),
    ("Outcome", 14, "Class"),
    ("Owner", 2, "Group"),
    ("OwnerChange", 4, "StopCounting"),
    ("OwnerReply", 3, "Report"),
    ("OwnerRequest", 4, "OfCaller"),
    ("PathReply", 4, "Problems"),
    ("PathRequest", 4, "Problems"),
    ("PeerRole", 4, "Retired"),
    ("PendingChanges", 4, "NotAsked"),
    ("PlacementReply", 3, "Chunks"),
    ("PlacementRequest", 3, "Chunks"),
    ("PolicyRequest", 3, "List"),
    ("ProblemKind", 4, "Lost"),
    ("ProcessKind", 3, "Client"),
    ("Protection", 4, "Locked"),
    ("ProtectionChange", 7, "File"),
    ("ProtectionReply", 7, "HdfsName"),
    ("ProtectionRequest", 7, "HdfsName"),
    ("Qualifier", 14, "UnlessMarked"),
    ("Query", 23, "ListKeys"),
    ("QuotaReply", 4, "Owners"),
    ("QuotaRequest", 4, "Owners"),
    ("RaftReply", 11, "Claimed"),
    ("RaftRequest", 12, "Claim"),
    ("RateReply", 3, "Users"),
    ("RateRequest", 5, "Users"),
    ("Release", 2, "Current"),
    ("RenameMode", 3, "Exchange"),
    ("RepairLimit", 4, "GraceSeconds"),
    ("ReplicaState", 3, "Damaged"),
    ("Resource", 2, "Bytes"),
    ("RetentionEnd", 2, "AfterSeconds"),
    ("RetentionMode", 2, "Compliance"),
    ("Role", 4, "Admin"),
    ("RotationCommand", 3, "Report"),
    ("Rule", 4, "Rendezvous"),
    ("SetTime", 2, "At"),
    ("Setting", 20, "CompressAfter"),
    ("SharedItem", 11, "ConfirmedKeys"),
    ("SnapshotChange", 4, "Rename"),
    ("SpaceReply", 2, "Full"),
    ("StoredMember", 3, "Named"),
    ("StripeCommand", 6, "Resume"),
    ("StripeReply", 4, "Losses"),
    ("StripeRequest", 4, "AcceptLoss"),
    ("StripeState", 3, "Dissolving"),
    ("Subject", 3, "EachGroup"),
    ("TargetChange", 3, "Close"),
    ("TargetState", 4, "Removed"),
    ("ToMount", 5, "Shared"),
    ("TokenMode", 2, "Write"),
    ("Tracking", 3, "End"),
    ("TransactionCommand", 10, "Inherit"),
    ("UpgradeRequest", 2, "Finalize"),
    ("Users", 3, "Only"),
    ("XattrMode", 3, "Replace"),
];

/// A variant that the previous release does not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewVariant {
    pub of: &'static str,
    pub name: &'static str,
}

impl NewVariant {
    /// The error for a request or a command with this variant, while the upgrade is not finalized.
    pub fn refusal(self) -> WireError {
        let text = format!(
            "this feature ({}) is off until the upgrade is finalized; upgrade every node and client, then run \
             `dfs upgrade finalize`",
            self.name
        );
        WireError::new(ErrorKind::NotSupported, text)
    }
}

impl fmt::Display for NewVariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}::{}", self.of, self.name)
    }
}

/// The error for a request that neither this release nor the previous one sends. Its variant only reserves the tag.
pub fn retired(request: &str) -> WireError {
    let text = format!("this version of dfs no longer serves the request {request}; upgrade the program that sent it");
    WireError::new(ErrorKind::NotSupported, text)
}

/// The first variant in `value`, at any depth, that the previous release cannot decode.
#[inline(never)]
pub fn new_variant(value: &impl Serialize) -> Option<NewVariant> {
    match value.serialize(walk::Walk) {
        Err(walk::Stop::Found(variant)) => Some(variant),
        // The encoder reports a value that cannot be serialized.
        Ok(()) | Err(walk::Stop::Invalid) => None,
    }
}

/// The number of variants that an enum had in the previous release. `None` for an enum of another crate, such as
/// `Result`, and for a new one, which occurs only inside a new variant.
pub fn previous_variants(name: &str) -> Option<u32> {
    PREVIOUS_ENUMS.iter().find(|(known, ..)| *known == name).map(|(_, variants, _)| *variants)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Stands for a later form of the enum of this name, which had two variants.
    #[derive(Serialize)]
    enum LockMode {
        Shared,
        Exclusive(Vec<LockMode>),
        Unit,
        Newtype(u8),
        Tuple(u8, u8),
        Struct { field: u8 },
    }

    #[derive(Serialize)]
    struct Outer<T> {
        text: &'static str,
        inner: T,
    }

    fn name(value: &impl Serialize) -> Option<&'static str> {
        new_variant(value).map(|variant| variant.name)
    }

    #[test]
    fn appended_variants_of_every_shape_are_new() {
        assert_eq!(name(&LockMode::Exclusive(vec![LockMode::Shared])), None);
        assert_eq!(name(&LockMode::Unit), Some("Unit"));
        assert_eq!(name(&LockMode::Newtype(1)), Some("Newtype"));
        assert_eq!(name(&LockMode::Tuple(1, 2)), Some("Tuple"));
        assert_eq!(name(&LockMode::Struct { field: 1 }), Some("Struct"));
    }

    #[test]
    fn a_new_variant_is_found_at_any_depth() {
        let nested = |last| {
            let map = BTreeMap::from([(1u8, (2u8, Some(LockMode::Exclusive(vec![LockMode::Shared, last]))))]);
            Ok::<_, ()>(Box::new(Outer { text: "a", inner: map }))
        };
        assert_eq!(name(&nested(LockMode::Shared)), None);
        let refusal = new_variant(&nested(LockMode::Unit)).unwrap().refusal();
        assert_eq!(refusal.kind, ErrorKind::NotSupported);
        assert!(refusal.message.contains("`dfs upgrade finalize`"));
    }
}
