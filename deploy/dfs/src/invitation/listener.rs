//! Accepts the connections of `dfs join`, and hands their requests to the server one at a time.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dfs_proto::codec;
use dfs_rpc::pinned::Acceptor;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::messages::{Reply, Request};

/// Each can buffer a frame of 1 MiB. Further ones wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 128;
/// On one connection, so that the machines of a large restore take turns. `dfs join` connects again at once.
const REQUESTS_MAX: usize = 64;
/// Short, so that a silent peer frees its place. `dfs join` connects again after a pause.
const IDLE: Duration = Duration::from_secs(5);
/// Enough for a full frame on a slow link.
const SEND_DEADLINE: Duration = Duration::from_secs(60);
/// For the last reply to leave.
const CLOSE_DEADLINE: Duration = Duration::from_secs(1);

pub struct Call {
    pub request: Request,
    pub peer: SocketAddr,
    pub reply: oneshot::Sender<Reply>,
}

pub struct Listener {
    socket: TcpListener,
    acceptor: Acceptor,
    connections: JoinSet<io::Result<()>>,
    sender: mpsc::Sender<Call>,
    calls: mpsc::Receiver<Call>,
}

impl Listener {
    pub fn new(socket: TcpListener, acceptor: Acceptor) -> Listener {
        let (sender, calls) = mpsc::channel(CONNECTIONS_MAX);
        Listener { socket, acceptor, connections: JoinSet::new(), sender, calls }
    }

    /// Can be cancelled without losing a request.
    pub async fn next_call(&mut self) -> Call {
        loop {
            tokio::select! {
                Some(call) = self.calls.recv() => return call,
                Some(_) = self.connections.join_next() => {}
                Ok((stream, peer)) = self.socket.accept(), if self.connections.len() < CONNECTIONS_MAX => {
                    self.connections.spawn(converse(self.acceptor.clone(), stream, peer, self.sender.clone()));
                }
            }
        }
    }

    pub async fn close(self) {
        drop((self.socket, self.calls));
        let _ = timeout(CLOSE_DEADLINE, self.connections.join_all()).await;
    }
}

async fn converse(
    acceptor: Acceptor,
    stream: TcpStream,
    peer: SocketAddr,
    calls: mpsc::Sender<Call>,
) -> io::Result<()> {
    let (mut channel, mut patience) = (timeout(IDLE, acceptor.accept(stream)).await??, IDLE);
    for _ in 0..REQUESTS_MAX {
        let request = codec::decode(&timeout(patience, channel.receive()).await??).map_err(io::Error::other)?;
        let (reply, answer) = oneshot::channel();
        // If the server has ended, the next line fails.
        let _ = calls.send(Call { request, peer, reply }).await;
        let reply = answer.await.map_err(io::Error::other)?;
        timeout(SEND_DEADLINE, channel.send(&codec::encode(&reply).map_err(io::Error::other)?)).await??;
        if !reply.keeps_connection() {
            return Ok(());
        }
        patience = SEND_DEADLINE;
    }
    Ok(())
}
