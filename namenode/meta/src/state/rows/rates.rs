//! The rate limits of keys and users. Only metadata group 0 has any.

use dfs_proto::internal::rates::Limits;
use serde::{Deserialize, Serialize};

use super::{Key, Row, get};
use crate::state::view::{Fault, Table, View};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LimitsRow(pub Limits);

impl Row for LimitsRow {
    const TABLE: Table = Table::Counters;
}

impl LimitsRow {
    pub fn key() -> Key<LimitsRow> {
        Key::new(b"rate-limits".to_vec())
    }
}

pub fn rate_limits(view: &dyn View) -> Result<Limits, Fault> {
    Ok(get(view, &LimitsRow::key())?.map(|row| row.0).unwrap_or_default())
}
