//! Admits and dispatches the requests that are newer than version 0.3.0.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::internal::access::Access;
use dfs_meta::query;
use dfs_proto::internal::clients::ClientsRequest;
use dfs_proto::internal::compression::CompressionRequest;
use dfs_proto::internal::groups::GroupsRequest;
use dfs_proto::internal::migration::MigrationRequest;
use dfs_proto::internal::owners::OwnerRequest;
use dfs_proto::internal::protection::ProtectionRequest;
use dfs_proto::internal::rates::RateRequest;
use dfs_proto::internal::reachability::PathRequest;
use dfs_proto::internal::refusals;
use dfs_proto::internal::{AddedReply, AddedRequest, Call, QuotaRequest};
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::{ErrorKind, Role, SessionId, WireError};
use dfs_rpc::trace::{self, TraceId};
use dfs_rpc::{Connection, SendStream};
use tokio::time::Instant;
use tracing::{Instrument, info_span};

use super::{audit, check_certificate, client, forming, keys, upgrade};
use crate::leader::ANSWER_DEADLINE;
use crate::monitoring::events;
use crate::namenode::Namenode;

/// All that admission, the audit log and the metrics need to know of a request.
struct Description {
    name: &'static str,
    roles: &'static [Role],
    /// Only the leader serves such a request, and only for the key that holds the session.
    session: Option<SessionId>,
    /// The handler must then keep to the key's scope.
    allows_restricted_keys: bool,
    /// The audit log records it also when it succeeds.
    is_audited: bool,
}

impl Description {
    /// The defaults are the strictest.
    const fn of(name: &'static str, roles: &'static [Role]) -> Description {
        Description { name, roles, session: None, allows_restricted_keys: false, is_audited: true }
    }
}

/// These concern only the sessions of the sender's key, or return a mere number.
const fn of_mounts(name: &'static str) -> Description {
    Description {
        allows_restricted_keys: true,
        is_audited: false,
        ..Description::of(name, &[Role::Client, Role::Admin])
    }
}

/// No wildcard arm: a new request must be described.
fn describe(request: &AddedRequest) -> Description {
    match request {
        AddedRequest::Forming => Description { is_audited: false, ..Description::of("forming", &[Role::Datanode]) },
        AddedRequest::NewestBackup(_) => {
            Description { is_audited: false, ..Description::of("newest_backup", &[Role::Datanode, Role::Admin]) }
        }
        AddedRequest::KnownRevocations(_) | AddedRequest::KnownConfirmations(_) => {
            Description { is_audited: false, ..Description::of("revocations", &[Role::Datanode]) }
        }
        AddedRequest::Quota { session, request: QuotaRequest::Owners(OwnerRequest::Change { .. }), .. } => {
            Description { session: Some(*session), ..Description::of("quota", &[Role::Admin]) }
        }
        AddedRequest::Quota { session, request, .. } => Description {
            session: Some(*session),
            allows_restricted_keys: true,
            is_audited: matches!(request, QuotaRequest::RestoreSettings { .. }),
            ..Description::of("quota", &[Role::Client, Role::Admin])
        },
        AddedRequest::Compression(request) => {
            let roles: &[Role] = match request {
                CompressionRequest::Report(_) => &[Role::Datanode],
                CompressionRequest::Total => &[Role::Client, Role::Admin],
            };
            Description { is_audited: false, ..Description::of("compression", roles) }
        }
        AddedRequest::Check { .. } => {
            Description { is_audited: false, ..Description::of("fsck", &[Role::Client, Role::Admin]) }
        }
        AddedRequest::Groups(request) => Description {
            allows_restricted_keys: matches!(
                request,
                GroupsRequest::OfKey | GroupsRequest::List | GroupsRequest::Removed
            ),
            is_audited: matches!(request, GroupsRequest::Add(_) | GroupsRequest::Remove { .. }),
            ..Description::of("groups", super::groups::roles(request))
        },
        AddedRequest::Junctions(request) => Description {
            allows_restricted_keys: true,
            is_audited: super::junctions::is_audited(request),
            ..Description::of("junctions", super::junctions::roles(request))
        },
        AddedRequest::Paths(request) => Description {
            allows_restricted_keys: matches!(request, PathRequest::Addresses(_) | PathRequest::Attempt { .. }),
            is_audited: false,
            ..Description::of("paths", super::reachability::roles(request))
        },
        AddedRequest::MayRead { .. } => {
            Description { is_audited: false, ..Description::of("may_read", &[Role::Datanode]) }
        }
        AddedRequest::VerifyCapability(_) | AddedRequest::VerifyTicket { .. } => {
            Description { is_audited: false, ..Description::of("verify", &[Role::Datanode]) }
        }
        AddedRequest::LeftRecords(_) => {
            Description { is_audited: false, ..Description::of("journal", &[Role::Datanode]) }
        }
        AddedRequest::Protection { request, .. } => Description {
            allows_restricted_keys: true,
            is_audited: matches!(request, ProtectionRequest::Change(_)),
            ..Description::of("protection", &[Role::Client, Role::Admin])
        },
        AddedRequest::Blame { from } => {
            Description { is_audited: from.is_none(), ..Description::of("blame", &[Role::Admin]) }
        }
        AddedRequest::Rates(RateRequest::Change(_)) => Description::of("limit", &[Role::Admin]),
        AddedRequest::Rates(request) => Description {
            allows_restricted_keys: !matches!(request, RateRequest::List | RateRequest::Users),
            ..of_mounts("rates")
        },
        AddedRequest::RegisterUserKey { .. } => Description::of("keys", &[Role::Admin]),
        AddedRequest::KeyGroups { .. } => of_mounts("keys"),
        AddedRequest::OpenHistory { .. } => Description::of("open history", &[Role::Admin]),
        AddedRequest::MountState(state) => Description { session: Some(state.session), ..of_mounts("mount_state") },
        AddedRequest::SettleMount { .. } => Description { is_audited: true, ..of_mounts("settle_mount") },
        AddedRequest::ConfirmedKeys => Description {
            allows_restricted_keys: true,
            is_audited: false,
            ..Description::of("keys", &[Role::Client, Role::Admin, Role::Datanode])
        },
        AddedRequest::ConfirmKeys(_) => Description::of("confirm", &[Role::Admin]),
        AddedRequest::Migration(MigrationRequest::DeclareRoot { session, .. }) => {
            Description { session: Some(*session), ..of_mounts("mount_state") }
        }
        AddedRequest::Migration(
            MigrationRequest::ListWriters { session, .. } | MigrationRequest::ReportReaders { session, .. },
        ) => Description { session: Some(*session), ..of_mounts("inquiry") },
        AddedRequest::Migration(MigrationRequest::FindCopy(_) | MigrationRequest::FindCopies(_)) => {
            of_mounts("mount_state")
        }
        AddedRequest::Migration(request) => Description {
            is_audited: matches!(
                request,
                MigrationRequest::Pause(_) | MigrationRequest::Switch(_) | MigrationRequest::Configure { .. }
            ),
            ..Description::of("migration", &[Role::Admin])
        },
        AddedRequest::UnsettledMounts => of_mounts("unsettled_mounts"),
        AddedRequest::Time => of_mounts("time"),
        AddedRequest::FileSystems(_) => {
            Description { is_audited: false, ..Description::of("file_systems", &[Role::Datanode]) }
        }
        AddedRequest::Duplicates | AddedRequest::DiskSpace => Description {
            allows_restricted_keys: true,
            is_audited: false,
            ..Description::of("status", &[Role::Client, Role::Admin, Role::Datanode])
        },
        AddedRequest::Clients(request) => match request {
            ClientsRequest::Locks { .. } => Description { allows_restricted_keys: false, ..of_mounts("locks") },
            ClientsRequest::Evict { .. } => Description::of("evict", &[Role::Admin]),
            ClientsRequest::ReportLocks { session, .. } | ClientsRequest::Flushed { session } => {
                Description { session: Some(*session), ..of_mounts("inquiry") }
            }
            ClientsRequest::Released { .. } => of_mounts("inquiry"),
        },
        AddedRequest::WatchStream { session } => Description { session: Some(*session), ..of_mounts("watch") },
        AddedRequest::TokenStream { session } | AddedRequest::ClaimTokens { session, .. } => {
            Description { session: Some(*session), ..of_mounts("tokens") }
        }
    }
}

async fn answer(
    namenode: &Arc<Namenode>,
    connection: &Connection,
    send: &mut SendStream,
    request: AddedRequest,
) -> Result<AddedReply, WireError> {
    match request {
        AddedRequest::Forming => forming::answer(namenode),
        AddedRequest::Compression(request) => {
            super::compression::answer(namenode, connection.peer().id, request).map(AddedReply::Compression)
        }
        AddedRequest::Paths(request) => {
            Box::pin(super::reachability::answer(namenode, connection, request)).await.map(AddedReply::Paths)
        }
        AddedRequest::MayRead { reader, chunk } => {
            namenode.leading()?;
            namenode.term.peer_reads.check(reader, chunk, Instant::now()).map(|()| AddedReply::Done)
        }
        AddedRequest::VerifyCapability(capability) => {
            super::secrets::verify_capability(namenode, &capability).map(|()| AddedReply::Done)
        }
        AddedRequest::VerifyTicket { holder, ticket } => {
            super::secrets::verify_ticket(namenode, holder, &ticket).map(|()| AddedReply::Done)
        }
        AddedRequest::LeftRecords(left) => {
            namenode.term.journals.records_left(connection.peer().id, left);
            Ok(AddedReply::Done)
        }
        AddedRequest::NewestBackup(known) => super::safe_mode::newest_backup(namenode, known).await,
        AddedRequest::Groups(request) => {
            Box::pin(super::groups::answer(namenode, connection.peer().id, request)).await.map(AddedReply::Groups)
        }
        AddedRequest::Junctions(request) => {
            Box::pin(super::junctions::answer(namenode, connection.peer().id, request)).await.map(AddedReply::Junctions)
        }
        AddedRequest::Check { from, budget_ms } => {
            Box::pin(super::check::run_steps(namenode, send, from, budget_ms)).await
        }
        AddedRequest::KnownRevocations(ids) => keys::revoke_again(namenode, ids).await.map(|()| AddedReply::Done),
        AddedRequest::Quota { caller, request, .. } => {
            Box::pin(super::quotas::answer(namenode, connection.peer(), caller, request)).await
        }
        AddedRequest::Protection { caller, request } => {
            Box::pin(super::protection::answer(namenode, connection.peer(), caller, request)).await
        }
        AddedRequest::Blame { from } => {
            namenode.leading()?;
            namenode.read_barrier().await?;
            namenode.read_long(move |view| dfs_meta::internal::history::blame(view, from)).await?.map(AddedReply::Blame)
        }
        AddedRequest::Rates(request) => {
            Box::pin(super::rates::answer(namenode, connection.peer(), request)).await.map(AddedReply::Rates)
        }
        AddedRequest::RegisterUserKey { key, groups } => {
            Box::pin(keys::register_user(namenode, *key, groups)).await.map(|()| AddedReply::Done)
        }
        AddedRequest::KeyGroups { key } => {
            keys::supplementary_groups(namenode, connection.peer().id, key).await.map(AddedReply::KeyGroups)
        }
        AddedRequest::OpenHistory { key } => {
            namenode.propose(dfs_meta::internal::AddedCommand::OpenHistory { key }.into()).await?;
            Box::pin(super::groups::access::send_key(namenode, key)).await.map(|()| AddedReply::Done)
        }
        AddedRequest::MountState(state) => super::losses::state_reported(namenode, state).await,
        AddedRequest::SettleMount { session } => super::losses::settle(namenode, connection.peer().id, session).await,
        AddedRequest::KnownConfirmations(copy) => {
            Box::pin(super::confirmation::disable_again(namenode, copy)).await.map(|()| AddedReply::Done)
        }
        AddedRequest::ConfirmedKeys => super::confirmation::list(namenode, connection.peer().id).await,
        AddedRequest::ConfirmKeys(keys) => Box::pin(super::confirmation::confirm(namenode, keys)).await,
        AddedRequest::Migration(request) => {
            Box::pin(super::migration::answer(namenode, connection.peer().id, request)).await.map(AddedReply::Migration)
        }
        AddedRequest::UnsettledMounts => super::losses::count_unsettled(namenode).await,
        AddedRequest::FileSystems(names) => {
            namenode.nodes.note_file_systems(connection.peer().id, names);
            Ok(AddedReply::Done)
        }
        AddedRequest::DiskSpace => {
            namenode.leading()?;
            let (total_bytes, free_bytes) = namenode.nodes.disk_space(&namenode.roster()?.ids, Instant::now());
            Ok(AddedReply::DiskSpace { total_bytes, free_bytes })
        }
        AddedRequest::Duplicates => {
            namenode.leading()?;
            Ok(AddedReply::Duplicates(namenode.consensus.claims().refusals.recent()))
        }
        AddedRequest::Clients(request) => {
            Box::pin(super::clients::answer(namenode, connection.peer().id, request)).await.map(AddedReply::Clients)
        }
        AddedRequest::Time => {
            namenode.leading()?;
            namenode.read_barrier().await?;
            Ok(AddedReply::Time { now: namenode.consensus.now(), agreed: namenode.consensus.clock().agreed() })
        }
        // The caller keeps the stream open.
        AddedRequest::TokenStream { .. } | AddedRequest::WatchStream { .. } => Ok(AddedReply::Done),
        AddedRequest::ClaimTokens { session, claims } => {
            namenode.read_barrier().await?;
            super::tokens::claim(namenode, connection.peer().id, session, claims)
        }
    }
}

pub async fn serve(
    namenode: &Arc<Namenode>,
    connection: &Connection,
    send: &mut SendStream,
    request: AddedRequest,
    id: Option<TraceId>,
) -> Result<AddedReply, WireError> {
    let (about, began) = (describe(&request), Instant::now());
    let session = about.session.map(|session| session.0);
    let audited = audit::Pending::of_added(about.name, about.session, about.is_audited.then_some(&request));
    let deadline = if request.is_scan() { Duration::MAX } else { ANSWER_DEADLINE };
    let served = async {
        admit(namenode, connection, &request, &about).await?;
        answer(namenode, connection, send, request).await
    };
    let span = info_span!("request", kind = about.name, session, request_id = trace::field(id));
    let reply = tokio::time::timeout(deadline, served.instrument(span)).await;
    let reply = reply.unwrap_or_else(|_| Err(WireError::new(ErrorKind::Timeout, "the request timed out")));
    audited.record_outcome(namenode, connection, reply.as_ref().err());
    let operation = events::operation_of_added(connection.peer().role, session.is_some());
    let failed = reply.as_ref().is_err_and(events::is_failure);
    dfs_metrics::finish!(operation, began.elapsed(), failed, request_id = trace::field(id), session);
    reply
}

async fn admit(
    namenode: &Namenode,
    connection: &Connection,
    request: &AddedRequest,
    about: &Description,
) -> Result<(), WireError> {
    let peer = connection.peer();
    let logged = || (about.name, about.session.map(|session| session.0), None);
    check_certificate(namenode, peer, about.roles.contains(&peer.role), about.session.is_some(), logged)?;
    if is_restricted(peer.id) && !about.allows_restricted_keys {
        return Err(refusals::restricted_key());
    }
    upgrade::admit_added(namenode, connection, request)?;
    let checks_reach = match request {
        // The writer of an open file sends it.
        AddedRequest::Quota { request: QuotaRequest::RetainsOverwrites { .. }, .. } => false,
        AddedRequest::Quota { .. } | AddedRequest::Junctions(_) | AddedRequest::Protection { .. } => true,
        _ => false,
    };
    if checks_reach && is_restricted(peer.id) {
        super::groups::lease::require(namenode, peer.id, Access::Any)?;
    }
    if let Some(session) = about.session {
        client::heard(namenode, peer.id, session).await?;
        namenode.read(|view| query::check_session(view, session, peer.id))??;
    }
    Ok(())
}
