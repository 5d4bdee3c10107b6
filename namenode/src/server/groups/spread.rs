//! The requests of group 0's leader to the other groups. `consistency/groups.md`, section 18.4.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::groups::{GroupsCommand, formed_again};
use dfs_meta::state::rows;
use dfs_planner::groups::{add_to_plan, admin_states, shared_items};
use dfs_proto::msg::admin::AdminStatePlan;
use dfs_proto::msg::calls::Call;
use dfs_proto::msg::group::{GroupReply, GroupRequest};
use dfs_proto::msg::groups::{Contact, GroupEntry, GroupId, GroupsReply, GroupsRequest, SharedItem};
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::{ErrorKind, NodeId, Plane, Role, WireError, codec};
use dfs_rpc::{RpcError, Target};
use futures::future::{join_all, select_ok};
use tokio::time::{Instant, sleep, timeout};

use super::change::{Change, sent_in_safe_mode};
use crate::leader::ANSWER_DEADLINE;
use crate::namenode::Namenode;

/// For a namenode's answer to a probe, including the connection.
const PROBE_DEADLINE: Duration = Duration::from_secs(1);

/// For a page of the shared state. The receiver skips what it has, so the next attempt continues a long page.
const PAGE_DEADLINE: Duration = Duration::from_secs(2);

/// How long a change waits for a group: longer than an election, and shorter than a client's attempt.
const PATIENCE: Duration = Duration::from_secs(4);
const RETRY: Duration = Duration::from_millis(200);

/// With its last item, a page stays far below `CONTROL_FRAME_MAX`.
const PAGE_BYTES: usize = 128 << 10;

/// A group's leader, and its answer to a probe.
pub struct Leader {
    pub entry: GroupEntry,
    pub contact: Contact,
    ticket: u64,
    digest: Option<[u8; 32]>,
}

pub async fn call<C: Call>(
    namenode: &Namenode,
    to: &Contact,
    request: C,
    within: Duration,
) -> Result<C::Reply, WireError> {
    let (pool, target) =
        (&namenode.groups.pool, Target { plane: Plane::Meta, role: Role::Namenode, node: to.node, addr: to.addr });
    let asked = async {
        let connection = pool.get(&target).await?;
        dfs_rpc::unpack::<C>(dfs_rpc::ask::<MetaRequest, _>(&connection, request.request().borrow()).await?)
    };
    let answer = timeout(within, asked).await.unwrap_or_else(|_| {
        pool.forget(&target);
        Err(RpcError::Timeout(within.as_millis()))
    });
    answer.map_err(|error| error.to_wire())
}

pub fn unexpected() -> WireError {
    WireError::new(ErrorKind::Malformed, "another group sent an unexpected reply")
}

/// Clients do not retry this kind of error, so the administrator sees at once which group has failed.
fn failure(group: GroupId, error: &WireError) -> WireError {
    WireError::new(ErrorKind::WouldBlock, format!("group {group}: {error}"))
}

/// Asks all listed namenodes of a valid entry at once.
pub async fn probe(namenode: &Namenode, listed: &GroupEntry) -> Result<Leader, WireError> {
    let attempts: Vec<_> =
        listed.namenodes.iter().map(|contact| Box::pin(probe_one(namenode, listed, contact.clone()))).collect();
    match select_ok(attempts).await {
        Ok((leader, _)) => Ok(leader),
        Err(error) => Err(WireError::new(ErrorKind::Unavailable, format!("no leader responds ({error})"))),
    }
}

async fn probe_one(namenode: &Namenode, listed: &GroupEntry, mut contact: Contact) -> Result<Leader, WireError> {
    let mut reply = call(namenode, &contact, GroupsRequest::Probe, PROBE_DEADLINE).await;
    // The leader can be a member that is newer than the list.
    if let Some(leader) = reply.as_ref().err().and_then(|error| error.leader).map(NodeId)
        && GroupId::of_namenode(leader) == listed.group()
        && listed.namenodes.iter().all(|known| known.node != leader)
    {
        let GroupReply::Members(status) = call(namenode, &contact, GroupRequest::Show, PROBE_DEADLINE).await? else {
            return Err(unexpected());
        };
        let member = status.members.into_iter().find(|member| member.node == leader).ok_or_else(unexpected)?;
        contact = Contact { node: leader, name: member.name, addr: member.addr };
        reply = call(namenode, &contact, GroupsRequest::Probe, PROBE_DEADLINE).await;
    }
    match reply? {
        GroupsReply::Probed { entry, ticket, digest } if entry.is_valid() && entry.group() == listed.group() => {
            Ok(Leader { entry, contact, ticket, digest })
        }
        _ => Err(unexpected()),
    }
}

/// As `probe`, and refuses a group with another genesis than the listed one.
pub async fn find_leader(namenode: &Namenode, listed: &GroupEntry) -> Result<Leader, WireError> {
    let leader = probe(namenode, listed).await?;
    if leader.entry.formed == listed.formed { Ok(leader) } else { Err(formed_again(listed.group())) }
}

/// Repeats an attempt during an election in the other group.
pub async fn patiently<T, F: Future<Output = Result<T, WireError>>>(
    group: GroupId,
    attempt: impl Fn() -> F,
) -> Result<T, WireError> {
    let mut last = WireError::new(ErrorKind::Timeout, "no leader responds");
    let attempts = async {
        loop {
            match attempt().await {
                Err(error) if error.kind.retryable() => last = error,
                result => return result,
            }
            sleep(RETRY).await;
        }
    };
    let result = timeout(PATIENCE, attempts).await;
    result.unwrap_or(Err(last)).map_err(|error| failure(group, &error))
}

/// Brings one group up to date, and returns the leaving datanodes that it no longer needs.
pub async fn to_group(
    namenode: &Arc<Namenode>,
    listed: &GroupEntry,
    change: Option<Change>,
) -> Result<Vec<NodeId>, WireError> {
    patiently(listed.group(), || send(namenode, listed, change)).await
}

async fn send(namenode: &Arc<Namenode>, listed: &GroupEntry, change: Option<Change>) -> Result<Vec<NodeId>, WireError> {
    let _one = namenode.groups.sending[listed.group().index()].lock().await;
    let term = namenode.leading()?;
    let prepared = namenode.groups.grants.lock().prepare(term, listed.group(), Instant::now());
    let Leader { entry, contact, mut ticket, digest: held } = find_leader(namenode, listed).await?;
    // The rows are read after the ticket, so they are at least as new as any copy that the group has accepted.
    namenode.confirm_leading().await?;
    if entry != *listed {
        namenode.propose(GroupsCommand::Put(entry.clone()).into()).await?;
    }
    let in_safe_mode = namenode.in_safe_mode();
    let select = |item| if in_safe_mode { sent_in_safe_mode(item, change) } else { Some(item) };
    let (items, states) =
        namenode.read_long(move |view| Ok((shared_items(view, &entry)?, admin_states(view)?))).await?;
    let access = Box::pin(super::access::items(namenode, &contact)).await?;
    let (mut pages, digest) = paginate(items.into_iter().chain(access).filter_map(select).collect())?;
    if held == Some(digest) {
        pages.clear();
    }
    for items in pages {
        call(namenode, &contact, GroupsRequest::Copy { ticket, items, digest: None }, PAGE_DEADLINE).await?;
        ticket = ticket.wrapping_add(1);
    }
    namenode.groups.grants.lock().grant(listed.group(), prepared, Instant::now())?;
    let last = GroupsRequest::Copy { ticket, items: Vec::from_iter(select(states)), digest: Some(digest) };
    match call(namenode, &contact, last, PAGE_DEADLINE).await? {
        GroupsReply::Copied { released } => Ok(released),
        _ => Err(unexpected()),
    }
}

fn paginate(items: Vec<SharedItem>) -> Result<(Vec<Vec<SharedItem>>, [u8; 32]), WireError> {
    let (mut pages, mut hasher) = (Vec::new(), blake3::Hasher::new());
    for item in items {
        let page = hasher.count() as usize / PAGE_BYTES;
        hasher.update(&codec::encode(&item).map_err(|error| WireError::new(ErrorKind::Internal, error.to_string()))?);
        pages.resize_with(page + 1, Vec::new);
        pages[page].push(item);
    }
    Ok((pages, hasher.finalize().into()))
}

/// Brings all groups up to date, and returns the result of `to_group` for each. The error names every group that lags.
pub async fn to_all(namenode: &Arc<Namenode>, change: Option<Change>) -> Result<Vec<Vec<NodeId>>, WireError> {
    let groups = namenode.following_groups()?;
    let copies: Vec<_> = groups.iter().map(|entry| to_group(namenode, entry, change)).collect();
    let results = join_all(copies).await;
    let lagging: Vec<_> = results.iter().filter_map(|result| Some(result.as_ref().err()?.to_string())).collect();
    if lagging.is_empty() {
        return results.into_iter().collect();
    }
    namenode.leading()?;
    Err(WireError::new(ErrorKind::WouldBlock, lagging.join("; ")))
}

/// Waits until all groups have copied a change.
pub async fn confirm(namenode: &Arc<Namenode>, change: Change) -> Result<(), WireError> {
    to_all(namenode, Some(change)).await.map(drop).map_err(not_in_force)
}

pub fn not_in_force(error: WireError) -> WireError {
    let message = format!("group 0 has made the change and keeps sending it, but it is not yet in force in {error}");
    WireError { message, ..error }
}

/// Adds what depends on a datanode in the other groups.
pub async fn weigh(namenode: &Namenode, node: NodeId, plan: &mut AdminStatePlan) -> Result<(), WireError> {
    for entry in namenode.following_groups()? {
        let leader = patiently(entry.group(), || find_leader(namenode, &entry)).await?;
        let reply = call(namenode, &leader.contact, GroupsRequest::Weigh(node), ANSWER_DEADLINE).await;
        match reply.map_err(|error| failure(entry.group(), &error))? {
            GroupsReply::Weighed(Some(other)) => add_to_plan(plan, &entry, other),
            GroupsReply::Weighed(None) => {}
            _ => return Err(unexpected()),
        }
    }
    Ok(())
}

/// Refuses to revoke a member of another group, or a datanode that another group's compliance locks need.
pub async fn require_revocable(namenode: &Namenode, id: NodeId) -> Result<(), WireError> {
    namenode.leading()?;
    for entry in namenode.following_groups()? {
        let group = entry.group();
        if GroupId::of_namenode(id) == group {
            let current = find_leader(namenode, &entry).await.map_or(entry, |leader| leader.entry);
            if current.namenodes.iter().any(|contact| contact.node == id) {
                let text =
                    format!("namenode {id} is a member of group {group}; remove it with `dfs namenode remove` first");
                return Err(WireError::new(ErrorKind::InvalidArgument, text));
            }
        } else if namenode.read(|view| rows::datanode(view, id))?.is_some() {
            let leader = patiently(group, || find_leader(namenode, &entry)).await?;
            let reply = call(namenode, &leader.contact, GroupsRequest::MayRevoke(id), PROBE_DEADLINE).await;
            reply.map_err(|error| if error.kind.retryable() { failure(group, &error) } else { error })?;
        }
    }
    Ok(())
}
