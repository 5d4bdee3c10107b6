//! A pool of connections to other nodes, which are opened on demand and shared.
//!
//! The pool keeps one main connection for each target. It closes its connections to a revoked node, and opens no new
//! ones.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use dfs_proto::msg::groups::GroupId;
use dfs_proto::{NodeId, Plane, Role};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::endpoint::{Connection, Endpoint, Target};
use crate::error::RpcError;
use crate::extras::Extras;

/// One connection per target, which may have extra connections for bulk streams. The first caller that finds no
/// connection dials, and concurrent callers wait for that dial.
#[derive(Clone)]
pub struct Pool {
    endpoint: Endpoint,
    /// The number of nodes bounds this map. A closed connection is replaced in its slot.
    slots: Arc<Mutex<HashMap<Target, Arc<Slot>>>>,
    revoked: watch::Sender<Revoked>,
    /// Shared by the [`Extras`] of all targets.
    turns: Arc<AtomicUsize>,
}

/// The revoked nodes of each role, as the leader of each metadata group lists them.
#[derive(Default)]
struct Revoked(HashMap<(GroupId, Role), BTreeSet<NodeId>>);

impl Revoked {
    fn contains(&self, role: Role, node: NodeId) -> bool {
        self.0.iter().any(|((_, of), nodes)| *of == role && nodes.contains(&node))
    }
}

#[derive(Default)]
struct Slot {
    kept: Mutex<Kept>,
    /// Held while dialling.
    dialling: tokio::sync::Mutex<()>,
}

/// A connection that is kept for its next user.
#[derive(Default)]
pub(crate) struct Kept {
    pub connection: Option<Connection>,
    /// The first call of `close_unused` since the connection's last use.
    unused_since: Option<Instant>,
}

impl Kept {
    pub fn new(connection: Connection) -> Kept {
        Kept { connection: Some(connection), unused_since: None }
    }

    pub fn usable(&mut self, endpoint: &Endpoint) -> Option<Connection> {
        self.unused_since = None;
        let is_usable = |connection: &&Connection| !connection.is_closed() && !connection.is_outdated(endpoint.tls());
        self.connection.as_ref().filter(is_usable).cloned()
    }

    pub fn close_unused(&mut self, now: Instant, time: Duration) {
        if let Some(extras) = self.connection.as_ref().and_then(Connection::extras) {
            extras.close_unused(now);
        }
        if self.connection.as_ref().is_none_or(Connection::is_in_use) {
            self.unused_since = None;
        } else if now.duration_since(*self.unused_since.get_or_insert(now)) >= time {
            // A connection ends with its last clone.
            self.connection = None;
        }
    }
}

impl Slot {
    fn usable(&self, endpoint: &Endpoint) -> Option<Connection> {
        self.kept.lock().usable(endpoint)
    }

    fn close(&self) {
        let connection = self.kept.lock().connection.take();
        if let Some(connection) = connection {
            connection.close();
        }
    }
}

impl Pool {
    pub fn new(endpoint: Endpoint) -> Pool {
        Pool { endpoint, slots: Arc::default(), revoked: watch::Sender::new(Revoked::default()), turns: Arc::default() }
    }

    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The connection to `target`. It connects if there is no open one.
    pub async fn get(&self, target: &Target) -> Result<Connection, RpcError> {
        let slot = self.slots.lock().entry(*target).or_default().clone();
        match slot.usable(&self.endpoint) {
            Some(connection) => Ok(connection),
            // This future is large and rarely needed, so it is boxed. Otherwise it would enlarge every request's
            // future.
            None => Box::pin(self.dial(&slot, target)).await,
        }
    }

    async fn dial(&self, slot: &Slot, target: &Target) -> Result<Connection, RpcError> {
        let _dialling = slot.dialling.lock().await;
        if let Some(connection) = slot.usable(&self.endpoint) {
            return Ok(connection);
        }
        self.require_unrevoked(target)?;
        let mut connection = self.endpoint.connect(target).await?;
        if let Some(addr) = connection.remote_address()
            && target.plane == Plane::Data
            && self.endpoint.sockets() > 1
        {
            let extras = Extras::new(self.endpoint.clone(), Target { addr, ..*target }, self.turns.clone());
            connection.extras = Some(Arc::new(extras));
        }
        let replaced = std::mem::replace(&mut *slot.kept.lock(), Kept::new(connection.clone()));
        // A revocation would no longer find the extra connections of a connection that has failed.
        if let Some(extras) = replaced.connection.as_ref().filter(|old| old.is_closed()).and_then(Connection::extras) {
            extras.close();
        }
        // A revocation during the handshake has found no connection to close.
        self.require_unrevoked(target).inspect_err(|_| connection.close())?;
        Ok(connection)
    }

    /// Drops the connection to a target that does not answer, so that the next `get` reconnects.
    pub fn forget(&self, target: &Target) {
        let slot = self.slots.lock().remove(target);
        if let Some(slot) = slot {
            slot.close();
        }
    }

    /// Closes the connections that have had no user for `time`, because each costs both sides a keep-alive every second. Extra
    /// connections have a time of their own. Call it periodically.
    pub fn close_unused(&self, time: Duration) {
        let now = Instant::now();
        for slot in self.slots.lock().values() {
            slot.kept.lock().close_unused(now, time);
        }
    }

    /// Replaces a group's list of revoked nodes with this role. The pool closes its connections to them, and opens no new ones.
    pub fn set_revoked(&self, group: GroupId, role: Role, nodes: &BTreeSet<NodeId>) {
        let has_changed = self.revoked.send_if_modified(|revoked| {
            let known = revoked.0.entry((group, role)).or_default();
            let differs = *known != *nodes;
            if differs {
                known.clone_from(nodes);
            }
            differs
        });
        if !has_changed {
            return;
        }
        for (target, slot) in self.slots.lock().iter() {
            if target.role == role && nodes.contains(&target.node) {
                slot.close();
            }
        }
    }

    /// Fails as an unreachable node does, so that the caller tries another.
    pub fn require_unrevoked(&self, target: &Target) -> Result<(), RpcError> {
        if self.revoked.borrow().contains(target.role, target.node) {
            // A starting client also lists the removed namenodes whose keys may still be valid.
            let reason = match target.role {
                Role::Namenode => "the namenode was removed from its group",
                _ => "the node's key is revoked",
            };
            return Err(RpcError::Unreachable { addr: target.addr, reason: reason.to_owned() });
        }
        Ok(())
    }

    /// Completes when the node is revoked, or when the last clone of the pool is dropped.
    pub fn until_revoked(&self, role: Role, node: NodeId) -> impl Future<Output = ()> + Send + use<> {
        let mut revoked = self.revoked.subscribe();
        async move {
            let _ = revoked.wait_for(|revoked| revoked.contains(role, node)).await;
        }
    }
}
