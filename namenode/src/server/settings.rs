//! Reads and changes cluster settings.

use std::sync::Arc;

use dfs_meta::Command;
use dfs_meta::state::rows::{self, SettingRow};
use dfs_proto::msg::admin::AdminReply;
use dfs_proto::settings::Setting;
use dfs_proto::{ErrorKind, WireError, release};
use tracing::info;

use crate::namenode::Namenode;

pub async fn list(namenode: &Namenode) -> Result<AdminReply, WireError> {
    namenode.confirm_leading().await?;
    let values = namenode.read(|view| {
        // Until the upgrade is finalized, the client may know only the settings of the previous release.
        let is_known = |setting: &&Setting| namenode.is_finalized() || release::new_variant(setting).is_none();
        Setting::ALL.iter().filter(is_known).map(|setting| Ok((*setting, rows::setting(view, *setting)?))).collect()
    });
    values.map(AdminReply::Settings)
}

pub async fn set(namenode: &Arc<Namenode>, setting: Setting, value: u64) -> Result<AdminReply, WireError> {
    namenode.leading()?;
    namenode.propose(Command::SetSetting { setting, value }).await?;
    info!(target: "audit", key = setting.key(), value = setting.format(value), "cluster setting changed");
    if (setting, value) == (Setting::DirectoryDelegations, 0) {
        super::delegations::recall_all(namenode).await?;
    }
    Ok(AdminReply::Done)
}

/// As `set`, for an administrator's request.
pub async fn change(namenode: &Arc<Namenode>, setting: Setting, value: u64) -> Result<AdminReply, WireError> {
    if setting.is_retired() && value != setting.initial_value() {
        return Err(WireError::new(ErrorKind::InvalidArgument, format!("{} can no longer be off", setting.key())));
    }
    set(namenode, setting, value).await
}

/// Turns on the settings of a new cluster. The other metadata groups copy them from group 0.
pub async fn turn_on(namenode: &Namenode) -> Result<(), WireError> {
    for &setting in Setting::ALL.iter().filter(|_| namenode.group().is_first()) {
        let stored = namenode.read(|view| rows::get(view, &SettingRow::key(setting)))?;
        if let Some(value) = setting.value_after_upgrade(stored.map(|SettingRow(value)| value)) {
            namenode.propose(Command::SetSetting { setting, value }).await?;
        }
    }
    Ok(())
}
