//! The holders that a rotation concerns, and which of them a step must wait for.

use std::collections::BTreeSet;

use dfs_cli::certificates::{self, Holder, Stored};
use dfs_cli::error::Result;
use dfs_cli::groups;
use dfs_cli::node_names::NodeNames;
use dfs_client::{ClusterConfig, Dfs};
use dfs_proto::NodeId;
use dfs_proto::msg::rotation::{Generations, Reported};

use crate::verbs::monitor::status;

pub struct Survey {
    /// The nodes of the cluster and the usable keys, by ID.
    pub entries: Vec<Entry>,
    /// Revoked keys and removed nodes, which get no new certificate.
    pub dropped: BTreeSet<NodeId>,
    /// False while a new leader may not have heard from every running holder.
    pub is_complete: bool,
}

pub struct Entry {
    pub id: NodeId,
    pub name: String,
    pub is_node: bool,
    /// The cluster's directory has its certificate, from which the new one is made.
    pub is_stored: bool,
    pub reported: Option<Reported>,
}

impl Survey {
    pub async fn take(dfs: &Dfs, config: &ClusterConfig, stored: Vec<Stored>, oldest: u32) -> Result<Survey> {
        let (mut group, status) = (dfs.admin().group_members().await?, status::ask_leader(dfs).await?);
        for (id, other) in groups::further(dfs).await? {
            let other = groups::promptly(id, other.admin().group_members()).await?;
            group.members.extend(other.members);
            group.used.extend(other.used);
        }
        let ((reports, is_complete), revoked) =
            (dfs.admin().rotation_progress().await?, dfs.admin().revoked_keys().await?);
        let holders = certificates::combine(dfs.admin().keys().await?, stored, &revoked);
        let members: BTreeSet<_> = group.members.iter().map(|member| member.node).collect();
        let nodes = &members | &status.datanodes.iter().map(|node| node.node).collect();
        // The revocation of a member has no effect.
        let dropped =
            &revoked.iter().chain(&status.removed).chain(&group.used).copied().collect::<BTreeSet<_>>() - &members;

        let now_s = dfs_rpc::since_1970().as_secs() as i64;
        let is_usable_key = |holder: &&Holder| {
            !holder.is_node()
                && holder.info.expires.is_none_or(|end| end.secs > now_s)
                && holder.stored.as_ref().is_none_or(|stored| stored.issuer() >= oldest)
        };
        let mut ids = nodes.clone();
        ids.extend(holders.iter().filter(is_usable_key).map(|holder| holder.info.id));
        ids.extend(reports.iter().filter(|(_, report)| report.is_running).map(|(id, _)| *id));
        let names = NodeNames::new(config).with_members(Some(&group)).with_datanodes(&status);
        let entry = |&id: &NodeId| {
            let (holder, is_node) = (holders.iter().find(|holder| holder.info.id == id), nodes.contains(&id));
            let name = match holder {
                Some(holder) => holder.info.name.clone(),
                None if is_node => names.argument(id),
                None => id.to_string(),
            };
            let is_stored = holder.is_some_and(|holder| holder.stored.is_some());
            Entry { id, name, is_node, is_stored, reported: reports.get(&id).copied() }
        };
        Ok(Survey { entries: ids.difference(&dropped).map(entry).collect(), dropped, is_complete })
    }
}

impl Entry {
    pub fn is_named(&self, name: &str) -> bool {
        self.name == name || self.id.to_string() == name
    }

    pub fn is_running(&self) -> bool {
        self.reported.is_some_and(|report| report.is_running)
    }

    pub fn is_running_node(&self) -> bool {
        self.is_node && self.is_running()
    }

    /// Why the holder is not ready for the step after `target`.
    pub fn obstacle(&self, target: Generations) -> Option<&'static str> {
        let has = self.reported.map_or(Generations::FIRST, |report| report.generations);
        if !self.is_stored && has.issuer < target.roots.1 {
            Some("no certificate in the cluster's directory")
        } else if has >= target {
            None
        } else if self.is_running() {
            Some("new files not confirmed")
        } else {
            Some("not connected")
        }
    }
}
