//! The meta plane: requests of clients, administrators and datanodes.

mod accesses;
pub mod activity;
mod added;
pub mod admin;
mod adoption;
mod audit;
mod backups;
mod caching;
mod check;
mod client;
mod clients;
mod compression;
mod confirmation;
pub(crate) mod datanode;
mod delegations;
mod describe;
mod diagnose;
pub mod duties;
mod eviction;
mod forming;
pub mod group;
pub mod groups;
mod history;
mod identities;
mod junctions;
pub mod keys;
mod lock_list;
mod locks;
mod lookup_and_open;
pub mod losses;
pub(crate) mod migration;
pub(crate) mod moves;
pub mod opens;
mod owners;
pub mod placement;
mod policy;
mod protection;
pub mod queues;
mod quotas;
pub mod rates;
pub mod reachability;
pub mod rotation;
pub mod safe_mode;
mod scans;
pub(crate) mod secrets;
mod settings;
pub mod snapshots;
pub mod status;
pub mod stripes;
mod tokens;
pub mod transactions;
pub mod upgrade;
mod write_behind;

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::state::rows;
use dfs_proto::extended::Extended;
use dfs_proto::msg::added::{Added, AddedRequest, AnyRequest, Qualified, Qualifier};
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::meta::{MetaReply, MetaRequest};
use dfs_proto::msg::watches::{Coverage, PartialReply};
use dfs_proto::{ErrorKind, PeerIdentity, Role, WireError, refusals, release};
use dfs_rpc::trace::{self, TraceId};
use dfs_rpc::{Connection, Handler, RecvStream, SendStream};
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::{Instrument, Span, debug, debug_span, info_span};

use crate::monitoring::events;
use crate::namenode::Namenode;
use crate::server::client::{Mutation, Origin};
use crate::server::describe::Description;

/// How long a request may take to arrive once its stream is open: a stream that says nothing holds a task.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// How long a peer may take to take its answer.
const SEND_DEADLINE: Duration = Duration::from_secs(30);

/// What the envelope of an added request says about the released request in it.
#[derive(Default)]
struct Envelope<'a> {
    qualifier: Option<Qualifier>,
    /// For a `PartialQuery`: receives what the lease covers.
    coverage: Option<&'a mut Coverage>,
}

pub struct Server {
    namenode: Arc<Namenode>,
    background: Handle,
}

impl Server {
    pub fn new(namenode: Arc<Namenode>, background: Handle) -> Server {
        Server { namenode, background }
    }

    async fn receive(&self, recv: &mut RecvStream) -> Result<(AnyRequest, Option<TraceId>), WireError> {
        tokio::time::timeout(REQUEST_DEADLINE, recv.recv_request())
            .await
            .map_err(|_| WireError::new(ErrorKind::Timeout, "timed out receiving the request"))?
            .map_err(|error| error.to_wire())
    }

    async fn answer(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        request: MetaRequest,
        envelope: Envelope<'_>,
        id: Option<TraceId>,
    ) -> Result<MetaReply, WireError> {
        let about = describe::released(&request);
        let (span, began) = (span_of(&about, id), Instant::now());
        let pending = activity::Pending::of(&request);
        let mut audited = audit::Pending::of(&self.namenode, &request, &about);
        let reply = async {
            self.admit(connection, &request, &about)?;
            if envelope.coverage.is_some() && !matches!(request, MetaRequest::WatchedQuery { .. }) {
                return Err(WireError::new(ErrorKind::Malformed, "only a watched query can accept a partial lease"));
            }
            if let Some(qualifier) = &envelope.qualifier {
                if !matches!(request, MetaRequest::Mutate { .. } | MetaRequest::WatchedMutate { .. }) {
                    return Err(WireError::new(ErrorKind::Malformed, "only a mutation can have a qualifier"));
                }
                upgrade::require_known(&self.namenode, qualifier)?;
            }
            audited.prepare(&self.namenode).await?;
            tokio::time::timeout(about.deadline, self.dispatch(connection, send, request, envelope))
                .await
                .unwrap_or_else(|_| Err(timed_out()))
        }
        .instrument(span)
        .await;
        let took = began.elapsed();
        audited.record(&self.namenode, connection, &reply);
        if let Some(pending) = pending {
            pending.record(&self.namenode, connection, &reply, took);
        }
        measure(&about, id, took, reply.as_ref().err());
        reply
    }

    fn admit(&self, connection: &Connection, request: &MetaRequest, about: &Description) -> Result<(), WireError> {
        let peer = connection.peer();
        check_peer(&self.namenode, peer, about)?;
        if is_restricted(peer.id) {
            keys::check_restricted(&self.namenode, peer.id, request, about.must_reach)?;
        }
        upgrade::admit(&self.namenode, connection, request)
    }

    /// Questions are answered here. All else is in a box: otherwise the largest of these futures would be copied several
    /// times for each question.
    async fn dispatch(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        request: MetaRequest,
        Envelope { qualifier, coverage }: Envelope<'_>,
    ) -> Result<MetaReply, WireError> {
        let (namenode, peer) = (&self.namenode, connection.peer());
        match request {
            MetaRequest::Query { session, caller, query } => {
                client::query(namenode, peer.id, session, caller, query).await
            }
            MetaRequest::WatchedQuery { session, caller, query, life } => {
                let partial =
                    caching::watched_query(namenode, peer.id, (session, life), caller, query, coverage.is_some())
                        .await?;
                if let Some(coverage) = coverage {
                    *coverage = partial.coverage;
                }
                Ok(partial.reply)
            }
            other => Box::pin(self.carry_out(connection, send, other, qualifier)).await,
        }
    }

    async fn carry_out(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        request: MetaRequest,
        qualifier: Option<Qualifier>,
    ) -> Result<MetaReply, WireError> {
        let (namenode, peer) = (&self.namenode, connection.peer());
        match request {
            MetaRequest::OpenSession { description } => {
                groups::require_joined(namenode)?;
                let reply = client::open_session(namenode, peer.id, description).await?;
                if let MetaReply::Session(grant) | MetaReply::GovernedSession(grant) = &reply {
                    namenode.sessions.heard_from(grant.session, connection.peer_ip(), connection.release());
                }
                Ok(reply)
            }
            MetaRequest::Renew { session } => {
                let reply = client::renew(namenode, peer.id, session).await?;
                namenode.sessions.heard_from(session, connection.peer_ip(), connection.release());
                Ok(reply)
            }
            MetaRequest::Mutate { id, acked_below, caller, op } => {
                let from = connection.peer_ip();
                let mutation =
                    Mutation { id, acked_below, caller, op, life: None, from, origin: Origin::Session(qualifier) };
                client::mutate(namenode, peer.id, mutation).await
            }
            MetaRequest::WatchedMutate { id, acked_below, caller, op, life } => {
                let from = connection.peer_ip();
                let (life, origin) = (Some(life), Origin::Session(qualifier));
                client::mutate(namenode, peer.id, Mutation { id, acked_below, caller, op, life, from, origin }).await
            }
            MetaRequest::HadoopMutate { id, acked_below, caller, op, life, call } => {
                let (from, origin) = (connection.peer_ip(), Origin::Hadoop(call));
                client::mutate(namenode, peer.id, Mutation { id, acked_below, caller, op, life, from, origin }).await
            }
            MetaRequest::History { session, caller, request } => {
                history::answer(namenode, peer, session, caller, *request).await
            }
            MetaRequest::ResumeCall { session, call } => client::resume_call(namenode, peer.id, session, call).await,
            MetaRequest::Query { .. } | MetaRequest::WatchedQuery { .. } => Err(wrong_handler()),
            MetaRequest::Watch { .. } => Err(release::retired("Watch")),
            MetaRequest::ReportBad { chunk, epoch, node, reason } => {
                client::report_bad(namenode, chunk, epoch, node, &reason).await
            }
            MetaRequest::LocateStripe { capability } => stripes::locate(namenode, peer, capability).await,
            MetaRequest::AwaitLock { session, inode, claim, detect_deadlock, wait_ms } => {
                locks::wait(namenode, peer.id, session, inode, claim, detect_deadlock, wait_ms).await
            }
            MetaRequest::Closed { session, inodes } => opens::closed(namenode, peer.id, session, inodes).await,
            MetaRequest::Announce { session, inodes, last } => {
                opens::announce(namenode, peer.id, session, inodes, last).await
            }
            MetaRequest::Stored { session, number } => {
                client::heard(namenode, peer.id, session).await?;
                namenode.snapshots.stored(session, number);
                Ok(MetaReply::Done)
            }
            MetaRequest::ReportReads { session, report } => {
                activity::reads_reported(namenode, connection, session, report).await
            }
            MetaRequest::ReserveSpace { session, request } => {
                write_behind::reserve(namenode, peer.id, session, request).await
            }
            MetaRequest::ReportLoss { session, report } => losses::reported(namenode, peer.id, session, report).await,
            MetaRequest::Node(request) => datanode::answer(namenode, connection, request).await.map(MetaReply::Node),
            MetaRequest::Admin(request) => {
                let change = groups::admit(namenode, &request)?;
                let reply = admin::answer(namenode, connection, send, request).await?;
                if let Some(change) = change {
                    Box::pin(groups::spread::confirm(namenode, change)).await?;
                }
                Ok(MetaReply::Admin(Box::new(reply)))
            }
        }
    }
}

impl Handler for Server {
    fn runtime_for(&self, peer: &PeerIdentity) -> Option<Handle> {
        (peer.role == Role::Datanode).then(|| self.background.clone())
    }

    async fn handle(&self, connection: &Connection, mut send: SendStream, mut recv: RecvStream) {
        let peer = connection.peer();
        let reply = match self.receive(&mut recv).await {
            Ok((Extended::Released(request), id)) => {
                self.answer(connection, &mut send, request, Envelope::default(), id).await
            }
            Ok((Extended::Added(Added::Qualified(qualified)), id)) => {
                let Qualified { qualifier, request } = *qualified;
                let envelope = Envelope { qualifier: Some(qualifier), coverage: None };
                Box::pin(self.answer(connection, &mut send, request, envelope, id)).await
            }
            Ok((Extended::Added(Added::PartialQuery(query)), id)) => {
                let mut coverage = Coverage::default();
                let envelope = Envelope { qualifier: None, coverage: Some(&mut coverage) };
                let reply = self.answer(connection, &mut send, query.0, envelope, id).await;
                return send_reply(peer, send, reply.map(|reply| PartialReply { reply, coverage })).await;
            }
            Ok((Extended::Added(Added::Request(request @ AddedRequest::LookupAndOpen { .. })), id)) => {
                let reply = Box::pin(self.look_up_and_open(connection, &mut send, request, id)).await;
                return Box::pin(send_reply(peer, send, reply)).await;
            }
            Ok((Extended::Added(Added::Request(request)), id)) => {
                let is_stream = matches!(request, AddedRequest::TokenStream { .. } | AddedRequest::WatchStream { .. });
                let stream = is_stream.then(|| request.clone());
                let reply = Box::pin(added::serve(&self.namenode, connection, &mut send, request, id)).await;
                return match stream.filter(|_| reply.is_ok()) {
                    Some(AddedRequest::TokenStream { session }) => {
                        Box::pin(tokens::stream(&self.namenode, peer.id, session, send, recv)).await
                    }
                    Some(AddedRequest::WatchStream { session }) => {
                        Box::pin(caching::stream(&self.namenode, session, send, recv)).await
                    }
                    _ => Box::pin(send_reply(peer, send, reply)).await,
                };
            }
            Err(error) => Err(error),
        };
        send_reply(peer, send, reply).await;
    }
}

async fn send_reply(peer: PeerIdentity, mut send: SendStream, reply: Result<impl Serialize, WireError>) {
    let reply = send.check(&reply).and(reply);
    if let Err(error) = &reply {
        debug!(peer = %peer.id, kind = ?error.kind, %error, "request refused");
    }
    // A peer that has gone meanwhile asks again, elsewhere or here.
    match tokio::time::timeout(SEND_DEADLINE, send.send(&reply)).await {
        Ok(Ok(())) => send.finish(),
        Ok(Err(_)) => {}
        Err(_) => send.reset(),
    }
}

/// The first step in the admission of every request. It refuses a certificate of another cluster, one whose role does not
/// permit the request, a revoked one, and a restricted key that may not send the request. The sessions of a revoked key
/// have ended, so a request that needs a session is spared that check.
fn check_peer(namenode: &Namenode, peer: PeerIdentity, about: &Description) -> Result<(), WireError> {
    if peer.cluster != namenode.cluster {
        return Err(refusals::other_cluster());
    }
    if !about.roles.contains(&peer.role) {
        let (kind, session, inode) = log_fields(about);
        tracing::info!(
            target: "audit", peer = %peer, kind, session, inode,
            "request refused: the certificate's role does not allow it"
        );
        return Err(refusals::wrong_role(peer.role, "this request"));
    }
    let needs_session = about.session.is_some();
    let is_user = matches!(peer.role, Role::Client | Role::Admin);
    if !needs_session && is_user && namenode.read(rows::revoked)?.binary_search(&peer.id).is_ok() {
        return Err(refusals::revoked_key("this client"));
    }
    if !needs_session && is_user {
        confirmation::require(namenode, peer.id)?;
    }
    if !is_user && namenode.is_revoked_node(peer.id) {
        return Err(refusals::revoked_key("this node's"));
    }
    if is_restricted(peer.id) && !about.allows_restricted_keys {
        return Err(refusals::restricted_key());
    }
    Ok(())
}

fn span_of(about: &Description, id: Option<TraceId>) -> Span {
    let ((kind, session, inode), request_id) = (log_fields(about), trace::field(id));
    match about.is_query {
        true => debug_span!("request", kind, session, inode, request_id),
        false => info_span!("request", kind, session, inode, request_id),
    }
}

/// Records an answered request in the metrics, and logs it if it was slow.
fn measure(about: &Description, id: Option<TraceId>, took: Duration, error: Option<&WireError>) {
    let Some(operation) = about.operation else { return };
    let ((_, session, inode), failed) = (log_fields(about), error.is_some_and(events::is_failure));
    dfs_metrics::finish!(operation, took, failed, request_id = trace::field(id), session, inode);
}

fn log_fields(about: &Description) -> (&'static str, Option<u64>, Option<u64>) {
    (about.name, about.session.map(|session| session.0), about.inode.map(|inode| inode.0))
}

fn wrong_handler() -> WireError {
    WireError::new(ErrorKind::Internal, "the request reached the wrong handler")
}

fn timed_out() -> WireError {
    WireError::new(ErrorKind::Timeout, "the request timed out")
}
