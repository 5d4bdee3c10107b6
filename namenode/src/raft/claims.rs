//! Keeps out a second process with a namenode's identity. The process that answers at the member's registered address
//! keeps it. `CONSISTENCY.md`, section 11.8.

use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

use dfs_proto::msg::duplicates::Duplicate;
use dfs_proto::{ErrorKind, NodeId, Plane, Role, WireError};
use dfs_rpc::Target;
use dfs_rpc::duplicates::{PATIENCE, Response, ask_at};
use futures::future::join_all;
use tokio::sync::watch;

use super::links::Links;
use super::network::{RaftReply, RaftRequest};
use super::types::{Member, Metrics};
use crate::fail_stop::FailStop;
use crate::leader::Refusals;

pub struct Claims {
    node: u64,
    /// A random number chosen when the process starts.
    boot: u64,
    links: Links,
    metrics: watch::Receiver<Metrics>,
    fail: FailStop,
    /// Why another namenode has refused this process.
    pub own_refusal: OnceLock<String>,
    pub refusals: Refusals,
}

impl Claims {
    pub fn new(node: u64, links: Links, metrics: watch::Receiver<Metrics>, fail: FailStop) -> Claims {
        let (own_refusal, refusals) = Default::default();
        Claims { node, boot: rand::random(), links, metrics, fail, own_refusal, refusals }
    }

    /// Asks these peers whether this process may be the namenode, and stops it if one refuses. It also asks at its own
    /// registered address, because a group of one has no peers.
    pub async fn claim(&self, peers: Vec<u64>) -> bool {
        let Ok(listen) = self.links.endpoint().local_addr() else { return true };
        let own = self.registered(self.node).filter(|addr| *addr != listen).map(|addr| (self.node, addr));
        let peers = peers.into_iter().filter_map(|peer| Some((peer, self.links.get(peer)?.target(0)?.addr)));
        let request = RaftRequest::Claim { boot: self.boot, listen };
        // The peer may need a handshake and a reply of its own.
        let asked: Vec<_> = peers.chain(own).map(|(node, addr)| self.ask(node, addr, &request, 3 * PATIENCE)).collect();
        for response in join_all(asked).await {
            if let Response::Refused(WireError { kind: ErrorKind::Exists, message, .. }) = response {
                self.fail.fail(self.own_refusal.get_or_init(|| message).clone());
            }
        }
        self.own_refusal.get().is_none()
    }

    /// Answers the claim of a process that connects from `source`.
    pub async fn judge(&self, node: u64, boot: u64, listen: SocketAddr, source: IpAddr) -> Result<(), WireError> {
        let Some(running) = self.registered(node) else { return Ok(()) };
        let holder = if node == self.node { self.boot().ok() } else { self.boot_at(node, running).await };
        if holder.is_none_or(|holder| holder == boot) {
            return Ok(());
        }
        let refused = if listen.ip().is_unspecified() { SocketAddr::new(source, listen.port()) } else { listen };
        let duplicate = Duplicate { role: Role::Namenode, node: NodeId(node), running, refused };
        self.refusals.note(duplicate);
        Err(duplicate.refusal())
    }

    /// A process that is stopping after a failure leaves its identity to the next one.
    pub fn boot(&self) -> Result<u64, WireError> {
        self.fail.reason().map_or(Ok(self.boot), |reason| Err(WireError::new(ErrorKind::Unavailable, reason)))
    }

    /// The registered Raft address and that of `member`, if they differ.
    pub fn pending_move(&self, node: u64, member: &Member) -> Option<(SocketAddr, SocketAddr)> {
        self.registered(node).zip(member.raft_addr).filter(|(old, new)| old != new && !new.ip().is_unspecified())
    }

    /// Whether the new address of a member displaces no other process.
    pub async fn may_move(&self, node: u64, member: &Member) -> bool {
        let Some((old, new)) = self.pending_move(node, member) else { return true };
        let holder = self.boot_at(node, old).await;
        holder.is_none() || holder == self.boot_at(node, new).await
    }

    fn registered(&self, node: u64) -> Option<SocketAddr> {
        self.metrics.borrow().membership_config.membership().get_node(&node)?.raft_addr
    }

    async fn boot_at(&self, node: u64, addr: SocketAddr) -> Option<u64> {
        match self.ask(node, addr, &RaftRequest::Boot, PATIENCE).await {
            Response::Reply(RaftReply::Boot(boot)) => Some(boot),
            _ => None,
        }
    }

    async fn ask(&self, node: u64, addr: SocketAddr, request: &RaftRequest, within: Duration) -> Response<RaftReply> {
        let target = Target { plane: Plane::Raft, role: Role::Namenode, node: NodeId(node), addr };
        Box::pin(ask_at(self.links.endpoint(), target, request, within)).await
    }
}
