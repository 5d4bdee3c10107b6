//! Keeps confined keys and root certificates up to date in the other groups. `consistency/groups.md`, section 18.12.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::scope;
use dfs_meta::machine::scope::copies::AccessCommand;
use dfs_meta::state::rows::rotation::roots;
use dfs_planner::access::{AccessChanges, AccessReport, groups_in_scope, has_restricted_keys};
use dfs_proto::msg::groups::{Contact, GroupEntry, GroupId, GroupsReply, GroupsRequest, SharedItem};
use dfs_proto::msg::meta::Op;
use dfs_proto::{NodeId, WireError};
use futures::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, warn};

use super::spread;
use crate::namenode::Namenode;
use crate::server::transactions::{decode, encode};

/// How long a request waits for a group that it can do without. It is well below a client's attempt.
const PATIENCE: Duration = Duration::from_secs(2);

/// Group 0 sends a copy every second, or every five while another group is down. The client waits for nine.
const REBIND_WAIT: Duration = Duration::from_secs(7);
const REBIND_POLL: Duration = Duration::from_millis(100);

async fn inquire(namenode: &Namenode, leader: &Contact) -> Result<AccessReport, WireError> {
    match spread::call(namenode, leader, GroupsRequest::InquireAccess, PATIENCE).await? {
        GroupsReply::Access(report) => decode(&report),
        _ => Err(spread::unexpected()),
    }
}

pub async fn report(namenode: &Arc<Namenode>) -> Result<GroupsReply, WireError> {
    encode(&namenode.read_long(AccessReport::read).await?).map(GroupsReply::Access)
}

/// The shared items for confined keys and root certificates.
pub async fn items(namenode: &Arc<Namenode>, leader: &Contact) -> Result<Vec<SharedItem>, WireError> {
    let (roots, has_keys) = (namenode.read(roots)?, namenode.read(has_restricted_keys)?);
    if roots.is_none() && !has_keys {
        return Ok(Vec::new());
    }
    let report = inquire(namenode, leader).await?;
    let (group, in_safe_mode) = (GroupId::of_namenode(leader.node), namenode.in_safe_mode());
    for rebind in report.rebinds(group) {
        propose_if_due(namenode, rebind).await?;
    }
    let commands = namenode.read_long(move |view| report.answer(view, group, in_safe_mode)).await?;
    let commands = commands.iter().map(|command| encode(command).map(SharedItem::Access));
    roots.map(|row| Ok(SharedItem::Roots(row.bundle))).into_iter().chain(commands).collect()
}

pub async fn propose_if_due(namenode: &Namenode, command: AccessCommand) -> Result<(), WireError> {
    if namenode.read(|view| command.is_due(view))? {
        namenode.propose(command.into()).await?;
    }
    Ok(())
}

/// Fails unless the selected groups have a leader, which can copy what `items` returns.
pub async fn require_leaders(namenode: &Namenode, only: Option<GroupId>) -> Result<(), WireError> {
    for entry in namenode.following_groups()? {
        let group = entry.group();
        if only.is_none_or(|only| only == group) {
            spread::patiently(group, || spread::find_leader(namenode, &entry)).await?;
        }
    }
    Ok(())
}

/// The other groups in which a key can reach anything.
pub async fn of_key(namenode: &Arc<Namenode>, key: NodeId) -> Result<Vec<GroupEntry>, WireError> {
    let mut groups = namenode.following_groups()?;
    if !groups.is_empty() {
        let scope = namenode.read(|view| scope::of_key(view, key))??;
        let reached = namenode.read_long(move |view| groups_in_scope(view, scope)).await?;
        groups.retain(|entry| reached.contains(&entry.group()));
    }
    Ok(groups)
}

/// Sends a new key, or its new rights. A silent group refuses them until it has its next copy.
pub async fn send_key(namenode: &Arc<Namenode>, key: NodeId) -> Result<(), WireError> {
    let groups = of_key(namenode, key).await?.iter().map(GroupEntry::group).collect();
    send_to_each(namenode, groups).await;
    Ok(())
}

/// Waits until the other groups know the subtrees to which a restore has moved keys. The restore stands even if a group
/// is silent, and that group follows with its next copy.
pub async fn await_restored_keys(namenode: &Arc<Namenode>) -> Result<(), WireError> {
    let (group, deadline) = (namenode.group(), Instant::now() + REBIND_WAIT);
    if group.is_first() {
        let groups = namenode.following_groups()?.iter().map(GroupEntry::group).collect();
        send_to_each(namenode, groups).await;
        return Ok(());
    }
    // Clients ask group 0 for their subtree. The report lists a key until that group has sent the new subtree back.
    while !namenode.read_long(AccessReport::read).await?.rebinds(group).is_empty() {
        if Instant::now() >= deadline {
            warn!("group 0 has not yet recorded the restored subtrees of keys; those keys fail until it does");
            break;
        }
        sleep(REBIND_POLL).await;
    }
    Ok(())
}

/// The groups whose junctions an operation can open or close to confined keys.
pub fn affected_by(namenode: &Namenode, op: &Op) -> Result<BTreeSet<GroupId>, WireError> {
    AccessChanges::of(op).map_or(Ok(BTreeSet::new()), |changes| namenode.read(|view| changes.groups(view)))
}

pub async fn send_to_each(namenode: &Arc<Namenode>, groups: BTreeSet<GroupId>) {
    let copies: Vec<_> = groups.into_iter().map(|group| send_promptly(namenode, group)).collect();
    join_all(copies).await;
}

/// Returns when a change above their junctions is in force in the groups: each has copied it, or its lease has ended.
pub async fn enforce(namenode: &Arc<Namenode>, groups: BTreeSet<GroupId>) {
    let waits: Vec<_> = groups.into_iter().map(|group| enforce_in(namenode, group)).collect();
    join_all(waits).await;
}

async fn enforce_in(namenode: &Arc<Namenode>, group: GroupId) {
    if !send_promptly(namenode, group).await {
        let term = namenode.leading().ok();
        let end = namenode.groups.grants.lock().expire(term, group, Instant::now());
        sleep_until(end).await;
    }
}

/// Tries to update a group, and returns whether it is up to date. The worker for the shared state repeats a failed copy.
pub async fn send_promptly(namenode: &Arc<Namenode>, group: GroupId) -> bool {
    let listed = namenode.following_groups().unwrap_or_default().into_iter().find(|entry| entry.group() == group);
    let is_needed = namenode.read(has_restricted_keys).unwrap_or(false);
    if let Some(entry) = listed.filter(|_| is_needed)
        && !matches!(timeout(PATIENCE, Box::pin(spread::to_group(namenode, &entry, None))).await, Ok(Ok(_)))
    {
        debug!(%group, "cannot send the directories above its junctions to a metadata group; will retry");
        return false;
    }
    true
}
