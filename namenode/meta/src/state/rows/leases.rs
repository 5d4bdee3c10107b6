//! Write leases.

use dfs_proto::{InodeId, SessionId, Timestamp};
use serde::{Deserialize, Serialize};

use super::row;

/// Exists while a file has a lease, and after one of its leases was recovered.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct LeaseRow {
    pub held: Option<HeldLease>,
    /// Sessions that wrote under a lease that was recovered. They cannot commit to the file.
    pub fenced: Vec<SessionId>,
    /// The last holder whose lease was recovered.
    pub recovered_from: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HeldLease {
    pub holder: String,
    pub epoch: u64,
    /// The user who acquired it.
    pub uid: u32,
    /// Sessions that have opened the file under this epoch.
    pub writers: Vec<SessionId>,
}

row!(LeaseRow in Leases, key(inode: InodeId) = [inode]);

/// Exists while the holder has a lease. One row renews all of them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LeaseHolderRow {
    pub renewed: Timestamp,
    pub leases: u64,
}

row! {
    /// The first byte keeps every key below the end of a scan of the whole table.
    LeaseHolderRow in LeaseHolders, key(holder: &str) = [0_u8, holder.as_bytes()]
}
