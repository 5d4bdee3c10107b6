//! The settings of QUIC and its UDP sockets: packet sizes, windows, timeouts and buffers.
//!
//! Each setting states the problem that it avoids. The windows bound the memory that a connection can use.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::Plane;
use dfs_proto::limits::CONTROL_FRAME_MAX;
use quinn::{AckFrequencyConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use rustix::net::sockopt::{
    set_socket_recv_buffer_size_force, set_socket_reuseport, set_socket_send_buffer_size_force,
};

use crate::congestion::{FlooredCubicConfig, LocalFloor};
use crate::error::RpcError;
use crate::route;
use crate::udp::fragment::{self, PACKET_MAX};

/// The longest packet on connections without fragmentation. The cost is per packet, so long packets are faster. Ten of
/// these fill one GSO batch.
const WHOLE_PACKET_MAX: u16 = 6500;

/// A connection whose long packets have stopped arriving falls back to 1,200 bytes. These are the delay before it first
/// probes the path's MTU again, and the interval of later probes.
const SEARCH_SOON: Duration = Duration::from_millis(100);
const SEARCH_EVERY: Duration = Duration::from_secs(30);

/// The bytes that a peer may have in flight on one stream and on one connection. This is enough for a 10 Gbit/s link at
/// 10 ms, and bounds the memory per connection.
pub(crate) const STREAM_WINDOW: u32 = 16 << 20;
const CONNECTION_WINDOW: u32 = 64 << 20;

/// The same windows for endpoints that receive only requests. They hold one maximum-size request per stream, and a few
/// per connection. A peer that sends requests without reading the replies can use no more of a namenode's memory.
const REQUEST_WINDOW: u32 = 2 * CONTROL_FRAME_MAX as u32;
const REQUESTS_WINDOW: u32 = 8 * CONTROL_FRAME_MAX as u32;

/// The round-trip time that a connection assumes until it has measured one. A lost handshake packet is sent again after
/// three times as long, which is a second with QUIC's default for the internet.
const INITIAL_RTT: Duration = Duration::from_millis(10);

/// The concurrent requests on one connection. More would only queue for the same disk.
pub(crate) const STREAMS_MAX: u32 = 256;

/// A standalone acknowledgement is sent after this many packets, or after this delay. Otherwise the reply to a request
/// carries it, because a packet with only an acknowledgement costs both sides as much as one with a message. The count
/// is less than half of the minimum window on a local network (`LocalFloor`), so a sender whose window has shrunk does
/// not wait for the delay there, even if one acknowledgement is lost.
const ACK_EVERY: u32 = 14;
const ACK_DELAY: Duration = Duration::from_millis(5);

/// The same count for connections with long packets. The third packet is acknowledged at once, and that minimum window
/// holds three.
const ACK_EVERY_OF_LONG: u32 = 2;

/// The kernel buffers of a socket. The default of 208 KiB drops packets even on loopback. A stream's whole window may
/// arrive while this process waits for a processor. Dropped packets would be retransmitted, and mistaken for
/// congestion.
pub(crate) const SEND_BUFFER: usize = 4 << 20;
pub(crate) const RECEIVE_BUFFER: usize = STREAM_WINDOW as usize;

/// The idle timeout of a connection. The shorter timeout of the two sides applies, which is that of the connecting
/// side.
pub(crate) fn client_idle(plane: Plane) -> Duration {
    // A live peer sends a keep-alive every second, however busy its disks are, so silence means that it is dead. A dead
    // datanode stalls a stream for this long, so the timeout is short.
    match plane {
        Plane::Raft => Duration::from_secs(4),
        Plane::Meta => Duration::from_secs(6),
        Plane::Data => Duration::from_secs(3),
    }
}

pub(crate) fn client_transport(plane: Plane, peer: IpAddr) -> Arc<TransportConfig> {
    Arc::new(transport(client_idle(plane), &[plane], peer))
}

pub(crate) fn server_transport(planes: &[Plane], peer: IpAddr) -> Arc<TransportConfig> {
    let mut config = transport(Duration::from_secs(10), planes, peer);
    if planes == [Plane::Meta] {
        config
            .stream_receive_window(VarInt::from_u32(REQUEST_WINDOW))
            .receive_window(VarInt::from_u32(REQUESTS_WINDOW));
    }
    Arc::new(config)
}

fn transport(idle: Duration, planes: &[Plane], peer: IpAddr) -> TransportConfig {
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(IdleTimeout::try_from(idle).expect("seconds fit a varint")))
        .initial_rtt(INITIAL_RTT)
        .keep_alive_interval(Some(Duration::from_secs(1)))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(u64::from(CONNECTION_WINDOW))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None);
    size_packets(&mut config, planes, peer);
    config
}

/// Bulk data between machines uses long packets, which are fragmented. Requests and Raft messages would gain little
/// from that, and should not be lost more often than a single datagram is.
fn size_packets(config: &mut TransportConfig, planes: &[Plane], peer: IpAddr) {
    // A dual-stack socket reports IPv4 peers as mapped IPv6 addresses.
    let peer = peer.to_canonical();
    let mut discovery = MtuDiscoveryConfig::default();
    let (ack_every, floor) = if planes == [Plane::Data] && !peer.is_loopback() {
        discovery.upper_bound(PACKET_MAX).black_hole_cooldown(SEARCH_SOON).interval(SEARCH_EVERY);
        (ACK_EVERY_OF_LONG, LocalFloor::OF_LONG)
    } else {
        let whole = fragment::datagram_len(route::datagram_max(peer));
        discovery.upper_bound(whole.min(WHOLE_PACKET_MAX.into()) as u16);
        (ACK_EVERY, LocalFloor::OF_WHOLE)
    };
    if peer.is_loopback() {
        // The path is known to carry this size, so it is not probed, and a burst of loss does not shrink it.
        config.initial_mtu(WHOLE_PACKET_MAX).min_mtu(WHOLE_PACKET_MAX).initial_rtt(Duration::from_millis(1));
    }
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ack_every)).max_ack_delay(Some(ACK_DELAY));
    config
        .mtu_discovery_config(Some(discovery))
        .ack_frequency_config(Some(acks))
        .congestion_controller_factory(Arc::new(FlooredCubicConfig(floor)));
}

/// Binds a UDP socket with the largest buffers that the kernel allows. For users other than root, the limits are
/// `net.core.rmem_max` and `wmem_max`, which many systems leave at 208 KiB.
pub(crate) fn bind(addr: SocketAddr) -> Result<UdpSocket, RpcError> {
    bind_socket(addr, false).map_err(|error| cannot_bind(addr, &error))
}

/// As `bind`, for `count` sockets on one port. The first gets `SO_REUSEPORT` only after it is bound, so it cannot join the
/// sockets of another process, and fails if the port is in use.
pub(crate) fn bind_several(addr: SocketAddr, count: usize) -> Result<Vec<UdpSocket>, RpcError> {
    let mut sockets = vec![bind(addr)?];
    while sockets.len() < count {
        let next = join_port(&sockets[0]).map_err(|error| cannot_bind(addr, &error))?;
        sockets.push(next);
    }
    Ok(sockets)
}

fn join_port(first: &UdpSocket) -> io::Result<UdpSocket> {
    set_socket_reuseport(first, true)?;
    bind_socket(first.local_addr()?, true)
}

fn cannot_bind(addr: SocketAddr, error: &io::Error) -> RpcError {
    RpcError::Io { what: format!("cannot bind UDP {addr}"), reason: error.to_string() }
}

fn bind_socket(addr: SocketAddr, shares_port: bool) -> io::Result<UdpSocket> {
    let domain = if addr.is_ipv4() { socket2::Domain::IPV4 } else { socket2::Domain::IPV6 };
    let socket = socket2::Socket::new(domain, socket2::Type::DGRAM, Some(socket2::Protocol::UDP))?;
    set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER)
        .or_else(|_| socket.set_recv_buffer_size(RECEIVE_BUFFER))?;
    set_socket_send_buffer_size_force(&socket, SEND_BUFFER).or_else(|_| socket.set_send_buffer_size(SEND_BUFFER))?;
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        // `[::]` means both families, whatever `net.ipv6.bindv6only` says.
        socket.set_only_v6(false)?;
    }
    if shares_port {
        set_socket_reuseport(&socket, true)?;
    }
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use dfs_proto::{ClusterId, NodeId, Role};
    use quinn::crypto::rustls::QuicClientConfig;

    use super::*;
    use crate::pki::Authority;
    use crate::tls::{Tls, TlsFiles};

    #[test]
    #[ignore = "needs root; `cargo xtask test` runs it"]
    fn nothing_of_a_streams_window_is_dropped_while_nobody_receives() {
        if !rustix::process::geteuid().is_root() {
            return crate::skipped_tests::skip_test("only root gets a buffer above net.core.rmem_max");
        }
        let [near, far] = [(); 2].map(|()| bind(([127, 0, 0, 1], 0).into()).unwrap());
        let mut datagram = vec![7; 4 * usize::from(PACKET_MAX)];
        let datagrams = STREAM_WINDOW as usize / datagram.len();
        for _ in 0..datagrams {
            near.send_to(&datagram, far.local_addr().unwrap()).unwrap();
        }
        far.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        assert_eq!((0..datagrams).take_while(|_| far.recv(&mut datagram).is_ok()).count(), datagrams);
    }

    /// Drives the protocol in virtual time, without a socket.
    #[test]
    fn a_lost_handshake_packet_is_sent_again_several_times_within_a_second() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(ClusterId([1; 16])).unwrap();
        authority.save(dir.path()).unwrap();
        authority.issue(Role::Client, NodeId(1)).unwrap().save(dir.path(), "client").unwrap();
        let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|name| dir.path().join(name));
        let tls = Tls::load(&TlsFiles { ca, cert, key }).unwrap();
        let crypto = QuicClientConfig::try_from(tls.client_config(Plane::Data).unwrap()).unwrap();
        let (mut config, peer) = (quinn::ClientConfig::new(Arc::new(crypto)), SocketAddr::from(([192, 0, 2, 1], 1)));
        config.transport_config(client_transport(Plane::Data, peer.ip()));
        let (mut endpoint, start) = (quinn_proto::Endpoint::new(Arc::default(), None, true, None), Instant::now());
        let (_, mut connection) = endpoint.connect(start, config, peer, "peer").unwrap();
        let (mut now, mut attempts) = (start, Vec::new());
        while now < start + Duration::from_millis(2999) {
            connection.handle_timeout(now);
            while connection.poll_transmit(now, 1, &mut Vec::new()).is_some() {
                attempts.push(now - start);
            }
            now = connection.poll_timeout().unwrap();
        }
        attempts.dedup();
        assert!(attempts.iter().filter(|at| at.as_secs() == 0).count() >= 5, "{attempts:?}");
    }
}
