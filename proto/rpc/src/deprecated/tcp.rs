//! The accepting side of bulk data over TCP with TLS, which only peers of version 0.1 connect to.
//!
//! After the handshake the peer sends its ticket, and the listener answers with `GRANTED`. The connection then carries
//! one stream after the other, in the runs of `runs.rs`. A task relays each stream to a Unix socket pair, so the rest of
//! this crate needs no TCP.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::{ErrorKind, PeerIdentity, Plane, WireError};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::endpoint::{Connection, HANDSHAKE_DEADLINE};
use crate::error::{RpcError, lost};
use crate::stream::{RecvStream, SendStream};
use crate::tls::{Tls, identity_of};
use crate::{runs, unix};

/// How long the listener waits for the next stream. Peers reuse an idle connection for 20 s.
const NEXT_DEADLINE: Duration = Duration::from_secs(60);

const GRANTED: u8 = 1;

type Socket = BufReader<TlsStream<TcpStream>>;

/// The answer to `DataRequest::Bulk`.
#[deprecated(note = "dfs does not use TCP for bulk data; serve streams with `dfs_rpc::serve`")]
pub type Ticket = [u8; 32];

/// Accepts TCP connections of peers that have a ticket.
#[deprecated(note = "dfs does not use TCP for bulk data; serve streams with `dfs_rpc::serve`")]
pub struct BulkListener {
    inner: TcpListener,
    acceptor: TlsAcceptor,
}

impl BulkListener {
    pub async fn bind(tls: &Tls, addr: SocketAddr) -> Result<BulkListener, RpcError> {
        let failed = |e: io::Error| RpcError::Io { what: format!("cannot use TCP {addr}"), reason: e.to_string() };
        let inner = TcpListener::bind(addr).await.map_err(failed)?;
        Ok(BulkListener { inner, acceptor: Arc::new(tls.server_config(&[Plane::Data])?).into() })
    }

    pub async fn accept(&self) -> Result<BulkIncoming, RpcError> {
        let (socket, _) = self.inner.accept().await.map_err(lost)?;
        Ok(BulkIncoming { socket, acceptor: self.acceptor.clone() })
    }
}

/// A connection whose peer is not authenticated yet.
#[deprecated(note = "dfs does not use TCP for bulk data; serve streams with `dfs_rpc::serve`")]
pub struct BulkIncoming {
    socket: TcpStream,
    acceptor: TlsAcceptor,
}

impl BulkIncoming {
    /// Finishes the handshake. Returns the connection and the ticket that the peer presented.
    pub async fn establish(self) -> Result<(BulkLine, Ticket), RpcError> {
        let work = async {
            self.socket.set_nodelay(true).map_err(lost)?;
            let mut stream = self.acceptor.accept(self.socket).await.map_err(lost)?;
            let peer = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()).and_then(identity_of);
            let peer = peer.ok_or_else(|| RpcError::Tls("the certificate has no dfs identity".into()))?;
            let mut ticket = Ticket::default();
            stream.read_exact(&mut ticket).await.map_err(lost)?;
            Ok((BulkLine { socket: BufReader::new(stream), peer }, ticket))
        };
        let late = || RpcError::Timeout(HANDSHAKE_DEADLINE.as_millis());
        tokio::time::timeout(HANDSHAKE_DEADLINE, work).await.unwrap_or_else(|_| Err(late()))
    }
}

/// An authenticated connection whose ticket the caller has yet to check.
#[deprecated(note = "dfs does not use TCP for bulk data; serve streams with `dfs_rpc::serve`")]
pub struct BulkLine {
    socket: Socket,
    peer: PeerIdentity,
}

impl BulkLine {
    /// Admits the peer if it is also the peer of `beside`, the connection on which the ticket was issued. Each stream
    /// fails when that connection ends.
    pub async fn grant(mut self, beside: &Connection) -> Result<BulkStreams, RpcError> {
        if self.peer != beside.peer() {
            let text = format!("a ticket issued to {} was presented by {}", beside.peer(), self.peer);
            return Err(RpcError::Refused(WireError::new(ErrorKind::Forbidden, text)));
        }
        self.socket.write_u8(GRANTED).await.map_err(lost)?;
        self.socket.flush().await.map_err(lost)?;
        let (done, idle) = oneshot::channel();
        _ = done.send(self.socket);
        Ok(BulkStreams { beside: beside.clone(), idle })
    }
}

/// The consecutive streams of one TCP connection.
#[deprecated(note = "dfs does not use TCP for bulk data; serve streams with `dfs_rpc::serve`")]
pub struct BulkStreams {
    beside: Connection,
    /// Receives the socket when the previous stream has ended cleanly.
    idle: oneshot::Receiver<Socket>,
}

impl BulkStreams {
    /// Waits until the peer starts the next stream. `None` if the connection has failed or stays idle.
    pub async fn next(&mut self) -> Option<(SendStream, RecvStream)> {
        let mut socket = (&mut self.idle).await.ok()?;
        let (done, idle) = oneshot::channel();
        self.idle = idle;
        let beside = self.beside.clone();
        let has_begun = tokio::select! {
            first = tokio::time::timeout(NEXT_DEADLINE, socket.fill_buf()) => matches!(first, Ok(Ok([_, ..]))),
            () = beside.closed() => false,
        };
        if !has_begun {
            return None;
        }
        let (inner, outer) = UnixStream::pair().ok()?;
        inner.set_nonblocking(true).and(outer.set_nonblocking(true)).ok()?;
        let (inner, outer) = (unix::split(inner.into()).ok()?, unix::split(outer.into()).ok()?);
        let (mut send, recv) = runs::halves(inner, Some(beside.clone()));
        send.is_relayed = true;
        tokio::spawn(async move {
            let is_reusable = tokio::select! {
                is_reusable = relay(&mut socket, outer) => is_reusable,
                () = beside.closed() => false,
            };
            if is_reusable {
                _ = done.send(socket);
            }
        });
        Some((SendStream::socket(send), RecvStream::socket(recv)))
    }
}

/// Relays one stream in both directions, and returns whether both ended cleanly.
async fn relay(socket: &mut Socket, (from_caller, to_caller): (unix::ReadHalf, unix::WriteHalf)) -> bool {
    let (from_peer, to_peer) = tokio::io::split(socket);
    // A caller that has stopped reading may still send its reply.
    let inbound = async { Ok::<_, io::Error>(copy_runs(from_peer, to_caller).await.is_ok()) };
    matches!(tokio::try_join!(inbound, copy_runs(from_caller, to_peer)), Ok((true, ())))
}

/// Copies runs up to and including the empty one that ends the stream.
async fn copy_runs(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    loop {
        let len = from.read_u32_le().await?;
        let written = to.write_u32_le(len).await;
        if len == 0 {
            // A reader may leave after the last message, without waiting for the end.
            return to.flush().await;
        }
        written?;
        if tokio::io::copy(&mut (&mut from).take(len.into()), &mut to).await? < u64::from(len) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::{ClusterId, NodeId, Role};
    use rustls_pki_types::ServerName;
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::endpoint::{Endpoint, Target};
    use crate::pki::Authority;
    use crate::tls::TlsFiles;

    #[tokio::test]
    async fn a_listener_serves_consecutive_streams_until_one_is_truncated() {
        let home = tempfile::tempdir().unwrap();
        let authority = Authority::create(ClusterId([1; 16])).unwrap();
        let file = |name: &str| home.path().join(name);
        std::fs::write(file("ca.pem"), authority.cert_pem()).unwrap();
        authority.issue(Role::Datanode, NodeId(5)).unwrap().save(home.path(), "dn").unwrap();
        let tls = Tls::load(&TlsFiles { ca: file("ca.pem"), cert: file("dn.pem"), key: file("dn.key") }).unwrap();
        let any_port: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let (server, client) =
            (Endpoint::server(&tls, any_port, &[Plane::Data]).unwrap(), Endpoint::client(&tls).unwrap());
        let target =
            Target { plane: Plane::Data, role: Role::Datanode, node: NodeId(5), addr: server.local_addr().unwrap() };
        let accepted = async { server.establish(server.accept().await.unwrap()).await.unwrap() };
        let (beside, _dialled) = tokio::join!(accepted, client.connect(&target));
        let listener = BulkListener::bind(&tls, any_port).await.unwrap();

        let echo = async {
            let (line, ticket) = listener.accept().await.unwrap().establish().await.unwrap();
            assert_eq!(ticket, [7; 32]);
            let mut streams = line.grant(&beside).await.unwrap();
            let mut complete = Vec::new();
            while let Some((mut send, mut recv)) = streams.next().await {
                assert!(!send.is_near());
                let request = recv.read_whole(2).await;
                complete.push(request.is_ok());
                match request {
                    Ok(bytes) => send.send_raw(bytes).await.unwrap(),
                    Err(_) => send.reset(),
                }
            }
            complete
        };
        let peer = async {
            let connector = TlsConnector::from(Arc::new(tls.client_config(Plane::Data).unwrap()));
            let socket = TcpStream::connect(listener.inner.local_addr().unwrap()).await.unwrap();
            let name = ServerName::try_from(tls.identity().to_string()).unwrap();
            let mut socket = connector.connect(name, socket).await.unwrap();
            socket.write_all(&[7; 32]).await.unwrap();
            socket.flush().await.unwrap();
            assert_eq!(socket.read_u8().await.unwrap(), GRANTED);
            for byte in [8, 9] {
                let (stream, mut echoed) = ([2, 0, 0, 0, byte, byte, 0, 0, 0, 0], [0; 10]);
                socket.write_all(&stream).await.unwrap();
                socket.flush().await.unwrap();
                socket.read_exact(&mut echoed).await.unwrap();
                assert_eq!(echoed, stream);
            }
            socket.write_all(&[2, 0, 0, 0, 1]).await.unwrap();
            socket.shutdown().await.unwrap();
            assert!(socket.read_u8().await.is_err(), "an aborted stream has no end marker");
        };
        assert_eq!(tokio::join!(echo, peer).0, [true, true, false]);
    }
}
