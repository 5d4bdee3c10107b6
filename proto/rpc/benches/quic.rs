//! Measures the throughput of one bare QUIC stream, with both ends on this machine: `cargo bench -p dfs-rpc`. This is
//! an upper bound on how fast a client can read from one datanode over a network.

use std::hint::black_box;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Connection, Endpoint, EndpointConfig, ServerConfig, TransportConfig, VarInt};
use rustls::RootCertStore;
use rustls_pki_types::PrivateKeyDer;

/// The packet sizes: one that fits a datagram on an ordinary network, one that fits a jumbo frame, and the maximum. The
/// largest is fragmented only if loopback has a small MTU: `unshare -n sh -c 'ip link set lo up mtu 1500 && cargo bench
/// -p dfs-rpc'`.
const PACKETS: [u16; 3] = [1452, 6500, dfs_rpc::PACKET_MAX];

const BYTES: usize = 64 << 20;
const PIECE: usize = 256 << 10;

/// The size of a socket's kernel buffers. The default size causes packet loss.
const SOCKET_BUFFER: usize = 4 << 20;

fn endpoint(server: Option<ServerConfig>) -> Endpoint {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None).unwrap();
    socket.set_recv_buffer_size(SOCKET_BUFFER).unwrap();
    socket.set_send_buffer_size(SOCKET_BUFFER).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let mut config = EndpointConfig::default();
    config.grease_quic_bit(false).max_udp_payload_size(dfs_rpc::PACKET_MAX).unwrap();
    Endpoint::new(config, server, socket.into(), dfs_rpc::quic_runtime()).unwrap()
}

fn transport(packet: u16) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    let window = VarInt::from_u32(16 << 20);
    config.initial_mtu(packet).mtu_discovery_config(None);
    config.stream_receive_window(window).receive_window(window).send_window(window.into_inner());
    // quinn's default initial window is smaller than the largest packet, so it would never send anything.
    let mut cubic = CubicConfig::default();
    cubic.initial_window(10 * u64::from(packet));
    config.congestion_controller_factory(Arc::new(cubic));
    Arc::new(config)
}

fn tls() -> (rustls::ServerConfig, rustls::ClientConfig) {
    let issued = rcgen::generate_simple_self_signed([String::from("server")]).unwrap();
    let key = PrivateKeyDer::try_from(issued.signing_key.serialize_der()).unwrap();
    let provider = dfs_rpc::crypto_provider();
    let versions = &[&rustls::version::TLS13];
    let server =
        rustls::ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions).unwrap();
    let server = server.with_no_client_auth().with_single_cert(vec![issued.cert.der().clone()], key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let client = rustls::ClientConfig::builder_with_provider(provider).with_protocol_versions(versions).unwrap();
    (server, client.with_root_certificates(roots).with_no_client_auth())
}

/// Opens a connection whose peer sends `BYTES` on each stream.
async fn connect(packet: u16) -> (Endpoint, Connection) {
    let (server_tls, client_tls) = tls();
    let mut config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server_tls).unwrap()));
    config.transport_config(transport(packet));
    let server = endpoint(Some(config));
    let addr = server.local_addr().unwrap();
    tokio::spawn(async move {
        let connection = server.accept().await.unwrap().await.unwrap();
        let piece = Bytes::from(vec![0x5a; PIECE]);
        while let Ok((mut send, _)) = connection.accept_bi().await {
            for _ in 0..BYTES / PIECE {
                send.write_chunk(piece.clone()).await.unwrap();
            }
        }
    });

    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(client_tls).unwrap()));
    config.transport_config(transport(packet));
    let client = endpoint(None);
    let connecting = client.connect_with(config, addr, "server").unwrap();
    let connection = tokio::time::timeout(Duration::from_secs(30), connecting).await.expect("no handshake").unwrap();
    (client, connection)
}

async fn fetch(connection: &Connection) {
    let (mut send, mut recv) = connection.open_bi().await.unwrap();
    send.write_all(b"?").await.unwrap();
    let (mut buffer, mut received) = (vec![0; PIECE], 0);
    while let Some(len) = recv.read(&mut buffer).await.unwrap() {
        received += len;
        black_box(&buffer[..len]);
    }
    assert_eq!(received, BYTES);
}

fn bench_stream(criterion: &mut Criterion) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut group = criterion.benchmark_group("one stream of QUIC");
    group.throughput(Throughput::Bytes(BYTES as u64)).sample_size(10);
    for packet in PACKETS {
        let (_endpoint, connection) = runtime.block_on(connect(packet));
        group.bench_function(format!("packets of {packet} bytes"), |bencher| {
            bencher.iter(|| runtime.block_on(fetch(&connection)));
        });
    }
}

criterion_group!(benches, bench_stream);
criterion_main!(benches);
