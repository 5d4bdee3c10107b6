//! Reads and verifies a range of one member of a stripe.

use std::sync::Arc;

use bytes::Bytes;
use dfs_proto::limits::FRAME_MAX;
use dfs_proto::msg::data::DataRequest;
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::node::Outcome;
use dfs_proto::msg::stripes::MemberAt;
use dfs_proto::{Capability, ChunkId, Epoch, ErrorKind, FrameHeader};
use dfs_rpc::buffers::Buffer;

use crate::node::Node;
use crate::source::{self, SourceError};
use crate::store::{State, Store, StoreError};

/// Why a member could not be read.
pub struct Miss {
    /// Every listed replica is damaged or missing.
    pub is_damaged: bool,
    pub reason: String,
}

#[derive(Clone, Copy)]
pub struct Range {
    pub chunk: ChunkId,
    pub offset: u32,
    pub len: u32,
    pub sealed_only: bool,
}

/// Reads a range from the first replica that has all of it, this datanode's own first.
pub async fn read(node: &Arc<Node>, member: &MemberAt, range: Range, capability: &Capability) -> Result<Bytes, Miss> {
    if range.len == 0 {
        return Ok(Bytes::new());
    }
    let &MemberAt { chunk, epoch, .. } = member;
    let mut replicas = member.replicas.clone();
    replicas.sort_by_key(|replica| replica.node != node.id());
    let mut miss = Miss { is_damaged: true, reason: format!("chunk {chunk} has no replica") };
    for replica in replicas {
        let result = match replica.node == node.id() {
            true => {
                let reading = node.store.blocking(move |store| Ok(read_local(store, range)));
                node.store.unless_blocked(chunk, reading).await.map_err(SourceError::Here)
            }
            false => Ok(read_remote(node, &replica, range, capability).await),
        };
        let error = match result.and_then(|result| result) {
            Ok(bytes) => return Ok(bytes),
            Err(error) => error,
        };
        let is_damaged = matches!(error, SourceError::Bad(_));
        if is_damaged {
            node.outcomes.push(Outcome::Suspected { chunk, epoch, node: replica.node });
        }
        miss.is_damaged &= is_damaged;
        miss.reason = format!("chunk {chunk} on node {}: {error}", replica.node);
    }
    Err(miss)
}

fn read_local(store: &Store, range: Range) -> Result<Bytes, SourceError> {
    let classify = |error: StoreError| match error.kind() {
        ErrorKind::BadReplica => SourceError::Bad(error.to_string()),
        _ => SourceError::Here(error),
    };
    let mut reader = store.reader(range.chunk, Epoch::FIRST, range.offset, range.len).map_err(classify)?;
    require_sealed(range, reader.replica.state == State::Sealed)?;
    let (mut verified, mut parts) = (Verified::new(range), Vec::new());
    while !verified.is_complete() {
        let batch = reader.next_batch().map_err(classify)?.ok_or_else(|| verified.too_short())?;
        batch.iter().try_for_each(|(header, bytes)| verified.add(header, &bytes))?;
        parts.push(batch.data);
    }
    Ok(verified.cut(if parts.len() == 1 { parts.swap_remove(0) } else { parts.concat().into() }))
}

/// Receives the frames into one buffer, and verifies each while it is in the processor's cache.
async fn read_remote(
    node: &Arc<Node>,
    replica: &ReplicaAt,
    range: Range,
    capability: &Capability,
) -> Result<Bytes, SourceError> {
    let Range { chunk, offset, len, .. } = range;
    // A byte of a chunk is written once, so a replica of any epoch has the right one.
    let read = DataRequest::Read { chunk, epoch: Epoch::FIRST, offset, len, capability: capability.clone() };
    let (mut recv, reply) = source::request(node, read, replica).await?;
    require_sealed(range, reply.sealed)?;
    // The first and the last frame may reach beyond the range.
    let mut frames = Buffer::with_capacity((len + 2 * FRAME_MAX) as usize);
    let mut verified = Verified::new(range);
    while !verified.is_complete() {
        let header = source::receive_header(&mut recv).await?.ok_or_else(|| verified.too_short())?;
        let bytes = frames.grow(header.len as usize);
        source::receive(recv.read_exact(bytes)).await?;
        verified.add(&header, bytes)?;
    }
    Ok(verified.cut(frames.freeze()))
}

fn require_sealed(range: Range, is_sealed: bool) -> Result<(), SourceError> {
    match range.sealed_only && !is_sealed {
        true => Err(SourceError::Here(StoreError::NotSealed(range.chunk))),
        false => Ok(()),
    }
}

/// Checks that frames are intact and cover a range without gaps.
struct Verified {
    range: Range,
    /// Where the frames so far start and end in the chunk.
    span: Option<(u32, u32)>,
}

impl Verified {
    fn new(range: Range) -> Verified {
        Verified { range, span: None }
    }

    fn add(&mut self, header: &FrameHeader, bytes: &[u8]) -> Result<(), SourceError> {
        let (start, follows) = match self.span {
            None => (header.offset, (header.offset..header.end()).contains(&self.range.offset)),
            Some((start, end)) => (start, header.offset == end),
        };
        if !follows || !header.matches(self.range.chunk, bytes) {
            return Err(SourceError::Bad(format!("the frame at byte {} is damaged", header.offset)));
        }
        self.span = Some((start, header.end()));
        Ok(())
    }

    fn end(&self) -> u32 {
        self.span.map_or(self.range.offset, |(_, end)| end)
    }

    fn is_complete(&self) -> bool {
        self.end() >= self.range.offset + self.range.len
    }

    fn too_short(&self) -> SourceError {
        SourceError::Bad(format!("the replica ends at byte {}", self.end()))
    }

    /// The range out of the bytes of all frames.
    fn cut(&self, frames: Bytes) -> Bytes {
        let skip = self.span.map_or(0, |(start, _)| self.range.offset - start) as usize;
        frames.slice(skip..skip + self.range.len as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: ChunkId = ChunkId(7);
    const BYTES: &[u8] = b"0123456789";

    /// Bytes 3 to 7, from frames with these starts and ends.
    fn verify(frames: &[(usize, usize)], bytes: &[u8]) -> Option<Bytes> {
        let mut verified = Verified::new(Range { chunk: CHUNK, offset: 3, len: 4, sealed_only: false });
        for &(start, end) in frames {
            verified.add(&FrameHeader::new(CHUNK, start as u32, &BYTES[start..end]), &bytes[start..end]).ok()?;
        }
        verified.is_complete().then(|| verified.cut(Bytes::copy_from_slice(&bytes[frames[0].0..])))
    }

    #[test]
    fn a_range_is_cut_out_of_intact_frames_that_follow_each_other() {
        for frames in [&[(0, 10)][..], &[(3, 7)], &[(2, 4), (4, 5), (5, 9)]] {
            assert_eq!(verify(frames, BYTES).unwrap(), b"3456"[..]);
            assert_eq!(verify(frames, b"012345x789"), None);
        }
        for frames in [&[][..], &[(0, 6)], &[(4, 9)], &[(0, 3), (3, 9)], &[(2, 4), (5, 9)], &[(2, 5), (4, 9)]] {
            assert_eq!(verify(frames, BYTES), None, "{frames:?}");
        }
    }
}
