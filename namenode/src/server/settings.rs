//! Reads and changes cluster settings.

use std::sync::Arc;

use dfs_meta::{Body, rows};
use dfs_proto::WireError;
use dfs_proto::msg::admin::AdminReply;
use dfs_proto::release;
use dfs_proto::settings::Setting;
use tracing::info;

use crate::namenode::Namenode;

pub async fn list(namenode: &Namenode) -> Result<AdminReply, WireError> {
    namenode.leading()?;
    namenode.read_barrier().await?;
    let values = namenode.read(|view| {
        // Until the upgrade is finalized, the client may know only the settings of the previous release.
        let is_known = |setting: &&Setting| namenode.is_finalized() || release::new_variant(setting).is_none();
        Setting::ALL.iter().filter(is_known).map(|setting| Ok((*setting, rows::setting(view, *setting)?))).collect()
    });
    values.map(AdminReply::Settings)
}

pub async fn set(namenode: &Arc<Namenode>, setting: Setting, value: u64) -> Result<AdminReply, WireError> {
    namenode.leading()?;
    namenode.propose(Body::SetSetting { setting, value }).await?;
    info!(target: "audit", key = setting.key(), value = setting.format(value), "cluster setting changed");
    if (setting, value) == (Setting::DirectoryDelegations, 0) {
        super::delegations::recall_all(namenode).await?;
    }
    Ok(AdminReply::Done)
}

/// Stores the settings of a new cluster. Call it before genesis: a repeated `Initialize` then completes both.
pub async fn initialize(namenode: &Namenode) -> Result<(), WireError> {
    for setting in Setting::ALL.iter().filter(|setting| setting.initial_value() != setting.unset_value()) {
        namenode.propose(Body::SetSetting { setting: *setting, value: setting.initial_value() }).await?;
    }
    Ok(())
}
