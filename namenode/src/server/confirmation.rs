//! Refuses the keys that a full restore has disabled, until an administrator confirms them.

use std::sync::Arc;

use dfs_meta::internal::AddedCommand;
use dfs_meta::internal::full_backup::confirmed_keys;
use dfs_proto::internal::{AddedReply, ConfirmedKeys};
use dfs_proto::{ErrorKind, NodeId, WireError};

use super::groups::{self, spread};
use crate::namenode::Namenode;

pub fn require(namenode: &Namenode, key: NodeId) -> Result<(), WireError> {
    if namenode.read(confirmed_keys)?.contains(key) {
        return Ok(());
    }
    // A follower may not have applied the confirmation yet.
    namenode.leading()?;
    let text = format!(
        "the restore of a full backup has disabled this key; an administrator can enable it with `dfs cluster confirm {key}`"
    );
    Err(WireError::new(ErrorKind::Forbidden, text))
}

pub async fn list(namenode: &Namenode) -> Result<AddedReply, WireError> {
    namenode.leading()?;
    namenode.read_barrier().await?;
    namenode.read(confirmed_keys).map(AddedReply::ConfirmedKeys)
}

pub async fn confirm(namenode: &Arc<Namenode>, keys: ConfirmedKeys) -> Result<AddedReply, WireError> {
    groups::require_first(namenode)?;
    namenode.leading()?;
    namenode.propose(AddedCommand::ConfirmKeys(keys).into()).await?;
    spread::to_all(namenode, None).await.map(|_| AddedReply::Done).map_err(spread::not_in_force)
}

/// Copies the list of group 0.
pub async fn adopt(namenode: &Namenode, keys: ConfirmedKeys) -> Result<(), WireError> {
    if namenode.read(confirmed_keys)? != keys {
        namenode.propose(AddedCommand::ConfirmKeys(keys).into()).await?;
    }
    Ok(())
}
