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

use dfs_meta::internal::Effects;
use dfs_meta::rows;
use dfs_proto::internal::watches::{Coverage, PartialReply};
use dfs_proto::internal::{Added, AddedRequest, AnyRequest, Extended, Qualified, Qualifier, refusals};
use dfs_proto::msg::admin::AdminRequest;
use dfs_proto::msg::backup::BackupRequest;
use dfs_proto::msg::console::ConsoleRequest;
use dfs_proto::msg::diagnose::DiagnoseRequest;
use dfs_proto::msg::group::GroupRequest;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::meta::{MetaReply, MetaRequest};
use dfs_proto::msg::stripes::StripeRequest;
use dfs_proto::msg::upgrade::UpgradeRequest;
use dfs_proto::{ErrorKind, PeerIdentity, Role, WireError};
use dfs_rpc::trace::{self, TraceId};
use dfs_rpc::{Connection, Handler, RecvStream, SendStream};
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::{Instrument, Span, debug, debug_span, info_span};

use crate::leader::ANSWER_DEADLINE;
use crate::monitoring::events;
use crate::namenode::Namenode;
use crate::server::client::{Mutation, Origin};

/// How long a request may take to arrive once its stream is open: a stream that says nothing holds a task.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// How long a diagnosis may take, which is as long as clients wait for it.
const DIAGNOSE_DEADLINE: Duration = Duration::from_secs(600);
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
        let span = span_of(&request, id);
        let (operation, (_, session, inode), began) = (events::operation_of(&request), about(&request), Instant::now());
        let pending = activity::Pending::of(&request);
        let mut audited = audit::Pending::of(&self.namenode, &request);
        let reply = async {
            self.admit(connection, &request)?;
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
            let deadline = match request {
                // These have a deadline for each step instead: see `scans`.
                MetaRequest::Admin(
                    AdminRequest::Fsck { .. }
                    | AdminRequest::ChangeDuty { .. }
                    | AdminRequest::Stripes(StripeRequest::AcceptLoss { .. })
                    | AdminRequest::Backup(BackupRequest::List),
                ) => Duration::MAX,
                MetaRequest::Admin(AdminRequest::Diagnose(_)) => DIAGNOSE_DEADLINE,
                _ => ANSWER_DEADLINE,
            };
            tokio::time::timeout(deadline, self.dispatch(connection, send, request, envelope))
                .await
                .unwrap_or_else(|_| Err(WireError::new(ErrorKind::Timeout, "the request timed out")))
        }
        .instrument(span)
        .await;
        let took = began.elapsed();
        audited.record(&self.namenode, connection, &reply);
        if let Some(pending) = pending {
            pending.record(&self.namenode, connection, &reply, took);
        }
        if let Some(operation) = operation {
            let failed = reply.as_ref().is_err_and(events::is_failure);
            dfs_metrics::finish!(operation, took, failed, request_id = trace::field(id), session, inode);
        }
        reply
    }

    fn admit(&self, connection: &Connection, request: &MetaRequest) -> Result<(), WireError> {
        self.check_peer(connection.peer(), request)?;
        upgrade::admit(&self.namenode, connection, request)
    }

    /// Whether this kind of peer may ask for that at all.
    fn check_peer(&self, peer: PeerIdentity, request: &MetaRequest) -> Result<(), WireError> {
        let needs_session = !matches!(
            request,
            MetaRequest::OpenSession { .. }
                | MetaRequest::ReportBad { .. }
                | MetaRequest::LocateStripe { .. }
                | MetaRequest::Admin(_)
        );
        check_certificate(&self.namenode, peer, permitted(peer.role, request), needs_session, || about(request))?;
        match is_restricted(peer.id) {
            true => keys::check_restricted(&self.namenode, peer.id, request),
            false => Ok(()),
        }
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
            MetaRequest::Query { .. } | MetaRequest::WatchedQuery { .. } | MetaRequest::Watch { .. } => {
                Err(WireError::new(ErrorKind::Internal, "the request reached the wrong handler"))
            }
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
            Ok((Extended::Released(request @ MetaRequest::Watch { session }), id)) => {
                let admitted = async {
                    self.admit(connection, &request)?;
                    client::heard(&self.namenode, peer.id, session).await
                };
                match admitted.await {
                    Ok(()) => {
                        let stream = caching::stream(&self.namenode, session, false, send, recv);
                        return Box::pin(stream.instrument(span_of(&request, id))).await;
                    }
                    Err(error) => Err(error),
                }
            }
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
            Ok((Extended::Added(Added::Request(request)), id)) => {
                let is_stream = matches!(request, AddedRequest::TokenStream { .. } | AddedRequest::WatchStream { .. });
                let stream = is_stream.then(|| request.clone());
                let reply = Box::pin(added::serve(&self.namenode, connection, &mut send, request, id)).await;
                return match stream.filter(|_| reply.is_ok()) {
                    Some(AddedRequest::TokenStream { session }) => {
                        Box::pin(tokens::stream(&self.namenode, peer.id, session, send, recv)).await
                    }
                    Some(AddedRequest::WatchStream { session }) => {
                        Box::pin(caching::stream(&self.namenode, session, true, send, recv)).await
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

/// Refuses a certificate of another cluster, one whose role does not permit the request, and a revoked one. The sessions
/// of a revoked key have ended, so a request that needs a session is spared that check.
fn check_certificate(
    namenode: &Namenode,
    peer: PeerIdentity,
    is_permitted: bool,
    needs_session: bool,
    about: impl FnOnce() -> (&'static str, Option<u64>, Option<u64>),
) -> Result<(), WireError> {
    if peer.cluster != namenode.cluster {
        return Err(refusals::other_cluster());
    }
    if !is_permitted {
        let (kind, session, inode) = about();
        tracing::info!(
            target: "audit", peer = %peer, kind, session, inode,
            "request refused: the certificate's role does not allow it"
        );
        return Err(refusals::wrong_role(peer.role, "this request"));
    }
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
    Ok(())
}

/// Which roles may send which requests.
fn permitted(role: Role, request: &MetaRequest) -> bool {
    match request {
        MetaRequest::OpenSession { .. }
        | MetaRequest::Renew { .. }
        | MetaRequest::Mutate { .. }
        | MetaRequest::WatchedMutate { .. }
        | MetaRequest::HadoopMutate { .. }
        | MetaRequest::ResumeCall { .. }
        | MetaRequest::History { .. }
        | MetaRequest::Query { .. }
        | MetaRequest::WatchedQuery { .. }
        | MetaRequest::Watch { .. }
        | MetaRequest::AwaitLock { .. }
        | MetaRequest::Closed { .. }
        | MetaRequest::Announce { .. }
        | MetaRequest::Stored { .. }
        | MetaRequest::ReportReads { .. }
        | MetaRequest::ReserveSpace { .. }
        | MetaRequest::ReportLoss { .. }
        | MetaRequest::LocateStripe { .. }
        | MetaRequest::ReportBad { .. } => matches!(role, Role::Client | Role::Admin),
        MetaRequest::Node(_) => role == Role::Datanode,
        MetaRequest::Admin(AdminRequest::Keys(request)) => keys::permitted(role, request),
        MetaRequest::Admin(AdminRequest::Console(ConsoleRequest::Login)) => role == Role::Admin,
        MetaRequest::Admin(AdminRequest::Console(ConsoleRequest::Page { .. })) => role == Role::Namenode,
        // With these, a datanode's machine can run `dfs wait-healthy` without a client's key.
        MetaRequest::Admin(AdminRequest::Status | AdminRequest::StatusPage { .. }) => true,
        MetaRequest::Admin(AdminRequest::Upgrade(UpgradeRequest::Status)) if role == Role::Datanode => true,
        MetaRequest::Admin(AdminRequest::Activity { .. } | AdminRequest::Disk) => {
            matches!(role, Role::Client | Role::Admin | Role::Namenode)
        }
        MetaRequest::Admin(AdminRequest::Stripes(StripeRequest::AcceptLoss { .. })) => role == Role::Admin,
        MetaRequest::Admin(AdminRequest::Diagnose(
            DiagnoseRequest::Paths { .. }
            | DiagnoseRequest::SnapshotPaths { .. }
            | DiagnoseRequest::Probe { disks: true },
        )) => role == Role::Admin,
        MetaRequest::Admin(
            AdminRequest::Fsck { .. }
            | AdminRequest::Diagnose(_)
            | AdminRequest::FileInfo { .. }
            | AdminRequest::FileInfoPage { .. }
            | AdminRequest::Stripes(_)
            | AdminRequest::Snapshots
            | AdminRequest::Placement(_)
            | AdminRequest::Settings
            | AdminRequest::Losses { acknowledge: false }
            | AdminRequest::Clients,
        ) => matches!(role, Role::Client | Role::Admin),
        MetaRequest::Admin(AdminRequest::Policy(request)) => policy::permitted(role, request),
        MetaRequest::Admin(AdminRequest::Backup(request)) => {
            role == Role::Admin || (role == Role::Client && matches!(request, BackupRequest::SafeMode))
        }
        MetaRequest::Admin(AdminRequest::Upgrade(request)) => {
            role == Role::Admin || (role == Role::Client && *request == UpgradeRequest::Status)
        }
        // Where the namenodes are is what everybody who may speak to one has to know.
        MetaRequest::Admin(AdminRequest::Group(GroupRequest::Show)) => true,
        MetaRequest::Admin(
            AdminRequest::Initialize { .. }
            | AdminRequest::PurgeLog
            | AdminRequest::ChangeDuty { .. }
            | AdminRequest::Scrub { .. }
            | AdminRequest::SetBalance(_)
            | AdminRequest::SetTrash(_)
            | AdminRequest::SetSetting { .. }
            | AdminRequest::TakeSnapshot { .. }
            | AdminRequest::RemoveSnapshot { .. }
            | AdminRequest::Revoke { .. }
            | AdminRequest::Losses { acknowledge: true }
            | AdminRequest::Group(_),
        ) => role == Role::Admin,
    }
}

/// A span per request, with what it is about. Whoever only asks has one that is off by default: it would take longer to
/// write down what is asked for than to look it up.
fn span_of(request: &MetaRequest, id: Option<TraceId>) -> Span {
    let request_id = trace::field(id);
    let (kind, session, inode) = about(request);
    match request {
        MetaRequest::Query { .. } | MetaRequest::WatchedQuery { .. } => {
            debug_span!("request", kind, session, inode, request_id)
        }
        _ => info_span!("request", kind, session, inode, request_id),
    }
}

/// What kind of request it is, and the session and the inode that it names.
fn about(request: &MetaRequest) -> (&'static str, Option<u64>, Option<u64>) {
    let (kind, session, inode) = match request {
        MetaRequest::OpenSession { .. } => ("open session", None, None),
        MetaRequest::Renew { session } => ("renew", Some(session), None),
        MetaRequest::Mutate { id, op, .. }
        | MetaRequest::WatchedMutate { id, op, .. }
        | MetaRequest::HadoopMutate { id, op, .. } => {
            let effects = Effects::of(op);
            (effects.name, Some(&id.session), effects.subject.map(|inode| inode.0))
        }
        MetaRequest::Query { session, query, .. } | MetaRequest::WatchedQuery { session, query, .. } => {
            ("query", Some(session), query.inode().map(|inode| inode.0))
        }
        MetaRequest::History { session, request, .. } => {
            ("history", Some(session), history::subject(request).map(|inode| inode.0))
        }
        MetaRequest::ResumeCall { session, .. } => ("resume call", Some(session), None),
        MetaRequest::Watch { session } => ("watch", Some(session), None),
        MetaRequest::Stored { session, .. } => ("flush done", Some(session), None),
        MetaRequest::ReportReads { session, .. } => ("report reads", Some(session), None),
        MetaRequest::ReserveSpace { session, .. } => ("reserve space", Some(session), None),
        MetaRequest::ReportLoss { session, .. } => ("report loss", Some(session), None),
        MetaRequest::LocateStripe { .. } => ("locate stripe", None, None),
        MetaRequest::ReportBad { .. } => ("report bad replica", None, None),
        MetaRequest::AwaitLock { session, inode, .. } => ("await lock", Some(session), Some(inode.0)),
        MetaRequest::Closed { session, .. } | MetaRequest::Announce { session, .. } => {
            ("open files", Some(session), None)
        }
        MetaRequest::Node(_) => ("datanode", None, None),
        MetaRequest::Admin(_) => ("admin", None, None),
    };
    (kind, session.map(|session| session.0), inode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::msg::node::NodeRequest;
    use dfs_proto::{ClusterId, SessionId};

    #[test]
    fn each_role_may_do_its_own_and_no_more() {
        let renew = MetaRequest::Renew { session: SessionId(1) };
        let report = NodeRequest::ShardReport { shard: 0, digest: 0, page: 0, last: true, replicas: Vec::new() };
        let node = MetaRequest::Node(report);
        let status = MetaRequest::Admin(AdminRequest::Status);
        let initialize = MetaRequest::Admin(AdminRequest::Initialize {
            cluster: ClusterId([0; 16]),
            members: Vec::new(),
            default_replication: 3,
            min_copies: 2,
        });
        let show = MetaRequest::Admin(AdminRequest::Group(GroupRequest::Show));
        assert!([Role::Client, Role::Admin, Role::Datanode, Role::Namenode].iter().all(|role| permitted(*role, &show)));
        let remove = MetaRequest::Admin(AdminRequest::Group(GroupRequest::Remove { node: dfs_proto::NodeId(1) }));
        assert!(permitted(Role::Admin, &remove) && !permitted(Role::Client, &remove));
        let page = ConsoleRequest::Page { page: "files".into(), query: String::new(), logged_in: true };
        for (request, allowed) in [(ConsoleRequest::Login, Role::Admin), (page, Role::Namenode)] {
            let request = MetaRequest::Admin(AdminRequest::Console(request));
            for role in [Role::Client, Role::Admin, Role::Datanode, Role::Namenode] {
                assert_eq!(permitted(role, &request), role == allowed);
            }
        }
        let may = |role| [&renew, &node, &status, &initialize].map(|request| permitted(role, request));
        assert_eq!(may(Role::Client), [true, false, true, false]);
        assert_eq!(may(Role::Admin), [true, false, true, true]);
        assert_eq!(may(Role::Datanode), [false, true, true, false]);
        assert_eq!(may(Role::Namenode), [false, false, true, false]);
    }
}
