//! The sessions that continue those of crashed workers. `fuse/RESTART.md`.

use dfs_proto::SessionId;
use serde::{Deserialize, Serialize};

use super::{Key, Row};
use crate::state::view::{Fault, Table, View};

/// The session that gets the nameless files of the one in the key when that ends. They cannot move earlier, because
/// the replay of its journal can add to them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HeirRow(pub SessionId);

impl Row for HeirRow {
    const TABLE: Table = Table::Counters;
}

impl HeirRow {
    pub fn key(session: SessionId) -> Key<HeirRow> {
        Key::new([&b"heir/"[..], &session.0.to_be_bytes()].concat())
    }
}

pub fn heir(view: &dyn View, session: SessionId) -> Result<Option<SessionId>, Fault> {
    Ok(super::get(view, &HeirRow::key(session))?.map(|row| row.0))
}
