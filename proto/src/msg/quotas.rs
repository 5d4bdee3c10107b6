//! Requests about quotas and snapshots. `MetaRequest::Quota` carries them. See CONSISTENCY.md, sections 14.1 and 14.2.

use crate::InodeId;
use crate::tags::tagged;

/// The directories in one request.
pub const QUOTA_DIRECTORIES_MAX: usize = 1024;

#[tagged]
#[derive(Clone, Debug)]
pub enum QuotaRequest {
    /// How much of each quota's usage snapshots hold. Reply: `SnapshotBytes`.
    SnapshotBytes { directories: Vec<InodeId> } = 0,
    /// Whether a counted snapshot would retain overwritten data of this file. Reply: `RetainsOverwrites`.
    RetainsOverwrites { file: InodeId } = 1,
    /// Each pair is a directory in a snapshot, and a newer one that gets its settings. Reply: `Restored`.
    RestoreSettings { pairs: Vec<(InodeId, InodeId)>, with_quota: bool } = 2,
    /// Reply: `Owners`.
    Owners(super::owners::OwnerRequest) = 3,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum QuotaReply {
    /// In the order of the request. It is 0 for a directory that the key cannot reach.
    SnapshotBytes(Vec<u64>) = 0,
    RetainsOverwrites(bool) = 1,
    /// The newer directories that still lack a quota, and those with settings that the caller may not restore.
    Restored {
        lack_quota: Vec<InodeId>,
        incomplete: Vec<InodeId>,
    } = 2,
    Owners(super::owners::OwnerReply) = 3,
}
