//! Requests about keys, revocation, and the checks of a restricted key's scope. `dfs_meta::machine::scope`
//! decides about operations and queries.

use std::sync::Arc;

use dfs_meta::Command;
use dfs_meta::machine::chunk_keys::ChunkKeys;
use dfs_meta::machine::scope;
use dfs_meta::machine::scope::copies::AccessCommand;
use dfs_meta::machine::scope::dependence::Access;
use dfs_meta::machine::secrets::nodes_among;
use dfs_meta::state::rows::{self, key_groups};
use dfs_proto::limits::{CLIENTS_MAX, REVOKED_KEYS_MAX};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::keys::{Expiring, KEY_PAGE_MAX, KeyInfo, KeyReply, KeyRequest, expires_soon, is_restricted};
use dfs_proto::msg::quotas::QuotaRequest;
use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::msg::rotation::{Generations, Updates};
use dfs_proto::{CapabilityKey, ErrorKind, InodeId, NodeId, PeerIdentity, Role, Timestamp, WireError, refusals};
use tokio::time::Instant;
use tracing::info;

use super::groups::{access, lease};
use super::rotation;
use crate::namenode::Namenode;
use crate::raft::machine_time;

/// Refuses a request of a restricted key that goes beyond the key's scope.
pub fn check_restricted(
    namenode: &Namenode,
    key: NodeId,
    request: &MetaRequest,
    must_reach: Option<InodeId>,
) -> Result<(), WireError> {
    if let MetaRequest::Mutate { id, op, .. } = request {
        namenode.leading()?;
        let screened = namenode.read(|view| dfs_meta::machine::scope::screen::screen(view, key, op))?;
        let screened = screened.and_then(|()| lease::require(namenode, key, Access::Op(id.session, op)));
        // A repeated request gets its first reply, even if the file has changed since.
        if screened.is_err() && !namenode.read(|view| rows::has_reply(view, *id))? {
            return screened;
        }
    }
    match request {
        MetaRequest::Query { session, query, .. } => {
            lease::require(namenode, key, Access::Query(*session, query))?;
        }
        // The writer of an open file sends it.
        MetaRequest::Quota { request: QuotaRequest::RetainsOverwrites { .. }, .. } => {}
        MetaRequest::History { .. }
        | MetaRequest::Quota { .. }
        | MetaRequest::Junctions { .. }
        | MetaRequest::Protection { .. } => lease::require(namenode, key, Access::Any)?,
        _ => {}
    }
    let Some(inode) = must_reach else { return Ok(()) };
    namenode.leading()?;
    lease::require(namenode, key, Access::Any)?;
    namenode.read(|view| scope::check_inode(view, key, inode))?
}

pub async fn answer(namenode: &Arc<Namenode>, peer: PeerIdentity, request: KeyRequest) -> Result<KeyReply, WireError> {
    if !matches!(request, KeyRequest::Expiring | KeyRequest::Generations) {
        namenode.confirm_leading().await?;
    }
    match request {
        KeyRequest::Register(key) => Box::pin(register(namenode, key, None)).await.map(|()| KeyReply::Done),
        KeyRequest::Publish(renewal) => rotation::publish_certificate(namenode, renewal).await.map(|()| KeyReply::Done),
        KeyRequest::List { from } => {
            namenode.read(|view| rows::key_infos(view, from, KEY_PAGE_MAX)).map(KeyReply::Page)
        }
        KeyRequest::Revoked => {
            let mut revoked = namenode.read(rows::revoked)?;
            if is_restricted(peer.id) {
                let datanodes = namenode.read(rows::datanodes)?;
                revoked.retain(|id| datanodes.iter().any(|(node, _)| node == id));
            }
            Ok(KeyReply::Revoked(revoked))
        }
        KeyRequest::Scope => namenode.read(|view| scope::of_key(view, peer.id))?.map(KeyReply::Scope),
        KeyRequest::Addresses => Ok(KeyReply::Addresses(namenode.sessions.addresses(CLIENTS_MAX))),
        KeyRequest::CheckIn { expires, revoked_digest, generations } => {
            rotation::note(namenode, peer.id, generations).await?;
            refresh(namenode, peer, generations, expires, revoked_digest).map(KeyReply::Updates)
        }
        KeyRequest::PublishRoots(bundle) => rotation::publish_roots(namenode, bundle).await.map(|()| KeyReply::Done),
        KeyRequest::Progress { from } => rotation::progress(namenode, from).map(KeyReply::Progress),
        KeyRequest::Generations => Ok(KeyReply::Generations(
            NodeId(namenode.process.config.node),
            namenode.process.credentials.tls.generations(),
        )),
        KeyRequest::Expiring => {
            let (credentials, leads) = (&namenode.process.credentials, namenode.leading().is_ok());
            let mut all = if leads { credentials.reports(Instant::now()) } else { Vec::new() };
            all.retain(|report| expires_soon(report.expires, machine_time().secs));
            all.extend(warning(credentials.tls.identity(), credentials.tls.stored_expiry()));
            Ok(KeyReply::Expiring(all))
        }
    }
}

/// `MetaRequest::RegisterUserKey`.
pub async fn register_user(namenode: &Arc<Namenode>, key: KeyInfo, groups: Vec<u32>) -> Result<(), WireError> {
    super::groups::require_first(namenode)?;
    namenode.confirm_leading().await?;
    register(namenode, key, Some(groups)).await
}

/// `MetaRequest::KeyGroups`.
pub async fn supplementary_groups(
    namenode: &Namenode,
    sender: NodeId,
    key: NodeId,
) -> Result<Option<Vec<u32>>, WireError> {
    if is_restricted(sender) && sender != key {
        return Err(refusals::restricted_key());
    }
    namenode.confirm_leading().await?;
    namenode.read(|view| key_groups(view, key))
}

async fn register(namenode: &Arc<Namenode>, key: KeyInfo, groups: Option<Vec<u32>>) -> Result<(), WireError> {
    let (id, scope) = (key.id, key.scope);
    access::require_leaders(namenode, Some(GroupId::of_inode(scope.root()))).await?;
    let command = match groups {
        Some(groups) => Command::from(AccessCommand::RegisterUserKey { key, groups }),
        None => Command::RegisterKey(key),
    };
    namenode.propose(command).await?;
    if scope.is_confined() { access::send_key(namenode, id).await } else { Ok(()) }
}

/// Notes when a holder's certificate expires, and returns what the holder lacks.
fn refresh(
    namenode: &Namenode,
    peer: PeerIdentity,
    has: Generations,
    expires: Option<Timestamp>,
    revoked_digest: u64,
) -> Result<Updates, WireError> {
    let credentials = &namenode.process.credentials;
    let updates = rotation::updates(namenode, peer.id, has, expires)?;
    let mut warning = warning(peer, expires);
    // A temporary key is meant to expire, unless an administrator has renewed it.
    if warning.is_some()
        && updates.certificate.is_none()
        && namenode.read(|view| rows::key_info(view, peer.id))?.is_some_and(|key| key.temporary)
    {
        warning = None;
    }
    // Datanodes have no key record, so monitoring needs their reports however far away the end is.
    let of_datanode = expires.filter(|_| peer.role == Role::Datanode);
    let report = warning.or(of_datanode.map(|expires| Expiring { id: peer.id, role: peer.role, expires }));
    credentials.reported(peer.id, report, updates.certificate.is_some(), Instant::now());
    let revoked = match peer.role {
        Role::Datanode => credentials.revoked_unless(revoked_digest),
        Role::Client | Role::Admin => Some((namenode.revoked_nodes(), 0)),
        Role::Namenode => None,
    };
    Ok(Updates { revoked, ..updates })
}

fn warning(holder: PeerIdentity, expires: Option<Timestamp>) -> Option<Expiring> {
    let expires = expires.filter(|expires| expires_soon(*expires, machine_time().secs))?;
    Some(Expiring { id: holder.id, role: holder.role, expires })
}

pub async fn revoke(namenode: &Namenode, id: NodeId) -> Result<(), WireError> {
    namenode.leading()?;
    if namenode.consensus.raft_status().members.contains_key(&id.0) {
        let text = format!("namenode {id} is a member of the group; remove it with `dfs namenode remove` first");
        return Err(WireError::new(ErrorKind::InvalidArgument, text));
    }
    namenode.propose(Command::RevokeKey { client: id }).await?;
    info!(target: "audit", client = %id, "certificate revoked");
    namenode.end_sessions_of_refused_keys()?;
    namenode.follow_revocations()?;
    let knew_secret = !namenode.read(|view| nodes_among(view, &[id]))?.is_empty();
    if !knew_secret {
        return Ok(());
    }
    super::secrets::separate(namenode).await?;
    rotate(namenode).await
}

/// Repeats the revocations that a restore or a recovery has undone. Outside safe mode nothing can have been undone, and a
/// datanode must not be able to lock the administrators out.
pub async fn revoke_again(namenode: &Namenode, mut ids: Vec<NodeId>) -> Result<(), WireError> {
    namenode.leading()?;
    if !namenode.in_safe_mode() {
        return Ok(());
    }
    let (revoked, members) = (namenode.read(rows::revoked)?, namenode.consensus.raft_status().members);
    // The restored group can have a member that the lost cluster had replaced.
    ids.retain(|id| revoked.binary_search(id).is_err() && !members.contains_key(&id.0));
    for id in ids.into_iter().take(REVOKED_KEYS_MAX.saturating_sub(revoked.len())) {
        revoke(namenode, id).await?;
    }
    Ok(())
}

/// Replaces the secret that signs chunk capabilities.
pub async fn rotate(namenode: &Namenode) -> Result<(), WireError> {
    let number = namenode.read(ChunkKeys::read)?.next_number();
    namenode.propose(Command::RotateChunkKey { key: CapabilityKey { number, secret: rand::random() } }).await?;
    info!(target: "audit", number, "capability secret rotated");
    Ok(())
}
