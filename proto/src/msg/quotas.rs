//! Requests about quotas and snapshots. `MetaRequest::Quota` carries them. See CONSISTENCY.md, sections 14.1 and 14.2.

use serde::{Deserialize, Serialize};

use crate::InodeId;

/// The directories in one request.
pub const QUOTA_DIRECTORIES_MAX: usize = 1024;

#[derive(Clone, Serialize, Deserialize, Debug)]
pub enum QuotaRequest {
    /// How much of each quota's usage snapshots hold. Reply: `SnapshotBytes`.
    SnapshotBytes { directories: Vec<InodeId> },
    /// Whether a counted snapshot would retain overwritten data of this file. Reply: `RetainsOverwrites`.
    RetainsOverwrites { file: InodeId },
    /// Each pair is a directory in a snapshot, and a newer one that gets its settings. Reply: `Restored`.
    RestoreSettings { pairs: Vec<(InodeId, InodeId)>, with_quota: bool },
    /// Reply: `Owners`.
    Owners(super::owners::OwnerRequest),
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub enum QuotaReply {
    /// In the order of the request. It is 0 for a directory that the key cannot reach.
    SnapshotBytes(Vec<u64>),
    RetainsOverwrites(bool),
    /// The newer directories that still lack a quota, and those with settings that the caller may not restore.
    Restored {
        lack_quota: Vec<InodeId>,
        incomplete: Vec<InodeId>,
    },
    Owners(super::owners::OwnerReply),
}
