//! Serves peers on the same machine through a Unix socket.
//!
//! A client can get a chunk's file descriptor instead of its bytes. The permission check is the same, and the client
//! verifies the frames as it does for a network read. A peer can also open streams of the data plane that bypass the
//! network.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::data::{FRAME_HEADER_LEN, LocalChunk, LocalHello, LocalOpen, LocalUse};
use dfs_proto::{Access, ErrorKind, FrameHeader, PeerIdentity, WireError};
use dfs_rpc::{Handler, LocalListener, LocalStream, RpcError};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span, warn};

use super::same_host::{self, Stranger};
use super::{DataService, within};
use crate::monitoring::events;
use crate::node::Node;

/// The size of a `LocalHello`, with a margin.
const HELLO_MAX: usize = 256;

/// The time from connecting until the ticket must have arrived.
const HELLO_DEADLINE: Duration = Duration::from_secs(2);

/// A client that reads nothing for this long is disconnected.
const SEND_DEADLINE: Duration = Duration::from_secs(10);

/// A client that is idle for this long is disconnected. It can reconnect.
const IDLE_DEADLINE: Duration = Duration::from_secs(600);

/// Serves local peers until `stop`. Running streams then get `drain` to finish. If the datanode cannot listen, it runs
/// without the socket.
pub async fn run(service: Arc<DataService>, stop: CancellationToken, drain: Duration) {
    let listener = match LocalListener::bind(&service.node.same_host.name) {
        Ok(listener) => listener,
        Err(error) => {
            warn!(%error, "cannot listen on the local socket; clients on this host will use the network");
            return stop.cancelled().await;
        }
    };
    let ended = stop.clone();
    let receive = move |stream, stranger| receive(service.clone(), stream, stranger, ended.clone());
    same_host::keep(listener, receive, stop, drain).instrument(info_span!("local")).await;
}

/// Checks the peer's ticket, and then serves the use that it asks for.
async fn receive(
    service: Arc<DataService>,
    mut stream: LocalStream,
    stranger: Stranger,
    stop: CancellationToken,
) -> Result<(), RpcError> {
    let LocalHello { ticket, wants } = within(HELLO_DEADLINE, stream.recv_at_most(HELLO_MAX)).await?;
    let Some((_place, connection)) = stranger.enter(&service.node.same_host, &ticket) else { return Ok(()) };
    match wants {
        LocalUse::Files => {
            let files = serve_files(&service.node, connection.peer(), stream);
            stop.run_until_cancelled(files).await.unwrap_or(Ok(()))
        }
        LocalUse::Stream => {
            within(SEND_DEADLINE, stream.send(&Ok::<_, WireError>(()))).await?;
            let peer = connection.peer();
            let (send, recv) = stream.into_halves_beside(&connection);
            let span = info_span!("stream", peer = %peer.id, role = peer.role.as_str());
            let handled = async move { service.handle(&connection, send, recv).await };
            dfs_rpc::inline::task(Box::pin(handled.instrument(span))).await;
            Ok(())
        }
    }
}

async fn serve_files(node: &Arc<Node>, peer: PeerIdentity, mut stream: LocalStream) -> Result<(), RpcError> {
    loop {
        let request: LocalOpen = within(IDLE_DEADLINE, stream.recv()).await?;
        let began = tokio::time::Instant::now();
        let answer = open(node, &peer, &request).await;
        // A refusal does not count as a failure: it tells the client to read an open chunk through the datanode.
        events::finished(&events::LOCAL_OPEN, request.chunk, began.elapsed(), false);
        within(SEND_DEADLINE, send(&mut stream, answer)).await?;
    }
}

async fn open(
    node: &Arc<Node>,
    peer: &PeerIdentity,
    request: &LocalOpen,
) -> Result<(LocalChunk, File, Vec<FrameHeader>), WireError> {
    let chunk = request.chunk;
    let access = request.capability.access;
    crate::approvals::require_client(peer)?;
    super::admission::admit(node, peer, &request.capability, chunk, access).await?;
    node.clients.note_request();
    let opened = node.store.unless_blocked(chunk, node.store.blocking(move |store| store.local_file(chunk))).await?;
    // A descriptor reads the whole file, including what is appended later.
    let is_allowed = access.allows(Access::Read)
        || (access.allows(Access::Range { offset: 0, len: opened.0.len })
            && node.store.is_sealed_at(chunk, opened.0.len));
    let partial =
        || WireError::new(ErrorKind::Forbidden, format!("the capability covers only a part of chunk {chunk}"));
    is_allowed.then_some(opened).ok_or_else(partial)
}

async fn send(
    stream: &mut LocalStream,
    answer: Result<(LocalChunk, File, Vec<FrameHeader>), WireError>,
) -> Result<(), RpcError> {
    let (chunk, file, frames) = match answer {
        Ok(found) => found,
        Err(error) => return stream.send(&Err::<LocalChunk, _>(error)).await,
    };
    stream.send(&Ok::<_, WireError>(chunk)).await?;
    stream.send_file(&file).await?;
    let mut headers = Vec::with_capacity(frames.len() * FRAME_HEADER_LEN);
    frames.iter().for_each(|frame| headers.extend_from_slice(&frame.to_bytes()));
    stream.send_raw(&headers).await
}
