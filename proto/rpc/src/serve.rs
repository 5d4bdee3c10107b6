//! The accepting side of an endpoint, with one task for each connection and one for each stream.
//!
//! The numbers of handshakes, connections and streams are bounded. At shutdown, running streams get time to finish.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::{PeerIdentity, Plane, Role};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info, info_span};

use crate::endpoint::{Connection, Endpoint};
use crate::inline::{self, Work};
use crate::relocate::Destination;
use crate::stream::{RecvStream, SendStream};

/// The most concurrent connections. Clients and the cluster's nodes each have this limit, because a datanode that was
/// refused on account of clients would count as dead. Beyond the limit, new peers are refused and retry.
const CONNECTIONS_MAX: usize = 8192;

/// The most concurrent handshakes. They have their own limit, because unauthenticated peers can start them as fast as
/// they can send.
const HANDSHAKES_MAX: usize = 2048;

/// With this many handshakes in progress, a new peer must first validate its address.
const UNPROVEN_MAX: usize = 256;

/// Answers the streams of one endpoint.
pub trait Handler: Send + Sync + 'static {
    /// Whether this peer may connect at all. If not, its connection is closed.
    fn admits(&self, _peer: &PeerIdentity) -> bool {
        true
    }

    /// The runtime for this peer's connection and requests, if it is not the one that runs [`serve`]. The work for such
    /// peers then does not queue in front of the requests of others.
    fn runtime_for(&self, _peer: &PeerIdentity) -> Option<Handle> {
        None
    }

    /// Serves one stream of a connection to its end. The peer is authenticated, but its permissions have not been
    /// checked.
    fn handle(&self, connection: &Connection, send: SendStream, recv: RecvStream) -> impl Future<Output = ()> + Send;
}

/// Accepts connections until `shutdown`. Running streams then get `drain` to finish. The endpoint stays open for its
/// owner to close.
pub async fn serve<H: Handler>(endpoint: Endpoint, handler: Arc<H>, shutdown: CancellationToken, drain: Duration) {
    let places = Arc::new([(); 2].map(|()| Semaphore::new(CONNECTIONS_MAX)));
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let mut connections = JoinSet::new();
    loop {
        let incoming = tokio::select! {
            () = shutdown.cancelled() => break,
            // Reap finished tasks, so that the set holds only running ones.
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            incoming = endpoint.accept() => match incoming {
                Some(incoming) => incoming,
                None => break,
            },
        };
        if handshakes.available_permits() <= HANDSHAKES_MAX - UNPROVEN_MAX && !incoming.is_proven() {
            incoming.demand_proof();
            continue;
        }
        let Ok(handshake) = handshakes.clone().try_acquire_owned() else {
            incoming.refuse();
            continue;
        };
        let (endpoint, handler, shutdown) = (endpoint.clone(), handler.clone(), shutdown.clone());
        let places = places.clone();
        connections.spawn(async move {
            let destination = Destination::default();
            let established = destination.govern(endpoint.establish(incoming)).await;
            drop(handshake);
            let is_node = |connection: &Connection| matches!(connection.peer().role, Role::Namenode | Role::Datanode);
            let place = places[usize::from(established.as_ref().is_ok_and(is_node))].try_acquire();
            match established {
                Ok(connection) if place.is_err() => connection.close(),
                Ok(connection) if !handler.admits(&connection.peer()) => {
                    info!(peer = %connection.peer(), "connection refused: the certificate's role does not allow it");
                    connection.close();
                }
                Ok(connection) => {
                    let span =
                        info_span!("connection", peer = %connection.peer().id, role = connection.peer().role.as_str());
                    let runtime = handler.runtime_for(&connection.peer());
                    let served = serve_connection(connection, handler, shutdown, drain).instrument(span);
                    let Some(runtime) = runtime else { return served.await };
                    // The set aborts the task when this one ends.
                    let mut task = JoinSet::new();
                    task.spawn_on(served, &runtime);
                    destination.set(runtime);
                    task.join_next().await;
                }
                Err(error) => debug!(%error, "handshake failed"),
            }
        });
    }
    endpoint.refuse_new();
    // Each connection drains by itself within `drain`; the margin covers scheduling.
    let _ = tokio::time::timeout(drain + Duration::from_secs(1), async {
        while connections.join_next().await.is_some() {}
    })
    .await;
}

async fn serve_connection<H: Handler>(
    connection: Connection,
    handler: Arc<H>,
    shutdown: CancellationToken,
    drain: Duration,
) {
    // The transport bounds the streams of one connection.
    let mut streams = JoinSet::new();
    let is_inline = connection.plane() == Plane::Data;
    loop {
        tokio::select! {
            () = shutdown.cancelled() => break,
            stream = connection.accept() => match stream {
                // A peer with a renewed certificate presents it when it connects again.
                Ok(_) if !connection.is_trusted() => {
                    info!("closing the connection: the peer's certificate has expired or is disabled, or its authority was retired");
                    connection.close();
                    break;
                }
                Ok((send, recv)) => {
                    // Finished tasks are reaped here, and not as they end. Waking up for each would delay its reply,
                    // which another task is about to send.
                    while streams.try_join_next().is_some() {}
                    let (connection, handler) = (connection.clone(), handler.clone());
                    let handled = async move { handler.handle(&connection, send, recv).await }.in_current_span();
                    // The future is large and tokio copies it several times when spawning, so it is boxed.
                    let handled: Work = Box::pin(handled);
                    streams.spawn(if is_inline { inline::task(handled) } else { handled });
                }
                Err(error) => {
                    debug!(%error, "connection ended");
                    break;
                }
            },
        }
    }
    let _ = tokio::time::timeout(drain, async { while streams.join_next().await.is_some() {} }).await;
}
