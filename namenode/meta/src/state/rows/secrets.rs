//! Which sessions and capabilities are older than the secrets that only namenodes know.

use dfs_proto::SessionId;
use serde::{Deserialize, Serialize};

use super::{Key, Row};
use crate::state::view::Table;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SeparationRow {
    /// Capability secrets with lower numbers also sign for restricted keys.
    pub first_number: u32,
    /// Older sessions may hold grants under the previous grant secret.
    pub first_session: SessionId,
    /// Restricted keys can then no longer use those grants.
    pub has_revoked_datanode: bool,
}

impl Row for SeparationRow {
    const TABLE: Table = Table::Counters;
}

impl SeparationRow {
    pub fn key() -> Key<SeparationRow> {
        Key::new(b"separate secrets".to_vec())
    }
}
