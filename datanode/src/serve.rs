//! The data plane: dispatches the request of each incoming stream to a handler for reads, appends or administration.
//!
//! A stream carries one request, unless a client keeps it open for further reads. Each handler checks the peer's
//! permission itself.

mod admission;
mod append;
mod backlog;
mod decode;
mod downstream;
mod intake;
pub mod local;
mod manage;
mod read;
pub mod same_host;
mod trim;
mod window;

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::WireError;
use dfs_proto::msg::data::DataRequest;
use dfs_rpc::trace::{self, TraceId};
use dfs_rpc::virtual_time::Cost;
use dfs_rpc::{Connection, Handler, RecvStream, RpcError, SendStream};
use tokio::time::Instant;
use tracing::{Instrument, debug, info_span};

use crate::node::Node;
use crate::queues::Client;

/// The time from the opening of a stream until its whole request must have arrived.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// How long a stream stays open for another read. Clients close theirs sooner.
const IDLE_DEADLINE: Duration = Duration::from_secs(60);

pub struct DataService {
    pub node: Arc<Node>,
}

impl Handler for DataService {
    async fn handle(&self, connection: &Connection, mut send: SendStream, mut recv: RecvStream) {
        Cost::DataStreams.add(1);
        let (mut request, mut id) =
            match tokio::time::timeout(REQUEST_DEADLINE, recv.recv_request::<DataRequest>()).await {
                Ok(Ok(request)) => request,
                Ok(Err(error)) => {
                    debug!(%error, "cannot read the request");
                    return send.reset();
                }
                Err(_) => {
                    debug!("timed out waiting for a request");
                    return send.reset();
                }
            };
        while let DataRequest::KeepOpen { read } = request {
            if !read::serve(&self.node, connection, *read, id, &mut send).await {
                return;
            }
            let next = tokio::time::timeout(IDLE_DEADLINE, recv.recv_request());
            (request, id) = match self.node.leaving.run_until_cancelled(next).await {
                Some(Ok(Ok(next))) if connection.is_trusted() => next,
                _ => return send.finish(),
            };
        }
        self.serve_last(connection, request, id, send, recv).await;
    }
}

impl DataService {
    /// Serves a request that ends its stream.
    async fn serve_last(
        &self,
        connection: &Connection,
        request: DataRequest,
        id: Option<TraceId>,
        mut send: SendStream,
        recv: RecvStream,
    ) {
        let (node, peer, request_id) = (&self.node, connection.peer(), trace::field(id));
        match request {
            DataRequest::Read { .. } | DataRequest::ReadRanges(_) => {
                if read::serve(node, connection, request, id, &mut send).await {
                    // Nothing has waited since the last bytes were queued, so the end of the stream shares their
                    // datagram.
                    node.leaving.run_until_cancelled(send.deliver()).await;
                }
            }
            DataRequest::ReadDecoded { chunk, offset, len, capability, stripe } => {
                let span = info_span!("decode", %chunk, offset, len, request_id);
                let request = decode::Request { chunk, offset, len, capability, stripe };
                trace::scope(id, Box::pin(decode::serve(node, peer, request, send))).instrument(span).await;
            }
            DataRequest::Append { chunk, epoch, capability, chain, prompt } => {
                let span = info_span!("append", %chunk, %epoch, behind = chain.len(), request_id);
                let client = Client::of(connection, &capability);
                let request = append::Request { client, chunk, epoch, capability, chain, prompt };
                trace::scope(id, append::serve(node, peer, request, send, recv)).instrument(span).await;
            }
            DataRequest::Local => {
                // Admission grants no access: the capability is checked for each chunk.
                let answer = node.same_host.admit(connection, Instant::now());
                let _ = tokio::time::timeout(REQUEST_DEADLINE, send.send(&answer)).await;
                send.finish();
            }
            // A process that is stopping leaves its identity to the next one.
            DataRequest::Boot if node.leaving.is_cancelled() => send.reset(),
            DataRequest::Boot => {
                let _ = tokio::time::timeout(REQUEST_DEADLINE, send.send(&Ok::<_, WireError>(node.boot))).await;
                send.finish();
            }
            DataRequest::KeepOpen { .. } => unreachable!("`handle` serves the requests that keep their stream open"),
            DataRequest::Manage(request) => {
                manage::serve(node, connection, request, send).instrument(info_span!("manage")).await;
            }
        }
    }
}

/// Waits for a peer, with a deadline.
pub async fn within<T>(deadline: Duration, work: impl Future<Output = Result<T, RpcError>>) -> Result<T, RpcError> {
    tokio::time::timeout(deadline, work).await.unwrap_or(Err(RpcError::Timeout(deadline.as_millis())))
}
