//! Endpoints and their connections, over QUIC or over the in-memory network.
//!
//! Every `Connection` is mutually authenticated and serves one plane. A handshake has a deadline, and the connecting
//! side verifies that it has reached the node that it wanted.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::rotation::Validity;
use dfs_proto::release::Release;
use dfs_proto::{ErrorKind, NodeId, PeerIdentity, Plane, Role, WireError};
use quinn::VarInt;

use crate::error::RpcError;
use crate::extras::Extras;
use crate::network::Network;
use crate::parallelism::parallelism;
use crate::same_host::SameHostRoute;
use crate::stream::{Halves, RecvStream, SendStream};
use crate::tls::Tls;
use crate::trust::Trust;
use crate::{certificate, memory, node_keys, quic, route};

/// Either side abandons a handshake that takes longer.
pub(crate) const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(3);

/// Handshakes that may wait to be accepted.
pub(crate) const INCOMING_MAX: usize = 1024;

/// The address of an endpoint that makes only outgoing connections.
const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The node to connect to, and the plane. The peer's certificate must name exactly this node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Target {
    pub plane: Plane,
    pub role: Role,
    pub node: NodeId,
    pub addr: SocketAddr,
}

/// A UDP socket that speaks QUIC with this process's identity, or its equivalent on an in-memory network.
#[derive(Clone)]
pub struct Endpoint {
    inner: Inner,
    tls: Tls,
}

#[derive(Clone)]
enum Inner {
    Quic(quic::Endpoint),
    Memory(memory::Endpoint),
}

/// An incoming connection attempt.
pub(crate) enum Incoming {
    Quic(Box<quinn::Incoming>),
    Memory(memory::Incoming),
}

impl Incoming {
    pub fn refuse(self) {
        match self {
            Incoming::Quic(incoming) => incoming.refuse(),
            Incoming::Memory(incoming) => incoming.refuse("refused"),
        }
    }

    /// Whether the peer's source address has been validated.
    pub fn is_proven(&self) -> bool {
        match self {
            Incoming::Quic(incoming) => incoming.remote_address_validated(),
            Incoming::Memory(_) => true,
        }
    }

    /// Sends a QUIC Retry, so that the peer must repeat its attempt with a token that was sent to its address. No state
    /// is kept until then.
    pub fn demand_proof(self) {
        if let Incoming::Quic(incoming) = self {
            // This fails only if the attempt already has such a token.
            let _ = incoming.retry();
        }
    }

    fn remote_address(&self) -> SocketAddr {
        match self {
            Incoming::Quic(incoming) => incoming.remote_address(),
            Incoming::Memory(incoming) => incoming.remote_address(),
        }
    }
}

impl Endpoint {
    /// An endpoint that only dials. Every endpoint must be created within a tokio runtime.
    pub fn client(network: &Network, tls: &Tls) -> Result<Endpoint, RpcError> {
        Endpoint::server(network, tls, ANY_PORT, &[])
    }

    /// An endpoint that accepts the given planes at `addr`, and can dial too.
    pub fn server(network: &Network, tls: &Tls, addr: SocketAddr, planes: &[Plane]) -> Result<Endpoint, RpcError> {
        Endpoint::with_sockets(network, tls, addr, planes, 1)
    }

    /// As `client`, with as many sockets for file data as this machine can use.
    pub fn data_client(network: &Network, tls: &Tls) -> Result<Endpoint, RpcError> {
        Endpoint::with_sockets(network, tls, ANY_PORT, &[], parallelism())
    }

    /// As `data_client`, for a datanode that listens at `addr`.
    pub fn data_server(network: &Network, tls: &Tls, addr: SocketAddr) -> Result<Endpoint, RpcError> {
        Endpoint::with_sockets(network, tls, addr, &[Plane::Data], parallelism())
    }

    /// As `server`, with several sockets if the network is the real one.
    pub(crate) fn with_sockets(
        network: &Network,
        tls: &Tls,
        addr: SocketAddr,
        planes: &[Plane],
        sockets: usize,
    ) -> Result<Endpoint, RpcError> {
        let inner = match network {
            Network::Udp => Inner::Quic(quic::Endpoint::new(tls, addr, planes, sockets)?),
            Network::Memory(host) => Inner::Memory(host.bind(tls, addr, planes)?),
        };
        Ok(Endpoint { inner, tls: tls.clone() })
    }

    pub fn identity(&self) -> PeerIdentity {
        self.tls.identity()
    }

    pub fn tls(&self) -> &Tls {
        &self.tls
    }

    pub fn local_addr(&self) -> Result<SocketAddr, RpcError> {
        match &self.inner {
            Inner::Quic(endpoint) => endpoint.local_addr(),
            Inner::Memory(endpoint) => Ok(endpoint.local_addr()),
        }
    }

    /// Whether an address belongs to this machine.
    pub fn is_own(&self, ip: IpAddr) -> bool {
        match &self.inner {
            Inner::Quic(_) => route::is_own(ip),
            Inner::Memory(endpoint) => endpoint.local_addr().ip() == ip,
        }
    }

    /// The number of sockets from which it can dial a peer.
    pub(crate) fn sockets(&self) -> usize {
        match &self.inner {
            Inner::Quic(endpoint) => endpoint.sockets(),
            Inner::Memory(_) => 1,
        }
    }

    pub(crate) fn is_udp(&self) -> bool {
        matches!(self.inner, Inner::Quic(_))
    }

    /// Connects within 3 s, or fails with the reason. On success, the peer has proved that it is `target.node` of this
    /// cluster.
    pub async fn connect(&self, target: &Target) -> Result<Connection, RpcError> {
        self.connect_from(0, target).await
    }

    /// As `connect`, from the socket with this number. Only socket 0 also tries the peer's other addresses.
    pub(crate) async fn connect_from(&self, socket: usize, target: &Target) -> Result<Connection, RpcError> {
        let expected = PeerIdentity { cluster: self.identity().cluster, role: target.role, id: target.node };
        let own_issuer = self.tls.own.validity().issuer;
        let line = match &self.inner {
            Inner::Quic(endpoint) => Line::Quic(endpoint.connect(socket, target, expected).await?),
            Inner::Memory(endpoint) => Line::Memory(endpoint.connect(target, expected).await?),
        };
        Connection::new(line, expected, target.plane, &self.tls, own_issuer).unless_disabled()
    }

    /// The next connection attempt; `None` once the endpoint is closed.
    pub(crate) async fn accept(&self) -> Option<Incoming> {
        match &self.inner {
            Inner::Quic(endpoint) => endpoint.accept().await.map(|incoming| Incoming::Quic(Box::new(incoming))),
            Inner::Memory(endpoint) => endpoint.accept().await.map(Incoming::Memory),
        }
    }

    /// Finishes the handshake of an accepted attempt, and identifies the peer.
    pub(crate) async fn establish(&self, incoming: Incoming) -> Result<Connection, RpcError> {
        let addr = incoming.remote_address();
        let (line, peer, plane) = match (&self.inner, incoming) {
            (Inner::Quic(endpoint), Incoming::Quic(incoming)) => {
                let (line, peer, plane) = endpoint.establish(*incoming).await?;
                (Line::Quic(line), peer, plane)
            }
            (Inner::Memory(endpoint), Incoming::Memory(incoming)) => {
                let (line, peer, plane) = endpoint.establish(incoming)?;
                (Line::Memory(line), Some(peer), Some(plane))
            }
            _ => return Err(RpcError::Closed("the incoming connection belongs to a different transport".into())),
        };
        match (peer.filter(|peer| peer.cluster == self.identity().cluster), plane) {
            (Some(peer), Some(plane)) => {
                Connection::new(line, peer, plane, &self.tls, self.tls.own.validity().issuer).unless_disabled()
            }
            _ => {
                line.close(1, "not a member of this cluster");
                Err(RpcError::Refused(WireError::new(
                    ErrorKind::Forbidden,
                    format!("{addr} is not a member of this cluster or uses an unknown protocol"),
                )))
            }
        }
    }

    pub(crate) fn refuse_new(&self) {
        match &self.inner {
            Inner::Quic(endpoint) => endpoint.refuse_new(),
            Inner::Memory(endpoint) => endpoint.refuse_new(),
        }
    }

    /// Ends every connection and tells the peers.
    pub async fn close(&self) {
        match &self.inner {
            Inner::Quic(endpoint) => endpoint.close().await,
            Inner::Memory(endpoint) => endpoint.close(),
        }
    }
}

/// An authenticated connection for one plane. Clones share it.
#[derive(Clone, Debug)]
pub struct Connection {
    line: Line,
    peer: PeerIdentity,
    plane: Plane,
    release: Release,
    pub(crate) same_host: Arc<SameHostRoute>,
    handshake: Arc<Handshake>,
    /// Each clone holds it, and so does each stream that this side has opened.
    users: Arc<()>,
    /// Only a pool's connections to datanodes have them, and only if its endpoint has several sockets.
    pub(crate) extras: Option<Arc<Extras>>,
}

/// The certificates that both sides have presented.
#[derive(Debug)]
struct Handshake {
    peer: Validity,
    peer_certified_ms: u64,
    own_issuer: u32,
    trust: Arc<Trust>,
}

#[derive(Clone, Debug)]
enum Line {
    Quic(quinn::Connection),
    Memory(memory::Connection),
}

impl Line {
    fn close(&self, code: u32, reason: &str) {
        match self {
            Line::Quic(line) => line.close(VarInt::from_u32(code), reason.as_bytes()),
            Line::Memory(line) => line.close(reason),
        }
    }
}

impl Connection {
    fn new(line: Line, peer: PeerIdentity, plane: Plane, tls: &Tls, own_issuer: u32) -> Connection {
        let (release, validity, peer_certified_ms) = match &line {
            Line::Quic(line) => {
                let release = quic::protocol(line).map_or(Release::Previous, |(_, release)| release);
                let chain = quic::peer_chain(line);
                (release, certificate::validity_of(&chain), chain.first().map_or(0, node_keys::time_in))
            }
            // The network in memory checks certificates only in the handshake.
            Line::Memory(_) => (Release::Current, Validity { issuer: u32::MAX, expires: None }, u64::MAX),
        };
        let handshake = Arc::new(Handshake { peer: validity, peer_certified_ms, own_issuer, trust: tls.trust.clone() });
        Connection {
            line,
            peer,
            plane,
            release,
            same_host: Arc::default(),
            handshake,
            users: Arc::default(),
            extras: None,
        }
    }

    pub(crate) fn extras(&self) -> Option<&Arc<Extras>> {
        self.extras.as_ref()
    }

    fn is_disabled(&self) -> bool {
        self.handshake.trust.has_disabled(self.peer, self.handshake.peer_certified_ms)
    }

    fn unless_disabled(self) -> Result<Connection, RpcError> {
        if !self.is_disabled() {
            return Ok(self);
        }
        let reason = node_keys::refusal(self.peer.id);
        self.line.close(1, &reason);
        Err(RpcError::Closed(reason))
    }

    /// Whether both are clones of one connection, and so lead to the same process.
    pub fn is_same(&self, other: &Connection) -> bool {
        Arc::ptr_eq(&self.handshake, &other.handshake)
    }

    /// Whether the peer's authority has been retired, or its key disabled, since the handshake.
    pub(crate) fn is_retired(&self) -> bool {
        self.handshake.trust.has_retired(self.handshake.peer.issuer) || self.is_disabled()
    }

    /// Whether either side will close the connection because of a rotation of the authority.
    pub(crate) fn is_outdated(&self, tls: &Tls) -> bool {
        self.is_retired() || self.handshake.own_issuer < tls.own.validity().issuer
    }

    /// Whether it has another clone, or a stream that this side has opened on it or on an extra connection.
    pub(crate) fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.users) > 1 || self.extras().is_some_and(|extras| extras.is_in_use())
    }

    pub fn peer(&self) -> PeerIdentity {
        self.peer
    }

    pub fn plane(&self) -> Plane {
        self.plane
    }

    /// The release whose messages both sides understand. Streams refuse to send later ones.
    pub fn release(&self) -> Release {
        self.release
    }

    /// Opens a stream for one request. Waits while this side has `STREAMS_MAX` streams open.
    pub async fn open(&self) -> Result<(SendStream, RecvStream), RpcError> {
        if self.is_retired() {
            self.close();
        }
        let halves = match &self.line {
            Line::Quic(line) => Halves::quic(line.open_bi().await?),
            Line::Memory(line) => Halves::memory(line.open().await?),
        };
        Ok(halves.into_stream(self.release, Some(&self.users)))
    }

    /// As `open`, on this connection and its extra connections in turn.
    pub(crate) async fn open_spread(&self) -> Result<(SendStream, RecvStream), RpcError> {
        if let Some(extra) = self.extras().and_then(|extras| extras.choose())
            && let Ok(stream) = extra.open().await
        {
            return Ok(stream);
        }
        self.open().await
    }

    /// The next stream that the peer opens.
    pub(crate) async fn accept(&self) -> Result<(SendStream, RecvStream), RpcError> {
        let halves = match &self.line {
            Line::Quic(line) => Halves::quic(line.accept_bi().await?),
            Line::Memory(line) => Halves::memory(line.accept().await?),
        };
        Ok(halves.into_stream(self.release, None))
    }

    /// `None` on a network in memory.
    pub(crate) fn remote_address(&self) -> Option<SocketAddr> {
        match &self.line {
            Line::Quic(line) => Some(line.remote_address()),
            Line::Memory(_) => None,
        }
    }

    /// The peer's IP address.
    pub fn peer_ip(&self) -> IpAddr {
        match &self.line {
            Line::Quic(line) => line.remote_address().ip().to_canonical(),
            Line::Memory(line) => line.peer_ip(),
        }
    }

    /// Whether the peer's address belongs to this machine.
    pub fn is_local(&self) -> bool {
        match &self.line {
            Line::Quic(_) => self.same_host.is_local(self.peer_ip()),
            Line::Memory(line) => line.is_local(),
        }
    }

    /// Returns when the connection has ended, for whatever reason.
    pub(crate) async fn closed(&self) {
        match &self.line {
            Line::Quic(line) => _ = line.closed().await,
            // Only streams over Unix sockets wait for this, and the in-memory network has none.
            Line::Memory(_) => std::future::pending().await,
        }
    }

    pub fn is_closed(&self) -> bool {
        match &self.line {
            Line::Quic(line) => line.close_reason().is_some(),
            Line::Memory(line) => line.is_closed(),
        }
    }

    /// The number of datagrams received so far. A live peer sends at least one per second.
    pub fn received(&self) -> u64 {
        match &self.line {
            // The traffic of the extra connections can delay this one's keep-alives.
            Line::Quic(line) => line.stats().udp_rx.datagrams + self.extras().map_or(0, |extras| extras.received()),
            Line::Memory(line) => line.received(),
        }
    }

    pub fn close(&self) {
        self.line.close(0, "closing");
        if let Some(extras) = self.extras() {
            extras.close();
        }
    }

    /// Whether the peer's certificate has not expired since the handshake, and its authority has not been retired.
    pub fn is_trusted(&self) -> bool {
        !certificate::has_passed(self.handshake.peer.expires) && !self.is_retired()
    }
}
