//! The metadata groups that share this datanode, and the space that each has promised to its clients.
//! `namenode/consistency/groups.md`, sections 18.2 and 18.6.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dfs_proto::Timestamp;
use dfs_proto::limits::NAMENODES_MAX;
use dfs_proto::msg::groups::{GROUPS_MAX, GroupEntry, GroupId, GroupsReply, GroupsRequest};
use dfs_rpc::{Connection, RpcError, call_namenode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::warn;

use super::{CALL_DEADLINE, group};
use crate::config::NamenodeAddr;
use crate::credentials::replace_file;
use crate::node::Node;

const FILE: &str = "groups.toml";

/// The clients of a silent group keep their buffered writes, so its last promise counts for this long.
const PROMISE_KEPT: Duration = Duration::from_secs(300);

#[derive(Serialize, Deserialize, Default)]
struct Saved {
    groups: Vec<GroupEntry>,
}

#[derive(Default)]
pub struct Sharing {
    /// A group leaves this list only when group 0 has removed it, and none changes its genesis.
    groups: Mutex<Vec<GroupEntry>>,
    promises: Mutex<[Option<(u64, Instant)>; GROUPS_MAX]>,
    /// Held while the list of groups or of namenodes is changed and saved.
    pub saving: tokio::sync::Mutex<()>,
    /// Held while the replicas of a removed group are deleted.
    pub(super) clearing: tokio::sync::Mutex<()>,
}

impl Sharing {
    /// An unreadable file counts as empty: the datanode then obeys only group 0, which sends the list again.
    pub fn load(data_dir: &Path) -> Sharing {
        let saved: Saved = fs::read_to_string(data_dir.join(FILE))
            .ok()
            .and_then(|text| toml::from_str(&text).ok())
            .unwrap_or_default();
        Sharing { groups: Mutex::new(merged(Vec::new(), saved.groups)), ..Sharing::default() }
    }

    pub fn has_several_groups(&self) -> bool {
        !self.groups.lock().is_empty()
    }

    pub fn formed(&self, group: GroupId) -> Option<Timestamp> {
        self.groups.lock().iter().find(|entry| entry.group() == group).map(|entry| entry.formed)
    }

    fn request_to(&self, group: GroupId) -> GroupsRequest {
        let mut promises = *self.promises.lock();
        promises[group.index()] = None;
        let current = promises.into_iter().flatten().filter(|(_, at)| at.elapsed() < PROMISE_KEPT);
        let promised_bytes = current.fold(0u64, |sum, (bytes, _)| sum.saturating_add(bytes));
        GroupsRequest::Share { groups: self.groups.lock().clone(), promised_bytes }
    }
}

fn merged(mut known: Vec<GroupEntry>, listed: Vec<GroupEntry>) -> Vec<GroupEntry> {
    for entry in listed.into_iter().filter(GroupEntry::is_valid) {
        match known.iter_mut().find(|old| old.group() == entry.group()) {
            Some(old) if old.formed == entry.formed => *old = entry,
            Some(_) => {}
            None => known.push(entry),
        }
    }
    known
}

/// Tells a namenode about the other groups. A leader answers with its promise, and that of group 0 with the list.
pub async fn exchange(node: &Node, connection: &Connection) -> Result<(), RpcError> {
    let group = GroupId::of_namenode(connection.peer().id);
    let request = node.sharing.request_to(group);
    let reply = call_namenode(connection, &request, CALL_DEADLINE).await?;
    let GroupsReply::Shared { groups, promised_bytes } = reply else { return Ok(()) };
    node.sharing.promises.lock()[group.index()] = Some((promised_bytes, Instant::now()));
    if group.is_first()
        && let Err(error) = learn(node, groups).await
    {
        warn!(%error, "cannot save the list of metadata groups; this datanode serves no new group until it can");
    }
    Ok(())
}

/// Stops serving a removed group.
pub(super) async fn forget(node: &Node, removed: GroupId) -> anyhow::Result<()> {
    group::update(node, removed, |_| Some(Vec::new())).await;
    let _saving = node.sharing.saving.lock().await;
    let mut groups = node.sharing.groups.lock().clone();
    groups.retain(|entry| entry.group() != removed);
    node.sharing.promises.lock()[removed.index()] = None;
    node.forget_leader(removed);
    store(node, groups).await
}

/// The caller holds `Sharing::saving`.
async fn store(node: &Node, groups: Vec<GroupEntry>) -> anyhow::Result<()> {
    if groups != *node.sharing.groups.lock() {
        let text = toml::to_string(&Saved { groups: groups.clone() })?;
        replace_file(&node.config.data_dir.join(FILE), text).await?;
        *node.sharing.groups.lock() = groups;
    }
    Ok(())
}

async fn learn(node: &Node, listed: Vec<GroupEntry>) -> anyhow::Result<()> {
    let saving = node.sharing.saving.lock().await;
    let known = node.sharing.groups.lock().clone();
    let groups = merged(known, listed);
    store(node, groups.clone()).await?;
    drop(saving);
    // A group's own leader knows its members better than group 0 does.
    let patience = Duration::from_millis(node.config.heartbeat_interval_ms) * group::BEATS;
    for entry in groups {
        if node.is_unled_for(entry.group(), patience) {
            group::update(node, entry.group(), |known| Some(with_listed(known, entry))).await;
        }
    }
    Ok(())
}

fn with_listed(known: &[NamenodeAddr], entry: GroupEntry) -> Vec<NamenodeAddr> {
    let unlisted = known.iter().filter(|old| entry.namenodes.iter().all(|new| new.node != old.id));
    let listed =
        entry.namenodes.iter().map(|new| NamenodeAddr { id: new.node, name: new.name.clone(), addr: new.addr });
    listed.chain(unlisted.take(NAMENODES_MAX).cloned()).collect()
}
