//! Reads the frames of a chunk from another datanode, for copies, compactions and stripes.
//!
//! This module does not verify the frames' digests. Its callers must do that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::data::{DataRequest, FRAME_HEADER_LEN, ReadReply};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{Capability, ChunkId, Epoch, ErrorKind, FrameHeader, WireError};
use dfs_rpc::{RecvStream, RpcError};

use crate::node::{Node, data_target};
use crate::store::StoreError;

/// A source that sends nothing for this long is abandoned.
const SOURCE_DEADLINE: Duration = Duration::from_secs(10);

/// The bytes that one call receives. This matches what one call verifies and writes.
const RECEIVE_BYTES: usize = 1 << 20;

/// A range to request from a source.
pub struct Wanted<'a> {
    pub chunk: ChunkId,
    /// The lowest acceptable epoch.
    pub epoch: Epoch,
    pub offset: u32,
    pub len: u32,
    pub capability: &'a Capability,
}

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

/// Asks a source for the frames that overlap a range. `receive_frames` then receives them.
pub async fn request(node: &Arc<Node>, wanted: &Wanted<'_>, source: &ReplicaAt) -> Result<RecvStream, SourceError> {
    request_with_reply(node, wanted, source).await.map(|(recv, _)| recv)
}

/// As `request`, but also returns the source's description of its replica.
pub async fn request_with_reply(
    node: &Arc<Node>,
    wanted: &Wanted<'_>,
    source: &ReplicaAt,
) -> Result<(RecvStream, ReadReply), SourceError> {
    let target = data_target(source);
    let asked = async {
        let (mut send, mut recv) = node.connect(&target).await?.open_bulk().await?;
        let read = DataRequest::Read {
            chunk: wanted.chunk,
            epoch: wanted.epoch,
            offset: wanted.offset,
            len: wanted.len,
            capability: wanted.capability.clone(),
        };
        send.send(&read).await?;
        send.finish();
        let reply = recv.recv::<Result<ReadReply, WireError>>().await?;
        Ok((recv, reply))
    };
    let asked: Result<_, RpcError> = within(asked).await;
    match asked.map_err(SourceError::Away)? {
        (recv, Ok(reply)) => Ok((recv, reply)),
        (_, Err(error)) if error.kind == ErrorKind::BadReplica => Err(SourceError::Bad(error.message)),
        (_, Err(error)) => Err(SourceError::Away(RpcError::Refused(error))),
    }
}

/// Receives about `RECEIVE_BYTES` of frames. If the stream has ended, it also returns how. Frames that arrived before
/// an error are usable.
pub async fn receive_frames(recv: &mut RecvStream) -> (Vec<(FrameHeader, Bytes)>, Option<Result<(), SourceError>>) {
    let mut frames = Vec::new();
    let mut bytes = 0;
    while bytes < RECEIVE_BYTES {
        let header = match receive_header(recv).await {
            Ok(Some(header)) => header,
            end => return (frames, Some(end.map(drop))),
        };
        match within(recv.read_whole(header.len as usize)).await {
            Ok(data) => frames.push((header, data)),
            Err(error) => return (frames, Some(Err(SourceError::Away(error)))),
        }
        bytes += header.len as usize;
    }
    (frames, None)
}

/// The header of the next frame, or `None` at the end of the stream.
pub async fn receive_header(recv: &mut RecvStream) -> Result<Option<FrameHeader>, SourceError> {
    let mut header = [0; FRAME_HEADER_LEN];
    if !within(recv.read_exact_or_end(&mut header)).await.map_err(SourceError::Away)? {
        return Ok(None);
    }
    FrameHeader::from_bytes(&header).map(Some).ok_or_else(|| SourceError::Bad("received an invalid frame".into()))
}

/// Receives the bytes of a frame.
pub async fn receive_into(recv: &mut RecvStream, bytes: &mut [u8]) -> Result<(), SourceError> {
    within(recv.read_exact(bytes)).await.map_err(SourceError::Away)
}

async fn within<T>(work: impl Future<Output = Result<T, RpcError>>) -> Result<T, RpcError> {
    let late = || Err(RpcError::Timeout(SOURCE_DEADLINE.as_millis()));
    tokio::time::timeout(SOURCE_DEADLINE, work).await.unwrap_or_else(|_| late())
}
