//! Reads the frames of a chunk from another datanode, for copies, compactions and stripes.
//!
//! This module does not verify the frames' digests. Its callers must do that.

use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::FRAME_MAX;
use dfs_proto::msg::data::{DataRequest, FRAME_HEADER_LEN, ReadReply};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{ErrorKind, FrameHeader, WireError};
use dfs_rpc::buffers::Buffer;
use dfs_rpc::{RecvStream, RpcError};

use crate::node::{Node, data_target};
use crate::serve::within;
use crate::store::StoreError;

/// A source that sends nothing for this long is abandoned.
const SOURCE_DEADLINE: Duration = Duration::from_secs(10);

/// The bytes that one call receives. This matches what one call verifies and writes.
const RECEIVE_BYTES: usize = 1 << 20;

/// Why a source did not deliver the range.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The source was unreachable or the stream broke. Its replica may be intact.
    #[error("{0}")]
    Away(RpcError),
    /// The source sent corrupt data, or reported that its replica is bad.
    #[error("{0}")]
    Bad(String),
    /// The local store failed.
    #[error(transparent)]
    Here(#[from] StoreError),
}

/// Sends a `DataRequest::Read` to a source, and returns the source's description of its replica. `receive_frames` then
/// receives the frames that overlap the range.
pub async fn request(
    node: &Node,
    read: DataRequest,
    source: &ReplicaAt,
) -> Result<(RecvStream, ReadReply), SourceError> {
    let target = data_target(source);
    let asked = async {
        let (mut send, mut recv) = node.connect(&target).await?.open_bulk().await?;
        send.send(&read).await?;
        send.finish();
        let reply = recv.recv::<Result<ReadReply, WireError>>().await?;
        Ok((recv, reply))
    };
    match receive(asked).await? {
        (recv, Ok(reply)) => Ok((recv, reply)),
        (_, Err(error)) if error.kind == ErrorKind::BadReplica => Err(SourceError::Bad(error.message)),
        (_, Err(error)) => Err(SourceError::Away(RpcError::Refused(error))),
    }
}

/// Receives about `RECEIVE_BYTES` of frames, into one buffer that is aligned for direct writes. If the stream has ended, it
/// also returns how. Frames that arrived before an error are usable.
pub async fn receive_frames(recv: &mut RecvStream) -> (Vec<(FrameHeader, Bytes)>, Option<Result<(), SourceError>>) {
    let mut buffer = Buffer::with_capacity(RECEIVE_BYTES + FRAME_MAX as usize);
    let mut headers = Vec::new();
    let end = loop {
        if buffer.as_ref().len() >= RECEIVE_BYTES {
            break None;
        }
        let header = match receive_header(recv).await {
            Ok(Some(header)) => header,
            end => break Some(end.map(drop)),
        };
        match receive(recv.read_exact(buffer.grow(header.len as usize))).await {
            Ok(()) => headers.push(header),
            Err(error) => break Some(Err(error)),
        }
    };
    let mut bytes = buffer.freeze();
    (headers.into_iter().map(|header| (header, bytes.split_to(header.len as usize))).collect(), end)
}

/// The header of the next frame, or `None` at the end of the stream.
pub async fn receive_header(recv: &mut RecvStream) -> Result<Option<FrameHeader>, SourceError> {
    let mut header = [0; FRAME_HEADER_LEN];
    if !receive(recv.read_exact_or_end(&mut header)).await? {
        return Ok(None);
    }
    FrameHeader::from_bytes(&header).map(Some).ok_or_else(|| SourceError::Bad("received an invalid frame".into()))
}

/// Waits for a source, with a deadline.
pub async fn receive<T>(work: impl Future<Output = Result<T, RpcError>>) -> Result<T, SourceError> {
    within(SOURCE_DEADLINE, work).await.map_err(SourceError::Away)
}
