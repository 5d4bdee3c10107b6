//! For tests: QUIC connections that stream over one modelled bottleneck, in virtual time and without sockets.
//!
//! The connections are quinn's, and their packets pass through the real outbox and reassembly.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dfs_proto::{ClusterId, NodeId, PeerIdentity, Plane, Role};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::udp::Transmit;
use quinn_proto::{
    ClientConfig, Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint, EndpointConfig, Event, ServerConfig,
    StreamId, TransportConfig,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::datagram_batch::Head;
use super::fragment::{self, PACKET_MAX, Reassembly};
use super::outbox::{Outbox, Wire};
use crate::pki::Authority;
use crate::route::DATAGRAM_MIN;
use crate::tls::{Tls, TlsFiles};
use crate::transport::server_transport;

/// A bottleneck that drops what does not fit its queue. Acknowledgements return without a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    /// The address of every peer, which decides between Ethernet's datagrams and those of loopback.
    pub ip: IpAddr,
    pub bytes_per_s: f64,
    /// The round-trip time while the queue is empty.
    pub rtt: Duration,
    pub queue: Duration,
    /// The share of datagrams that are lost at random, in each direction.
    pub loss: f64,
}

/// A connection that sends as much as it can, from `start` until the end of the run.
pub(crate) struct Sender {
    pub start: Duration,
    pub transport: Arc<TransportConfig>,
}

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The bytes that each sender's peer has read.
    pub delivered: Vec<u64>,
    /// The datagrams that reached the bottleneck, and those of them that did not fit its queue.
    pub offered: u64,
    pub overflowed: u64,
}

impl Link {
    pub fn run(self, senders: &[Sender], length: Duration, seed: u64) -> Outcome {
        // The outbox compares with the real clock. From this start, its bans on fragments outlast every run.
        let start = Instant::now() + Duration::from_secs(86_400);
        let (mut rng, credentials) = (StdRng::seed_from_u64(seed), Credentials::new());
        let mut flows: Vec<_> = senders.iter().map(|_| credentials.endpoints(self.ip, &mut rng)).collect();
        let mut wires =
            Wires { link: self, rng, idle_at: start, ways: Default::default(), outcome: Outcome::default() };
        let (mut now, peer) = (start, SocketAddr::new(self.ip, 1));
        while now < start + length {
            let mut next = start + length;
            for (flow, (sides, sender)) in flows.iter_mut().zip(senders).enumerate() {
                if now < start + sender.start {
                    next = next.min(start + sender.start);
                    continue;
                }
                if sides[FORTH].connection.is_none() {
                    sides[FORTH].connect(now, peer, &credentials, sender);
                }
                for (way, side) in sides.iter_mut().enumerate() {
                    if side.due.is_some_and(|due| due <= now) {
                        side.drive(now, peer).into_iter().for_each(|datagram| wires.send(now, way, flow, datagram));
                        // Like tokio's timers, these fire only at whole milliseconds.
                        let tick = |at: Instant| start + Duration::from_millis((at - start).as_millis() as u64 + 1);
                        side.due = side.connection.as_mut().and_then(|(_, it)| it.poll_timeout()).map(tick);
                    }
                    next = next.min(side.due.unwrap_or(next));
                }
            }
            now = now.max(wires.ways.iter().filter_map(|way| Some(way.front()?.0)).fold(next, Instant::min));
            for (way, receiver) in [(FORTH, BACK), (BACK, FORTH)] {
                while let Some((_, flow, datagram)) = wires.ways[way].pop_front_if(|(at, ..)| *at <= now) {
                    flows[flow][receiver].receive(now, peer, &datagram);
                }
            }
        }
        Outcome { delivered: flows.iter().map(|sides| sides[BACK].read).collect(), ..wires.outcome }
    }
}

/// The indexes of the two directions, and of the side that sends in each.
const FORTH: usize = 0;
const BACK: usize = 1;

struct Wires {
    link: Link,
    rng: StdRng,
    /// When the bottleneck will have sent all that is in its queue.
    idle_at: Instant,
    /// The datagrams under way, each with its time of arrival and its flow.
    ways: [VecDeque<(Instant, usize, Vec<u8>)>; 2],
    outcome: Outcome,
}

impl Wires {
    fn send(&mut self, now: Instant, way: usize, flow: usize, datagram: Vec<u8>) {
        if self.rng.random_bool(self.link.loss) {
            return;
        }
        let leaves = if way == FORTH {
            let wait = self.idle_at.saturating_duration_since(now);
            self.outcome.offered += 1;
            if wait > self.link.queue {
                self.outcome.overflowed += 1;
                return;
            }
            // The length of a handshake packet depends on its random signature, and must not change the run.
            let is_handshake = datagram[0] & 0x80 != 0;
            let len = if is_handshake { DATAGRAM_MIN } else { datagram.len() };
            self.idle_at = now + wait + Duration::from_secs_f64(len as f64 / self.link.bytes_per_s);
            self.idle_at
        } else {
            // Without jitter, flows fall into step with the queue, and the same one loses every time.
            now + self.link.rtt.mul_f64(self.rng.random::<f64>() / 10.0)
        };
        self.ways[way].push_back((leaves + self.link.rtt / 2, flow, datagram));
    }
}

struct Credentials {
    client: Arc<QuicClientConfig>,
    server: Arc<QuicServerConfig>,
    identity: PeerIdentity,
}

impl Credentials {
    fn new() -> Credentials {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(ClusterId([1; 16])).unwrap();
        authority.save(dir.path()).unwrap();
        authority.issue(Role::Datanode, NodeId(1)).unwrap().save(dir.path(), "node").unwrap();
        let [ca, cert, key] = ["ca.pem", "node.pem", "node.key"].map(|name| dir.path().join(name));
        let tls = Tls::load(&TlsFiles { ca, cert, key }).unwrap();
        Credentials {
            client: Arc::new(tls.client_config(Plane::Data).unwrap().try_into().unwrap()),
            server: Arc::new(tls.server_config(&[Plane::Data]).unwrap().try_into().unwrap()),
            identity: tls.identity(),
        }
    }

    /// The sending and the receiving side of a flow.
    fn endpoints(&self, ip: IpAddr, rng: &mut StdRng) -> [Side; 2] {
        let (mut config, mut server) = (EndpointConfig::default(), ServerConfig::with_crypto(self.server.clone()));
        config.max_udp_payload_size(PACKET_MAX).unwrap().grease_quic_bit(false);
        server.transport_config(server_transport(&[Plane::Data], ip));
        [None, Some(Arc::new(server))].map(|server| Side {
            endpoint: Endpoint::new(Arc::new(config.clone()), server, true, Some(rng.random())),
            connection: None,
            stream: None,
            due: None,
            outbox: Outbox::new(),
            reassembly: Reassembly::default(),
            read: 0,
        })
    }
}

struct Side {
    endpoint: Endpoint,
    connection: Option<(ConnectionHandle, Connection)>,
    stream: Option<StreamId>,
    /// When the connection next has work.
    due: Option<Instant>,
    outbox: Outbox,
    reassembly: Reassembly,
    read: u64,
}

impl Side {
    fn connect(&mut self, now: Instant, peer: SocketAddr, credentials: &Credentials, sender: &Sender) {
        let mut config = ClientConfig::new(credentials.client.clone());
        config.transport_config(sender.transport.clone());
        self.connection = Some(self.endpoint.connect(now, config, peer, &credentials.identity.to_string()).unwrap());
        self.due = Some(now);
    }

    fn receive(&mut self, now: Instant, peer: SocketAddr, datagram: &[u8]) {
        let packet = if fragment::is_fragment(datagram) {
            let Some((packet, _)) = self.reassembly.add(peer, None, datagram) else { return };
            packet
        } else {
            datagram
        };
        match self.endpoint.handle(now, peer, None, None, packet.into(), &mut Vec::new()) {
            Some(DatagramEvent::NewConnection(incoming)) => {
                self.connection = Some(self.endpoint.accept(incoming, now, &mut Vec::new(), None).unwrap());
            }
            Some(DatagramEvent::ConnectionEvent(_, event)) => {
                let (_, connection) = self.connection.as_mut().unwrap();
                self.outbox.while_running(|| connection.handle_event(event));
            }
            Some(DatagramEvent::Response(_)) | None => return,
        }
        self.due = Some(now);
    }

    /// Runs the timers, writes or reads the stream, and returns the datagrams to send.
    fn drive(&mut self, now: Instant, peer: SocketAddr) -> Vec<Vec<u8>> {
        static DATA: [u8; 1 << 20] = [0; _];
        let (handle, connection) = self.connection.as_mut().unwrap();
        self.outbox.while_running(|| connection.handle_timeout(now));
        while let Some(event) = connection.poll_endpoint_events() {
            self.endpoint.handle_event(*handle, event).into_iter().for_each(|event| connection.handle_event(event));
        }
        while let Some(event) = connection.poll() {
            assert!(!matches!(event, Event::ConnectionLost { .. }), "{event:?}");
        }
        if connection.side().is_client() {
            self.stream = self.stream.or_else(|| connection.streams().open(Dir::Bi));
            if let Some(stream) = self.stream {
                while connection.send_stream(stream).write_chunks(&mut [Bytes::from_static(&DATA)]).is_ok() {}
            }
        } else {
            self.stream = self.stream.or_else(|| connection.streams().accept(Dir::Bi));
            if let Some(stream) = self.stream {
                let mut stream = connection.recv_stream(stream);
                let mut chunks = stream.read(true).unwrap();
                while let Ok(Some(chunk)) = chunks.next(usize::MAX) {
                    self.read += chunk.bytes.len() as u64;
                }
                let _ = chunks.finalize();
            }
        }
        let (sent, mut packet) = (Sent::default(), Vec::new());
        while connection.poll_transmit(now, 1, &mut packet).is_some() {
            let transmit =
                Transmit { destination: peer, ecn: None, contents: &packet, segment_size: None, src_ip: None };
            self.outbox.take(&transmit, &sent).unwrap();
            packet.clear();
        }
        self.outbox.flush(&sent).unwrap();
        sent.0.into_inner()
    }
}

/// Collects the datagrams of an outbox.
#[derive(Default)]
struct Sent(RefCell<Vec<Vec<u8>>>);

impl Wire for Sent {
    fn send(&self, batch: &Transmit<'_>) -> io::Result<()> {
        self.0.borrow_mut().extend(batch.contents.chunks(batch.segment_size.unwrap_or(usize::MAX)).map(Vec::from));
        Ok(())
    }

    fn segments_max(&self) -> usize {
        64
    }

    fn datagram_max(&self, head: &Head) -> usize {
        if head.destination.ip().is_loopback() { PACKET_MAX.into() } else { 1472 }
    }
}
