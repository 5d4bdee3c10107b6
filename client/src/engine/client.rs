//! The state of a `Dfs` for one metadata group, and the basic requests to the leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_proto::msg::calls::Call;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::meta::{Answer, Op, OpReply, Query};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{Caller, ErrorKind, RequestId, SessionId};
use dfs_rpc::{Endpoint, Moment, Pool, Tls};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::boxed::Boxed;
use crate::chunk::reader::Reader;
use crate::clock::Ticks;
use crate::cluster::datanodes::Datanodes;
use crate::cluster::hadoop;
use crate::cluster::key::Key;
use crate::cluster::leader::{ATTEMPT, Answered, CallError, Group};
use crate::cluster::limiter::Limiter;
use crate::cluster::session::{Renewed, Session, Sessions, Ticket, session_lost};
use crate::cluster::session_file::SessionFiles;
use crate::config::{ClusterConfig, NodeAddr, Options, group_of};
use crate::deadline::Deadline;
use crate::engine::cache::MetadataCache;
use crate::engine::declaration::Declaration;
use crate::engine::delegated::{Change, DelegatedTree};
use crate::engine::locks::LockTables;
use crate::engine::loss::Losses;
use crate::engine::open::cached::CachedOpens;
use crate::engine::open::prefetch::OpenedAhead;
use crate::engine::open::tracking::OpenFiles;
use crate::engine::quota::Quotas;
use crate::engine::rates::{operations_of_change, operations_of_query};
use crate::engine::read::{Reads, SharedReads};
use crate::engine::rights::{self, Rights};
use crate::engine::tokens::{self, Tokens};
use crate::engine::trash::Removals;
use crate::engine::write::Writes;
use crate::error::{Error, Result, expect_reply, unexpected_answer};
use crate::inode::epochs::Epochs;
use crate::inode::table::Files;

pub(crate) struct Client {
    pub config: ClusterConfig,
    pub options: Options,
    /// Connections to namenodes. They have a UDP socket of their own, so that a small request does not
    /// queue behind bulk bytes.
    meta: Pool,
    pub datanodes: Arc<Datanodes>,
    pub group: Arc<Group>,
    pub key: Key,
    pub limiter: Arc<Limiter>,
    pub sessions: Sessions,
    pub session_files: SessionFiles,
    pub declaration: Declaration,
    pub files: Files,
    pub open_files: Arc<OpenFiles>,
    pub ahead: OpenedAhead,
    pub cached_opens: CachedOpens,
    pub locks: LockTables,
    pub rights: Arc<Rights>,
    pub tokens: Arc<Tokens>,
    pub epochs: Epochs,
    pub writes: Writes,
    pub losses: Losses,
    pub reads: Reads,
    pub quotas: Quotas,
    pub removals: Removals,
    /// The files that got an S3 record before their data, oldest first, each with that record.
    pub early_records: parking_lot::Mutex<std::collections::VecDeque<(dfs_proto::InodeId, dfs_proto::XattrValue)>>,
    pub cache: Arc<MetadataCache>,
    pub delegated: Arc<DelegatedTree>,
    pub ticks: Ticks,
    /// Cancelled by `shutdown`.
    pub stopped: CancellationToken,
}

impl Client {
    /// Must be called within a tokio runtime.
    pub fn new(config: &ClusterConfig, options: Options) -> Result<Arc<Client>> {
        let (tls, options) = (Tls::load(&config.tls)?, options.within(dfs_metrics::memory_limit()));
        if tls.identity().cluster != config.cluster {
            return Err(Error::new(
                ErrorKind::Forbidden,
                format!(
                    "the certificate belongs to cluster {}, but the configuration is for cluster {}",
                    tls.identity().cluster,
                    config.cluster
                ),
            ));
        }
        let meta = Pool::new(Endpoint::client(&options.network, &tls)?);
        let datanodes =
            Arc::new(Datanodes::new(Pool::new(Endpoint::data_client(&options.network, &tls)?), &config.datanodes));
        let shared = SharedReads::new(&options);
        Ok(Client::start(config, options, &tls, meta, datanodes, shared, None))
    }

    /// A client of another metadata group. It shares this one's sockets, rate limits, read-ahead budget and local cache.
    pub fn for_group(&self, namenodes: Vec<NodeAddr>) -> Arc<Client> {
        let (config, shared) = (ClusterConfig { namenodes, ..self.config.clone() }, self.reads.shared.clone());
        Client::start(
            &config,
            self.options.clone(),
            &self.key.tls,
            self.meta.clone(),
            self.datanodes.clone(),
            shared,
            Some(self.limiter.clone()),
        )
    }

    fn start(
        config: &ClusterConfig,
        options: Options,
        tls: &Tls,
        meta: Pool,
        datanodes: Arc<Datanodes>,
        shared: SharedReads,
        limiter: Option<Arc<Limiter>>,
    ) -> Arc<Client> {
        let group = Arc::new(Group::new(meta.clone(), datanodes.pool.clone(), config, &options.network));
        datanodes.reachability.report_to(&group);
        let rights = Arc::new(Rights::default());
        let stopped = CancellationToken::new();
        let client = Arc::new(Client {
            limiter: limiter.unwrap_or_else(|| Limiter::new(&group, tls.identity().id, stopped.clone())),
            key: Key::new(tls.clone(), group.clone()),
            sessions: Sessions::new(group.clone(), &options.description),
            session_files: SessionFiles::new(options.session_folder.clone(), &tls.identity()),
            declaration: Declaration::default(),
            files: Files::default(),
            open_files: Arc::default(),
            ahead: OpenedAhead::default(),
            cached_opens: CachedOpens::default(),
            locks: LockTables::default(),
            tokens: Arc::new(Tokens::new(rights.clone())),
            rights,
            epochs: Epochs::default(),
            writes: Writes::new(&options),
            losses: Losses::default(),
            quotas: Quotas::default(),
            removals: Removals::default(),
            early_records: Default::default(),
            reads: Reads::new(shared, Reader::new(datanodes.clone(), group.clone())),
            cache: Arc::default(),
            // Delegations need the invalidation stream, on which the leader recalls them.
            delegated: DelegatedTree::new(options.write_behind && options.cache_metadata),
            ticks: Ticks::start(),
            config: config.clone(),
            options,
            meta,
            datanodes,
            group,
            stopped,
        });
        client.group.start_checking_in(client.stopped.clone());
        client.start_committer();
        client.start_writeback_clock();
        client.start_cache_stream();
        client.start_sending_names();
        client.start_reporting();
        client.reads.reader.local.start_closing_idle(client.stopped.clone());
        client
    }

    /// Called every second.
    pub fn close_unused_connections(&self) {
        self.meta.close_unused(NAMENODE_UNUSED);
        self.datanodes.pool.close_unused(DATANODE_UNUSED);
    }

    /// Runs `task` in the background, until the client is shut down or dropped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stopped.clone().run_until_cancelled_owned(task));
    }

    /// The metadata group to which this client sends its requests.
    pub fn group_id(&self) -> GroupId {
        group_of(&self.config.namenodes)
    }

    pub fn deadline(&self) -> Deadline {
        Deadline::of(&self.options)
    }

    /// Returns the session. The first call opens it and starts to renew it.
    pub fn session(self: &Arc<Self>, deadline: Deadline) -> Boxed<'_, Result<Arc<Session>>> {
        Box::pin(async move {
            self.key.scope(deadline).await?;
            self.await_replay(deadline).await?;
            self.session_during_replay(deadline).await
        })
    }

    /// As `session`, but does not wait for the replay of an expired one.
    pub async fn session_during_replay(self: &Arc<Self>, deadline: Deadline) -> Result<Arc<Session>> {
        if self.stopped.is_cancelled() && self.sessions.current().is_none() {
            // Nothing would renew or close a new session, and the leader would warn when it expires.
            return Err(Error::new(ErrorKind::Unavailable, "the client has been shut down"));
        }
        let (session, opened) = self.sessions.ensure(deadline).await?;
        if opened {
            self.session_files.keep(session.id());
            tokio::spawn(keep_alive(Arc::downgrade(self), session.clone()));
            if self.files.any_open() {
                // These files were opened in a session that has expired. Report them, so that the leader keeps those
                // that still have a name.
                let (client, session) = (self.clone(), session.clone());
                tokio::spawn(async move { client.announce(&session).await });
            }
        }
        if self.declaration.is_untried(session.id()) {
            Box::pin(self.declare(session.id(), deadline)).await;
        }
        Ok(session)
    }

    /// Sends the request that `request` builds for the session, and repeats it in a new session if that one has expired.
    pub async fn call_in_session<C: Call>(
        self: &Arc<Self>,
        request: impl Fn(SessionId) -> C,
        attempt: Duration,
        deadline: Deadline,
    ) -> Result<C::Reply> {
        loop {
            let session = self.session(deadline).await?.id();
            match self.group.call(&request(session), attempt, deadline).await {
                Err(failed) if failed.error.kind == ErrorKind::SessionExpired => self.session_expired(session),
                reply => return Ok(reply?),
            }
        }
    }

    /// Applies a change of the namespace exactly once. If the session expired before anything was sent, the client uses
    /// a new one.
    pub fn mutate<'a>(self: &'a Arc<Self>, caller: &'a Caller, op: Op) -> Boxed<'a, Result<OpReply>> {
        self.mutate_qualified(caller, op, None)
    }

    /// As `mutate`. The leader decides an operation that has a qualifier, also in a delegated directory.
    pub fn mutate_qualified<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        mut op: Op,
        qualifier: Option<Qualifier>,
    ) -> Boxed<'a, Result<OpReply>> {
        Box::pin(async move {
            self.charge_operations(caller, operations_of_change(&op)).await?;
            self.commit_closed_before(&op).await;
            let mut asking = match self.change_locally(caller, &mut op, qualifier.is_some()).await? {
                Change::Done(reply) => return Ok(reply),
                Change::Ask(asking) => asking,
            };
            let deadline = self.deadline();
            loop {
                let session = self.session(deadline).await?;
                let asked = Moment::now();
                asking.is_in_doubt = true;
                let outcome = self.send_mutation(&session, caller, op.clone(), qualifier.as_ref(), deadline).await;
                asking.is_in_doubt = outcome.as_ref().is_err_and(|failed| failed.unknown);
                match outcome {
                    Err(failed) if failed.error.kind == ErrorKind::SessionExpired => {
                        self.session_expired(session.id());
                        if failed.unknown {
                            return Err(failed.error);
                        }
                    }
                    Err(failed) => return Err(failed.error),
                    Ok(reply) => {
                        self.changed_there(&session, &op, &reply, asked);
                        return Ok(reply);
                    }
                }
            }
        })
    }

    /// Sends one mutation in exactly this session, and retries it under its request number until the deadline.
    pub fn mutate_in<'a>(
        &'a self,
        session: &'a Arc<Session>,
        caller: &'a Caller,
        op: Op,
        deadline: Deadline,
    ) -> Boxed<'a, std::result::Result<OpReply, CallError>> {
        self.send_mutation(session, caller, op, None, deadline)
    }

    pub fn send_mutation<'a>(
        &'a self,
        session: &'a Arc<Session>,
        caller: &'a Caller,
        op: Op,
        qualifier: Option<&'a Qualifier>,
        deadline: Deadline,
    ) -> Boxed<'a, std::result::Result<OpReply, CallError>> {
        Box::pin(async move {
            // The guard lasts until the change ends, whatever its outcome.
            let mut changing = self.cache.changing(&op);
            changing.invalidate_kernel_cache().await;
            if self.options.cache_metadata && matches!(op, Op::Rename { .. }) {
                self.open_files.hurry_if_written();
            }
            let reads = if let Op::RecordReads { reads } = &op { Some(reads.clone()) } else { None };
            let ticket = session.begin();
            let (id, acked_below, caller) = (ticket.id(), ticket.acked_below(), crate::author::mark(caller));
            let wants_post_op = (self.options.cache_metadata || self.cache.caches_paths()) && changing.names_any();
            let cache_stream = wants_post_op.then(|| self.cache.cache_stream(session.id())).flatten();
            let request = MetaRequest::Mutate { id, acked_below, caller, cache_stream, hadoop: hadoop::mark(&op), op };
            changing.in_doubt = Some(id);
            let answered = self.ask_for_change(request, qualifier, &ticket, deadline).await;
            changing.in_doubt = answered.as_ref().is_err_and(|failed| failed.unknown).then_some(id);
            let answered = answered.inspect_err(|failed| {
                if failed.unknown {
                    self.cache.anything_may_have_changed();
                }
            })?;
            self.cache.settled_below(RequestId { number: acked_below, ..id });
            if answered.repeated {
                // The reply to a retry does not list what the first attempt changed.
                self.cache.anything_may_have_changed();
            }
            match answered.reply {
                MetaReply::Mutated { reply, changed: None } => Ok(reply),
                MetaReply::Mutated { reply, changed: Some(changed) } => {
                    if let Some(reads) = reads {
                        self.cache.reads_recorded(&reads);
                    } else {
                        self.cache.changed(&changed, &changing, &reply);
                        self.drop_opens(&changed);
                    }
                    Ok(reply)
                }
                MetaReply::MutatedWithEntries { reply, changed, post_op, valid_ms } => {
                    self.cache.learn_post_op(&changed, changing, &post_op, Duration::from_millis(valid_ms.into()));
                    self.drop_opens(&changed);
                    Ok(reply)
                }
                _ => Err(CallError { error: unexpected_answer("Mutate"), unknown: true }),
            }
        })
    }

    /// Sends a mutation until the deadline. It periodically updates the request's acknowledgement of the session's
    /// other requests, because the namenode may refuse this one until it has that.
    ///
    /// While too few datanodes accept writes, a request for a chunk fails, and the next attempt uses another number.
    /// Keeping one number for that whole time would block all other requests of the session (`namenode/CONSISTENCY.md`,
    /// section 2). A request that may have been applied keeps its number, so that the client learns of its chunk.
    async fn ask_for_change(
        &self,
        mut request: MetaRequest,
        qualifier: Option<&Qualifier>,
        ticket: &Ticket,
        deadline: Deadline,
    ) -> std::result::Result<Answered, CallError> {
        let (mut unknown_since, mut timed_out) = (None, None::<Error>);
        loop {
            let within = deadline.cap(ACKNOWLEDGE);
            let qualified = qualifier.map(|qualifier| {
                Box::new(MetaRequest::Qualified { qualifier: qualifier.clone(), request: Box::new(request.clone()) })
            });
            let sent = qualified.as_deref().unwrap_or(&request);
            let failed = match self.group.call_noting(sent, ATTEMPT, Deadline::after(within)).await {
                Ok(answered) => {
                    return Ok(Answered { repeated: answered.repeated || unknown_since.is_some(), ..answered });
                }
                Err(failed) => failed,
            };
            if failed.unknown {
                unknown_since = Some(Instant::now());
            }
            let goes_on = match failed.error.kind {
                ErrorKind::Timeout => within == ACKNOWLEDGE,
                ErrorKind::TooFewNodes if unknown_since.is_some_and(|since| since.elapsed() < DECIDED) => {
                    tokio::time::sleep(deadline.cap(TOO_FEW_PAUSE)).await;
                    !deadline.passed()
                }
                _ => false,
            };
            if !goes_on {
                // The last call may have been too short for the leader to say what it waits for.
                let earlier = timed_out.filter(|_| failed.error.kind == ErrorKind::Timeout && within < ATTEMPT);
                return Err(CallError { error: earlier.unwrap_or(failed.error), unknown: unknown_since.is_some() });
            }
            timed_out = Some(failed.error).filter(|error| error.kind == ErrorKind::Timeout);
            if let MetaRequest::Mutate { acked_below, .. } = &mut request {
                *acked_below = ticket.acked_below();
            }
        }
    }

    /// A linearizable read.
    pub fn query<'a>(self: &'a Arc<Self>, caller: &'a Caller, query: Query) -> Boxed<'a, Result<Answer>> {
        Box::pin(async move {
            self.charge_operations(caller, operations_of_query(&query)).await?;
            if let Some(answer) = self.answer_locally(caller, &query).await? {
                return Ok(answer);
            }
            let deadline = self.deadline();
            loop {
                let session = self.session(deadline).await?;
                match self.query_in(&session, caller, query.clone(), deadline).await {
                    Err(error) if error.kind == ErrorKind::SessionExpired => self.session_expired(session.id()),
                    other => return other,
                }
            }
        })
    }

    /// Sends a query that carries a grant of exactly this session.
    pub async fn query_in(
        &self,
        session: &Session,
        caller: &Caller,
        query: Query,
        deadline: Deadline,
    ) -> Result<Answer> {
        let request = MetaRequest::Query { session: session.id(), caller: caller.clone(), query, cache_stream: None };
        let reply = self.group.call(&request, ATTEMPT, deadline).await?;
        expect_reply!(reply, MetaReply::Answer(answer) => answer, "Query")
    }

    /// Drops the state of a session that has ended. A mount replays its pending changes; any other client loses the data
    /// that is neither committed nor journaled. Files get new grants when they need them.
    pub fn session_expired(self: &Arc<Self>, session: SessionId) {
        let _dropping = self.losses.dropping.lock();
        if let Some(current) = self.sessions.get(session).filter(|_| self.losses.is_mount()) {
            self.expire_and_replay(&current);
        } else if self.sessions.forget(session) {
            self.cache.session_over();
            self.delegated.session_over(session, &session_lost());
            self.abandon_writes(&session_lost(), |file| self.fail_file(file, &session_lost()));
            self.files.session_over();
        } else {
            return;
        }
        rights::change(self, |table, now| table.session_ended(session, now));
        tokens::forget_session(self);
    }

    /// Closes a session as if its process had died, so that the leader replays what it can of the session's journal.
    pub async fn abandon_session(self: &Arc<Self>, session: SessionId) {
        self.delegated.fail_next_sync(session_lost());
        let other = Arc::new(Session::of_another(session));
        let _ = self.mutate_in(&other, &Caller::ROOT, Op::CloseSession, Deadline::NEVER).await;
        self.session_expired(session);
    }

    /// Stops the background tasks, and closes the session.
    pub async fn close(&self) {
        // The end of the session seals the remaining chunks, at the same length.
        self.stopped.cancel();
        if let Some(session) = self.sessions.take() {
            let is_abandoned = super::loss::activity::has_pending(self) || self.delegated.journaled_bytes() > 0;
            let session = if is_abandoned { Arc::new(Session::of_another(session.id())) } else { session };
            let deadline = Deadline::after(CLOSE_SESSION);
            if let Err(failed) = self.mutate_in(&session, &Caller::ROOT, Op::CloseSession, deadline).await {
                warn!(error = %failed.error, "failed to close the session; it will expire");
            }
            self.session_files.clear();
        }
    }

    /// Closes the connections, which the clients of all groups share.
    pub async fn disconnect(&self) {
        self.datanodes.close().await;
        self.meta.endpoint().close().await;
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stopped.cancel();
    }
}

/// How long the client waits for the namenode to close a session; it expires by itself otherwise.
pub(crate) const CLOSE_SESSION: Duration = Duration::from_secs(5);

/// How long the client retries a mutation before it updates the acknowledgement in it.
const ACKNOWLEDGE: Duration = Duration::from_secs(5);

/// How long the client keeps a connection that it does not use. Its check-ins keep the one to the leader. A new connection
/// to a datanode costs more, because it has to find the path's packet size and congestion window again.
const NAMENODE_UNUSED: Duration = Duration::from_secs(8);
const DATANODE_UNUSED: Duration = Duration::from_secs(30);

const TOO_FEW_PAUSE: Duration = Duration::from_millis(500);

/// After this long, a request with an unknown outcome has been applied or never will be: its entry has been committed,
/// or overwritten by a new leader. If there was no leader for that whole time, a chunk may stay open until the session
/// ends.
const DECIDED: Duration = Duration::from_secs(30);

/// The longest delay of a lease renewal after the machine resumes from suspend.
const LATE: Duration = Duration::from_millis(500);

/// As `sleep`, but on a clock that runs while the machine is suspended. After a resume, many calls wait for the
/// renewal.
async fn pause(time: Duration, ticks: Ticks) {
    let end = Moment::now() + time;
    loop {
        let left = end.since(Moment::now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(ticks.until_next(LATE))).await;
    }
}

/// Renews the lease at each third of its length, until the session ends or the client is dropped.
pub(super) async fn keep_alive(client: Weak<Client>, session: Arc<Session>) {
    let period = Duration::from_millis(session.grant.lease_ms) / 3;
    let Some(ticks) = client.upgrade().map(|client| client.ticks) else { return };
    loop {
        pause(period, ticks).await;
        let Some(client) = client.upgrade() else { return };
        if client.sessions.get(session.id()).is_none() {
            return;
        }
        match client.sessions.renew(&session).await {
            Err(_) => {
                client.session_expired(session.id());
                return;
            }
            Ok(Renewed::Announce) => {
                super::locks::report::introduce_again(&client, session.id());
                if let Err(error) = client.announce(&session).await {
                    // The leader asks again at the next renewal.
                    debug!(%error, "failed to report open files to the new leader");
                }
            }
            Ok(Renewed::Done) => client.declare(session.id(), Deadline::after(period / 4)).await,
        }
        client.report_noted_readers();
        let session = session.clone();
        tokio::spawn(async move { client.follow_min_copies(&session, Deadline::after(period / 2)).await });
    }
}
