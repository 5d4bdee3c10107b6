//! The way to a node of this machine. What does not leave the machine need not be encrypted, cut into datagrams and
//! acknowledged: it goes through a Unix socket, which QUIC has told of. PROTOCOL.md, section 1.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfs_proto::WireError;
use dfs_proto::msg::data::{DataRequest, LocalDoor, LocalHello, LocalUse};
use parking_lot::Mutex;
use tracing::debug;

use crate::endpoint::Connection;
use crate::error::RpcError;
use crate::local::LocalStream;
use crate::moment::Moment;
use crate::ring::Ring;
use crate::route::is_own;
use crate::stream::{RecvStream, SendStream};

/// For all of it. A node that does not open its door by then is reached as others are.
const ENTER_DEADLINE: Duration = Duration::from_millis(500);

/// How long a door that was shut is not tried again.
const SHUT: Duration = Duration::from_secs(5);

/// Whether the near way to a node is worth trying.
#[derive(Default, Debug)]
pub(crate) struct Near {
    /// Whether the peer's address is one of this machine.
    is_own: OnceLock<bool>,
    shut_until: Mutex<Option<Moment>>,
}

impl Near {
    /// `peer`: the address of the connection.
    pub fn is_local(&self, peer: IpAddr) -> bool {
        *self.is_own.get_or_init(|| is_own(peer))
    }
}

impl Connection {
    /// A stream of the data plane for bulk bytes: within this machine if the node runs on it and lets us in, by TCP if
    /// it has a port for that, and else like that of `open`. Like that one it breaks off with either process, and with
    /// this connection.
    pub async fn open_bulk(&self) -> Result<(SendStream, RecvStream), RpcError> {
        self.open_bulk_with(None).await
    }

    /// As `open_bulk`. A node of this machine gets the ring as well (`SendStream::ring`).
    pub async fn open_bulk_with(&self, ring: Option<&Arc<Ring>>) -> Result<(SendStream, RecvStream), RpcError> {
        let quicker = match self.way() {
            _ if self.is_local() => self.open_near(ring).await,
            Some((way, addr)) => self.open_tcp(way, addr).await,
            None => None,
        };
        match quicker {
            Some((send, recv)) => Ok((send.limited_to(self.release()), recv)),
            None => self.open().await,
        }
    }

    async fn open_near(&self, ring: Option<&Arc<Ring>>) -> Option<(SendStream, RecvStream)> {
        let now = Moment::now();
        if self.near().shut_until.lock().is_some_and(|until| now < until) {
            return None;
        }
        let work = async {
            if ring.is_some() {
                match self.enter_stream(ring).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => debug!(peer = %self.peer(), %error, "the peer did not accept a shared-memory buffer"),
                }
            }
            self.enter_stream(None).await
        };
        let late = || RpcError::Timeout(ENTER_DEADLINE.as_millis());
        match tokio::time::timeout(ENTER_DEADLINE, work).await.unwrap_or_else(|_| Err(late())) {
            Ok(stream) => Some(stream.into_halves_beside(self)),
            Err(error) => {
                debug!(peer = %self.peer(), %error, "cannot connect through the local socket");
                *self.near().shut_until.lock() = Some(now + SHUT);
                None
            }
        }
    }

    async fn enter_stream(&self, ring: Option<&Arc<Ring>>) -> Result<LocalStream, RpcError> {
        let wants = if ring.is_some() { LocalUse::RingStream } else { LocalUse::Stream };
        let mut stream = self.enter(wants).await?;
        if let Some(ring) = ring {
            stream.send_ring(ring).await?;
        }
        stream.recv::<Result<(), WireError>>().await?.map_err(RpcError::Refused)?;
        Ok(stream)
    }

    /// A connection within this machine to a datanode that runs on it.
    pub async fn enter(&self, wants: LocalUse) -> Result<LocalStream, RpcError> {
        let (mut send, mut recv) = self.open().await?;
        send.send(&DataRequest::Local).await?;
        send.finish();
        let door: LocalDoor = recv.recv::<Result<LocalDoor, WireError>>().await?.map_err(RpcError::Refused)?;
        let mut stream = LocalStream::connect(&door.name)?;
        stream.send(&LocalHello { ticket: door.ticket, wants }).await?;
        Ok(stream)
    }
}
