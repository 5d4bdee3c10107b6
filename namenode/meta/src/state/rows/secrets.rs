//! Which sessions and capabilities are older than the secrets that only namenodes know.

use dfs_proto::{CapabilityKey, SessionId};
use serde::{Deserialize, Serialize};

use super::row;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SeparationRow {
    /// Capability secrets with lower numbers also sign for restricted keys.
    pub first_number: u32,
    /// Older sessions may hold grants under earlier grant secrets.
    pub first_session: SessionId,
    /// A node that knew those secrets is revoked, so restricted keys can no longer use those grants.
    pub has_revoked_node: bool,
}

row!(SeparationRow in Counters, key() = [b"separate secrets"]);

/// Exists once the revocation of a namenode has replaced the grant secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ReplacementsRow {
    /// How many namenodes were revoked at the last replacement.
    pub revoked_namenodes: u64,
    /// Oldest first: a replaced grant secret, and the number of the first capability secret that it does not go with.
    pub replaced: Vec<(CapabilityKey, u32)>,
}

row!(ReplacementsRow in Counters, key() = [b"replaced secrets"]);
