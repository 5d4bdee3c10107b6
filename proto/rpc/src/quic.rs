//! Endpoints of the real network: UDP sockets that speak QUIC.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::release::Release;
use dfs_proto::{PeerIdentity, Plane};
use parking_lot::Mutex;
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use quinn::{EndpointConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use rustls_pki_types::CertificateDer;
use tokio::runtime::Handle;

use crate::address;
use crate::endpoint::{HANDSHAKE_DEADLINE, INCOMING_MAX, Target};
use crate::error::RpcError;
use crate::tls::{Tls, identity_of};
use crate::transport::{bind, client_transport, server_transport};
use crate::udp::Surroundings;
use crate::udp::fragment::PACKET_MAX;

/// Bytes buffered for handshakes that wait to be accepted: strangers get no more.
const INCOMING_BYTES_MAX: u64 = 16 << 20;

/// How long peers are waited for at the end. The word is sent at once; what comes later only answers those who have not
/// heard it, and whoever has only dialled need not: its peers notice by silence. A command would take longer for its
/// goodbye than for all it has to say.
const FAREWELL: Duration = Duration::from_secs(1);
const FAREWELL_OF_DIALLERS: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub(crate) struct Endpoint {
    inner: quinn::Endpoint,
    other_family: Arc<OtherFamily>,
    farewell: Duration,
    /// For who accepts: what all attempts have in common, and the planes.
    server: Option<Arc<(quinn::ServerConfig, Vec<Plane>)>>,
    clients: Arc<[(Plane, Arc<QuicClientConfig>)]>,
}

/// Dials the peers whose address family is not that of the endpoint. Its socket is opened on first use, so a host
/// without IPv6 never asks for one.
struct OtherFamily {
    secret: [u8; 32],
    /// The endpoint's runtime, which may outlive that of the first caller.
    runtime: Handle,
    endpoint: Mutex<Option<quinn::Endpoint>>,
}

impl Endpoint {
    /// An endpoint at `addr` that accepts the given planes, if any.
    pub fn new(tls: &Tls, addr: SocketAddr, planes: &[Plane]) -> Result<Endpoint, RpcError> {
        let server = if planes.is_empty() { None } else { Some(server_config(tls, planes)?) };
        let secret = tls.derive_secret("dfs 2026 quic stateless reset");
        let inner = open(addr, &secret, server.clone(), Surroundings::accepting(planes))?;
        let other_family = Arc::new(OtherFamily { secret, runtime: Handle::current(), endpoint: Mutex::new(None) });
        let clients = Plane::ALL
            .into_iter()
            .map(|plane| {
                let crypto =
                    QuicClientConfig::try_from(tls.client_config(plane)?).map_err(|e| RpcError::Tls(e.to_string()))?;
                Ok((plane, Arc::new(crypto)))
            })
            .collect::<Result<_, RpcError>>()?;
        let farewell = if planes.is_empty() { FAREWELL_OF_DIALLERS } else { FAREWELL };
        let server = server.map(|config| Arc::new((config, planes.to_vec())));
        Ok(Endpoint { inner, other_family, farewell, server, clients })
    }

    pub fn local_addr(&self) -> Result<SocketAddr, RpcError> {
        self.inner.local_addr().map_err(|e| RpcError::Io { what: "local address".into(), reason: e.to_string() })
    }

    pub async fn connect(&self, target: &Target, expected: PeerIdentity) -> Result<quinn::Connection, RpcError> {
        let connect = |addr| self.clone().connect_at(Target { addr, ..*target }, expected);
        crate::other_addresses::dial(expected, address::dial(target.addr, connect), connect).await
    }

    /// The socket from which `peer` is dialled.
    fn dialler(&self, peer: IpAddr) -> Result<quinn::Endpoint, RpcError> {
        if self.local_addr()?.is_ipv4() == peer.is_ipv4() {
            return Ok(self.inner.clone());
        }
        let mut other = self.other_family.endpoint.lock();
        if let Some(endpoint) = &*other {
            return Ok(endpoint.clone());
        }
        let any = if peer.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let _runtime = self.other_family.runtime.enter();
        Ok(other
            .insert(open(SocketAddr::new(any, 0), &self.other_family.secret, None, Surroundings::default())?)
            .clone())
    }

    async fn connect_at(self, mut target: Target, expected: PeerIdentity) -> Result<quinn::Connection, RpcError> {
        target.addr.set_ip(target.addr.ip().to_canonical());
        let unreachable = |reason: String| RpcError::Unreachable { addr: target.addr, reason };
        let crypto = self
            .clients
            .iter()
            .find_map(|(plane, crypto)| (*plane == target.plane).then(|| crypto.clone()))
            .ok_or_else(|| unreachable("unknown protocol".into()))?;
        let mut config = quinn::ClientConfig::new(crypto);
        config.transport_config(client_transport(target.plane, target.addr.ip()));
        let connecting = self
            .dialler(target.addr.ip())
            .map_err(|e| unreachable(e.to_string()))?
            .connect_with(config, target.addr, &expected.to_string())
            .map_err(|e| unreachable(e.to_string()))?;
        tokio::time::timeout(HANDSHAKE_DEADLINE, connecting)
            .await
            .map_err(|_| unreachable(format!("the handshake timed out after {} s", HANDSHAKE_DEADLINE.as_secs())))?
            .map_err(|e| unreachable(e.to_string()))
    }

    pub async fn accept(&self) -> Option<quinn::Incoming> {
        self.inner.accept().await
    }

    /// Finishes the handshake of an accepted attempt. What the certificate and the protocol name is `None` if it is
    /// nothing of ours.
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
        let inner = tokio::time::timeout(HANDSHAKE_DEADLINE, connecting)
            .await
            .map_err(|_| unreachable("the handshake timed out".into()))?
            .map_err(|e| unreachable(e.to_string()))?;
        let peer = peer_chain(&inner).first().and_then(identity_of);
        let plane = protocol(&inner).map(|(plane, _)| plane);
        Ok((inner, peer, plane))
    }

    pub fn refuse_new(&self) {
        self.inner.set_server_config(None);
    }

    /// Ends every connection and tells the peers.
    pub async fn close(&self) {
        let other = self.other_family.endpoint.lock().clone();
        let endpoints: Vec<_> = other.into_iter().chain([self.inner.clone()]).collect();
        endpoints.iter().for_each(|endpoint| endpoint.close(VarInt::from_u32(0), b"closing"));
        let idle = async {
            for endpoint in &endpoints {
                endpoint.wait_idle().await;
            }
        };
        // A peer that is gone does not answer; there is nothing to do about that.
        let _ = tokio::time::timeout(self.farewell, idle).await;
    }
}

/// What the handshake has agreed on.
pub(crate) fn protocol(connection: &quinn::Connection) -> Option<(Plane, Release)> {
    Plane::of_alpn(&connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol?)
}

pub(crate) fn peer_chain(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    connection.peer_identity().and_then(|chain| chain.downcast().ok()).map_or_else(Vec::new, |chain| *chain)
}

/// Binds a socket and runs QUIC on it.
fn open(
    addr: SocketAddr,
    secret: &[u8; 32],
    server: Option<quinn::ServerConfig>,
    surroundings: Surroundings,
) -> Result<quinn::Endpoint, RpcError> {
    let failed = |e: std::io::Error| RpcError::Io { what: format!("cannot use UDP {addr}"), reason: e.to_string() };
    let socket = bind(addr)?;
    // A restarted node resets its old connections at once if it still recognises their ids and can sign the reset, so
    // both keys outlive the process. They differ by socket, or one endpoint of a node would give out the reset tokens
    // of another (RFC 9000, section 21.11).
    let bound = socket.local_addr().map_err(failed)?;
    let key = |purpose: &str| *blake3::keyed_hash(secret, format!("{purpose} {bound}").as_bytes()).as_bytes();
    let mut config = EndpointConfig::new(Arc::new(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &key("reset"))));
    let id_key = key("connection id")[..8].iter().fold(0, |key, byte| (key << 8) | u64::from(*byte));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)));
    // The bit that peers could else set at random tells packets from fragments.
    config.grease_quic_bit(false);
    config.max_udp_payload_size(PACKET_MAX).map_err(|e| RpcError::Tls(e.to_string()))?;
    quinn::Endpoint::new(config, server, socket, Arc::new(surroundings)).map_err(failed)
}

fn server_config(tls: &Tls, planes: &[Plane]) -> Result<quinn::ServerConfig, RpcError> {
    let crypto = QuicServerConfig::try_from(tls.server_config(planes)?).map_err(|e| RpcError::Tls(e.to_string()))?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    // A NAT can give a client another port at any time. QUIC validates the new path before it sends much there.
    server.migration(true).max_incoming(INCOMING_MAX).incoming_buffer_size_total(INCOMING_BYTES_MAX);
    Ok(server)
}
