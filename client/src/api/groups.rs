//! Metadata groups. A `Dfs` of group 0 reaches all of them, and any other `Dfs` only its own.

use std::time::Duration;

use dfs_proto::msg::groups::{Contact, GroupEntry, GroupId, GroupsReply, GroupsRequest};
use dfs_proto::{ErrorKind, InodeId};

use crate::api::admin::Admin;
use crate::api::dfs::Dfs;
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

impl Dfs {
    /// Returns a configuration for each group other than group 0, with this client's key.
    pub async fn other_groups(&self) -> Result<Vec<ClusterConfig>> {
        self.group_configs(GroupsRequest::List).await
    }

    /// As [`Dfs::other_groups`], for the groups in which the key can reach anything.
    pub(super) async fn groups_of_key(&self) -> Result<Vec<ClusterConfig>> {
        self.group_configs(GroupsRequest::OfKey).await
    }

    async fn group_configs(&self, request: GroupsRequest) -> Result<Vec<ClusterConfig>> {
        let config = |entry: GroupEntry| {
            let namenodes = entry.namenodes.into_iter().map(address).collect();
            ClusterConfig { namenodes, mounts: Vec::new(), ..ClusterConfig::clone(&self.client.config) }
        };
        match self.ask_leader(request).await? {
            GroupsReply::List(groups) if groups.iter().all(GroupEntry::is_valid) => {
                if !groups.is_empty() {
                    Box::pin(self.learn_addresses(None)).await;
                }
                Ok(groups.into_iter().map(config).collect())
            }
            _ => Err(unexpected_answer("the list of groups")),
        }
    }

    /// The groups that have been removed. Their numbers are not used again.
    pub async fn removed_groups(&self) -> Result<Vec<GroupId>> {
        match self.ask_leader(GroupsRequest::Removed).await? {
            GroupsReply::Removed(numbers) => {
                if !numbers.is_empty() {
                    self.record_groups();
                }
                Ok(GroupId::all().skip(1).filter(|group| numbers.contains(&(group.index() as u8))).collect())
            }
            _ => Err(unexpected_answer("the list of removed groups")),
        }
    }

    /// A restricted key gets no answer.
    pub(super) async fn may_have_leases(&self, holder: &str) -> Result<bool> {
        match self.ask_leader(GroupsRequest::HasLeases(holder.into())).await {
            Err(error) if error.kind.retryable() => Err(error),
            answer => Ok(!matches!(answer, Ok(GroupsReply::HasLeases(false)))),
        }
    }

    /// Finds out whether the cluster has several groups, so that renames check the junctions that they move.
    pub async fn detect_groups(&self) -> Result<()> {
        if self.knows_groups() { Ok(()) } else { self.refresh_groups().await }
    }

    /// The group that has an inode.
    pub async fn group_of_inode(&self, inode: InodeId) -> Result<GroupId> {
        Ok(self.at(inode).await?.group_id())
    }

    /// A handle of one group. It crosses no junction, and its paths begin at that group's root. It shares the session and the
    /// connections of this client, so it needs no shutdown.
    pub async fn group_handle(&self, group: GroupId) -> Result<Dfs> {
        let found = self.in_group(group).await?;
        if found.group_id() != group {
            let text = format!("this client reaches only metadata group {}, and not group {group}", found.group_id());
            return Err(Error::new(ErrorKind::InvalidArgument, text));
        }
        Ok(found.unrouted())
    }

    /// The [`Dfs::group_handle`] of the group that has an inode.
    pub async fn group_handle_at(&self, inode: InodeId) -> Result<Dfs> {
        Ok(self.at(inode).await?.unrouted())
    }

    /// The [`Dfs::group_handle`] of group 0, and of each group in which the key can reach anything, in order.
    pub async fn group_handles(&self) -> Result<Vec<(GroupId, Dfs)>> {
        Ok(self.all_groups().await?.into_iter().map(|dfs| (dfs.group_id(), dfs.unrouted())).collect())
    }
}

impl Admin<'_> {
    /// Joins a formed group to the cluster, or records its new addresses. It needs an administrator's client of group 0.
    pub async fn add_metadata_group(self, group: &ClusterConfig) -> Result<()> {
        let request = GroupsRequest::Add(group.namenodes.iter().map(contact).collect());
        self.dfs.client.group.call(&request, ADD, self.dfs.client.deadline()).await?;
        Ok(())
    }

    /// Retires a group. It needs an administrator's client of group 0.
    pub async fn remove_metadata_group(self, group: GroupId, accept_loss: bool) -> Result<()> {
        let request = GroupsRequest::Remove { group: group.index() as u8, accept_loss };
        self.dfs.client.group.call(&request, REMOVE, Deadline::after(REMOVE)).await?;
        Ok(())
    }
}

pub(super) fn contact(node: &NodeAddr) -> Contact {
    Contact { node: node.id, name: node.name.clone(), addr: node.addr }
}

pub(super) fn address(Contact { node, name, addr }: Contact) -> NodeAddr {
    NodeAddr { id: node, name, addr }
}
