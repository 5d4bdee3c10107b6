//! The values of cluster settings.

use dfs_proto::SessionId;
use dfs_proto::settings::Setting;
use serde::{Deserialize, Serialize};

use super::{get, row};
use crate::state::view::{Fault, View};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SettingRow(pub u64);

row!(SettingRow in Counters, key(setting: Setting) = [b"setting/", setting.key().as_bytes()]);

/// Exists once the default replication or `min_copies` has been changed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DefaultsRow {
    /// Sessions with lower IDs may have been granted a lower `min_copies` than the cluster has now.
    pub first_session: SessionId,
    /// The lowest value that such a session can have.
    pub earlier_min_copies: u8,
}

row!(DefaultsRow in Counters, key() = [b"defaults"]);

pub fn setting(view: &dyn View, setting: Setting) -> Result<u64, Fault> {
    let value = match setting {
        Setting::Replication => super::config(view)?.map(|config| config.default_replication.into()),
        Setting::MinCopies => super::config(view)?.map(|config| config.min_copies.into()),
        _ => get(view, &SettingRow::key(setting))?.map(|SettingRow(value)| value),
    };
    Ok(value.unwrap_or(setting.unset_value()))
}

/// The number of replicas that every write of this session is known to have reached.
pub fn min_copies_of(view: &dyn View, session: SessionId) -> Result<u8, Fault> {
    let current = super::config(view)?.map_or(1, |config| config.min_copies);
    let session = SessionId(session.0 & !super::JournalRow::REVOKED);
    let earlier = get(view, &DefaultsRow::key())?.filter(|row| session < row.first_session);
    Ok(earlier.map_or(current, |row| row.earlier_min_copies.min(current)))
}

/// Whether the setting `directory-delegations` is on.
pub fn delegations_enabled(view: &dyn View) -> Result<bool, Fault> {
    Ok(setting(view, Setting::DirectoryDelegations)? != 0)
}
