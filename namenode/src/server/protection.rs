//! Answers `ProtectionRequest`. `dfs_meta` checks the permissions.

use std::sync::Arc;

use dfs_meta::internal::AddedCommand;
use dfs_meta::internal::protection::{self, Protect};
use dfs_proto::internal::AddedReply;
use dfs_proto::internal::protection::ProtectionRequest;
use dfs_proto::{Caller, InodeId, PeerIdentity, Role, WireError};

use super::{client, delegations, safe_mode};
use crate::namenode::Namenode;

pub async fn answer(
    namenode: &Arc<Namenode>,
    peer: PeerIdentity,
    caller: Caller,
    request: ProtectionRequest,
) -> Result<AddedReply, WireError> {
    client::check_caller(&caller)?;
    namenode.leading()?;
    namenode.read_barrier().await?;
    let (key, agreed) = (peer.id, namenode.consensus.clock().agreed());
    if let ProtectionRequest::Change(change) = &request {
        safe_mode::require_off(namenode)?;
        let is_admin = peer.role == Role::Admin;
        let command = Protect { key, is_admin, caller: caller.clone(), agreed, change: change.clone() };
        // The first schedule creates the directory of snapshots in the root.
        delegations::propose_recalling(namenode, InodeId::ROOT, AddedCommand::Protect(command).into()).await?;
    }
    let reply = namenode.read_long(move |view| protection::answer(view, (key, &caller), agreed, &request));
    reply.await?.map(AddedReply::Protection)
}
