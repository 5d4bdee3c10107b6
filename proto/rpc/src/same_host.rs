//! The same-host transport to a datanode. See PROTOCOL.md, section 1.
//!
//! Data that stays on the machine needs no encryption, datagrams or acknowledgements, so it goes through a Unix socket
//! whose name the datanode gives over QUIC. If that fails, the stream uses QUIC.

use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

use dfs_proto::WireError;
use dfs_proto::msg::data::{DataRequest, LocalHello, LocalUse, SameHostAccess};
use parking_lot::Mutex;
use tracing::debug;

use crate::endpoint::Connection;
use crate::error::RpcError;
use crate::local::LocalStream;
use crate::moment::Moment;
use crate::route::is_own;
use crate::stream::{RecvStream, SendStream};

/// The deadline for the whole local connection setup. After it, the stream uses QUIC.
pub(crate) const ENTER_DEADLINE: Duration = Duration::from_millis(500);

/// After a failure, the Unix socket is not tried again for this long.
const SHUT: Duration = Duration::from_secs(5);

/// Tracks whether the same-host transport to a node is worth trying.
#[derive(Default, Debug)]
pub(crate) struct SameHostRoute {
    /// Whether the peer's address belongs to this machine.
    is_own: OnceLock<bool>,
    shut_until: Mutex<Option<Moment>>,
}

impl SameHostRoute {
    /// `peer` is the remote address of the connection.
    pub fn is_local(&self, peer: IpAddr) -> bool {
        *self.is_own.get_or_init(|| is_own(peer))
    }
}

impl Connection {
    /// Opens a stream of the data plane for bulk data: through the node's Unix socket if it runs on this machine and
    /// accepts the stream, and otherwise over QUIC, where a pool may choose another connection to the same node. Every kind
    /// fails when this connection is closed.
    pub async fn open_bulk(&self) -> Result<(SendStream, RecvStream), RpcError> {
        if self.is_local()
            && let Some(stream) = self.open_same_host().await
        {
            return Ok(stream);
        }
        self.open_spread().await
    }

    async fn open_same_host(&self) -> Option<(SendStream, RecvStream)> {
        let now = Moment::now();
        if self.same_host.shut_until.lock().is_some_and(|until| now < until) {
            return None;
        }
        let late = || RpcError::Timeout(ENTER_DEADLINE.as_millis());
        match tokio::time::timeout(ENTER_DEADLINE, self.enter_stream()).await.unwrap_or_else(|_| Err(late())) {
            Ok(stream) => Some(stream.into_halves_beside(self)),
            Err(error) => {
                debug!(peer = %self.peer(), %error, "cannot connect through the local socket");
                *self.same_host.shut_until.lock() = Some(now + SHUT);
                None
            }
        }
    }

    async fn enter_stream(&self) -> Result<LocalStream, RpcError> {
        let mut stream = self.enter(LocalUse::Stream).await?;
        stream.recv::<Result<(), WireError>>().await?.map_err(RpcError::Refused)?;
        Ok(stream)
    }

    /// Connects to the Unix socket of a datanode on this machine.
    pub async fn enter(&self, wants: LocalUse) -> Result<LocalStream, RpcError> {
        let (mut send, mut recv) = self.open().await?;
        send.send(&DataRequest::Local).await?;
        send.finish();
        let access: SameHostAccess =
            recv.recv::<Result<SameHostAccess, WireError>>().await?.map_err(RpcError::Refused)?;
        let mut stream = LocalStream::connect(&access.name)?;
        stream.send(&LocalHello { ticket: access.ticket, wants }).await?;
        Ok(stream)
    }
}
