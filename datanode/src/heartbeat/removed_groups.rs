//! Frees the space of removed metadata groups. `namenode/consistency/groups.md`, section 18.11.

use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::groups::{GroupId, GroupsReply, GroupsRequest};
use dfs_rpc::{Connection, call_namenode};

use super::{CALL_DEADLINE, sharing};
use crate::node::Node;

/// `leader` is the leader of group 0. A disk that returns later is cleared too.
pub async fn clear(node: &Node, leader: &Connection) -> anyhow::Result<()> {
    let Ok(_alone) = node.sharing.clearing.try_lock() else { return Ok(()) };
    let has_foreign_replicas = || node.store.chunks.digests(None) != node.store.chunks.digests(Some(GroupId::FIRST));
    if !node.sharing.has_several_groups() && !has_foreign_replicas() {
        return Ok(());
    }
    let reply = call_namenode(leader, &GroupsRequest::Removed, CALL_DEADLINE).await?;
    let GroupsReply::Removed(numbers) = reply else { return Ok(()) };
    for group in GroupId::all().skip(1).filter(|group| numbers.contains(&(group.index() as u8))) {
        sharing::forget(node, group).await?;
        let has_sealed = node.store.chunks.digests(Some(group)).iter().any(|digest| *digest != 0);
        if has_sealed || !node.store.chunks.unsealed(Some(group), 1).is_empty() {
            delete_replicas(node, group).await?;
        }
    }
    Ok(())
}

async fn delete_replicas(node: &Node, group: GroupId) -> anyhow::Result<()> {
    for shard in 0..DIGEST_SHARDS {
        for replica in node.store.chunks.view(Some(group), shard).map(|view| view.replicas).unwrap_or_default() {
            node.store.blocking(move |store| store.delete(replica.chunk, replica.epoch)).await??;
        }
    }
    Ok(())
}
