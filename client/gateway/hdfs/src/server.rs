//! The listening ports, the admission of connections, and shutdown.
//!
//! The number of connections is limited, and further clients wait in the kernel's backlog. At shutdown, running
//! operations get ten seconds to finish.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dfs_client::Dfs;
use dfs_metrics::next_connection;
use futures::future::{BoxFuture, OptionFuture, join_all};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

use crate::auth::delegation::{Tokens, records};
use crate::config::{Config, Endpoint};
use crate::contact::Contact;
use crate::exception::Exception;
use crate::fs::Fs;
use crate::token::Key;
use crate::{data, metrics, rpc, web};

/// How long running operations may go on after the gateway is told to stop.
const DRAIN_DEADLINE: Duration = Duration::from_secs(10);
/// For a client to complete a request that it has begun.
pub(crate) const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// For a client to send or accept more file data. HDFS waits as long.
pub(crate) const STREAM_DEADLINE: Duration = Duration::from_secs(480);

/// Bound ports that do not answer yet.
pub struct Gateway {
    ports: Vec<(Port, TcpListener)>,
    fs: Fs,
}

#[derive(Clone, Copy)]
enum Port {
    Rpc,
    Data,
    Web,
}

impl Port {
    fn name(self) -> &'static str {
        match self {
            Port::Rpc => "rpc",
            Port::Data => "data",
            Port::Web => "web",
        }
    }

    /// Further clients wait in the kernel's backlog. A connection that carries data holds a buffer of 256 KiB.
    fn connections_max(self, config: &Config) -> usize {
        match self {
            Port::Rpc => 4096,
            // With room for idle connections, and for telling further streams to use another gateway.
            Port::Data => 2 * config.streams_max as usize + 1024,
            Port::Web => 512,
        }
    }

    fn serve(self, shared: Arc<Shared>, stream: TcpStream, peer: Peer) -> BoxFuture<'static, io::Result<()>> {
        match self {
            Port::Rpc => Box::pin(rpc::serve(shared, stream, peer)),
            Port::Data => Box::pin(data::serve(shared, stream, peer)),
            Port::Web => Box::pin(web::serve(shared, stream, peer)),
        }
    }
}

/// What all connections share.
pub(crate) struct Shared {
    pub fs: Fs,
    pub key: OnceCell<Key>,
    pub contact: Contact,
    pub rpc: rpc::State,
    pub data: data::State,
    /// Connections take no new request once this is cancelled.
    pub stop: CancellationToken,
    abort: CancellationToken,
    tasks: TaskTracker,
}

impl Shared {
    pub fn new(fs: Fs, stop: CancellationToken) -> Shared {
        Shared {
            data: data::State::new(fs.config.streams_max as usize),
            fs,
            key: OnceCell::new(),
            contact: Contact::default(),
            rpc: rpc::State::default(),
            stop,
            abort: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }

    pub fn tokens(&self) -> Result<Tokens<'_>, Exception> {
        let tokens = self.fs.config.kerberos.as_ref().map(|kerberos| Tokens { kerberos, dfs: &self.fs.dfs });
        tokens.ok_or_else(|| Exception::unsupported("delegation tokens without Kerberos"))
    }

    /// Starts a task that a shutdown waits for, up to its deadline.
    pub fn spawn<T: Send + 'static>(&self, task: BoxFuture<'static, T>) -> tokio::task::JoinHandle<Option<T>> {
        self.tasks.spawn(self.abort.clone().run_until_cancelled_owned(task))
    }
}

/// The two ends of a connection, for choosing block locations.
#[derive(Clone)]
pub(crate) struct Peer {
    pub client: IpAddr,
    pub gateway: Endpoint,
}

impl Gateway {
    /// Binds the configured ports, without contacting the cluster.
    pub async fn bind(dfs: Dfs, config: Config) -> io::Result<Gateway> {
        if let Some(addr) = config.exposed() {
            let message = format!("{addr} is not a loopback address, and no networks are allowed");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let mut ports = Vec::new();
        for (port, addr) in [(Port::Rpc, config.rpc), (Port::Data, config.data_addr()), (Port::Web, config.web)] {
            let Some(addr) = addr else { continue };
            let failed = |error: io::Error| {
                io::Error::new(error.kind(), format!("cannot open HDFS's {} port at {addr}: {error}", port.name()))
            };
            ports.push((port, TcpListener::bind(addr).await.map_err(failed)?));
            info!(%addr, port = port.name(), "serving HDFS");
        }
        if let Some(kerberos) = &config.kerberos {
            let secret_id = kerberos.secret.id();
            info!(secret_id, "HDFS clients must authenticate with Kerberos or a delegation token");
        }
        Ok(Gateway { ports, fs: Fs::new(dfs, config) })
    }

    /// Serves until `stop` is cancelled, then gives running operations ten seconds to finish.
    pub async fn serve(self, stop: CancellationToken) {
        let shared = Arc::new(Shared::new(self.fs, stop.clone()));
        let mut ports = Vec::new();
        for (port, listener) in self.ports {
            ports.push(accept(shared.clone(), port, listener));
        }
        let secret = shared.fs.config.kerberos.as_ref().map(|kerberos| &kerberos.secret);
        let monitor = Box::pin(shared.contact.monitor(&shared.fs.dfs, &shared.fs.config.peers, secret));
        let sweep = OptionFuture::from(secret.map(|_| Box::pin(records::keep_sweeping(&shared.fs.dfs))));
        let trash = Box::pin(shared.fs.keep_emptying_trash());
        stop.run_until_cancelled(async { tokio::join!(join_all(ports), monitor, trash, sweep) }).await;
        shared.tasks.close();
        _ = tokio::time::timeout(DRAIN_DEADLINE, shared.tasks.wait()).await;
        shared.abort.cancel();
        shared.tasks.wait().await;
    }
}

async fn accept(shared: Arc<Shared>, port: Port, listener: TcpListener) {
    let slots = Arc::new(Semaphore::new(port.connections_max(&shared.fs.config)));
    let (open, refused) = (metrics::connections(port.name()), metrics::refused(port.name()));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let report = |error: io::Error| debug!(%error, "cannot accept an HDFS connection");
        let (stream, client, local) = next_connection(|| accept_one(&listener), report).await;
        if !shared.fs.config.admits(client.ip()) {
            debug!(%client, "refused an HDFS connection from outside the allowed networks");
            refused.increment(1);
            continue;
        }
        let peer = Peer { client: client.ip().to_canonical(), gateway: shared.fs.config.own_endpoint(local) };
        let (served, open) = (port.serve(shared.clone(), stream, peer), open.clone());
        shared.spawn(Box::pin(async move {
            open.increment(1.0);
            if let Err(error) = served.await {
                debug!(%client, port = port.name(), error = ?error.to_string(), "HDFS connection failed");
            }
            open.decrement(1.0);
            drop(slot);
        }));
    }
}

async fn accept_one(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr, SocketAddr)> {
    let (stream, client) = listener.accept().await?;
    stream.set_nodelay(true)?;
    let local = stream.local_addr()?;
    Ok((stream, client, local))
}

/// Bounds a wait for a client.
pub(crate) async fn within<T>(deadline: Duration, io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(deadline, io).await?
}
