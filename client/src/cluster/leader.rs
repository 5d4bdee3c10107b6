//! Sends requests to the leader: finds it, and retries during an election.
//!
//! A namenode that was killed produces no error, only silence. If a reply is late, the client therefore sends the same
//! request to the other namenodes, which name the leader or serve it. This is safe because a mutation takes effect only
//! once. The first call that finds a new leader redirects all waiting calls.

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfs_proto::limits::NAMENODES_MAX;
use dfs_proto::msg::admin::AdminRequest;
use dfs_proto::msg::backup::BackupRequest;
use dfs_proto::msg::calls::Call;
use dfs_proto::msg::group::{GroupReply, GroupRequest, GroupStatus};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::stripes::StripeRequest;
use dfs_proto::release::Release;
use dfs_proto::{ErrorKind, NodeId, Plane, Role};
use dfs_rpc::{Connection, Network, Pool, RpcError, Target, Tls};
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

use crate::boxed::Boxed;
use crate::cluster::check_in::CheckIns;
use crate::cluster::contact::Contact;
use crate::cluster::revoked::RevokedNodes;
use crate::cluster::survey::Survey;
use crate::config::remembered::Remembered;
use crate::config::{ClusterConfig, NodeAddr, group_of};
use crate::deadline::{self, Deadline};
use crate::error::Error;

/// The deadline of one attempt at one namenode, which may be alive but slow.
pub(crate) const ATTEMPT: Duration = Duration::from_secs(3);

/// A leader that has not answered for this long may be dead. The client then also asks the other namenodes, each for at
/// most `LOOK`, and repeats that after `LOOK_PAUSE` while they know no other leader.
const QUIET: Duration = Duration::from_millis(400);
const LOOK: Duration = Duration::from_millis(400);
const LOOK_PAUSE: Duration = Duration::from_millis(150);

/// The pause between rounds over the group. The actual pause is random, between half of the current value and all of
/// it.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How long the client skips a namenode that did not answer, although others still call it the leader. Followers name a
/// dead leader until the election.
const SUSPICION: Duration = Duration::from_secs(3);

pub(crate) struct Group {
    pool: Pool,
    /// The configured namenodes, and the further members that they report. The list only grows, so an index always
    /// means the same namenode.
    namenodes: RwLock<Members>,
    /// Index of the one that answered last.
    leader: watch::Sender<usize>,
    pub(super) check_ins: CheckIns,
    pub(super) revoked: RevokedNodes,
    pub(super) survey: Survey,
}

#[derive(Default)]
struct Members(Vec<Arc<Namenode>>);

struct Namenode {
    node: NodeId,
    name: String,
    addr: RwLock<SocketAddr>,
    /// The first known address. If the configuration has a host name, dialling this one resolves the name again.
    first_addr: SocketAddr,
    /// The remembered address at the start, and the first address after silence at another. Either may be the current
    /// one, so the client dials both until one answers.
    alternative: RwLock<Option<SocketAddr>>,
    /// The namenode was removed from the group, and is asked only as a last resort.
    gone: AtomicBool,
    /// When the namenode stopped answering. An answer clears this.
    silent: Mutex<Option<Instant>>,
    contact: Mutex<Contact>,
    /// Each scan that is running there holds a clone.
    scans: Arc<()>,
}

impl Namenode {
    fn new(node: NodeId, name: String, addr: SocketAddr) -> Arc<Namenode> {
        Arc::new(Namenode {
            node,
            name,
            addr: RwLock::new(addr),
            first_addr: addr,
            alternative: RwLock::new(None),
            gone: AtomicBool::new(false),
            silent: Mutex::new(None),
            contact: Mutex::default(),
            scans: Arc::default(),
        })
    }

    fn target(&self) -> Target {
        Target { plane: Plane::Meta, role: Role::Namenode, node: self.node, addr: *self.addr.read() }
    }

    /// Makes the next connection also try the first address, if the client has learned another since.
    fn fall_back(&self) {
        if self.target().addr != self.first_addr {
            *self.alternative.write() = Some(self.first_addr);
        }
    }
}

impl Members {
    /// The configured namenodes in their order, and then the other remembered ones.
    fn new(configured: &[NodeAddr], remembered: &[NodeAddr]) -> Members {
        let mut namenodes: Vec<Arc<Namenode>> = Vec::new();
        for node in configured.iter().chain(remembered) {
            match namenodes.iter().find(|known| known.node == node.id) {
                Some(known) => *known.alternative.write() = Some(node.addr).filter(|addr| *addr != *known.addr.read()),
                None => namenodes.push(Namenode::new(node.id, node.name.clone(), node.addr)),
            }
        }
        Members(namenodes)
    }

    /// Updates the members from a namenode that follows a leader. Returns false for any other answer.
    fn learn(&mut self, status: &GroupStatus) -> bool {
        if status.leader.is_none() || status.members.is_empty() || status.members.len() > NAMENODES_MAX {
            return false;
        }
        let namenodes = &mut self.0;
        for namenode in namenodes.iter() {
            let gone = !status.members.iter().any(|member| member.node == namenode.node);
            if gone != namenode.gone.swap(gone, Ordering::Relaxed) {
                debug!(node = %namenode.name, gone, "the namenode group has changed");
            }
        }
        for member in &status.members {
            match namenodes.iter().find(|namenode| namenode.node == member.node) {
                // A wildcard says where a namenode listens, not where it is reached.
                Some(_) if member.addr.ip().is_unspecified() => {}
                // It has just answered at the known address, which may be a translated one.
                Some(_) if member.node == status.from => {}
                Some(known) => {
                    if std::mem::replace(&mut *known.addr.write(), member.addr) != member.addr {
                        debug!(node = %member.name, addr = %member.addr, "a namenode has a new address");
                        *known.silent.lock() = None;
                        // The new address may be in a network that this client cannot reach.
                        known.fall_back();
                    }
                }
                None => {
                    debug!(node = %member.name, addr = %member.addr, "the group has a new member");
                    namenodes.push(Namenode::new(member.node, member.name.clone(), member.addr));
                }
            }
        }
        true
    }
}

/// A call that was served.
pub(crate) struct Answered<A = MetaReply> {
    pub reply: A,
    /// The outcome of an earlier attempt is unknown.
    pub repeated: bool,
}

/// A call that failed.
#[derive(Debug)]
pub(crate) struct CallError {
    pub error: Error,
    /// The outcome of an attempt is unknown, so the request may have been applied.
    pub unknown: bool,
}

impl From<CallError> for Error {
    fn from(failed: CallError) -> Error {
        failed.error
    }
}

impl Group {
    pub fn new(pool: Pool, datanodes: Pool, config: &ClusterConfig, network: &Network) -> Group {
        let file = matches!(network, Network::Udp)
            .then(|| Remembered::of(config.cluster, group_of(&config.namenodes), &config.tls.cert));
        let remembered = file.as_ref().map(Remembered::load).unwrap_or_default();
        let members = Members::new(&config.namenodes, &remembered);
        let first = members.0.iter().position(|known| remembered.iter().any(|node| node.id == known.node));
        let saved = if remembered.is_empty() { config.namenodes.clone() } else { remembered };
        Group {
            survey: Survey::new(config.namenodes.len().max(saved.len()), members.0.len()),
            revoked: RevokedNodes::new(group_of(&config.namenodes), pool.clone(), datanodes),
            pool,
            namenodes: RwLock::new(members),
            leader: watch::channel(first.unwrap_or(0)).0,
            check_ins: CheckIns::new(file, saved),
        }
    }

    pub(super) fn tls(&self) -> &Tls {
        self.pool.endpoint().tls()
    }

    /// The index of the namenode that last answered as the leader.
    pub fn leader(&self) -> usize {
        *self.leader.borrow()
    }

    pub fn len(&self) -> usize {
        self.namenodes.read().0.len()
    }

    pub fn node(&self, index: usize) -> NodeId {
        self.at(index).node
    }

    pub fn name(&self, index: usize) -> String {
        self.at(index).name.clone()
    }

    /// The namenodes at their known addresses, by index.
    pub fn targets(&self) -> Vec<Target> {
        self.namenodes.read().0.iter().map(|namenode| namenode.target()).collect()
    }

    fn at(&self, index: usize) -> Arc<Namenode> {
        self.namenodes.read().0[index].clone()
    }

    /// Whether that namenode was removed from the group.
    pub fn is_gone(&self, index: usize) -> bool {
        self.at(index).gone.load(Ordering::Relaxed)
    }

    /// The indexes of the namenodes that have not been removed from the group.
    pub fn members(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(move |index| !self.is_gone(*index))
    }

    /// Asks one namenode for the members of the group, and updates the list.
    pub async fn learn_from(&self, index: usize) {
        self.learn_within(index, LOOK).await;
    }

    /// As `learn_from`. Returns whether that namenode answered as the leader.
    pub(super) fn learn_within(&self, index: usize, within: Duration) -> Boxed<'_, bool> {
        Box::pin(async move {
            if let Ok(GroupReply::Members(status)) = self.attempt(index, &GroupRequest::Show, within).await {
                self.learn(&status).await;
                return status.leader == Some(status.from);
            }
            false
        })
    }

    pub async fn learn(&self, status: &GroupStatus) {
        let is_valid = self.namenodes.write().learn(status);
        if is_valid {
            self.revoked.accept_members(status);
            self.check_ins.remember(status).await;
        }
    }

    /// Sends a request to the current leader, and retries until the deadline. `attempt` bounds each try.
    pub async fn call<C: Call>(
        &self,
        request: &C,
        attempt: Duration,
        deadline: Deadline,
    ) -> Result<C::Reply, CallError> {
        let answered = self.call_noting(request.request().borrow(), attempt, deadline).await?;
        dfs_rpc::unpack::<C>(answered.reply).map_err(|error| CallError { error: error.into(), unknown: false })
    }

    /// As `call`, and reports whether an earlier attempt may have been applied. The future is large, so it is boxed: it
    /// would otherwise be part of every operation that might send a request, even those that are answered locally. Its
    /// rarely used parts have their own boxes, because it is copied for each request.
    #[inline(never)]
    pub fn call_noting<'a, W: DeserializeOwned + Send + Sync + 'static>(
        &'a self,
        request: &'a MetaRequest,
        attempt: Duration,
        deadline: Deadline,
    ) -> Boxed<'a, Result<Answered<W>, CallError>> {
        Box::pin(async move {
            let mut route = Route::new(self.len(), *self.leader.borrow());
            let mut unknown = false;
            let mut reason = None;
            // The leader fails a scan that makes no progress, and the connection ends if the leader dies. So the
            // deadline limits only the search for a leader that runs the scan.
            let is_scan = matches!(
                request,
                MetaRequest::Check { .. }
                    | MetaRequest::Admin(
                        AdminRequest::Fsck { .. }
                            | AdminRequest::ChangeAdminState { .. }
                            | AdminRequest::Backup(BackupRequest::List)
                            | AdminRequest::Stripes(StripeRequest::AcceptLoss { .. })
                    )
            );
            let is_long = is_scan || matches!(request, MetaRequest::Admin(AdminRequest::Diagnose(_)));
            loop {
                let (at, sent) = (route.at, Instant::now());
                let scanning = is_long.then(|| self.at(at).scans.clone());
                let within = if is_scan { Duration::MAX } else { deadline.cap(attempt) };
                let found = tokio::select! {
                    biased;
                    answer = self.exchange_noting(at, request, within) => Found::Answer(at, answer),
                    found = self.look_round(at, request, deadline) => {
                        // The abandoned attempt may still be applied.
                        unknown = true;
                        found
                    }
                };
                drop(scanning);
                let (at, error) = match found {
                    Found::Answer(at, Ok(reply)) => {
                        self.leader_answered(at).await;
                        return Ok(Answered { reply, repeated: unknown });
                    }
                    Found::Answer(at, Err(error)) => (at, error),
                    Found::Moved => continue,
                    Found::Leader(index) => {
                        debug!(silent = %self.name(at), next = %self.name(index), "the leader has changed");
                        self.silent(at, sent);
                        route.at = index;
                        continue;
                    }
                };
                route.at = at;
                if self.names_a_leader_out_of_reach(&error) {
                    Box::pin(self.learn_from(at)).await;
                }
                route.count = self.len();
                let Some(turn) = Turn::after(&error, |id| self.index_of(id)) else {
                    return Err(CallError { error: error.into(), unknown });
                };
                unknown |= may_have_arrived(&error);
                reason = Reason::after(reason, self.node(at), &error, attempt);
                let pause = route.turn(turn, |index| self.is_silent(index));
                debug!(
                    node = %self.name(at), %error, next = %self.name(route.at),
                    "the namenode did not serve the request"
                );
                if deadline.cap(Duration::MAX) <= pause {
                    return Err(CallError { error: gave_up(&self.name(at), error, reason), unknown });
                }
                if !pause.is_zero() {
                    tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..=1.0))).await;
                    // Another request may have found the leader meanwhile.
                    let leader = *self.leader.borrow();
                    if !self.is_silent(leader) && self.is_silent(route.at) {
                        route.at = leader;
                    }
                }
            }
        })
    }

    /// Returns when a namenode other than the one at `at`, which is being asked, serves the request or is known to
    /// lead. Otherwise it waits for ever, because the attempt has its own deadline.
    async fn look_round<W: DeserializeOwned + Send + Sync + 'static>(
        &self,
        at: usize,
        request: &MetaRequest,
        deadline: Deadline,
    ) -> Found<W> {
        tokio::select! {
            found = self.ask_others(at, request, deadline) => found,
            leader = self.other_leader(at) => Found::Leader(leader),
        }
    }

    async fn ask_others<W: DeserializeOwned + Send + Sync + 'static>(
        &self,
        at: usize,
        request: &MetaRequest,
        deadline: Deadline,
    ) -> Found<W> {
        // A request that waits for a lock normally gets no reply for a while.
        let awaited = match request {
            MetaRequest::AwaitLock { wait_ms, .. } => Duration::from_millis(*wait_ms),
            _ => Duration::ZERO,
        };
        let (dialled, mut address_checked) = (self.at(at).target(), false);
        tokio::time::sleep(QUIET + awaited).await;
        loop {
            let count = self.len();
            for index in (1..count).map(|step| (at + step) % count).filter(|index| !self.is_gone(*index)) {
                // So short a silence means little, and is not recorded.
                let answer = self.exchange(index, request, deadline.cap(LOOK)).await;
                if let Err(error) = &answer {
                    match Turn::after(error, |id| self.index_of(id)) {
                        Some(Turn::Leader(named)) if named != at => return Found::Leader(named),
                        // The quiet namenode still leads, perhaps at another address.
                        Some(Turn::Leader(_)) if !address_checked => {
                            address_checked = true;
                            Box::pin(self.learn_from(index)).await;
                            if self.at(at).target() != dialled {
                                return Found::Moved;
                            }
                            continue;
                        }
                        Some(Turn::Leader(_) | Turn::Elsewhere) => continue,
                        // That namenode leads or is about to, or the error is final.
                        Some(Turn::Later) | None => {}
                    }
                }
                return Found::Answer(index, answer);
            }
            tokio::time::sleep(LOOK_PAUSE.mul_f64(rand::random_range(0.5..=1.0))).await;
        }
    }

    /// A connection to the last known leader, and its index.
    pub async fn leader_connection(&self) -> Result<(usize, Connection), RpcError> {
        let leader = *self.leader.borrow();
        Ok((leader, deadline::within(ATTEMPT, self.connect(leader)).await?))
    }

    /// Returns when a namenode other than the one at `at` has served another call.
    pub async fn other_leader(&self, at: usize) -> usize {
        let mut leader = self.leader.subscribe();
        loop {
            if leader.changed().await.is_err() {
                // The sender lives in `self`.
                std::future::pending::<()>().await;
            }
            let leader = *leader.borrow_and_update();
            if leader != at {
                return leader;
            }
        }
    }

    pub(super) fn found(&self, leader: usize) {
        self.leader.send_if_modified(|known| std::mem::replace(known, leader) != leader);
    }

    fn index_of(&self, id: u64) -> Option<usize> {
        self.namenodes.read().0.iter().position(|namenode| namenode.node.0 == id)
    }

    /// Whether a follower points at a leader that the client does not know, or that is silent at its known address.
    fn names_a_leader_out_of_reach(&self, error: &RpcError) -> bool {
        let RpcError::Refused(error) = error else { return false };
        error.kind == ErrorKind::NotLeader
            && error.leader.is_some_and(|id| self.index_of(id).is_none_or(|at| self.is_silent(at)))
    }

    /// Asks one namenode once, leader or not.
    pub async fn ask<C: Call>(&self, index: usize, request: &C, within: Duration) -> Result<C::Reply, RpcError> {
        dfs_rpc::unpack::<C>(self.exchange_noting(index, request.request().borrow(), within).await?)
    }

    /// Asks all members at once, and returns the replies that arrive in time.
    pub async fn ask_each<C: Call>(&self, request: &C, within: Duration) -> Vec<C::Reply> {
        let asked: Vec<_> = self.members().map(|index| self.ask(index, request, within)).collect();
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// As `exchange`, and records whether the namenode has answered.
    async fn exchange_noting<W: DeserializeOwned + Send + Sync + 'static>(
        &self,
        index: usize,
        request: &MetaRequest,
        within: Duration,
    ) -> Result<W, RpcError> {
        let sent = Instant::now();
        let answer = self.exchange(index, request, within).await;
        match &answer {
            Err(RpcError::Timeout(_) | RpcError::Unreachable { .. } | RpcError::Closed(_)) => self.silent(index, sent),
            _ => {
                let namenode = self.at(index);
                *namenode.silent.lock() = None;
                namenode.contact.lock().record_answer(Instant::now());
            }
        }
        answer
    }

    /// The release that a namenode runs. The connection reports it, and is already open after a request.
    pub async fn release_of(&self, index: usize, within: Duration) -> Result<Release, RpcError> {
        let target = self.at(index).target();
        Ok(deadline::within(within, self.pool.get(&target)).await?.release())
    }

    /// As `ask`, but the client does not remember a namenode's silence.
    pub(super) async fn attempt<C: Call>(
        &self,
        index: usize,
        request: &C,
        within: Duration,
    ) -> Result<C::Reply, RpcError> {
        dfs_rpc::unpack::<C>(self.exchange(index, request.request().borrow(), within).await?)
    }

    /// Sends one request and receives its reply. It is compiled once for each `Call::Wire`, not for each `Call`.
    #[inline(never)]
    fn exchange<'a, W: DeserializeOwned + Send + Sync + 'static>(
        &'a self,
        index: usize,
        request: &'a MetaRequest,
        within: Duration,
    ) -> Boxed<'a, Result<W, RpcError>> {
        let exchange = self.exchange_unverified(index, request, within);
        if self.survey.is_done() { exchange } else { Box::pin(self.with_survey(index, exchange)) }
    }

    /// As `exchange`, but the answer may come from a removed namenode.
    #[inline(never)]
    pub(super) fn exchange_unverified<'a, W: DeserializeOwned + Send + Sync + 'static>(
        &'a self,
        index: usize,
        request: &'a MetaRequest,
        within: Duration,
    ) -> Boxed<'a, Result<W, RpcError>> {
        Box::pin(async move {
            deadline::within(within, async { dfs_rpc::ask(&self.connect(index).await?, request).await }).await
        })
    }

    pub(super) async fn connect(&self, index: usize) -> Result<Connection, RpcError> {
        let namenode = self.at(index);
        let (target, alternative) = (namenode.target(), *namenode.alternative.read());
        let Some(addr) = alternative else { return self.pool.get(&target).await };
        let dial =
            |target: Target| Box::pin(async move { Ok::<_, RpcError>((target.addr, self.pool.get(&target).await?)) });
        let ((addr, connection), _) = futures::future::select_ok([target, Target { addr, ..target }].map(dial)).await?;
        if namenode.alternative.write().take().is_some() {
            *namenode.addr.write() = addr;
        }
        Ok(connection)
    }

    /// Records that a namenode did not answer. A connection to a dead process would keep swallowing requests, so the
    /// next request dials again. While a scan is running, the connection stays open, because a busy namenode would
    /// otherwise have to start the scan again. Its idle timeout ends it if the namenode has died.
    fn silent(&self, index: usize, sent: Instant) {
        let namenode = self.at(index);
        if Arc::strong_count(&namenode.scans) == 1 && namenode.contact.lock().record_failure(sent, Instant::now()) {
            self.pool.forget(&namenode.target());
            self.pool.forget(&Target { addr: namenode.first_addr, ..namenode.target() });
            namenode.fall_back();
        }
        *namenode.silent.lock() = Some(Instant::now());
    }

    fn is_silent(&self, index: usize) -> bool {
        let namenode = self.at(index);
        let silent = namenode.silent.lock().is_some_and(|since| since.elapsed() < SUSPICION);
        silent || namenode.gone.load(Ordering::Relaxed)
    }
}

/// How an attempt ended.
enum Found<A> {
    /// This namenode answered, or did not in time.
    Answer(usize, Result<A, RpcError>),
    /// This namenode leads, and not the one that was asked.
    Leader(usize),
    /// The one that was asked leads, at another address.
    Moved,
}

fn may_have_arrived(error: &RpcError) -> bool {
    match error {
        RpcError::Timeout(_) | RpcError::Closed(_) => true,
        // The leader gave up waiting for its own log: the entry may still be committed.
        RpcError::Refused(error) => matches!(error.kind, ErrorKind::Timeout | ErrorKind::Unavailable),
        _ => false,
    }
}

/// What the leader said that it waits for.
struct Reason {
    leader: NodeId,
    text: String,
    at: Instant,
}

impl Reason {
    /// The reason that holds after a failed attempt at `node`. An earlier one outlasts one attempt without an answer,
    /// which the deadline of this or another request may have cut short, and the answers of followers that name the same
    /// leader.
    fn after(earlier: Option<Reason>, node: NodeId, error: &RpcError, attempt: Duration) -> Option<Reason> {
        let earlier = earlier.filter(|reason| reason.at.elapsed() < attempt.saturating_mul(2));
        match error {
            RpcError::Refused(refusal) if refusal.kind == ErrorKind::Timeout => {
                Some(Reason { leader: node, text: refusal.message.clone(), at: Instant::now() })
            }
            RpcError::Refused(refusal) if refusal.kind == ErrorKind::NotLeader => {
                earlier.filter(|reason| refusal.leader == Some(reason.leader.0))
            }
            RpcError::Timeout(_) | RpcError::Closed(_) => earlier,
            _ => None,
        }
    }
}

fn gave_up(node: &str, last: RpcError, reason: Option<Reason>) -> Error {
    if let Some(reason) = reason {
        return Error::new(ErrorKind::Timeout, format!("timed out: {}", reason.text)).with_hint(
            "`dfs status` shows the problems; if another client is the cause, run `dfs doctor` on its machine",
        );
    }
    Error::new(ErrorKind::Timeout, format!("timed out waiting for a namenode leader (last tried {node}: {last})"))
        .with_hint(
            "a majority of the namenodes must be running; `dfs doctor` finds blocked UDP ports; update the cluster \
             file if the namenodes were all replaced",
        )
}

/// Where to send the request after an unsuccessful attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Turn {
    /// The namenode named the leader.
    Leader(usize),
    /// The namenode does not lead, or did not answer.
    Elsewhere,
    /// The namenode leads or will lead, but cannot serve the request now.
    Later,
}

impl Turn {
    /// `None`: the answer is final.
    fn after(error: &RpcError, index_of: impl Fn(u64) -> Option<usize>) -> Option<Turn> {
        match error {
            RpcError::Refused(error) => match error.kind {
                ErrorKind::NotLeader => Some(error.leader.and_then(index_of).map_or(Turn::Elsewhere, Turn::Leader)),
                ErrorKind::Unavailable | ErrorKind::Timeout => Some(Turn::Later),
                _ => None,
            },
            RpcError::Unreachable { .. } | RpcError::Timeout(_) | RpcError::Closed(_) => Some(Turn::Elsewhere),
            RpcError::Malformed(_) | RpcError::Tls(_) | RpcError::Io { .. } => None,
        }
    }
}

/// Chooses the namenode for each attempt of one call. Does no I/O.
struct Route {
    count: usize,
    at: usize,
    /// The number of attempts since the last pause. Full rounds without a pause would be a busy loop.
    since_pause: usize,
    pause: Duration,
}

impl Route {
    fn new(count: usize, start: usize) -> Route {
        Route { count, at: start % count, since_pause: 0, pause: PAUSE_MIN }
    }

    /// Chooses the next namenode, and returns how long to wait first.
    fn turn(&mut self, turn: Turn, silent: impl Fn(usize) -> bool) -> Duration {
        self.since_pause += 1;
        let mut wait = self.since_pause >= self.count;
        match turn {
            Turn::Leader(index) if index != self.at && !silent(index) => self.at = index,
            // The named leader is not answering, so an election is in progress.
            Turn::Leader(_) => {
                self.at = self.next(&silent);
                wait = true;
            }
            Turn::Elsewhere => self.at = self.next(&silent),
            Turn::Later => wait = true,
        }
        if !wait {
            return Duration::ZERO;
        }
        self.since_pause = 0;
        let pause = self.pause;
        self.pause = (pause * 2).min(PAUSE_MAX);
        pause
    }

    /// The next namenode in the ring that is not silent, or simply the next if all are silent.
    fn next(&self, silent: impl Fn(usize) -> bool) -> usize {
        let ring = (1..=self.count).map(|step| (self.at + step) % self.count);
        ring.clone().find(|&index| !silent(index)).unwrap_or((self.at + 1) % self.count)
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::WireError;

    use super::*;

    fn not_leader(leader: Option<u64>) -> RpcError {
        RpcError::Refused(WireError { leader, ..WireError::new(ErrorKind::NotLeader, "follower") })
    }

    #[test]
    fn the_reason_of_the_leader_is_kept_while_it_leads() {
        let waiting = RpcError::Refused(WireError::new(ErrorKind::Timeout, "another client"));
        for (leader, is_kept) in [(Some(1), true), (Some(2), false), (None, false)] {
            let mut reason = None;
            for (node, error) in [(1, &waiting), (1, &RpcError::Timeout(3000)), (2, &not_leader(leader))] {
                reason = Reason::after(reason, NodeId(node), error, ATTEMPT);
            }
            let error = gave_up("nn2", not_leader(leader), reason);
            assert_eq!(error.message == "timed out: another client", is_kept);
            assert_eq!(error.hint().unwrap().contains("namenodes"), !is_kept);
        }
    }

    #[test]
    fn a_hint_is_followed_at_once() {
        let mut route = Route::new(3, 0);
        let turn = Turn::after(&not_leader(Some(7)), |id| (id == 7).then_some(2)).unwrap();
        assert_eq!(turn, Turn::Leader(2));
        assert_eq!(route.turn(turn, |_| false), Duration::ZERO);
        assert_eq!(route.at, 2);
    }

    #[test]
    fn a_hint_to_a_silent_leader_leads_elsewhere_after_a_pause() {
        let mut route = Route::new(3, 0);
        assert_eq!(route.turn(Turn::Elsewhere, |index| index == 0), Duration::ZERO);
        assert_eq!(route.at, 1);
        assert_eq!(route.turn(Turn::Leader(0), |index| index == 0), PAUSE_MIN);
        assert_eq!(route.at, 2);
    }

    #[test]
    fn two_followers_that_point_at_each_other_do_not_make_it_spin() {
        let mut route = Route::new(3, 0);
        let waits: Vec<_> = (0..9).map(|step| route.turn(Turn::Leader((step + 1) % 2), |_| false)).collect();
        assert!(waits.chunks(3).all(|round| round.iter().any(|wait| !wait.is_zero())), "{waits:?}");
        assert!(waits.iter().all(|wait| *wait <= PAUSE_MAX));
    }

    #[test]
    fn every_namenode_is_tried_when_none_answers() {
        let mut route = Route::new(5, 3);
        let mut seen = std::collections::BTreeSet::from([3]);
        for _ in 0..4 {
            route.turn(Turn::Elsewhere, |_| true);
            seen.insert(route.at);
        }
        assert_eq!(seen.len(), 5);
    }

    #[test]
    fn the_group_is_learnt_and_indexes_stay() {
        use dfs_proto::msg::group::{GroupMember, MemberRole};
        let addr = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let status = |namenodes: &[(u64, u16)]| GroupStatus {
            from: NodeId(1),
            leader: Some(NodeId(1)),
            term: 3,
            members: namenodes
                .iter()
                .map(|(id, port)| GroupMember {
                    node: NodeId(*id),
                    name: format!("nn{id}"),
                    addr: addr(*port),
                    raft_addr: None,
                    role: MemberRole::Voter,
                    reachable: true,
                    matched_index: None,
                })
                .collect(),
            change: None,
            used: Vec::new(),
            checks: Vec::new(),
        };
        let mut members = Members::default();
        members.learn(&status(&[(1, 1), (2, 2)]));
        members.learn(&status(&[(1, 1), (3, 9)]));
        let seen: Vec<_> = members.0.iter().map(|known| (known.node.0, known.gone.load(Ordering::Relaxed))).collect();
        assert_eq!(seen, [(1, false), (2, true), (3, false)]);
        // A namenode without a leader may have outdated information.
        members.learn(&GroupStatus { leader: None, ..status(&[(7, 7)]) });
        assert_eq!(members.0.len(), 3);
        members.learn(&status(&[(2, 22)]));
        assert_eq!(*members.0[1].addr.read(), addr(22));
    }

    #[test]
    fn remembered_namenodes_follow_the_configured_ones_and_add_addresses() {
        let addr = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let node = |id, port| NodeAddr { id: NodeId(id), name: format!("nn{id}"), addr: addr(port) };
        let members = Members::new(&[node(1, 1), node(2, 2)], &[node(4, 4), node(2, 22), node(1, 1)]);
        let seen: Vec<_> = members.0.iter().map(|known| (*known.addr.read(), *known.alternative.read())).collect();
        assert_eq!(seen, [(addr(1), None), (addr(2), Some(addr(22))), (addr(4), None)]);
    }

    #[test]
    fn answers_about_the_request_itself_are_final() {
        for kind in [ErrorKind::NotFound, ErrorKind::SessionExpired, ErrorKind::Forbidden, ErrorKind::Internal] {
            assert_eq!(Turn::after(&RpcError::Refused(WireError::new(kind, "no")), |_| None), None);
        }
    }

    #[test]
    fn only_attempts_that_went_out_leave_the_outcome_unknown() {
        assert!(may_have_arrived(&RpcError::Timeout(3000)));
        assert!(may_have_arrived(&RpcError::Closed("reset".into())));
        assert!(!may_have_arrived(&not_leader(None)));
        let addr = "127.0.0.1:1".parse().unwrap();
        assert!(!may_have_arrived(&RpcError::Unreachable { addr, reason: "refused".into() }));
    }
}
