//! Persistent connections to the other namenodes.
//!
//! Raft's calls time out after one heartbeat interval. Dialling takes longer, and must not be cancelled together with a
//! call. So one task for each peer keeps a connection ready, and a call either uses it or fails at once as
//! "unreachable".

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use dfs_proto::{ErrorKind, NodeId, Plane, Role, WireError};
use dfs_rpc::{Connection, Endpoint, Outage, OutageReport, RpcError, Target, node_keys};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::network::{RaftReply, RaftRequest};

/// Pause after a failed dial, doubled up to the second value.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A dial to a peer that is down retransmits less and less often. A new dial reaches the peer sooner after it returns.
const DIAL_DEADLINE: Duration = Duration::from_secs(1);
/// How often an open connection is checked.
const CHECK: Duration = Duration::from_millis(100);
/// The connection is replaced after this many unanswered calls in a row. A killed peer leaves a connection that looks
/// alive until its idle timeout, while a new dial finds the restarted peer at once.
const SILENCES_MAX: u32 = 4;

/// One peer's connection.
#[derive(Default)]
pub struct Link {
    node: u64,
    /// The peer's possible addresses, tried in turn. The process that answers must prove that it is this peer.
    addrs: Mutex<Vec<SocketAddr>>,
    connection: Mutex<Option<Connection>>,
    /// Calls in a row without an answer.
    silences: AtomicU32,
    /// False for a configured peer that has not joined or was removed; it is expected to be down.
    is_member: AtomicBool,
    /// The peer has closed a connection because a restore has disabled this namenode's key.
    has_refused_key: AtomicBool,
    wake: Notify,
}

impl Link {
    /// The connection, if there is one that is not known to be dead.
    pub fn connection(&self) -> Option<Connection> {
        let connection = self.connection.lock().as_ref().filter(|connection| !connection.is_closed()).cloned();
        if connection.is_none() {
            self.wake.notify_one();
        }
        connection
    }

    /// Sends one request on `connection`. The call counts as unanswered unless the peer replies or refuses, also when
    /// this future is dropped at a deadline.
    pub async fn call(
        &self,
        connection: &Connection,
        request: &RaftRequest,
        within: Duration,
    ) -> Result<RaftReply, RpcError> {
        let attempt = Attempt { link: self, answered: false };
        let result = dfs_rpc::call_large(connection, request, within).await;
        if matches!(result, Ok(_) | Err(RpcError::Refused(_))) {
            attempt.answered();
        }
        result
    }

    async fn keep_up(&self, endpoint: Endpoint) {
        let mut pause = PAUSE;
        let mut tries = 0;
        let mut outage = Outage::default();
        loop {
            if let Some(target) = self.target(tries).filter(|_| self.needs_dialling()) {
                self.record_key_refusal().await;
                let dialled = tokio::time::timeout(DIAL_DEADLINE, endpoint.connect(&target)).await;
                match dialled.unwrap_or(Err(RpcError::Timeout(DIAL_DEADLINE.as_millis()))) {
                    Ok(connection) => {
                        info!(peer = self.node, addr = %target.addr, "connected to namenode");
                        outage.end();
                        self.silences.store(0, Ordering::Relaxed);
                        // The old one is not closed but dropped: a snapshot may still be moving on it.
                        *self.connection.lock() = Some(connection);
                        pause = PAUSE;
                    }
                    Err(error) => {
                        self.log_failure(&mut outage, &error);
                        tries += 1;
                        tokio::time::sleep(pause).await;
                        pause = (pause * 2).min(PAUSE_MAX);
                        continue;
                    }
                }
            }
            let _ = tokio::time::timeout(crate::ticks::aligned(CHECK), self.wake.notified()).await;
        }
    }

    /// A peer refuses a key after the handshake, so only the closed connection has the reason.
    async fn record_key_refusal(&self) {
        let closed = self.connection.lock().take_if(|connection| connection.is_closed());
        if let Some(connection) = closed
            && connection.open().await.is_err_and(|error| node_keys::is_refusal(&error))
        {
            self.has_refused_key.store(true, Ordering::Relaxed);
        }
    }

    fn log_failure(&self, outage: &mut Outage, error: &RpcError) {
        let peer = self.node;
        match self.is_member.load(Ordering::Relaxed).then(|| outage.failed(Instant::now())) {
            Some(OutageReport::Began) => info!(peer, %error, "namenode is not responding; retrying"),
            Some(OutageReport::Persists { seconds }) => {
                warn!(peer, seconds, %error, "namenode is still not responding")
            }
            Some(OutageReport::Repeated) | None => debug!(peer, %error, "cannot connect to namenode"),
        }
    }

    pub fn target(&self, tries: usize) -> Option<Target> {
        let addrs = self.addrs.lock();
        let addr = *addrs.get(tries % addrs.len().max(1))?;
        Some(Target { plane: Plane::Raft, role: Role::Namenode, node: NodeId(self.node), addr })
    }

    fn needs_dialling(&self) -> bool {
        let silent = self.silences.load(Ordering::Relaxed) >= SILENCES_MAX;
        silent || self.connection.lock().as_ref().is_none_or(Connection::is_closed)
    }
}

/// A call in progress.
struct Attempt<'a> {
    link: &'a Link,
    answered: bool,
}

impl Attempt<'_> {
    fn answered(mut self) {
        self.answered = true;
        self.link.silences.store(0, Ordering::Relaxed);
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.answered && self.link.silences.fetch_add(1, Ordering::Relaxed) + 1 >= SILENCES_MAX {
            self.link.wake.notify_one();
        }
    }
}

/// The links to all other namenodes. Cheap to clone.
#[derive(Clone)]
pub struct Links(Arc<Inner>);

struct Inner {
    endpoint: Endpoint,
    /// This node's ID, which gets no link.
    me: u64,
    /// The peers' configured addresses. They serve for the first contact, and as a fallback for members.
    configured: BTreeMap<u64, SocketAddr>,
    shutdown: CancellationToken,
    links: Mutex<BTreeMap<u64, (Arc<Link>, CancellationToken)>>,
}

impl Links {
    /// Starts a task for each peer that the configuration names; all end at `shutdown`.
    pub fn start(
        endpoint: &Endpoint,
        me: u64,
        configured: BTreeMap<u64, SocketAddr>,
        shutdown: &CancellationToken,
    ) -> Links {
        let inner =
            Inner { endpoint: endpoint.clone(), me, configured, shutdown: shutdown.clone(), links: Mutex::default() };
        let links = Links(Arc::new(inner));
        let configured: Vec<u64> = links.0.configured.keys().copied().collect();
        for node in configured {
            links.reach(node, None);
        }
        links
    }

    /// The link to a node, which is created if necessary. `addr` is its address in the membership.
    pub fn reach(&self, node: u64, addr: Option<SocketAddr>) -> Option<Arc<Link>> {
        let inner = &self.0;
        if node == inner.me {
            return None;
        }
        let mut addrs: Vec<SocketAddr> = addr.into_iter().chain(inner.configured.get(&node).copied()).collect();
        addrs.dedup();
        let mut links = inner.links.lock();
        if let Some((link, _)) = links.get(&node) {
            // A caller without an address leaves the known ones unchanged.
            if addr.is_some() {
                *link.addrs.lock() = addrs;
            }
            return Some(link.clone());
        }
        if addrs.is_empty() {
            return None;
        }
        let link = Arc::new(Link { node, addrs: Mutex::new(addrs), ..Link::default() });
        let end = inner.shutdown.child_token();
        let (task, endpoint, ended) = (link.clone(), inner.endpoint.clone(), end.clone());
        tokio::spawn(async move { ended.run_until_cancelled(task.keep_up(endpoint)).await });
        links.insert(node, (link.clone(), end));
        Some(link)
    }

    /// Ends the links to nodes that are neither among `members` nor configured.
    pub fn forget_all_but(&self, members: &BTreeSet<u64>) {
        self.0.links.lock().retain(|node, (link, end)| {
            link.is_member.store(members.contains(node), Ordering::Relaxed);
            let stays = members.contains(node) || self.0.configured.contains_key(node);
            if !stays {
                end.cancel();
            }
            stays
        });
    }

    /// Ends the link to a node, even if the configuration names it.
    pub fn forget(&self, node: u64) {
        if let Some((_, end)) = self.0.links.lock().remove(&node) {
            end.cancel();
        }
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.0.endpoint
    }

    pub fn get(&self, node: u64) -> Option<Arc<Link>> {
        self.0.links.lock().get(&node).map(|(link, _)| link.clone())
    }

    /// Sends one request to a node over the existing connection.
    pub async fn call(&self, node: u64, request: &RaftRequest, within: Duration) -> Result<RaftReply, WireError> {
        let unreachable = || WireError::new(ErrorKind::Unavailable, format!("no connection to namenode {node}"));
        let link = self.get(node).ok_or_else(unreachable)?;
        let connection = link.connection().ok_or_else(unreachable)?;
        link.call(&connection, request, within).await.map_err(|error| error.to_wire())
    }

    /// The nodes that have a link.
    pub fn nodes(&self) -> Vec<u64> {
        self.0.links.lock().keys().copied().collect()
    }

    /// A peer that has refused this namenode's key since the last call.
    pub fn take_key_refusal(&self) -> Option<u64> {
        let links = self.0.links.lock();
        let refused = links.iter().filter(|(_, (link, _))| link.has_refused_key.swap(false, Ordering::Relaxed));
        refused.map(|(node, _)| *node).min()
    }

    /// Whether the last calls to that node were answered.
    pub fn reachable(&self, node: u64) -> bool {
        self.get(node).is_some_and(|link| !link.needs_dialling())
    }
}
