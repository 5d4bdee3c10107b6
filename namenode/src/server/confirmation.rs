//! Refuses the keys that a full restore has disabled, until an administrator confirms them.

use std::sync::Arc;

use dfs_meta::internal::AddedCommand;
use dfs_meta::internal::full_backup::confirmed_keys;
use dfs_proto::internal::{AddedReply, ConfirmedKeys};
use dfs_proto::{NodeId, WireError};

use super::groups::{self, spread};
use crate::namenode::Namenode;

pub fn require(namenode: &Namenode, key: NodeId) -> Result<(), WireError> {
    // A follower may not have applied the confirmation yet.
    namenode.read(confirmed_keys)?.require(key).map_err(|refusal| namenode.leading().err().unwrap_or(refusal))
}

pub async fn list(namenode: &Namenode) -> Result<AddedReply, WireError> {
    namenode.leading()?;
    namenode.read_barrier().await?;
    namenode.read(confirmed_keys).map(AddedReply::ConfirmedKeys)
}

pub async fn confirm(namenode: &Arc<Namenode>, keys: ConfirmedKeys) -> Result<AddedReply, WireError> {
    groups::require_first(namenode)?;
    namenode.leading()?;
    store(namenode, keys).await?;
    spread::to_all(namenode, None).await.map(|_| AddedReply::Done).map_err(spread::not_in_force)
}

/// Copies the list of group 0.
pub async fn adopt(namenode: &Namenode, keys: ConfirmedKeys) -> Result<(), WireError> {
    if namenode.read(confirmed_keys)? != keys {
        store(namenode, keys).await?;
    }
    Ok(())
}

async fn store(namenode: &Namenode, keys: ConfirmedKeys) -> Result<(), WireError> {
    let replaces_keys = keys.nodes.replaces_keys_of(&namenode.read(confirmed_keys)?.nodes);
    namenode.propose(AddedCommand::ConfirmKeys(keys).into()).await?;
    namenode.follow_confirmed_keys()?;
    // Until now, a node's old key could fetch the capability secret.
    if replaces_keys { super::keys::rotate(namenode).await } else { Ok(()) }
}
