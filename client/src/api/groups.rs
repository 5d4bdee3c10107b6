//! Metadata groups. A `Dfs` of group 0 reaches all of them, and any other `Dfs` only its own.

use std::time::Duration;

use dfs_proto::msg::groups::{Contact, GroupEntry, GroupId, GroupsReply, GroupsRequest};
use dfs_proto::{ErrorKind, InodeId};

use crate::api::dfs::Dfs;
use crate::api::leader::ask_leader;
use crate::config::{ClusterConfig, NodeAddr};
use crate::deadline::Deadline;
use crate::error::{Error, Result, unexpected_answer};

/// For one attempt to add a group, which includes the first copy of the shared state.
const ADD: Duration = Duration::from_secs(10);

/// Longer than the leader searches for a lost group and recalls delegations.
const REMOVE: Duration = Duration::from_secs(60);

/// The group whose namenodes the configuration lists.
pub fn group_of(config: &ClusterConfig) -> GroupId {
    crate::config::group_of(&config.namenodes)
}

/// Returns a configuration for each group other than group 0, with the key of `dfs`.
pub async fn others(dfs: &Dfs) -> Result<Vec<ClusterConfig>> {
    listed(dfs, GroupsRequest::List).await
}

/// As [`others`], for the groups in which the key can reach anything.
pub(super) async fn of_key(dfs: &Dfs) -> Result<Vec<ClusterConfig>> {
    listed(dfs, GroupsRequest::OfKey).await
}

async fn listed(dfs: &Dfs, request: GroupsRequest) -> Result<Vec<ClusterConfig>> {
    let config = |entry: GroupEntry| {
        let namenodes = entry.namenodes.into_iter().map(address);
        ClusterConfig { namenodes: namenodes.collect(), mounts: Vec::new(), ..ClusterConfig::clone(&dfs.client.config) }
    };
    match ask_leader(dfs, request).await? {
        GroupsReply::List(groups) if groups.iter().all(GroupEntry::is_valid) => {
            if !groups.is_empty() {
                Box::pin(crate::api::reachability::learn_addresses(dfs, None)).await;
            }
            Ok(groups.into_iter().map(config).collect())
        }
        _ => Err(unexpected_answer("the list of groups")),
    }
}

/// Joins a formed group to the cluster, or records its new addresses. `dfs` is an administrator's client of group 0.
pub async fn add(dfs: &Dfs, group: &ClusterConfig) -> Result<()> {
    let request = GroupsRequest::Add(group.namenodes.iter().map(contact).collect());
    dfs.client.group.call(&request, ADD, dfs.client.deadline()).await?;
    Ok(())
}

/// Retires a group. `dfs` is an administrator's client of group 0.
pub async fn remove(dfs: &Dfs, group: GroupId, accept_loss: bool) -> Result<()> {
    let request = GroupsRequest::Remove { group: group.index() as u8, accept_loss };
    dfs.client.group.call(&request, REMOVE, Deadline::after(REMOVE)).await?;
    Ok(())
}

/// The groups that have been removed. Their numbers are not used again.
pub async fn removed(dfs: &Dfs) -> Result<Vec<GroupId>> {
    match ask_leader(dfs, GroupsRequest::Removed).await? {
        GroupsReply::Removed(numbers) => {
            if !numbers.is_empty() {
                dfs.record_groups();
            }
            Ok(GroupId::all().skip(1).filter(|group| numbers.contains(&(group.index() as u8))).collect())
        }
        _ => Err(unexpected_answer("the list of removed groups")),
    }
}

/// A restricted key gets no answer.
pub(super) async fn may_have_leases(dfs: &Dfs, holder: &str) -> Result<bool> {
    match ask_leader(dfs, GroupsRequest::HasLeases(holder.into())).await {
        Err(error) if error.kind.retryable() => Err(error),
        answer => Ok(!matches!(answer, Ok(GroupsReply::HasLeases(false)))),
    }
}

/// Finds out whether the cluster has several groups, so that renames check the junctions that they move.
pub async fn refresh(dfs: &Dfs) -> Result<()> {
    if dfs.knows_groups() { Ok(()) } else { dfs.refresh_groups().await }
}

/// The group that has an inode.
pub async fn of_inode(dfs: &Dfs, inode: InodeId) -> Result<GroupId> {
    Ok(dfs.at(inode).await?.group_id())
}

/// A handle of one group. It crosses no junction, and its paths begin at that group's root. It shares the session and the
/// connections of `dfs`, so it needs no shutdown.
pub async fn handle(dfs: &Dfs, group: GroupId) -> Result<Dfs> {
    let found = dfs.in_group(group).await?;
    if found.group_id() != group {
        let text = format!("this client reaches only metadata group {}, and not group {group}", found.group_id());
        return Err(Error::new(ErrorKind::InvalidArgument, text));
    }
    Ok(found.unrouted())
}

/// The [`handle`] of the group that has an inode.
pub async fn handle_at(dfs: &Dfs, inode: InodeId) -> Result<Dfs> {
    Ok(dfs.at(inode).await?.unrouted())
}

/// The [`handle`] of group 0, and of each group in which the key can reach anything, in order.
pub async fn handles(dfs: &Dfs) -> Result<Vec<(GroupId, Dfs)>> {
    Ok(dfs.all_groups().await?.into_iter().map(|dfs| (dfs.group_id(), dfs.unrouted())).collect())
}

pub(super) fn contact(node: &NodeAddr) -> Contact {
    Contact { node: node.id, name: node.name.clone(), addr: node.addr }
}

pub(super) fn address(Contact { node, name, addr }: Contact) -> NodeAddr {
    NodeAddr { id: node, name, addr }
}
