//! The values of cluster settings.

use dfs_proto::settings::Setting;
use serde::{Deserialize, Serialize};

use super::{Key, Row, get};
use crate::view::{Fault, Table, View};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SettingRow(pub u64);

impl Row for SettingRow {
    const TABLE: Table = Table::Counters;
}

impl SettingRow {
    pub fn key(setting: Setting) -> Key<SettingRow> {
        Key::new(format!("setting/{}", setting.key()).into_bytes())
    }
}

pub fn setting(view: &dyn View, setting: Setting) -> Result<u64, Fault> {
    Ok(get(view, &SettingRow::key(setting))?.map_or(setting.unset_value(), |SettingRow(value)| value))
}

/// Whether the setting `directory-delegations` is on.
pub fn delegations_enabled(view: &dyn View) -> Result<bool, Fault> {
    Ok(setting(view, Setting::DirectoryDelegations)? != 0)
}
