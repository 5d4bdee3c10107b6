//! Metadata groups. A `Dfs` works with the one group whose namenodes its configuration lists.

use std::time::Duration;

use dfs_proto::ErrorKind;
use dfs_proto::internal::groups::{Contact, GroupEntry, GroupId, GroupsReply, GroupsRequest};
use dfs_proto::internal::{AddedReply, AddedRequest};

use crate::api::added::ask_leader;
use crate::api::dfs::Dfs;
use crate::config::{ClusterConfig, NodeAddr};
use crate::error::{Result, unexpected_answer};

/// For one attempt to add a group, which includes the first copy of the shared state.
const ADD: Duration = Duration::from_secs(10);

/// The group whose namenodes the configuration lists.
pub fn group_of(config: &ClusterConfig) -> GroupId {
    crate::config::group_of(&config.namenodes)
}

/// Returns a configuration for each group other than group 0, with the key of `dfs`.
pub async fn others(dfs: &Dfs) -> Result<Vec<ClusterConfig>> {
    let config = |entry: GroupEntry| {
        let namenodes =
            entry.namenodes.into_iter().map(|Contact { node, name, addr }| NodeAddr { id: node, name, addr });
        ClusterConfig { namenodes: namenodes.collect(), mounts: Vec::new(), ..ClusterConfig::clone(&dfs.client.config) }
    };
    match ask_leader(dfs, AddedRequest::Groups(GroupsRequest::List)).await {
        Ok(AddedReply::Groups(GroupsReply::List(groups))) if groups.iter().all(GroupEntry::is_valid) => {
            Ok(groups.into_iter().map(config).collect())
        }
        Ok(_) => Err(unexpected_answer("the list of groups")),
        // The previous release has no groups.
        Err(error) if error.kind == ErrorKind::NotSupported => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Joins a formed group to the cluster, or records its new addresses. `dfs` is an administrator's client of group 0.
pub async fn add(dfs: &Dfs, group: &ClusterConfig) -> Result<()> {
    let contact = |node: &NodeAddr| Contact { node: node.id, name: node.name.clone(), addr: node.addr };
    let request = AddedRequest::Groups(GroupsRequest::Add(group.namenodes.iter().map(contact).collect()));
    dfs.client.group.call(&request, ADD, dfs.client.deadline()).await?;
    Ok(())
}
