//! The keys that a restore has left enabled, or that an administrator has confirmed since.

use dfs_proto::msg::confirmation::ConfirmedKeys;

use super::{Key, Row, get};
use crate::state::view::{Fault, Table, View};

impl Row for ConfirmedKeys {
    const TABLE: Table = Table::Counters;
}

pub fn key() -> Key<ConfirmedKeys> {
    Key::new(b"confirmed keys".to_vec())
}

pub fn confirmed_keys(view: &dyn View) -> Result<ConfirmedKeys, Fault> {
    Ok(get(view, &key())?.unwrap_or_default())
}
