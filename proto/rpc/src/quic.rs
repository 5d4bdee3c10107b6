//! The endpoints of the real network: UDP sockets that speak QUIC.
//!
//! An endpoint can listen on several sockets that share one port, and opens further sockets for outgoing connections on
//! first use.
//!
//! A NAT chooses a flow's translation at its first packet, and every retry from the same port renews that entry, even if
//! it is wrong. If a peer stays silent, the endpoint therefore also dials it from a new port.

use std::collections::HashMap;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use dfs_proto::release::Release;
use dfs_proto::{PeerIdentity, Plane};
use parking_lot::Mutex;
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use quinn::{EndpointConfig, VarInt};
use rustls_pki_types::CertificateDer;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::endpoint::{HANDSHAKE_DEADLINE, INCOMING_MAX, Target};
use crate::error::RpcError;
use crate::tls::{Tls, identity_of, unusable};
use crate::transport::{bind_several, client_transport, server_transport};
use crate::udp::QuicRuntime;
use crate::udp::fragment::PACKET_MAX;
use crate::udp::shared_port::{SharedPort, SocketIds};
use crate::{address, route};

/// The bytes buffered for handshakes that wait to be accepted. This bounds the memory that unauthenticated peers can
/// use.
const INCOMING_BYTES_MAX: u64 = 16 << 20;

/// How long a closing endpoint waits for its peers. The close is sent at once, and the wait only answers peers that
/// missed it. An endpoint that has only made outgoing connections barely waits, because its peers notice the silence. A
/// short command would otherwise take longer to close than to do its work.
const FAREWELL: Duration = Duration::from_secs(1);
const FAREWELL_OF_DIALLERS: Duration = Duration::from_millis(10);

/// How long the usual port is tried alone before a new one joins it. A peer that has only restarted answers within this
/// time, and so costs neither a second handshake nor a socket. Raft links give a whole attempt only a second.
const HEAD_START: Duration = Duration::from_millis(300);

#[derive(Clone)]
pub(crate) struct Endpoint {
    /// The sockets at the endpoint's address. There are several only if it accepts connections.
    bound: Arc<[quinn::Endpoint]>,
    diallers: Arc<Diallers>,
    /// The number of sockets from which it dials the peers of one address family.
    sockets: usize,
    farewell: Duration,
    /// For an endpoint that accepts connections: the configuration that all attempts share, and the planes.
    server: Option<Arc<(quinn::ServerConfig, Vec<Plane>)>>,
    /// For every plane.
    clients: Arc<HashMap<Plane, Arc<QuicClientConfig>>>,
}

/// The sockets that only dial. Each is opened on first use, so a host without IPv6 never asks for such a socket.
struct Diallers {
    secret: [u8; 32],
    /// The endpoint's runtime, which may outlive that of the first caller.
    runtime: Handle,
    /// `None` once the endpoint is closed.
    opened: Mutex<Option<Opened>>,
    /// For a socket's number and a peer's address, the start of the first handshake since the peer last answered. The
    /// number of the nodes' addresses bounds this map.
    failing_since: Mutex<HashMap<(usize, SocketAddr), Instant>>,
}

#[derive(Default)]
struct Opened {
    /// By the socket's number, and whether it is for IPv4.
    numbered: HashMap<(usize, bool), quinn::Endpoint>,
    /// Each was opened for one connection to a peer that did not answer the usual port.
    single_use: Vec<quinn::Endpoint>,
}

impl Endpoint {
    /// An endpoint at `addr` that accepts the given planes, if any. It listens on `sockets` sockets, and dials from as many.
    pub fn new(tls: &Tls, addr: SocketAddr, planes: &[Plane], sockets: usize) -> Result<Endpoint, RpcError> {
        let server = if planes.is_empty() { None } else { Some(server_config(tls, planes, sockets)?) };
        let secret = tls.derive_secret("dfs 2026 quic stateless reset");
        let bound = open(addr, if planes.is_empty() { 1 } else { sockets }, &secret, server.as_ref(), planes)?;
        let opened = Mutex::new(Some(Opened::default()));
        let diallers =
            Arc::new(Diallers { secret, runtime: Handle::current(), opened, failing_since: Mutex::default() });
        let mut clients = HashMap::new();
        for plane in Plane::ALL {
            let crypto = QuicClientConfig::try_from(tls.client_config(plane)?).map_err(unusable)?;
            clients.insert(plane, Arc::new(crypto));
        }
        let farewell = if planes.is_empty() { FAREWELL_OF_DIALLERS } else { FAREWELL };
        let server = server.map(|config| Arc::new((config, planes.to_vec())));
        Ok(Endpoint { bound: bound.into(), diallers, sockets, farewell, server, clients: Arc::new(clients) })
    }

    pub fn sockets(&self) -> usize {
        self.sockets
    }

    pub fn local_addr(&self) -> Result<SocketAddr, RpcError> {
        self.bound[0].local_addr().map_err(|e| RpcError::Io { what: "local address".into(), reason: e.to_string() })
    }

    pub async fn connect(
        &self,
        socket: usize,
        target: &Target,
        expected: PeerIdentity,
    ) -> Result<quinn::Connection, RpcError> {
        let connect = |addr| self.clone().connect_at(socket, Target { addr, ..*target }, expected);
        if socket > 0 {
            // The connection from the first socket has found the peer's address.
            return connect(target.addr).await;
        }
        crate::other_addresses::dial(expected, address::dial(target.addr, connect), connect).await
    }

    /// The socket with this number among those from which `peer` is dialled. The first is on the endpoint's own port, which
    /// may be the only one that a firewall admits.
    fn dialler(&self, socket: usize, peer: IpAddr) -> Result<quinn::Endpoint, RpcError> {
        if socket == 0 && self.local_addr()?.is_ipv4() == peer.is_ipv4() {
            return Ok(self.bound[0].clone());
        }
        let (mut guard, key) = (self.diallers.opened.lock(), (socket, peer.is_ipv4()));
        let opened = guard.as_mut().ok_or_else(closed)?;
        if let Some(endpoint) = opened.numbered.get(&key) {
            return Ok(endpoint.clone());
        }
        let endpoint = self.open_dialler(peer)?;
        opened.numbered.insert(key, endpoint.clone());
        Ok(endpoint)
    }

    /// Opens a socket on a new port, from which `peer` can be dialled.
    fn open_dialler(&self, peer: IpAddr) -> Result<quinn::Endpoint, RpcError> {
        let mut addr = self.local_addr()?;
        if addr.is_ipv4() != peer.is_ipv4() {
            addr.set_ip(route::wildcard_for(peer));
        }
        addr.set_port(0);
        let _runtime = self.diallers.runtime.enter();
        Ok(open(addr, 1, &self.diallers.secret, None, &[])?.remove(0))
    }

    async fn connect_at(
        self,
        socket: usize,
        mut target: Target,
        expected: PeerIdentity,
    ) -> Result<quinn::Connection, RpcError> {
        target.addr.set_ip(target.addr.ip().to_canonical());
        let unreachable = |reason: String| RpcError::Unreachable { addr: target.addr, reason };
        let mut config = quinn::ClientConfig::new(self.clients[&target.plane].clone());
        config.transport_config(client_transport(target.plane, target.addr.ip()));
        let name = expected.to_string();
        let begin = |from: &quinn::Endpoint| {
            from.connect_with(config.clone(), target.addr, &name).map_err(|e| unreachable(e.to_string()))
        };
        let from_usual_port = begin(&self.dialler(socket, target.addr.ip()).map_err(|e| unreachable(e.to_string()))?)?;
        // The start is recorded, and not the timeout, because callers with shorter deadlines drop this future.
        let flow = (socket, target.addr);
        let failing_since = *self.diallers.failing_since.lock().entry(flow).or_insert_with(Instant::now);
        let is_silent = failing_since.elapsed() >= HANDSHAKE_DEADLINE;
        let from_new_port = async {
            sleep(HEAD_START).await;
            self.begin_from_new_port(target.addr.ip(), begin).ok()?.await.ok()
        };
        let handshake = async {
            tokio::select! {
                biased;
                answer = from_usual_port => {
                    self.diallers.failing_since.lock().remove(&flow);
                    answer
                }
                Some(connection) = from_new_port, if is_silent => Ok(connection),
            }
        };
        timeout(HANDSHAKE_DEADLINE, handshake)
            .await
            .map_err(|_| unreachable(format!("the handshake timed out after {} s", HANDSHAKE_DEADLINE.as_secs())))?
            .map_err(|e| unreachable(e.to_string()))
    }

    /// Begins a handshake on a socket of its own, and closes the earlier such sockets whose connections have ended.
    fn begin_from_new_port(
        &self,
        peer: IpAddr,
        begin: impl FnOnce(&quinn::Endpoint) -> Result<quinn::Connecting, RpcError>,
    ) -> Result<quinn::Connecting, RpcError> {
        let mut guard = self.diallers.opened.lock();
        let single_use = &mut guard.as_mut().ok_or_else(closed)?.single_use;
        single_use.retain(|endpoint| endpoint.open_connections() > 0);
        let endpoint = self.open_dialler(peer)?;
        let connecting = begin(&endpoint)?;
        single_use.push(endpoint);
        Ok(connecting)
    }

    pub async fn accept(&self) -> Option<quinn::Incoming> {
        let mut accepts: Vec<_> = self.bound.iter().map(|endpoint| Box::pin(endpoint.accept())).collect();
        // A flood at one socket must not starve the others.
        accepts.rotate_left(rand::random_range(0..self.bound.len()));
        poll_fn(|context| {
            accepts.iter_mut().map(|accept| accept.as_mut().poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    /// Finishes the handshake of an accepted attempt. The identity or the plane is `None` if the certificate or the
    /// protocol name is not one of dfs.
    pub async fn establish(
        &self,
        incoming: quinn::Incoming,
    ) -> Result<(quinn::Connection, Option<PeerIdentity>, Option<Plane>), RpcError> {
        let addr = incoming.remote_address();
        let unreachable = |reason: String| RpcError::Unreachable { addr, reason };
        let (config, planes) =
            self.server.as_deref().ok_or_else(|| unreachable("this endpoint does not accept connections".into()))?;
        let mut config = config.clone();
        config.transport_config(server_transport(planes, addr.ip()));
        let connecting = incoming.accept_with(Arc::new(config))?;
        let inner = timeout(HANDSHAKE_DEADLINE, connecting)
            .await
            .map_err(|_| unreachable("the handshake timed out".into()))?
            .map_err(|e| unreachable(e.to_string()))?;
        let peer = peer_chain(&inner).first().and_then(identity_of);
        let plane = protocol(&inner).map(|(plane, _)| plane);
        Ok((inner, peer, plane))
    }

    pub fn refuse_new(&self) {
        self.bound.iter().for_each(|endpoint| endpoint.set_server_config(None));
    }

    /// Ends every connection and tells the peers.
    pub async fn close(&self) {
        let mut endpoints = self.bound.to_vec();
        let opened = self.diallers.opened.lock().take().unwrap_or_default();
        endpoints.extend(opened.numbered.into_values().chain(opened.single_use));
        endpoints.iter().for_each(|endpoint| endpoint.close(VarInt::from_u32(0), b"closing"));
        let idle = async {
            for endpoint in &endpoints {
                endpoint.wait_idle().await;
            }
        };
        // A peer that is gone never answers, so the timeout is not an error.
        let _ = timeout(self.farewell, idle).await;
    }
}

fn closed() -> RpcError {
    RpcError::Closed("the endpoint is closed".into())
}

/// What the handshake has agreed on.
pub(crate) fn protocol(connection: &quinn::Connection) -> Option<(Plane, Release)> {
    Plane::of_alpn(&connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol?)
}

pub(crate) fn peer_chain(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    connection.peer_identity().and_then(|chain| chain.downcast().ok()).map_or_else(Vec::new, |chain| *chain)
}

/// Binds `sockets` sockets to one address, and runs QUIC on each.
fn open(
    addr: SocketAddr,
    sockets: usize,
    secret: &[u8; 32],
    server: Option<&quinn::ServerConfig>,
    planes: &[Plane],
) -> Result<Vec<quinn::Endpoint>, RpcError> {
    let failed = |e: std::io::Error| RpcError::Io { what: format!("cannot use UDP {addr}"), reason: e.to_string() };
    let udp = bind_several(addr, sockets)?;
    // A restarted node resets its old connections at once if it still recognises their IDs and can sign the reset, so
    // both keys outlive the process. They differ by address, or one endpoint of a node would give out the reset tokens
    // of another (RFC 9000, section 21.11).
    let bound = udp[0].local_addr().map_err(failed)?;
    let key = |purpose: &str| *blake3::keyed_hash(secret, format!("{purpose} {bound}").as_bytes()).as_bytes();
    let mut config = EndpointConfig::new(Arc::new(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &key("reset"))));
    let id_key: u64 = key("connection id")[..8].iter().fold(0, |key, byte| (key << 8) | u64::from(*byte));
    // The QUIC bit distinguishes packets from fragments, so peers must not randomize it.
    config.grease_quic_bit(false);
    config.max_udp_payload_size(PACKET_MAX).map_err(unusable)?;
    let (links, mut endpoints) = (SharedPort::links(id_key, sockets), Vec::new());
    for (socket, udp) in udp.into_iter().enumerate() {
        config.cid_generator(move || Box::new(SocketIds { key: id_key, socket, sockets }));
        let quic_runtime = Arc::new(QuicRuntime::accepting(planes, links.get(socket).cloned()));
        endpoints.push(quinn::Endpoint::new(config.clone(), server.cloned(), udp, quic_runtime).map_err(failed)?);
    }
    Ok(endpoints)
}

/// The configuration of each of `sockets` sockets, which share the limits.
fn server_config(tls: &Tls, planes: &[Plane], sockets: usize) -> Result<quinn::ServerConfig, RpcError> {
    let crypto = QuicServerConfig::try_from(tls.server_config(planes)?).map_err(unusable)?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    // A NAT can give a client another port at any time. QUIC validates the new path before it sends much there.
    server
        .migration(true)
        .max_incoming(INCOMING_MAX / sockets)
        .incoming_buffer_size_total(INCOMING_BYTES_MAX / sockets as u64);
    Ok(server)
}
