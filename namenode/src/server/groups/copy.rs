//! A group's leader adopts the shared state of group 0, with the commands that an administrator's requests would cause.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use dfs_meta::Command;
use dfs_meta::machine::admin_state::leaves;
use dfs_meta::machine::groups::GroupsCommand;
use dfs_meta::state::rows;
use dfs_meta::state::rows::forming::forming;
use dfs_meta::state::rows::groups::list;
use dfs_meta::state::rows::rotation::certificate;
use dfs_planner::groups::next_admin_state;
use dfs_proto::msg::admin::AdminState;
use dfs_proto::msg::groups::{Contact, GroupEntry, GroupsReply, SharedItem};
use dfs_proto::settings::Setting;
use dfs_proto::{ErrorKind, InodeId, NodeId, WireError};
use tokio::time::Instant;

use crate::namenode::Namenode;
use crate::server::transactions::decode;
use crate::server::{admin_states, delegations, keys, rotation, settings};

/// What the leader has received in one term.
#[derive(Default)]
pub struct Received {
    term: u64,
    /// The leader skips the items that its rules do not allow, so it needs another copy under newer rules.
    rules: u32,
    ticket: u64,
    digest: Option<[u8; 32]>,
    /// The first probe since the last complete copy. Group 0 reads the next copy after it.
    probed: Option<Instant>,
}

pub async fn probed(namenode: &Namenode) -> Result<GroupsReply, WireError> {
    let mut received = namenode.groups.received.lock().await;
    let (term, rules) = (namenode.leading()?, namenode.read(rows::rules)?);
    if (received.term, received.rules) != (term, rules) {
        *received = Received { term, rules, ticket: rand::random(), digest: None, probed: None };
    }
    received.probed.get_or_insert_with(Instant::now);
    let unformed = || WireError::new(ErrorKind::Unavailable, "the group has not been formed");
    let members = namenode.consensus.raft_status().members.into_iter();
    let entry = GroupEntry {
        formed: namenode.read(forming)?.ok_or_else(unformed)?.at,
        namenodes: members
            .map(|(id, member)| Contact { node: NodeId(id), name: member.name, addr: member.addr })
            .collect(),
    };
    Ok(GroupsReply::Probed { entry, ticket: received.ticket, digest: received.digest })
}

pub async fn receive(
    namenode: &Arc<Namenode>,
    ticket: u64,
    items: Vec<SharedItem>,
    digest: Option<[u8; 32]>,
) -> Result<GroupsReply, WireError> {
    let mut received = namenode.groups.received.lock().await;
    if (received.term, received.ticket) != (namenode.leading()?, ticket) {
        return Err(WireError::new(
            ErrorKind::Unavailable,
            "the group has received another copy or elected another leader",
        ));
    }
    (received.ticket, received.digest) = (ticket.wrapping_add(1), None);
    let mut released = Vec::new();
    for item in items {
        adopt(namenode, item, &mut released).await?;
    }
    received.digest = digest;
    if digest.is_some() {
        *namenode.groups.leased.lock() = received.probed.take();
        if namenode.leader_term.term() == Some(received.term) {
            *namenode.groups.awaiting_copy.lock() = None;
        }
    }
    Ok(GroupsReply::Copied { released })
}

/// Proposes nothing if the group has the item already.
async fn adopt(namenode: &Arc<Namenode>, item: SharedItem, released: &mut Vec<NodeId>) -> Result<(), WireError> {
    match item {
        SharedItem::Revoked(mut ids) => {
            let (known, members) = (namenode.read(rows::revoked)?, namenode.consensus.raft_status().members);
            // A restored group can have a member that the lost group had replaced.
            ids.retain(|id| known.binary_search(id).is_err() && !members.contains_key(&id.0));
            // One refusal must not keep the other keys valid.
            let mut result = Ok(());
            for id in ids {
                result = result.and(keys::revoke(namenode, id).await);
            }
            result?;
        }
        SharedItem::ConfirmedKeys(keys) => crate::server::confirmation::adopt(namenode, keys).await?,
        SharedItem::Settings(mut values) => {
            // `min-copies` may not exceed `replication` at any time.
            let min_copies = namenode.read(|view| rows::setting(view, Setting::MinCopies))?;
            values.sort_by_key(|(setting, value)| {
                (*setting == Setting::Replication && *value < min_copies, *setting == Setting::MinCopies)
            });
            for (setting, value) in values {
                if namenode.read(|view| rows::setting(view, setting))? != value {
                    settings::set(namenode, setting, value).await?;
                }
            }
        }
        SharedItem::Balance(wanted) if namenode.read(rows::balance)? != wanted => {
            admin_states::set_balance(namenode, wanted).await?;
        }
        SharedItem::Trash(wanted) if namenode.read(rows::trash)?.map(|row| row.wanted) != Some(wanted) => {
            delegations::propose_recalling(namenode, InodeId::ROOT, Command::SetTrash(wanted)).await?;
        }
        SharedItem::Key(key) if namenode.read(|view| rows::key_info(view, key.id))?.is_none() => {
            namenode.propose(Command::RegisterKey(key)).await?;
        }
        SharedItem::Access(command) => super::access::propose_if_due(namenode, decode(&command)?).await?,
        SharedItem::Roots(bundle) => rotation::adopt_roots(namenode, bundle).await?,
        SharedItem::Certificate(new)
            if namenode.read(|view| certificate(view, new.id))?.is_none_or(|row| row.pem != new.pem) =>
        {
            // The authority of an old certificate may have been retired.
            match rotation::publish_certificate(namenode, new).await {
                Err(error) if matches!(error.kind, ErrorKind::InvalidArgument | ErrorKind::NotPermitted) => {}
                published => published?,
            }
        }
        SharedItem::Groups(groups) => {
            for group in namenode.read(list)?.iter().map(GroupEntry::group) {
                if groups.iter().all(|entry| entry.group() != group) {
                    namenode
                        .propose(GroupsCommand::Remove { group: group.index() as u8, is_lost: false }.into())
                        .await?;
                }
            }
            for entry in groups {
                if !namenode.read(list)?.contains(&entry) {
                    namenode.propose(GroupsCommand::Put(entry).into()).await?;
                }
            }
        }
        SharedItem::AdminStates(states) => *released = follow_admin_states(namenode, states).await?,
        SharedItem::Balance(_) | SharedItem::Trash(_) | SharedItem::Key(_) | SharedItem::Certificate(_) => {}
    }
    Ok(())
}

/// Returns the leaving datanodes on which this group has no replica, and will place none.
async fn follow_admin_states(
    namenode: &Namenode,
    states: Vec<(NodeId, Option<SocketAddr>, AdminState)>,
) -> Result<Vec<NodeId>, WireError> {
    let mut all: BTreeMap<_, _> =
        namenode.read(rows::admin_states)?.into_keys().map(|node| (node, (None, AdminState::Serving))).collect();
    all.extend(states.into_iter().map(|(node, addr, admin_state)| (node, (addr, admin_state))));
    let mut released = Vec::new();
    for (node, (addr, wanted)) in all {
        let read =
            || namenode.read(|view| Ok((rows::admin_state(view, node)?, rows::node_chunks(view, node, 1)?.is_empty())));
        let (mut before, mut is_empty) = read()?;
        if before == AdminState::Serving && namenode.read(|view| rows::datanode(view, node))?.is_none() {
            let Some(addr) = addr else { continue };
            namenode.propose(Command::PutDatanode { node, addr }).await?;
        }
        // In safe mode, the group may yet find its replicas there.
        let is_settled = !namenode.in_safe_mode();
        while let Some(after) = next_admin_state(before, wanted, is_empty && is_settled, namenode.consensus.now()) {
            admin_states::commit(namenode, node, before, after).await?;
            (before, is_empty) = read()?;
        }
        released.extend((leaves(&before) && is_empty && is_settled).then_some(node));
    }
    Ok(released)
}
