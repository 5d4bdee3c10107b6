//! The list of metadata groups.

use dfs_proto::internal::groups::GroupEntry;
use serde::{Deserialize, Serialize};

use super::{Key, Row, get};
use crate::state::view::{Fault, Table, View};

/// The groups other than group 0, by number. Those groups have a copy once they have joined the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct GroupsRow(pub Vec<GroupEntry>);

impl Row for GroupsRow {
    const TABLE: Table = Table::Counters;
}

impl GroupsRow {
    pub fn key() -> Key<GroupsRow> {
        Key::new(b"groups".to_vec())
    }
}

pub fn list(view: &dyn View) -> Result<Vec<GroupEntry>, Fault> {
    Ok(get(view, &GroupsRow::key())?.unwrap_or_default().0)
}
