//! Admits and dispatches the requests that are newer than version 0.3.0.

use std::sync::Arc;

use dfs_meta::Body;
use dfs_meta::inspect::query;
use dfs_meta::machine::scope::dependence::Access;
use dfs_proto::WireError;
use dfs_proto::msg::added::{AddedReply, AddedRequest};
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::quotas::QuotaRequest;
use dfs_rpc::trace::TraceId;
use dfs_rpc::{Connection, SendStream};
use tokio::time::Instant;
use tracing::Instrument;

use super::describe::{self, Description};
use super::{audit, check_peer, client, forming, keys, measure, span_of, timed_out, upgrade};
use crate::namenode::Namenode;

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
        AddedRequest::Quota { session, caller, request } => {
            Box::pin(super::quotas::answer(namenode, connection.peer(), session, caller, request)).await
        }
        AddedRequest::Protection { caller, request } => {
            Box::pin(super::protection::answer(namenode, connection.peer(), caller, request)).await
        }
        AddedRequest::Blame { from } => {
            namenode.leading()?;
            namenode.read_barrier().await?;
            namenode
                .read_long(move |view| dfs_meta::inspect::history::blame::blame(view, from))
                .await?
                .map(AddedReply::Blame)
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
            namenode.propose(Body::OpenHistory { key }).await?;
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
        AddedRequest::LookupAndOpen { .. } => Err(super::wrong_handler()),
        // The caller keeps the stream open.
        AddedRequest::TokenStream { .. } | AddedRequest::WatchStream { .. } => Ok(AddedReply::Done),
        AddedRequest::ClaimTokens { session, claims } => {
            namenode.read_barrier().await?;
            super::tokens::claim(namenode, connection.peer().id, session, claims)
        }
        AddedRequest::AnnounceSize { session, inode } => super::tokens::announce_size(namenode, session, inode).await,
    }
}

pub async fn serve(
    namenode: &Arc<Namenode>,
    connection: &Connection,
    send: &mut SendStream,
    request: AddedRequest,
    id: Option<TraceId>,
) -> Result<AddedReply, WireError> {
    let (about, began) = (describe::added(&request, connection.peer().role), Instant::now());
    let audited = audit::Pending::of_added(&request, &about);
    let served = async {
        admit(namenode, connection, &request, &about).await?;
        answer(namenode, connection, send, request).await
    };
    let reply = tokio::time::timeout(about.deadline, served.instrument(span_of(&about, id))).await;
    let reply = reply.unwrap_or_else(|_| Err(timed_out()));
    audited.record_outcome(namenode, connection, reply.as_ref().err());
    measure(&about, id, began.elapsed(), reply.as_ref().err());
    reply
}

async fn admit(
    namenode: &Namenode,
    connection: &Connection,
    request: &AddedRequest,
    about: &Description,
) -> Result<(), WireError> {
    let peer = connection.peer();
    check_peer(namenode, peer, about)?;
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
