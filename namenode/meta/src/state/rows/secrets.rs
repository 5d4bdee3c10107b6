//! Which sessions and capabilities are older than the secrets that only namenodes know.

use dfs_proto::{CapabilityKey, SessionId};
use serde::{Deserialize, Serialize};

use super::{Key, Row};
use crate::state::view::Table;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SeparationRow {
    /// Capability secrets with lower numbers also sign for restricted keys.
    pub first_number: u32,
    /// Older sessions may hold grants under earlier grant secrets.
    pub first_session: SessionId,
    /// A node that knew those secrets is revoked, so restricted keys can no longer use those grants.
    pub has_revoked_node: bool,
}

impl Row for SeparationRow {
    const TABLE: Table = Table::Counters;
}

impl SeparationRow {
    pub fn key() -> Key<SeparationRow> {
        Key::new(b"separate secrets".to_vec())
    }
}

/// Exists once the revocation of a namenode has replaced the grant secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ReplacementsRow {
    /// How many namenodes were revoked at the last replacement.
    pub revoked_namenodes: u64,
    /// Oldest first: a replaced grant secret, and the number of the first capability secret that it does not go with.
    pub replaced: Vec<(CapabilityKey, u32)>,
}

impl Row for ReplacementsRow {
    const TABLE: Table = Table::Counters;
}

impl ReplacementsRow {
    pub fn key() -> Key<ReplacementsRow> {
        Key::new(b"replaced secrets".to_vec())
    }
}
