//! Tracks which namenodes get heartbeats: at first the configured ones, and then the members that the leader lists.
//! While no leader answers, the datanode adds the members that a follower lists, because it may not know the leader
//! yet.
//!
//! The list is stored in `namenodes.toml` beside the identity, so that a datanode finds its cluster even after all the
//! namenodes in its configuration have been replaced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfs_proto::limits::NAMENODES_MAX;
use dfs_proto::msg::group::{GroupReply, GroupRequest, GroupStatus};
use dfs_proto::msg::groups::GroupId;
use dfs_rpc::{Connection, call_namenode};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::config::{Config, NamenodeAddr};
use crate::credentials::replace_file;
use crate::node::Node;

/// The datanode asks the leader for the members once in this many heartbeats.
pub const BEATS: u32 = 3;

const FILE: &str = "namenodes.toml";

#[derive(Serialize, Deserialize)]
struct Learnt {
    namenodes: Vec<NamenodeAddr>,
}

/// Where a starting node tries to find its namenodes.
pub fn first_contacts(config: &Config) -> Vec<NamenodeAddr> {
    let mut contacts = config.namenodes.clone();
    let learnt = std::fs::read_to_string(path(config)).ok().and_then(|text| toml::from_str::<Learnt>(&text).ok());
    for namenode in learnt.into_iter().flat_map(|learnt| learnt.namenodes) {
        match contacts.iter_mut().find(|known| known.id == namenode.id) {
            Some(known) => *known = namenode,
            None => contacts.push(namenode),
        }
    }
    contacts
}

fn path(config: &Config) -> PathBuf {
    config.data_dir.join(FILE)
}

/// The known namenodes after an answer, or `None` if the answer is unusable. The leader's list replaces them. A
/// follower's list may be old, so it only adds namenodes and corrects the leader's address: a datanode asks a follower
/// only while it hears no leader, and a leader that it cannot reach cannot tell it the new address.
fn after(known: &[NamenodeAddr], status: &GroupStatus) -> Option<Vec<NamenodeAddr>> {
    if !(1..=NAMENODES_MAX).contains(&status.members.len()) {
        return None;
    }
    let addr = |member: &dfs_proto::msg::group::GroupMember| NamenodeAddr {
        id: member.node,
        name: if member.name.is_empty() { format!("namenode {}", member.node) } else { member.name.clone() },
        addr: member.addr,
    };
    let mut named: Vec<NamenodeAddr> = status.members.iter().map(addr).collect();
    if status.leader == Some(status.from) {
        return Some(named);
    }
    let leader = named.iter().find(|namenode| Some(namenode.id) == status.leader);
    let corrected = |namenode: &NamenodeAddr| leader.filter(|new| new.id == namenode.id).unwrap_or(namenode).clone();
    let mut all: Vec<NamenodeAddr> = known.iter().map(corrected).collect();
    named.retain(|namenode| known.iter().all(|other| other.id != namenode.id));
    all.extend(named);
    // Old members pile up only while nobody leads.
    (all.len() <= 2 * NAMENODES_MAX).then_some(all)
}

/// Asks a namenode for the members of its group.
pub async fn ask(node: &Node, connection: &Connection) {
    let reply = call_namenode(connection, &GroupRequest::Show, super::CALL_DEADLINE).await;
    let Ok(GroupReply::Members(status)) = reply else { return };
    update(node, GroupId::of_namenode(connection.peer().id), |known| after(known, &status)).await;
}

/// Replaces the namenodes of one metadata group, unless `change` returns `None` or a namenode of another group.
pub async fn update(node: &Node, group: GroupId, change: impl FnOnce(&[NamenodeAddr]) -> Option<Vec<NamenodeAddr>>) {
    let _saving = node.sharing.saving.lock().await;
    let mut members = Vec::new();
    let changed = node.namenodes.send_if_modified(|known| {
        let is_member = |namenode: &NamenodeAddr| GroupId::of_namenode(namenode.id) == group;
        let (own, others): (Vec<_>, Vec<_>) = known.iter().cloned().partition(is_member);
        members = [change(&own).filter(|new| new.iter().all(is_member)).unwrap_or(own), others].concat();
        members.sort_by_key(|namenode| GroupId::of_namenode(namenode.id));
        let changed = *known != members;
        known.clone_from(&members);
        changed
    });
    if changed {
        info!(namenodes = members.len(), "namenode membership changed");
        // If saving fails, the datanode learns the list again after its next start.
        if let Err(error) = keep(&path(&node.config), members).await {
            warn!(%error, "cannot save the list of namenodes");
        }
    }
}

async fn keep(path: &Path, namenodes: Vec<NamenodeAddr>) -> anyhow::Result<()> {
    let text = toml::to_string(&Learnt { namenodes })?;
    Ok(replace_file(path, text).await?)
}

/// Sends heartbeats to all namenodes until `stop`, and then a last one to each that announces the shutdown.
pub async fn run(node: Arc<Node>, stop: CancellationToken) {
    let mut wanted = node.namenodes.subscribe();
    let mut links = JoinSet::new();
    let mut running: BTreeMap<_, (NamenodeAddr, CancellationToken)> = BTreeMap::new();
    loop {
        let now = wanted.borrow_and_update().clone();
        running.retain(|_, (namenode, end)| {
            let stays = now.contains(namenode);
            if !stays {
                end.cancel();
            }
            stays
        });
        for namenode in now {
            running.entry(namenode.id).or_insert_with(|| {
                let end = stop.child_token();
                links.spawn(super::run(node.clone(), namenode.clone(), end.clone()));
                (namenode, end)
            });
        }
        tokio::select! {
            () = stop.cancelled() => break,
            // The sender lives in `node`.
            _ = wanted.changed() => {}
            Some(_) = links.join_next() => {}
        }
    }
    while links.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::NodeId;
    use dfs_proto::msg::group::{GroupMember, MemberRole};

    fn status(leader: u64, ids: &[u64]) -> GroupStatus {
        let member = |id: &u64| GroupMember {
            node: NodeId(*id),
            name: format!("nn{id}"),
            addr: ([127, 0, 0, 1], *id as u16).into(),
            raft_addr: None,
            role: MemberRole::Voter,
            reachable: true,
            matched_index: None,
        };
        GroupStatus {
            from: NodeId(1),
            leader: Some(NodeId(leader)),
            term: 1,
            members: ids.iter().map(member).collect(),
            change: None,
            used: Vec::new(),
            checks: Vec::new(),
        }
    }

    #[test]
    fn a_leader_says_who_there_is_and_a_follower_only_who_else() {
        let ids = |known: Option<Vec<NamenodeAddr>>| -> Option<Vec<u64>> {
            Some(known?.iter().map(|namenode| namenode.id.0).collect())
        };
        let known = after(&[], &status(1, &[1, 2, 3])).unwrap();
        assert_eq!(ids(after(&known, &status(1, &[1, 4]))), Some(vec![1, 4]));
        assert_eq!(ids(after(&known, &status(4, &[1, 4]))), Some(vec![1, 2, 3, 4]));
        assert_eq!(ids(after(&known, &status(1, &[]))), None);
        let mut crowd = known;
        while let Some(more) = after(&crowd, &status(4, &[100 + crowd.len() as u64])) {
            crowd = more;
        }
        assert_eq!(crowd.len(), 2 * NAMENODES_MAX);
    }

    #[test]
    fn a_follower_corrects_the_address_of_the_leader_and_of_no_other_namenode() {
        let known = after(&[], &status(1, &[1, 3, 4])).unwrap();
        let mut moved = status(4, &[1, 3, 4]);
        for member in &mut moved.members {
            member.addr.set_port(9);
        }
        let ports: Vec<u16> = after(&known, &moved).unwrap().iter().map(|namenode| namenode.addr.port()).collect();
        assert_eq!(ports, [1, 3, 9]);
        moved.leader = None;
        assert_eq!(after(&known, &moved), Some(known));
    }

    #[tokio::test]
    async fn what_was_learnt_is_found_again_beside_what_is_configured() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        keep(&path, after(&[], &status(1, &[2, 4])).unwrap()).await.unwrap();
        let learnt: Learnt = toml::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
        assert_eq!(learnt.namenodes.iter().map(|namenode| namenode.id.0).collect::<Vec<_>>(), [2, 4]);
    }
}
