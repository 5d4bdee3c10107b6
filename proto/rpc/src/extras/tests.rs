//! Endpoints with several sockets, over real QUIC on loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ClusterId, NodeId, PeerIdentity, Plane, Role};
use tempfile::TempDir;
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::pki::Authority;
use crate::{Handler, Network, Pool, RecvStream, SendStream, Tls, TlsFiles, serve};

const SOCKETS: usize = 4;
const LONG: usize = 300 << 10;
const DEADLINE: Duration = Duration::from_secs(60);

/// Sends as many bytes as each request asks for.
#[derive(Default)]
struct Source {
    connections_max: usize,
    handshakes: AtomicUsize,
    /// By the peer's port: the connection, and the bytes sent on it.
    served: Mutex<BTreeMap<u16, (Connection, usize)>>,
}

impl Handler for Source {
    fn admits(&self, _: &PeerIdentity) -> bool {
        self.handshakes.fetch_add(1, Ordering::Relaxed) < self.connections_max
    }

    async fn handle(&self, connection: &Connection, mut send: SendStream, mut recv: RecvStream) {
        let Ok(len) = recv.recv::<u64>().await else { return send.reset() };
        let port = connection.remote_address().unwrap().port();
        self.served.lock().entry(port).or_insert_with(|| (connection.clone(), 0)).1 += len as usize;
        let _ = send.send_raw(Bytes::from(vec![7; len as usize])).await;
    }
}

struct Rig {
    tls: Tls,
    source: Arc<Source>,
    target: Target,
    /// Of another datanode, which also listens.
    pool: Pool,
    _dir: TempDir,
}

fn listen(tls: &Tls, addr: SocketAddr, sockets: usize) -> Result<Endpoint, RpcError> {
    Endpoint::with_sockets(&Network::Udp, tls, addr, &[Plane::Data], sockets)
}

async fn fetch((mut send, mut recv): (SendStream, RecvStream), len: usize) {
    send.send(&(len as u64)).await.unwrap();
    send.finish();
    assert!(recv.read_whole(len).await.unwrap() == vec![7u8; len]);
}

async fn until(mut is_done: impl AsyncFnMut() -> bool) {
    let end = Instant::now() + DEADLINE;
    while !is_done().await {
        assert!(Instant::now() < end, "the condition did not become true");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl Rig {
    fn start(connections_max: usize) -> Rig {
        let (dir, authority) = (TempDir::new().unwrap(), Authority::create(ClusterId([1; 16])).unwrap());
        authority.save(dir.path()).unwrap();
        authority.issue(Role::Datanode, NodeId(1)).unwrap().save(dir.path(), "node").unwrap();
        let [ca, cert, key] = ["ca.pem", "node.pem", "node.key"].map(|name| dir.path().join(name));
        let tls = Tls::load(&TlsFiles { ca, cert, key }).unwrap();
        let [server, peer] = [(); 2].map(|()| listen(&tls, ([127, 0, 0, 1], 0).into(), SOCKETS).unwrap());
        let addr = server.local_addr().unwrap();
        let source = Arc::new(Source { connections_max, ..Source::default() });
        tokio::spawn(serve(server, source.clone(), CancellationToken::new(), Duration::ZERO));
        let target = Target { plane: Plane::Data, role: Role::Datanode, node: NodeId(1), addr };
        Rig { tls, source, target, pool: Pool::new(peer), _dir: dir }
    }

    async fn first(&self) -> Connection {
        self.pool.get(&self.target).await.unwrap()
    }

    async fn extras(&self) -> Arc<Extras> {
        self.first().await.extras().unwrap().clone()
    }

    async fn transfer(&self, streams: usize, len: usize) {
        for _ in 0..streams {
            fetch(self.first().await.open_spread().await.unwrap(), len).await;
        }
    }

    /// Returns when each socket has carried a stream.
    async fn connect_all(&self) {
        until(async || {
            self.transfer(1, 1).await;
            self.source.served.lock().len() == SOCKETS
        })
        .await;
    }

    /// The bytes for each of the peer's ports since the last call.
    fn take_bytes(&self) -> Vec<usize> {
        self.source.served.lock().values_mut().map(|(_, bytes)| std::mem::take(bytes)).collect()
    }

    async fn until_open(&self, connections: usize) {
        let open = || self.source.served.lock().values().filter(|(connection, _)| !connection.is_closed()).count();
        until(async || open() == connections).await;
    }
}

#[tokio::test]
async fn each_socket_carries_an_equal_share_of_long_transfers() {
    let rig = Rig::start(usize::MAX);
    rig.connect_all().await;
    rig.take_bytes();
    rig.transfer(3 * SOCKETS, LONG).await;
    assert_eq!(rig.take_bytes(), [3 * LONG; SOCKETS]);
    let listening = rig.pool.endpoint().local_addr().unwrap().port();
    assert!(rig.source.served.lock().contains_key(&listening), "the first connection came from another port");
}

#[tokio::test]
async fn short_requests_and_a_single_transfer_open_no_extra_connection() {
    let rig = Rig::start(usize::MAX);
    rig.extras().await.turns.store(1, Ordering::Relaxed);
    rig.transfer(1, LONG).await;
    for _ in 0..20 {
        fetch(rig.first().await.open().await.unwrap(), 10).await;
    }
    assert_eq!(rig.take_bytes(), [LONG + 200]);
    assert!(rig.extras().await.state.lock().extras.iter().all(|extra| !extra.is_dialling));
    assert_eq!(rig.source.handshakes.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn idle_extra_connections_close_and_one_with_a_stream_keeps_the_first_open() {
    let rig = Rig::start(usize::MAX);
    rig.connect_all().await;
    let extras = rig.extras().await;
    extras.turns.store(1, Ordering::Relaxed);
    let stream = rig.first().await.open_spread().await.unwrap();
    let close_idle = |first_unused: Duration| {
        rig.pool.close_unused(first_unused);
        extras.close_unused(Instant::now() + UNUSED);
    };
    close_idle(Duration::ZERO);
    assert_eq!(extras.state.lock().connections().count(), 1);
    rig.until_open(2).await;
    fetch(stream, LONG).await;
    close_idle(Duration::MAX);
    rig.until_open(1).await;
    assert!(Arc::ptr_eq(&extras, &rig.extras().await), "the first connection was replaced");
}

#[tokio::test]
async fn a_refused_extra_connection_fails_no_transfer() {
    let rig = Rig::start(1);
    let extras = rig.extras().await;
    until(async || {
        rig.transfer(1, 1).await;
        assert_eq!(extras.state.lock().connections().count(), 0);
        extras.state.lock().paused_until.is_some()
    })
    .await;
    rig.take_bytes();
    rig.transfer(SOCKETS, LONG).await;
    assert_eq!(rig.take_bytes(), [SOCKETS * LONG]);
}

#[tokio::test]
async fn revocation_and_shutdown_close_the_extra_connections() {
    let rig = Rig::start(usize::MAX);
    rig.connect_all().await;
    // It keeps the connections from ending with their last user.
    let _first = rig.first().await;
    rig.pool.set_revoked(GroupId::default(), Role::Datanode, &BTreeSet::from([rig.target.node]));
    rig.until_open(0).await;

    let rig = Rig::start(usize::MAX);
    rig.connect_all().await;
    rig.pool.endpoint().close().await;
    rig.until_open(0).await;
    assert!(rig.pool.endpoint().connect_from(1, &rig.target).await.is_err());
}

#[tokio::test]
async fn a_second_listener_on_a_shared_port_is_refused() {
    let rig = Rig::start(usize::MAX);
    for sockets in [1, SOCKETS] {
        let error = listen(&rig.tls, rig.target.addr, sockets).err().unwrap().to_string();
        assert!(error.starts_with(&format!("cannot bind UDP {}: Address already in use", rig.target.addr)), "{error}");
    }
}

/// Forwards datagrams between one client and the server from a new port, as a NAT does for each mapping. It drops those
/// from `dropped_port`, as a NAT with a wrong entry does.
async fn translate(inside: Arc<UdpSocket>, server: SocketAddr, dropped_port: Option<u16>) -> std::io::Result<()> {
    let outside = UdpSocket::bind("127.0.0.1:0").await?;
    let (mut request, mut reply, mut client) = (vec![0; 1 << 16], vec![0; 1 << 16], None);
    loop {
        tokio::select! {
            Ok((len, from)) = inside.recv_from(&mut request) => {
                if Some(from.port()) != dropped_port {
                    client = Some(from);
                    outside.send_to(&request[..len], server).await?;
                }
            }
            Ok(len) = outside.recv(&mut reply), if client.is_some() => {
                inside.send_to(&reply[..len], client.unwrap()).await?;
            }
        }
    }
}

/// Three of four new addresses lead to another socket of the server.
#[tokio::test]
async fn a_connection_to_a_shared_port_survives_changes_of_the_peers_address() {
    let rig = Rig::start(usize::MAX);
    let inside = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let mut mapping = tokio::spawn(translate(inside.clone(), rig.target.addr, None));
    let connection = rig.pool.get(&Target { addr: inside.local_addr().unwrap(), ..rig.target }).await.unwrap();
    for _ in 0..8 {
        fetch(connection.open().await.unwrap(), 10).await;
        mapping.abort();
        mapping = tokio::spawn(translate(inside.clone(), rig.target.addr, None));
    }
    assert_eq!(rig.source.handshakes.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_new_port_escapes_a_wrong_nat_entry() {
    let rig = Rig::start(usize::MAX);
    let (peer, inside) = (rig.pool.endpoint(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let target = Target { addr: inside.local_addr().unwrap(), ..rig.target };
    tokio::spawn(translate(Arc::new(inside), rig.target.addr, Some(peer.local_addr().unwrap().port())));
    let silence = peer.connect(&target).await.unwrap_err();
    assert!(silence.to_string().contains("timed out"), "{silence}");

    let connection = peer.connect(&target).await.unwrap();
    fetch(connection.open().await.unwrap(), 10).await;
    peer.close().await;
    assert!(connection.is_closed());
}
