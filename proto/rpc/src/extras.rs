//! Extra connections: a pool whose endpoint has several sockets spreads bulk streams over one connection per socket
//! (PROTOCOL.md, section 1, "Several sockets").
//!
//! They belong to the first connection to their peer, and are closed and replaced with it. No stream waits for one: while
//! an extra connection is missing, its streams use the first.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::endpoint::{Connection, Endpoint, HANDSHAKE_DEADLINE, Target};
use crate::error::RpcError;
use crate::pool::Kept;

/// How long an extra connection stays open without a stream. It is short because a datanode limits its connections.
const UNUSED: Duration = Duration::from_secs(10);

/// How long only the first connection is used after an extra one has failed. The others would probably fail too.
const PAUSE: Duration = Duration::from_secs(10);

/// The extra connections to one peer.
pub(crate) struct Extras {
    endpoint: Endpoint,
    /// With the address at which the first connection has reached the peer.
    target: Target,
    /// Counts the bulk streams to all peers of the pool, which take the sockets in turn.
    turns: Arc<AtomicUsize>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// One for each socket after the first.
    extras: Vec<Extra>,
    last_stream: Option<Instant>,
    paused_until: Option<Instant>,
    is_closed: bool,
}

#[derive(Default)]
struct Extra {
    kept: Kept,
    is_dialling: bool,
}

impl State {
    fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.extras.iter().filter_map(|extra| extra.kept.connection.as_ref())
    }
}

impl Extras {
    pub fn new(endpoint: Endpoint, target: Target, turns: Arc<AtomicUsize>) -> Extras {
        let extras = (1..endpoint.sockets()).map(|_| Extra::default()).collect();
        Extras { endpoint, target, turns, state: Mutex::new(State { extras, ..State::default() }) }
    }

    /// The connection for the next bulk stream, or `None` for the first connection.
    pub fn choose(self: &Arc<Self>) -> Option<Connection> {
        let socket = self.turns.fetch_add(1, Ordering::Relaxed) % self.endpoint.sockets();
        let (mut guard, now) = (self.state.lock(), Instant::now());
        let state = &mut *guard;
        for extra in &mut state.extras {
            if extra.kept.connection.take_if(|connection| connection.is_closed()).is_some() {
                state.paused_until = Some(now + PAUSE);
            }
        }
        // After an occasional stream, a new connection would be closed before its first use.
        let is_busy = state.last_stream.replace(now).is_some_and(|last| now < last + UNUSED);
        if socket == 0 || state.is_closed || state.paused_until.is_some_and(|until| now < until) {
            return None;
        }
        let extra = &mut state.extras[socket - 1];
        let connection = extra.kept.usable(&self.endpoint);
        if connection.is_none() && is_busy && !extra.is_dialling {
            extra.is_dialling = true;
            tokio::spawn(self.clone().dial(socket));
        }
        connection
    }

    async fn dial(self: Arc<Self>, socket: usize) {
        let deadline = 2 * HANDSHAKE_DEADLINE;
        let dialled = timeout(deadline, self.connect(socket)).await;
        let mut state = self.state.lock();
        state.extras[socket - 1].is_dialling = false;
        match dialled.unwrap_or(Err(RpcError::Timeout(deadline.as_millis()))) {
            Ok(connection) if state.is_closed => connection.close(),
            Ok(connection) => state.extras[socket - 1].kept = Kept::new(connection),
            Err(error) => {
                debug!(node = %self.target.node, %error, "cannot open an extra connection");
                state.paused_until = Some(Instant::now() + PAUSE);
            }
        }
    }

    /// A peer refuses a connection only after the handshake. It has accepted this one when it ends an empty stream.
    async fn connect(&self, socket: usize) -> Result<Connection, RpcError> {
        let connection = self.endpoint.connect_from(socket, &self.target).await?;
        let (mut send, mut recv) = connection.open().await?;
        send.finish();
        match recv.read_chunk(1).await {
            Err(error) if connection.is_closed() => Err(error),
            _ => Ok(connection),
        }
    }

    pub fn is_in_use(&self) -> bool {
        self.state.lock().connections().any(Connection::is_in_use)
    }

    pub fn received(&self) -> u64 {
        self.state.lock().connections().map(Connection::received).sum()
    }

    pub fn close_unused(&self, now: Instant) {
        self.state.lock().extras.iter_mut().for_each(|extra| extra.kept.close_unused(now, UNUSED));
    }

    /// Also closes those whose handshake is in progress, when it ends.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.connections().for_each(Connection::close);
    }
}

impl std::fmt::Debug for Extras {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Extras").field("target", &self.target).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
