//! Requests about keys, revocation, and the requests that a restricted key may send. `dfs_meta::scope` decides about
//! operations and queries.

use std::sync::Arc;

use dfs_meta::chunk_keys::ChunkKeys;
use dfs_meta::internal::access::{Access, AccessCommand, key_groups};
use dfs_meta::internal::secrets::nodes_among;
use dfs_meta::{Body, rows, scope};
use dfs_proto::internal::refusals;
use dfs_proto::limits::{CLIENTS_MAX, REVOKED_KEYS_MAX};
use dfs_proto::msg::admin::AdminRequest;
use dfs_proto::msg::backup::BackupRequest;
use dfs_proto::msg::group::GroupRequest;
use dfs_proto::msg::keys::{Expiring, KEY_PAGE_MAX, KeyInfo, KeyReply, KeyRequest, expires_soon, is_restricted};
use dfs_proto::msg::meta::MetaRequest;
use dfs_proto::msg::placement::PlacementRequest;
use dfs_proto::msg::rotation::{Generations, Updates};
use dfs_proto::msg::stripes::StripeRequest;
use dfs_proto::msg::upgrade::UpgradeRequest;
use dfs_proto::{CapabilityKey, ErrorKind, InodeId, NodeId, PeerIdentity, Role, Timestamp, WireError};
use dfs_rpc::internal::rotation::generations;
use tokio::time::Instant;
use tracing::info;

use super::groups::{access, lease};
use super::rotation;
use crate::namenode::Namenode;
use crate::raft::machine_time;

/// What a restricted key needs for a request.
#[derive(PartialEq, Eq, Debug)]
enum Rule {
    Allowed,
    /// The inode must be within the key's reach.
    Reaches(InodeId),
    Refused,
}

/// No wildcard arm: a new request must state its rule.
fn rule(request: &MetaRequest) -> Rule {
    match request {
        // `dfs_meta::scope` checks these.
        MetaRequest::OpenSession { .. }
        | MetaRequest::Mutate { .. }
        | MetaRequest::WatchedMutate { .. }
        | MetaRequest::Query { .. }
        | MetaRequest::History { .. }
        | MetaRequest::WatchedQuery { .. } => Rule::Allowed,
        // These concern the sender's own session, and neither reveal nor change a file.
        MetaRequest::Renew { .. }
        | MetaRequest::Watch { .. }
        | MetaRequest::Closed { .. }
        | MetaRequest::Announce { .. }
        | MetaRequest::Stored { .. }
        | MetaRequest::ReportReads { .. }
        | MetaRequest::ReserveSpace { .. }
        | MetaRequest::ReportLoss { .. }
        | MetaRequest::ReportBad { .. } => Rule::Allowed,
        // It needs a capability for the chunk, and the answer gives no access.
        MetaRequest::LocateStripe { .. } => Rule::Allowed,
        MetaRequest::AwaitLock { wait_ms: 0, .. } => Rule::Allowed,
        MetaRequest::AwaitLock { inode, .. } => Rule::Reaches(*inode),
        MetaRequest::Node(_) => Rule::Refused,
        // Only gateways send these, and a gateway has an unrestricted key.
        MetaRequest::HadoopMutate { .. } | MetaRequest::ResumeCall { .. } => Rule::Refused,
        MetaRequest::Admin(request) => match request {
            AdminRequest::Status
            | AdminRequest::StatusPage { .. }
            | AdminRequest::Disk
            | AdminRequest::Upgrade(UpgradeRequest::Status)
            | AdminRequest::Placement(PlacementRequest::Classes | PlacementRequest::Labels { .. })
            | AdminRequest::Settings
            | AdminRequest::Activity { detail: false }
            | AdminRequest::Group(GroupRequest::Show)
            | AdminRequest::Backup(BackupRequest::SafeMode)
            | AdminRequest::Keys(
                KeyRequest::Scope | KeyRequest::Refresh { .. } | KeyRequest::CheckIn { .. } | KeyRequest::Expiring,
            ) => Rule::Allowed,
            // The answer has only the datanodes, which the status lists too.
            AdminRequest::Keys(KeyRequest::Revoked) => Rule::Allowed,
            AdminRequest::FileInfo { inode } | AdminRequest::FileInfoPage { inode, .. } => Rule::Reaches(*inode),
            AdminRequest::Stripes(StripeRequest::Status) => Rule::Allowed,
            AdminRequest::Stripes(StripeRequest::OfChunks { inode, .. }) => Rule::Reaches(*inode),
            AdminRequest::Stripes(StripeRequest::StoredBytes { .. } | StripeRequest::AcceptLoss { .. }) => {
                Rule::Refused
            }
            AdminRequest::Initialize { .. }
            | AdminRequest::Fsck { .. }
            | AdminRequest::PurgeLog
            | AdminRequest::Placement(PlacementRequest::Chunks(_))
            | AdminRequest::ChangeDuty { .. }
            | AdminRequest::Scrub { .. }
            | AdminRequest::Group(_)
            | AdminRequest::SetBalance(_)
            | AdminRequest::SetTrash(_)
            | AdminRequest::SetSetting { .. }
            | AdminRequest::Policy(_)
            | AdminRequest::TakeSnapshot { .. }
            | AdminRequest::RemoveSnapshot { .. }
            | AdminRequest::Snapshots
            | AdminRequest::Clients
            | AdminRequest::Losses { .. }
            | AdminRequest::Revoke { .. }
            | AdminRequest::Activity { detail: true }
            | AdminRequest::Diagnose(_)
            | AdminRequest::Backup(_)
            | AdminRequest::Upgrade(UpgradeRequest::Finalize)
            | AdminRequest::Console(_)
            | AdminRequest::Keys(_) => Rule::Refused,
        },
    }
}

/// Refuses what a restricted key may not ask for.
pub fn check_restricted(namenode: &Namenode, key: NodeId, request: &MetaRequest) -> Result<(), WireError> {
    if let MetaRequest::Mutate { id, op, .. } | MetaRequest::WatchedMutate { id, op, .. } = request {
        namenode.leading()?;
        let screened = namenode.read(|view| dfs_meta::internal::screen(view, key, op))?;
        let screened = screened.and_then(|()| lease::require(namenode, key, Access::Op(id.session, op)));
        // A repeated request gets its first reply, even if the file has changed since.
        if screened.is_err() && !namenode.read(|view| rows::has_reply(view, *id))? {
            return screened;
        }
    }
    match request {
        MetaRequest::Query { session, query, .. } | MetaRequest::WatchedQuery { session, query, .. } => {
            lease::require(namenode, key, Access::Query(*session, query))?;
        }
        MetaRequest::History { .. } => lease::require(namenode, key, Access::Any)?,
        _ => {}
    }
    match rule(request) {
        Rule::Allowed => Ok(()),
        Rule::Reaches(inode) => {
            namenode.leading()?;
            lease::require(namenode, key, Access::Any)?;
            namenode.read(|view| scope::check_inode(view, key, inode))?
        }
        Rule::Refused => Err(refusals::restricted_key()),
    }
}

/// Which roles may send a request about keys.
pub fn permitted(role: Role, request: &KeyRequest) -> bool {
    match request {
        KeyRequest::Register(_) | KeyRequest::Publish(_) | KeyRequest::PublishRoots(_) => role == Role::Admin,
        KeyRequest::CheckIn { .. } | KeyRequest::Refresh { .. } => true,
        KeyRequest::List { .. }
        | KeyRequest::Revoked
        | KeyRequest::Scope
        | KeyRequest::Expiring
        | KeyRequest::Progress { .. }
        | KeyRequest::Generations
        | KeyRequest::Addresses => {
            matches!(role, Role::Client | Role::Admin)
        }
    }
}

pub async fn answer(namenode: &Arc<Namenode>, peer: PeerIdentity, request: KeyRequest) -> Result<KeyReply, WireError> {
    if !matches!(request, KeyRequest::Expiring | KeyRequest::Generations) {
        namenode.leading()?;
        namenode.read_barrier().await?;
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
        KeyRequest::Refresh { expires, revoked_digest } => {
            let Updates { certificate, revoked, .. } =
                refresh(namenode, peer, Generations::FIRST, expires, revoked_digest)?;
            Ok(KeyReply::Refreshed { certificate, revoked })
        }
        KeyRequest::CheckIn { expires, revoked_digest, generations } => {
            rotation::note(namenode, peer.id, generations).await?;
            refresh(namenode, peer, generations, expires, revoked_digest).map(KeyReply::Updates)
        }
        KeyRequest::PublishRoots(bundle) => rotation::publish_roots(namenode, bundle).await.map(|()| KeyReply::Done),
        KeyRequest::Progress { from } => rotation::progress(namenode, from).map(KeyReply::Progress),
        KeyRequest::Generations => Ok(KeyReply::Generations(
            NodeId(namenode.process.config.node),
            generations(&namenode.process.credentials.tls),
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

/// `AddedRequest::RegisterUserKey`.
pub async fn register_user(namenode: &Arc<Namenode>, key: KeyInfo, groups: Vec<u32>) -> Result<(), WireError> {
    super::groups::require_first(namenode)?;
    namenode.leading()?;
    namenode.read_barrier().await?;
    register(namenode, key, Some(groups)).await
}

/// `AddedRequest::KeyGroups`.
pub async fn supplementary_groups(
    namenode: &Namenode,
    sender: NodeId,
    key: NodeId,
) -> Result<Option<Vec<u32>>, WireError> {
    if is_restricted(sender) && sender != key {
        return Err(refusals::restricted_key());
    }
    namenode.leading()?;
    namenode.read_barrier().await?;
    namenode.read(|view| key_groups(view, key))
}

async fn register(namenode: &Arc<Namenode>, key: KeyInfo, groups: Option<Vec<u32>>) -> Result<(), WireError> {
    let (id, scope) = (key.id, key.scope);
    access::admit_subtree(namenode, scope.root()).await?;
    let body = match groups {
        Some(groups) => Body::from(AccessCommand::RegisterUserKey { key, groups }),
        None => Body::RegisterKey(key),
    };
    namenode.propose(body).await?;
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
    if namenode.consensus.standing().members.contains_key(&id.0) {
        let text = format!("namenode {id} is a member of the group; remove it with `dfs namenode remove` first");
        return Err(WireError::new(ErrorKind::InvalidArgument, text));
    }
    namenode.propose(Body::RevokeKey { client: id }).await?;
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
    let (revoked, members) = (namenode.read(rows::revoked)?, namenode.consensus.standing().members);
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
    namenode.propose(Body::RotateChunkKey { key: CapabilityKey { number, secret: rand::random() } }).await?;
    info!(target: "audit", number, "capability secret rotated");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restricted_key_learns_nothing_about_other_clients_or_their_files() {
        let of = |request| rule(&MetaRequest::Admin(request));
        assert_eq!(of(AdminRequest::Status), Rule::Allowed);
        assert_eq!(of(AdminRequest::FileInfoPage { inode: InodeId(9), from: 0 }), Rule::Reaches(InodeId(9)));
        for request in [
            AdminRequest::Fsck { root: InodeId::ROOT },
            AdminRequest::Clients,
            AdminRequest::Activity { detail: true },
            AdminRequest::Keys(KeyRequest::List { from: NodeId(0) }),
            AdminRequest::Keys(KeyRequest::Addresses),
        ] {
            assert_eq!(of(request), Rule::Refused);
        }
    }
}
