//! Two endpoints over real QUIC on loopback.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ClusterId, ErrorKind, NodeId, Plane, Role, WireError};
use dfs_rpc::duplicates::{Response, ask_at};
use dfs_rpc::pki::Authority;
use dfs_rpc::{
    Connection, Endpoint, Handler, Network, Pool, RecvStream, RpcError, SendStream, Target, Tls, TlsFiles, call, serve,
};
use tempfile::TempDir;
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

const DEADLINE: Duration = Duration::from_secs(10);

fn tls(dir: &TempDir, authority: &Authority, role: Role, id: u64) -> Tls {
    let name = format!("{}{id}", role.as_str());
    authority.save(dir.path()).unwrap();
    authority.issue(role, NodeId(id)).unwrap().save(dir.path(), &name).unwrap();
    let file = |name: String| dir.path().join(name);
    let files =
        TlsFiles { ca: file("ca.pem".into()), cert: file(format!("{name}.pem")), key: file(format!("{name}.key")) };
    Tls::load(&files).unwrap()
}

/// Doubles even numbers, refuses odd ones, and returns the caller's ID.
struct Doubler;

impl Handler for Doubler {
    async fn handle(&self, connection: &Connection, mut send: SendStream, mut recv: RecvStream) {
        let reply = match recv.recv::<u64>().await {
            Ok(number) if number % 2 == 0 => Ok((number * 2, connection.peer().id)),
            Ok(_) => Err(WireError::new(ErrorKind::InvalidArgument, "odd")),
            Err(error) => Err(error.to_wire()),
        };
        let _ = send.send(&reply).await;
    }
}

struct Server {
    addr: SocketAddr,
    endpoint: Endpoint,
    shutdown: CancellationToken,
}

fn start(tls: &Tls, addr: &str) -> Server {
    let endpoint = Endpoint::server(&Network::Udp, tls, addr.parse().unwrap(), &[Plane::Meta]).unwrap();
    let shutdown = CancellationToken::new();
    tokio::spawn(serve(endpoint.clone(), Arc::new(Doubler), shutdown.clone(), Duration::from_secs(1)));
    Server { addr: endpoint.local_addr().unwrap(), endpoint, shutdown }
}

fn namenode(addr: SocketAddr, id: u64) -> Target {
    Target { plane: Plane::Meta, role: Role::Namenode, node: NodeId(id), addr }
}

#[tokio::test]
async fn a_call_is_answered_and_the_server_knows_who_asked() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let pool = Pool::new(Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap());
    let connection = pool.get(&namenode(server.addr, 1)).await.unwrap();
    assert_eq!(call::<_, (u64, NodeId)>(&connection, &21u64.wrapping_mul(2), DEADLINE).await.unwrap(), (84, NodeId(7)));
    let refused = call::<_, (u64, NodeId)>(&connection, &3u64, DEADLINE).await.unwrap_err();
    assert!(matches!(refused, RpcError::Refused(e) if e.kind == ErrorKind::InvalidArgument));
}

#[tokio::test]
async fn a_pool_has_no_connection_to_a_node_while_a_group_lists_it_as_revoked() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let pool = Pool::new(Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap());
    let (target, first, second) = (namenode(server.addr, 1), GroupId::default(), GroupId::new(1).unwrap());
    let (open, listed) = (pool.get(&target).await.unwrap(), BTreeSet::from([target.node]));
    let revoked = pool.until_revoked(Role::Namenode, target.node);
    pool.set_revoked(first, Role::Datanode, &listed);
    assert!(!open.is_closed());

    pool.set_revoked(first, Role::Namenode, &listed);
    pool.set_revoked(second, Role::Namenode, &BTreeSet::new());
    assert!(open.is_closed());
    tokio::time::timeout(DEADLINE, revoked).await.unwrap();
    let refusal = pool.get(&target).await.unwrap_err();
    assert!(refusal.kind() == ErrorKind::Unavailable && refusal.to_string().contains("removed"), "{refusal}");

    pool.set_revoked(first, Role::Namenode, &BTreeSet::new());
    let connection = pool.get(&target).await.unwrap();
    assert_eq!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.unwrap().0, 4);
}

#[tokio::test]
async fn the_check_for_duplicates_hears_a_node_of_the_previous_release() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1).posing_as_previous_release(), "127.0.0.1:0");
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();
    // On a busy machine, a handshake can take longer than the check waits.
    let mut response = Response::Silent;
    for _ in 0..10 {
        response = ask_at(&client, namenode(server.addr, 1), &2u64, DEADLINE).await;
        if response != Response::Silent {
            break;
        }
    }
    assert_eq!(response, Response::Reply((4u64, NodeId(7))));
}

#[tokio::test]
async fn a_node_of_this_machine_without_a_listener_is_reached_all_the_same() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();
    let connection = client.connect(&namenode(server.addr, 1)).await.unwrap();
    assert!(connection.is_local());
    for number in [21u64, 22] {
        let (mut send, mut recv) = connection.open_bulk().await.unwrap();
        send.send(&(2 * number)).await.unwrap();
        let answer = recv.recv::<Result<(u64, NodeId), WireError>>().await.unwrap();
        assert_eq!(answer.unwrap().0, 4 * number);
    }
}

#[tokio::test]
async fn a_node_that_is_not_the_one_meant_is_not_connected_to() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();
    let error = client.connect(&namenode(server.addr, 2)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

#[tokio::test]
async fn a_client_of_another_authority_gets_no_answer() {
    let dir = TempDir::new().unwrap();
    let ours = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &ours, Role::Namenode, 1), "127.0.0.1:0");
    let elsewhere = TempDir::new().unwrap();
    let theirs = Authority::create(ClusterId([1; 16])).unwrap();
    // It trusts our authority, but its own certificate is signed by another.
    let foreign = tls(&elsewhere, &theirs, Role::Admin, 7);
    std::fs::copy(dir.path().join("ca.pem"), elsewhere.path().join("ca.pem")).unwrap();
    let files = TlsFiles {
        ca: elsewhere.path().join("ca.pem"),
        cert: elsewhere.path().join("admin7.pem"),
        key: elsewhere.path().join("admin7.key"),
    };
    drop(foreign);
    let client = Endpoint::client(&Network::Udp, &Tls::load(&files).unwrap()).unwrap();
    let answer = match client.connect(&namenode(server.addr, 1)).await {
        // With TLS 1.3 the client's side may finish before the server has refused its certificate.
        Ok(connection) => call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await,
        Err(error) => Err(error),
    };
    assert!(answer.is_err());
}

#[tokio::test]
async fn oversized_and_garbled_messages_are_refused_and_the_connection_lives_on() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();
    let connection = client.connect(&namenode(server.addr, 1)).await.unwrap();
    for hostile in [&u32::MAX.to_le_bytes()[..], &[3, 0, 0, 0, 1, 2, 3]] {
        let (mut send, mut recv) = connection.open().await.unwrap();
        send.send_raw(Bytes::copy_from_slice(hostile)).await.unwrap();
        send.finish();
        let reply = recv.recv::<Result<(u64, NodeId), WireError>>().await.unwrap();
        assert_eq!(reply.unwrap_err().kind, ErrorKind::Malformed);
    }
    assert_eq!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.unwrap().0, 4);
}

#[tokio::test]
async fn garbage_datagrams_do_not_disturb_the_server() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for seed in 0..500usize {
        let garbage: Vec<u8> = (0..(seed * 7) % 1400 + 1).map(|i| (i * seed * 31 + seed) as u8).collect();
        socket.send_to(&garbage, server.addr).unwrap();
    }
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();
    let connection = client.connect(&namenode(server.addr, 1)).await.unwrap();
    assert_eq!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.unwrap().0, 4);
}

#[tokio::test]
async fn after_a_restart_the_pool_dials_anew() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server_tls = tls(&dir, &authority, Role::Namenode, 1);
    let first = start(&server_tls, "127.0.0.1:0");
    let pool = Pool::new(Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap());
    let target = namenode(first.addr, 1);
    let connection = pool.get(&target).await.unwrap();
    assert_eq!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.unwrap().0, 4);
    let addr = first.addr.to_string();
    first.shutdown.cancel();
    first.endpoint.close().await;
    assert!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.is_err());
    drop((first, connection));
    // The port is free once the old endpoint's driver has ended.
    let second = tokio::time::timeout(DEADLINE, async {
        loop {
            match Endpoint::server(&Network::Udp, &server_tls, addr.parse().unwrap(), &[Plane::Meta]) {
                Ok(endpoint) => break endpoint,
                Err(_) => tokio::task::yield_now().await,
            }
        }
    });
    let endpoint = second.await.unwrap();
    tokio::spawn(serve(endpoint, Arc::new(Doubler), CancellationToken::new(), Duration::from_secs(1)));
    let connection = pool.get(&target).await.unwrap();
    assert_eq!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.unwrap().0, 4);
}

#[tokio::test]
#[ignore = "needs IPv6; `cargo xtask test` runs it"]
async fn clients_and_nodes_reach_both_address_families() {
    if std::net::UdpSocket::bind("[::1]:0").is_err() {
        return dfs_rpc::skipped_tests::skip_test("this host has no IPv6");
    }
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let v4 = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let v6 = start(&tls(&dir, &authority, Role::Namenode, 2), "[::1]:0");
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();
    let mapped = format!("[::ffff:127.0.0.1]:{}", v4.addr.port()).parse().unwrap();
    for from in [&client, &v4.endpoint, &v6.endpoint] {
        for target in [namenode(v4.addr, 1), namenode(v6.addr, 2), namenode(mapped, 1)] {
            let connection = from.connect(&target).await.unwrap();
            assert_eq!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.unwrap().0, 4);
            assert!(connection.is_local());
        }
    }
}

#[tokio::test]
async fn a_node_that_was_killed_and_restarted_resets_its_old_connections() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server_tls = tls(&dir, &authority, Role::Namenode, 1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let first = {
        let _runtime = runtime.enter();
        start(&server_tls, "127.0.0.1:0")
    };
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();
    let addr = first.addr;
    let connection = client.connect(&namenode(addr, 1)).await.unwrap();
    assert_eq!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.unwrap().0, 4);
    // Without its runtime the server sends nothing more.
    tokio::task::spawn_blocking(move || drop((runtime, first))).await.unwrap();
    let _second = start(&server_tls, &addr.to_string());
    assert!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.is_err());
    let Err(error) = connection.open().await else { panic!("the connection is still open") };
    assert!(matches!(&error, RpcError::Closed(reason) if reason.contains("reset")), "{error}");
}

/// Each unfinished handshake costs the server a signature, and holds memory until it times out.
#[tokio::test]
async fn strangers_who_only_begin_handshakes_have_to_show_that_they_hear() {
    const BEGUN: usize = 400;
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();

    // The client sends its first packets to a socket that forwards them to the server and never replies.
    let stranger = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let nobody = namenode(stranger.local_addr().unwrap(), 1);
    // The handshakes must not expire while the test begins them, however slow the machine is. A paused clock stands still
    // while a blocking task runs.
    tokio::time::pause();
    let (end_pause, pause_ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || pause_ended.recv_timeout(12 * DEADLINE));
    let (mut dialling, mut packet) = (Vec::new(), [0; 65_536]);
    let is_demand = |first: u8| first & 0xf0 == 0xf0;
    let demanded = async {
        loop {
            // One at a time, because nothing repeats a packet that a full socket buffer drops.
            if dialling.len() < BEGUN {
                let client = client.clone();
                dialling.push(tokio::spawn(async move { client.connect(&nobody).await.map(drop) }));
            }
            loop {
                let (len, from) = stranger.recv_from(&mut packet).await.unwrap();
                if from != server.addr {
                    stranger.send_to(&packet[..len], server.addr).await.unwrap();
                    break;
                } else if is_demand(packet[0]) {
                    return;
                }
            }
        }
    };
    tokio::time::timeout(DEADLINE, demanded).await.expect("a packet of type Retry, RFC 9000, section 17.2.5");
    drop(end_pause);
    tokio::time::resume();
    // A client that receives it can connect. On a busy machine, the other handshakes can outlast its first attempt.
    let connected = async {
        loop {
            if let Ok(connection) = client.connect(&namenode(server.addr, 1)).await {
                return connection;
            }
        }
    };
    let connection = tokio::time::timeout(3 * DEADLINE, connected).await.unwrap();
    assert_eq!(call::<_, (u64, NodeId)>(&connection, &2u64, DEADLINE).await.unwrap().0, 4);
    dialling.iter().for_each(tokio::task::JoinHandle::abort);
}

/// Serves datanodes on another runtime, and replies whether a request ran there.
struct Separating(tokio::runtime::Handle);

impl Handler for Separating {
    fn runtime_for(&self, peer: &dfs_proto::PeerIdentity) -> Option<tokio::runtime::Handle> {
        (peer.role == Role::Datanode).then(|| self.0.clone())
    }

    async fn handle(&self, _: &Connection, mut send: SendStream, mut recv: RecvStream) {
        recv.recv::<u64>().await.unwrap();
        let _ = send.send(&Ok::<_, WireError>(std::thread::current().name() == Some("other"))).await;
    }
}

#[tokio::test]
async fn a_handler_chooses_the_runtime_for_each_peer() {
    let (dir, authority) = (TempDir::new().unwrap(), Authority::create(ClusterId([1; 16])).unwrap());
    let mut other = tokio::runtime::Builder::new_multi_thread();
    let other = other.worker_threads(1).thread_name("other").enable_all().build().unwrap();
    let own = tls(&dir, &authority, Role::Namenode, 1);
    let endpoint = Endpoint::server(&Network::Udp, &own, "127.0.0.1:0".parse().unwrap(), &[Plane::Meta]).unwrap();
    let target = namenode(endpoint.local_addr().unwrap(), 1);
    tokio::spawn(serve(endpoint, Arc::new(Separating(other.handle().clone())), CancellationToken::new(), DEADLINE));
    for role in [Role::Client, Role::Datanode] {
        let peer = Endpoint::client(&Network::Udp, &tls(&dir, &authority, role, 7)).unwrap();
        let connection = peer.connect(&target).await.unwrap();
        for number in 0..3u64 {
            assert_eq!(call::<_, bool>(&connection, &number, DEADLINE).await.unwrap(), role == Role::Datanode);
        }
    }
    other.shutdown_background();
}

/// Forwards datagrams between one client and the server from a new port, as a NAT does for each mapping.
async fn translate(inside: Arc<UdpSocket>, server: SocketAddr) -> std::io::Result<()> {
    let outside = UdpSocket::bind("127.0.0.1:0").await?;
    let (mut request, mut reply, mut client) = (vec![0; 1 << 16], vec![0; 1 << 16], None);
    loop {
        tokio::select! {
            Ok((len, from)) = inside.recv_from(&mut request) => {
                client = Some(from);
                outside.send_to(&request[..len], server).await?;
            }
            Ok(len) = outside.recv(&mut reply), if client.is_some() => {
                inside.send_to(&reply[..len], client.unwrap()).await?;
            }
        }
    }
}

#[tokio::test]
async fn a_connection_survives_a_changed_nat_mapping() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(ClusterId([1; 16])).unwrap();
    let server = start(&tls(&dir, &authority, Role::Namenode, 1), "127.0.0.1:0");
    let client = Endpoint::client(&Network::Udp, &tls(&dir, &authority, Role::Client, 7)).unwrap();
    let inside = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let mut mapping = tokio::spawn(translate(inside.clone(), server.addr));
    let connection = client.connect(&namenode(inside.local_addr().unwrap(), 1)).await.unwrap();
    for number in [2u64, 4, 6] {
        assert_eq!(call::<_, (u64, NodeId)>(&connection, &number, DEADLINE).await.unwrap().0, 2 * number);
        mapping.abort();
        mapping = tokio::spawn(translate(inside.clone(), server.addr));
    }
}
