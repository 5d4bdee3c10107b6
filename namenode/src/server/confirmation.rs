//! Refuses the keys that a full restore has disabled, until an administrator confirms them.

use std::sync::Arc;

use dfs_meta::Command;
use dfs_meta::state::rows::confirmation::confirmed_keys;
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::msg::confirmation::ConfirmedKeys;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::{NodeId, WireError};

use super::groups::{self, spread};
use crate::namenode::Namenode;

pub fn require(namenode: &Namenode, key: NodeId) -> Result<(), WireError> {
    // A follower may not have applied the confirmation yet.
    namenode.read(confirmed_keys)?.require(key).map_err(|refusal| namenode.leading().err().unwrap_or(refusal))
}

/// A restricted key learns nothing about other clients.
pub async fn list(namenode: &Namenode, asker: NodeId) -> Result<ServiceReply, WireError> {
    namenode.confirm_leading().await?;
    let mut keys = namenode.read(confirmed_keys)?;
    if let Some(clients) = keys.clients.as_mut().filter(|_| is_restricted(asker)) {
        clients.retain(|id| *id == asker);
    }
    Ok(ServiceReply::ConfirmedKeys(keys))
}

pub async fn confirm(namenode: &Arc<Namenode>, keys: ConfirmedKeys) -> Result<(), WireError> {
    groups::require_first(namenode)?;
    namenode.leading()?;
    change(namenode, Command::ConfirmKeys(keys)).await?;
    spread::to_all(namenode, None).await.map(drop).map_err(spread::not_in_force)
}

/// Copies the list of group 0.
pub async fn adopt(namenode: &Namenode, keys: ConfirmedKeys) -> Result<(), WireError> {
    if namenode.read(confirmed_keys)? != keys {
        change(namenode, Command::ConfirmKeys(keys)).await?;
    }
    Ok(())
}

/// Disables the keys that the restore of an older backup has enabled. As with revocations, a datanode has this power only
/// in safe mode.
pub async fn disable_again(namenode: &Namenode, copy: ConfirmedKeys) -> Result<(), WireError> {
    groups::require_first(namenode)?;
    namenode.leading()?;
    if !namenode.in_safe_mode() {
        return Ok(());
    }
    let own = namenode.read(confirmed_keys)?;
    if own.clone().narrowed_by(&copy) != own {
        change(namenode, Command::NarrowKeys(copy)).await?;
        tracing::info!(target: "audit", "disabled the keys that an earlier restore had disabled");
    }
    Ok(())
}

async fn change(namenode: &Namenode, command: Command) -> Result<(), WireError> {
    let earlier = namenode.read(confirmed_keys)?.nodes;
    namenode.propose(command).await?;
    namenode.follow_confirmed_keys()?;
    namenode.end_sessions_of_refused_keys()?;
    // Until now, a node's old key could fetch the capability secret.
    let replaces_keys = namenode.read(confirmed_keys)?.nodes.replaces_keys_of(&earlier);
    if replaces_keys { super::keys::rotate(namenode).await } else { Ok(()) }
}
