//! The way to a node of another machine past QUIC, for bulk bytes. QUIC has a process cut, encrypt and acknowledge
//! packet by packet; of TCP the kernel and the network card do most, and TLS has records ten times as large. Who is who
//! was proved on the QUIC connection, which stays beside each stream, and is proved again here by the same
//! certificates. PROTOCOL.md, section 1.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dfs_proto::msg::data::DataRequest;
use dfs_proto::{ErrorKind, PeerIdentity, Plane, WireError};
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tracing::debug;

use crate::endpoint::{Connection, HANDSHAKE_DEADLINE};
use crate::error::{RpcError, lost};
use crate::moment::Moment;
use crate::runs::{self, Line, TlsSocket};
use crate::stream::{RecvStream, SendStream};
use crate::tls::{Tls, identity_of};

/// For everything up to the grant. A firewall may let QUIC through and drop this.
const DIAL_DEADLINE: Duration = Duration::from_secs(1);

/// How long the way is not tried again after that. Then somebody looks, for whom no stream waits.
const SHUT: Duration = Duration::from_secs(60);

/// Connections kept for the streams that come next, and for how long. The node waits longer.
const IDLE_MAX: usize = 16;
const IDLE: Duration = Duration::from_secs(20);

/// How long a node waits for the next stream on a connection.
const NEXT_DEADLINE: Duration = Duration::from_secs(60);

/// Taken from the kernel at once.
const BUFFER: usize = 128 << 10;

/// What a node says to who has shown a good ticket.
const GRANTED: u8 = 1;

pub type Ticket = [u8; 32];

/// One process's side of the way to one node.
pub(crate) struct Way {
    tls: Tls,
    connector: OnceLock<TlsConnector>,
    /// The node has none.
    refused: AtomicBool,
    shut_until: Mutex<Option<Moment>>,
    idle: Mutex<Vec<(TlsSocket, Moment)>>,
}

impl std::fmt::Debug for Way {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Way").field("refused", &self.refused).finish_non_exhaustive()
    }
}

impl Way {
    pub fn new(tls: &Tls) -> Way {
        Way {
            tls: tls.clone(),
            connector: OnceLock::new(),
            refused: AtomicBool::new(false),
            shut_until: Mutex::default(),
            idle: Mutex::default(),
        }
    }

    /// Whether a stream may go this way.
    fn is_open(&self) -> bool {
        !self.refused.load(Ordering::Relaxed) && self.shut_until.lock().is_none()
    }

    /// Whether it is time to look if it is still shut. Says so once.
    fn wants_a_look(&self) -> bool {
        let now = Moment::now();
        let mut shut_until = self.shut_until.lock();
        let wanted = !self.refused.load(Ordering::Relaxed) && shut_until.is_some_and(|until| until <= now);
        if wanted {
            *shut_until = Some(now + SHUT);
        }
        wanted
    }

    /// A connection that has carried a stream to its end and can carry another one.
    fn take_idle(&self) -> Option<TlsSocket> {
        let oldest = Moment::now();
        let mut idle = self.idle.lock();
        idle.retain(|(stream, since)| *since + IDLE > oldest && is_quiet(stream));
        idle.pop().map(|(stream, _)| stream)
    }

    fn keep(&self, stream: TlsSocket) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push((stream, Moment::now()));
        }
    }

    fn connector(&self) -> Result<TlsConnector, RpcError> {
        if let Some(connector) = self.connector.get() {
            return Ok(connector.clone());
        }
        let config = self.tls.client_config(Plane::Data)?;
        Ok(self.connector.get_or_init(|| Arc::new(config).into()).clone())
    }

    async fn dial(&self, peer: PeerIdentity, addr: SocketAddr, ticket: Ticket) -> Result<TlsSocket, RpcError> {
        let name = ServerName::try_from(peer.to_string()).map_err(|e| RpcError::Tls(e.to_string()))?;
        let socket = TcpStream::connect(addr).await.map_err(lost)?;
        socket.set_nodelay(true).map_err(lost)?;
        let mut stream =
            self.connector()?.connect(name, BufReader::with_capacity(BUFFER, socket)).await.map_err(lost)?;
        stream.write_all(&ticket).await.map_err(lost)?;
        stream.flush().await.map_err(lost)?;
        match stream.read_u8().await.map_err(lost)? {
            GRANTED => Ok(stream.into()),
            other => Err(RpcError::Malformed(format!("unexpected reply to a connection ticket: {other}"))),
        }
    }
}

/// Whether the peer has neither closed it nor said anything.
fn is_quiet(stream: &TlsSocket) -> bool {
    let (socket, _) = stream.get_ref();
    let mut byte = [std::mem::MaybeUninit::uninit()];
    let peeked = socket2::SockRef::from(socket.get_ref()).peek(&mut byte);
    socket.buffer().is_empty() && peeked.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

impl Connection {
    /// A stream past QUIC, if the node has a way for that.
    pub(crate) async fn open_tcp(&self, way: &Arc<Way>, addr: SocketAddr) -> Option<(SendStream, RecvStream)> {
        if !way.is_open() {
            if way.wants_a_look() {
                let (connection, way) = (self.clone(), way.clone());
                tokio::spawn(async move {
                    if let Some(stream) = connection.dial_tcp(&way, addr).await {
                        way.keep(stream);
                    }
                });
            }
            return None;
        }
        let stream = match way.take_idle() {
            Some(stream) => stream,
            None => self.dial_tcp(way, addr).await?,
        };
        let kept: Weak<Way> = Arc::downgrade(way);
        let home = move |line: Option<Line>| {
            let Some(way) = kept.upgrade() else { return };
            match line {
                // A node speaks when it is asked.
                Some(line) if line.ahead.is_empty() => way.keep(line.stream),
                // Whatever became of it may be true of the others: the next one is dialled, which shows.
                _ => way.idle.lock().clear(),
            }
        };
        let (send, recv) = runs::remote(Line::new(stream), self.clone(), Box::new(home));
        Some((SendStream::socket(send), RecvStream::socket(recv)))
    }

    /// A new TCP connection for streams. Notes whether that can be had.
    async fn dial_tcp(&self, way: &Way, addr: SocketAddr) -> Option<TlsSocket> {
        let work = async {
            let (mut send, mut recv) = self.open().await?;
            send.send(&DataRequest::Bulk).await?;
            send.finish();
            let ticket = recv.recv::<Result<Ticket, WireError>>().await?.map_err(RpcError::Refused)?;
            way.dial(self.peer(), addr, ticket).await
        };
        let late = || RpcError::Timeout(DIAL_DEADLINE.as_millis());
        match tokio::time::timeout(DIAL_DEADLINE, work).await.unwrap_or_else(|_| Err(late())) {
            Ok(stream) => {
                *way.shut_until.lock() = None;
                Some(stream)
            }
            Err(RpcError::Refused(error)) if !error.kind.retryable() => {
                way.refused.store(true, Ordering::Relaxed);
                None
            }
            Err(error) => {
                debug!(peer = %self.peer(), %error, "cannot connect over TCP");
                *way.shut_until.lock() = Some(Moment::now() + SHUT);
                None
            }
        }
    }
}

/// Waits at a TCP port for those who have a ticket.
pub struct BulkListener {
    inner: TcpListener,
    acceptor: TlsAcceptor,
}

impl BulkListener {
    pub async fn bind(tls: &Tls, addr: SocketAddr) -> Result<BulkListener, RpcError> {
        let failed = |e: std::io::Error| RpcError::Io { what: format!("cannot use TCP {addr}"), reason: e.to_string() };
        let inner = TcpListener::bind(addr).await.map_err(failed)?;
        Ok(BulkListener { inner, acceptor: Arc::new(tls.server_config(&[Plane::Data])?).into() })
    }

    pub async fn accept(&self) -> Result<BulkIncoming, RpcError> {
        let (socket, _) = self.inner.accept().await.map_err(lost)?;
        Ok(BulkIncoming { socket, acceptor: self.acceptor.clone() })
    }
}

/// Somebody who has connected, and may be anybody.
pub struct BulkIncoming {
    socket: TcpStream,
    acceptor: TlsAcceptor,
}

impl BulkIncoming {
    /// Finishes the handshake. Returns the line, and the ticket that is shown on it.
    pub async fn establish(self) -> Result<(BulkLine, Ticket), RpcError> {
        let work = async {
            self.socket.set_nodelay(true).map_err(lost)?;
            let mut stream = self.acceptor.accept(BufReader::with_capacity(BUFFER, self.socket)).await.map_err(lost)?;
            let peer = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()).and_then(identity_of);
            let peer = peer.ok_or_else(|| RpcError::Tls("the certificate has no dfs identity".into()))?;
            let mut ticket = Ticket::default();
            stream.read_exact(&mut ticket).await.map_err(lost)?;
            Ok((BulkLine { stream: stream.into(), peer }, ticket))
        };
        let late = || RpcError::Timeout(HANDSHAKE_DEADLINE.as_millis());
        tokio::time::timeout(HANDSHAKE_DEADLINE, work).await.unwrap_or_else(|_| Err(late()))
    }
}

/// A TCP connection that has come in and carries nothing yet.
pub struct BulkLine {
    stream: TlsSocket,
    /// Whom the certificate names.
    peer: PeerIdentity,
}

impl BulkLine {
    /// Lets the peer in. `beside` is the connection on which the ticket was given: each stream ends with it. Refuses
    /// who shows the ticket of another.
    pub async fn grant(mut self, beside: &Connection) -> Result<BulkStreams, RpcError> {
        if self.peer != beside.peer() {
            let text = format!("a ticket issued to {} was presented by {}", beside.peer(), self.peer);
            return Err(RpcError::Refused(WireError::new(ErrorKind::Forbidden, text)));
        }
        self.stream.write_u8(GRANTED).await.map_err(lost)?;
        self.stream.flush().await.map_err(lost)?;
        let (home, next) = oneshot::channel();
        _ = home.send(Line::new(self.stream));
        Ok(BulkStreams { beside: beside.clone(), next })
    }
}

/// What a TCP connection carries: one stream after the other.
pub struct BulkStreams {
    beside: Connection,
    /// Brings the line back when the stream before is over, or nothing if that broke off.
    next: oneshot::Receiver<Line>,
}

impl BulkStreams {
    /// The next stream, as soon as the peer has begun it. `None` if the line has broken off, or nobody wants one.
    pub async fn next(&mut self) -> Option<(SendStream, RecvStream)> {
        let line = (&mut self.next).await.ok()?;
        let (home, next) = oneshot::channel();
        self.next = next;
        let home = move |line| {
            if let Some(line) = line {
                _ = home.send(line);
            }
        };
        let (send, mut recv) = runs::remote(line, self.beside.clone(), Box::new(home));
        match tokio::time::timeout(NEXT_DEADLINE, recv.begun()).await {
            Ok(Ok(())) => Some((SendStream::socket(send), RecvStream::socket(recv))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::path::Path;
    use std::sync::atomic::AtomicUsize;

    use bytes::Bytes;
    use dfs_proto::{ClusterId, NodeId, Role};
    use tokio_util::sync::CancellationToken;

    use crate::endpoint::{Endpoint, Target};
    use crate::pki::Authority;
    use crate::serve::{Handler, serve};
    use crate::tls::TlsFiles;

    use super::*;

    const NODE: u64 = 5;
    const PATIENCE: Duration = Duration::from_secs(20);

    /// A node that sends back what it is sent.
    #[derive(Default)]
    struct Node {
        offers: bool,
        tickets: Mutex<HashMap<Ticket, Connection>>,
        asked: AtomicUsize,
        lines: AtomicUsize,
        lines_over: AtomicUsize,
    }

    impl Handler for Node {
        async fn handle(&self, connection: &Connection, mut send: SendStream, mut recv: RecvStream) {
            if recv.recv::<DataRequest>().await.is_ok() {
                self.asked.fetch_add(1, Ordering::Relaxed);
                let ticket: Ticket = rand::random();
                self.tickets.lock().insert(ticket, connection.clone());
                let refused = || WireError::new(ErrorKind::InvalidArgument, "not here");
                let answer = if self.offers { Ok(ticket) } else { Err(refused()) };
                send.send(&answer).await.unwrap();
            }
        }
    }

    impl Node {
        async fn serve_line(&self, incoming: BulkIncoming) -> Result<(), RpcError> {
            let (line, ticket) = incoming.establish().await?;
            let Some(connection) = self.tickets.lock().remove(&ticket) else { return Ok(()) };
            let mut streams = line.grant(&connection).await?;
            self.lines.fetch_add(1, Ordering::Relaxed);
            while let Some((mut send, mut recv)) = streams.next().await {
                while let Ok(Some(bytes)) = recv.read_chunk(1 << 20).await {
                    if send.send_raw(bytes).await.is_err() {
                        break;
                    }
                }
            }
            self.lines_over.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
    }

    struct Bed {
        node: Arc<Node>,
        connection: Connection,
        /// Somebody else of the same cluster.
        other: Tls,
        _home: tempfile::TempDir,
    }

    fn identity(home: &Path, authority: &Authority, role: Role, id: u64) -> Tls {
        let name = format!("{}{id}", role.as_str());
        std::fs::write(home.join("ca.pem"), authority.cert_pem()).unwrap();
        authority.issue(role, NodeId(id)).unwrap().save(home, &name).unwrap();
        let file = |ending| home.join(format!("{name}.{ending}"));
        Tls::load(&TlsFiles { ca: home.join("ca.pem"), cert: file("pem"), key: file("key") }).unwrap()
    }

    async fn bed(offers: bool) -> Bed {
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(ClusterId([1; 16])).unwrap();
        let tls = identity(home.path(), &authority, Role::Datanode, NODE);
        let endpoint = Endpoint::server(&tls, "127.0.0.1:0".parse().unwrap(), &[Plane::Data]).unwrap();
        let addr = endpoint.local_addr().unwrap();
        let node = Arc::new(Node { offers, ..Node::default() });
        let listener = BulkListener::bind(&tls, addr).await.unwrap();
        let lines = node.clone();
        tokio::spawn(async move {
            while let Ok(incoming) = listener.accept().await {
                let node = lines.clone();
                tokio::spawn(async move { node.serve_line(incoming).await });
            }
        });
        tokio::spawn(serve(endpoint, node.clone(), CancellationToken::new(), Duration::ZERO));
        let client = Endpoint::client(&identity(home.path(), &authority, Role::Client, 9)).unwrap();
        let target = Target { plane: Plane::Data, role: Role::Datanode, node: NodeId(NODE), addr };
        let other = identity(home.path(), &authority, Role::Client, 10);
        Bed { node, connection: client.connect(&target).await.unwrap(), other, _home: home }
    }

    impl Bed {
        async fn open(&self) -> Option<(SendStream, RecvStream)> {
            let (way, addr) = self.connection.way().unwrap();
            self.connection.open_tcp(way, addr).await
        }

        fn idle(&self) -> usize {
            self.connection.way().unwrap().0.idle.lock().len()
        }

        async fn until_idle(&self, lines: usize) {
            until("no line comes back", || self.idle() == lines).await;
        }

        fn lines(&self) -> usize {
            self.node.lines.load(Ordering::Relaxed)
        }
    }

    async fn until(otherwise: &str, is_so: impl Fn() -> bool) {
        let waiting = async {
            while !is_so() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(PATIENCE, waiting).await.expect(otherwise);
    }

    async fn echo(stream: (SendStream, RecvStream), len: usize) {
        let (mut send, mut recv) = stream;
        let sent: Bytes = (0..len).map(|i| (i * i / 7 + i) as u8).collect();
        let sending = async {
            send.send_raw_all(&mut [sent.slice(..len / 3), sent.slice(len / 3..)]).await.unwrap();
            send.finish();
        };
        let (received, ()) = tokio::join!(recv.read_whole(len), sending);
        assert!(received.unwrap() == sent);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_line_carries_one_stream_after_the_other() {
        let bed = bed(true).await;
        for len in [1, 70_000, 5 << 20, 3] {
            echo(bed.open().await.unwrap(), len).await;
            bed.until_idle(1).await;
        }
        assert_eq!(bed.lines(), 1);
        let (first, second) = (bed.open().await.unwrap(), bed.open().await.unwrap());
        tokio::join!(echo(first, 1 << 20), echo(second, 1 << 20));
        bed.until_idle(2).await;
        assert_eq!(bed.lines(), 2, "each has a line of its own");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stream_that_is_given_up_takes_its_line_along() {
        let bed = bed(true).await;
        let (mut send, mut recv) = bed.open().await.unwrap();
        send.send_raw(Bytes::from(vec![7; 100_000])).await.unwrap();
        assert_eq!(recv.read_whole(10).await.unwrap(), [7; 10][..]);
        echo(bed.open().await.unwrap(), 1000).await;
        bed.until_idle(1).await;
        drop((send, recv));
        assert_eq!(bed.idle(), 0, "nor are those that were there before trusted; one that comes later is");
        echo(bed.open().await.unwrap(), 1000).await;
        bed.until_idle(1).await;
        assert_eq!(bed.lines(), 3);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_without_a_port_is_asked_once() {
        let bed = bed(false).await;
        assert!(bed.open().await.is_none() && bed.open().await.is_none());
        assert_eq!((bed.node.asked.load(Ordering::Relaxed), bed.lines()), (1, 0));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nobody_waits_for_a_way_that_was_shut() {
        let bed = bed(true).await;
        let way = bed.connection.way().unwrap().0;
        *way.shut_until.lock() = Some(Moment::now() + PATIENCE);
        assert!(bed.open().await.is_none() && !way.wants_a_look(), "it is shut");
        *way.shut_until.lock() = Some(Moment::now());
        assert!(bed.open().await.is_none() && !way.wants_a_look(), "others have looked");
        bed.until_idle(1).await;
        echo(bed.open().await.unwrap(), 1000).await;
        assert_eq!(bed.lines(), 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stream_ends_with_the_connection_beside_it() {
        let bed = bed(true).await;
        let (_send, mut recv) = bed.open().await.unwrap();
        bed.connection.close();
        // What it sent before it went would be read first.
        until("the node serves a dead client", || bed.node.lines_over.load(Ordering::Relaxed) == 1).await;
        assert!(tokio::time::timeout(PATIENCE, recv.read_chunk(1)).await.expect("it waits for ever").is_err());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nobody_comes_in_without_a_ticket_of_his_own() {
        let bed = bed(true).await;
        let (way, addr) = bed.connection.way().unwrap();
        assert!(way.dial(bed.connection.peer(), addr, [1; 32]).await.is_err());
        let (mut send, mut recv) = bed.connection.open().await.unwrap();
        send.send(&DataRequest::Bulk).await.unwrap();
        let ticket = recv.recv::<Result<Ticket, WireError>>().await.unwrap().unwrap();
        assert!(Way::new(&bed.other).dial(bed.connection.peer(), addr, ticket).await.is_err(), "it is another's");
        let mut stranger = TcpStream::connect(addr).await.unwrap();
        stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        _ = stranger.read_to_end(&mut answer).await;
        assert_eq!(bed.lines(), 0);
        echo(bed.open().await.unwrap(), 10).await;
    }
}
