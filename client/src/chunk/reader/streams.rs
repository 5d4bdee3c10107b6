//! Sends read requests, and keeps the streams of short ones for the next read.
//!
//! A stream carries one request at a time, so a slow read delays no other. A read that fails or loses a hedge drops its
//! stream, because the rest of its response may still arrive.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::msg::data::{DataRequest, ReadReply, SHORT_READ_MAX};
use dfs_proto::{NodeId, WireError};
use dfs_rpc::{Connection, RecvStream, RpcError, SendStream};
use parking_lot::Mutex;
use tokio::time::Instant;

/// For each datanode: an eighth of the streams that a connection may have.
const IDLE_MAX: usize = 32;

/// Well below the minute after which a datanode ends an idle stream.
const IDLE: Duration = Duration::from_secs(10);

/// The idle streams, each with the time of its last use.
#[derive(Default)]
pub(crate) struct Streams(Mutex<HashMap<NodeId, Vec<(Stream, Instant)>>>);

pub(super) struct Stream {
    pub recv: RecvStream,
    send: SendStream,
    connection: Connection,
    stays_open: bool,
}

impl Streams {
    /// Sends a request for `len` bytes, and receives the first `ReadReply`.
    pub(super) async fn request(
        &self,
        connection: Connection,
        request: DataRequest,
        len: u32,
    ) -> Result<Stream, RpcError> {
        let stays_open = len <= SHORT_READ_MAX;
        let request = if stays_open { DataRequest::KeepOpen { read: Box::new(request) } } else { request };
        if stays_open && let Some(stream) = self.take(&connection) {
            match stream.ask(&request).await {
                // The datanode may have ended the idle stream.
                Err(RpcError::Closed(_)) => {}
                outcome => return outcome,
            }
        }
        Stream::open(connection, len, stays_open).await?.ask(&request).await
    }

    fn take(&self, connection: &Connection) -> Option<Stream> {
        let mut all = self.0.lock();
        let idle = all.get_mut(&connection.peer().id)?;
        std::iter::from_fn(|| idle.pop()).map(|(stream, _)| stream).find(|stream| stream.connection.is_same(connection))
    }

    /// The caller has received the whole response.
    pub(super) fn keep(&self, stream: Stream) {
        let mut all = self.0.lock();
        let idle = all.entry(stream.connection.peer().id).or_default();
        if stream.stays_open && idle.len() < IDLE_MAX {
            idle.push((stream, Instant::now()));
        }
    }

    /// Called every second.
    pub fn close_idle(&self) {
        self.0.lock().retain(|_, idle| {
            idle.retain(|(_, used)| used.elapsed() < IDLE);
            !idle.is_empty()
        });
    }
}

impl Stream {
    /// A new stream for a response of `len` bytes.
    pub async fn open(connection: Connection, len: u32, stays_open: bool) -> Result<Stream, RpcError> {
        let (send, recv) = if len > SHORT_READ_MAX { connection.open_bulk().await? } else { connection.open().await? };
        Ok(Stream { recv, send, connection, stays_open })
    }

    pub async fn ask(mut self, request: &DataRequest) -> Result<Stream, RpcError> {
        self.send.send_request(request).await?;
        if !self.stays_open {
            self.send.finish();
        }
        self.receive_reply().await?;
        Ok(self)
    }

    pub async fn receive_reply(&mut self) -> Result<ReadReply, RpcError> {
        self.recv.recv::<Result<ReadReply, WireError>>().await?.map_err(RpcError::Refused)
    }
}
