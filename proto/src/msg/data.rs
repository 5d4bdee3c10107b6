//! The data plane, which moves bulk data to and from datanodes. Each request has its own stream. Only the headers below
//! are encoded messages. A chunk's bytes follow them raw, frame by frame.
//!
//! A *frame record* is `FrameHeader::to_bytes` (40 bytes), followed by the frame's bytes.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize};

use crate::capability::Capability;
use crate::chunk::FrameHeader;
use crate::class::Class;
use crate::error::WireError;
use crate::ids::{ChunkId, Epoch, NodeId};
use crate::limits::{CHUNK_MAX, FRAME_MAX};
use crate::msg::diagnose::{Probe, Protection};
use crate::msg::meta::ReplicaAt;
use crate::msg::stripes::StripeTicket;
use crate::tags::{self, tagged};

/// For a read of at most this many bytes, the client reuses a stream and the datanode a file descriptor.
pub const SHORT_READ_MAX: u32 = 256 << 10;

/// First message on a stream of the data plane.
#[tagged(retired(4))]
#[derive(Clone, PartialEq, Debug)]
pub enum DataRequest {
    /// Answer: `Result<ReadReply, WireError>`, then the frame records that overlap the range, in
    /// order, then the end of the stream. The reader verifies each frame's digest.
    Read {
        chunk: ChunkId,
        /// The lowest acceptable epoch.
        epoch: Epoch,
        offset: u32,
        len: u32,
        capability: Capability,
    } = 0,
    /// Reads at most `limits::READ_RANGES_MAX` ranges. Answer, for each chunk in turn: `Result<ReadReply, WireError>`,
    /// then for each range and each frame that overlaps it the frame's header and a `frame_slice::FrameSlice`. The
    /// stream ends at the first chunk or range that the datanode cannot serve in full.
    ReadRanges(Vec<ChunkRanges>) = 5,
    /// As `Read`, but the datanode decodes the range from the other members of the chunk's stripe. The frames cover
    /// exactly the range.
    ReadDecoded { chunk: ChunkId, offset: u32, len: u32, capability: Capability, stripe: StripeTicket } = 6,
    /// After a complete response, the stream stays open for another request.
    KeepOpen {
        /// A `Read` or a `ReadRanges`.
        #[serde(deserialize_with = "enclosed_read")]
        read: Box<DataRequest>,
    } = [256, 0],
    /// Creates a chunk and opens it for appending. The client then sends items (`append_item`), and receives
    /// `AppendEvent`s. A chunk has at most one append stream in its life, so after any failure the client seals it and
    /// switches to another.
    Append {
        chunk: ChunkId,
        epoch: Epoch,
        capability: Capability,
        /// Nodes to forward every item to, nearest first; empty for fan-out and at the chain's end.
        chain: Vec<ReplicaAt>,
        /// How many datanodes sync on request, counting this one and then those in `chain`. The others sync lazily, a
        /// little later.
        prompt: u8,
    } = 1,
    /// Asks for the datanode's Unix socket and a ticket for it. Answer: `Result<SameHostAccess, WireError>`.
    Local = 2,
    /// Reply: the `boot` number of the process, as in its heartbeats.
    Boot = [256, 1],
    /// An administrator's request to this node alone. Answer: `Result<ManageReply, WireError>`, then the end of the
    /// stream.
    Manage(Manage) = 3,
}

fn enclosed_read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<DataRequest>, D::Error> {
    thread_local!(static WITHIN: Cell<bool> = const { Cell::new(false) });
    tags::read_unnested(&WITHIN, "requests", deserializer)
}

/// The ranges to read from one chunk.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct ChunkRanges {
    pub chunk: ChunkId,
    pub capability: Capability,
    /// Offset and length.
    pub ranges: Vec<(u32, u32)>,
}

/// How a peer on the datanode's machine connects to it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SameHostAccess {
    /// Name of a Unix stream socket in the abstract namespace, without the leading zero byte.
    pub name: String,
    /// Valid for one connection within `limits::LOCAL_TICKET_S`. The datanode treats its bearer as the peer that
    /// requested it.
    pub ticket: [u8; 32],
}

impl std::fmt::Debug for SameHostAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SameHostAccess").field("name", &self.name).finish_non_exhaustive()
    }
}

/// First message on a local connection.
#[derive(Serialize, Deserialize)]
pub struct LocalHello {
    pub ticket: [u8; 32],
    pub wants: LocalUse,
}

/// What a local connection is for.
#[tagged(retired(2))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LocalUse {
    /// The client gets chunk files instead of bytes. The hello has no reply, and `LocalOpen` messages follow it.
    Files = 0,
    /// A stream of the data plane. Answer: `Result<(), WireError>`. After that, each direction carries runs of bytes,
    /// each preceded by its length in four little-endian bytes. An empty run ends the stream. The first message is a
    /// `DataRequest`.
    Stream = 1,
}

/// Each further message of `LocalUse::Files`. Answer: `Result<LocalChunk, WireError>`, one byte that carries the
/// descriptor, then `frames` frame headers.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct LocalOpen {
    pub chunk: ChunkId,
    pub capability: Capability,
}

/// A sealed chunk as a file that can be read.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LocalChunk {
    pub len: u32,
    /// Byte `n` of the chunk is byte `data_start + n` of the file.
    pub data_start: u64,
    /// At most `limits::CHUNK_FRAMES_MAX`.
    pub frames: u32,
}

/// An administrator's request to one datanode. Paths are absolute paths of directories on its machine, of at most
/// `limits::PATH_MAX` bytes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Manage {
    /// Adds a directory as a volume. It can be empty, a failed volume that works again, or a draining volume whose
    /// drain is to be cancelled. Answer: `Done`.
    AddVolume { path: String },
    /// Moves a volume's replicas elsewhere, and then retires it. Answer: `Done`, once the drain has begun.
    DrainVolume { path: String },
    /// Replaces a failed volume with an empty disk at the same path. Answer: `Done`.
    ReplaceVolume { path: String },
    /// The status of at most `limits::SHARD_PAGE_MAX` replicas. Clients may ask this too. Answer: `Replicas`.
    Replicas { chunks: Vec<ChunkId> },
    /// Purges the deleted replicas that wait in the volumes' trash. Answer: `TrashEmptied`.
    EmptyTrash,
    /// Measures the node's machine. Clients may ask without `disks`, which times syncs on each volume. Answer: `Probe`.
    Probe { disks: bool },
    /// The other volumes that are on the file system of this one. Answer: `Volumes`.
    SameFileSystem { path: String },
    /// Sets or removes the storage class of a volume. Answer: `Done`.
    LabelVolume { path: String, class: Option<Class> },
    /// What encrypts each volume. Clients may ask this too. Answer: `Encryption`.
    Encryption,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ManageReply {
    Done,
    /// The replicas that the datanode has, in the order of the request.
    Replicas(Vec<ReplicaStatus>),
    TrashEmptied {
        freed_bytes: u64,
    },
    Probe(Probe),
    Volumes(Vec<String>),
    Encryption(Vec<(String, Protection)>),
}

/// One replica as its node knows it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplicaStatus {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    pub state: ReplicaState,
    /// The replica's length, and the length of its prefix that is known to be intact.
    pub len: u32,
    pub whole: u32,
    /// The time of the last successful verification, in seconds since 1970 by the datanode's clock.
    pub verified_s: u64,
    /// The volume's directory.
    pub volume: String,
    /// The volume has failed, so the replica no longer counts.
    pub lost: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ReplicaState {
    /// More frames may be appended.
    Open,
    /// Ends at its committed length and never changes again.
    Sealed,
    /// A frame fails its digest, or bytes are missing. The replica waits for its delete order.
    Damaged,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReadReply {
    /// The length of the replica's intact frames.
    pub len: u32,
    pub sealed: bool,
}

/// One item on an append stream starts with one of these bytes.
pub mod append_item {
    use super::FRAME_HEADER_LEN;
    use crate::chunk::FrameHeader;
    use crate::limits::{ITEM_BYTES_MAX, ITEM_FRAMES_MAX};

    /// Frames follow: their count in four little-endian bytes (1 to `limits::ITEM_FRAMES_MAX`), that many headers, and
    /// then the bytes of all frames. The frames of a stream are contiguous.
    pub const FRAMES: u8 = 1;
    /// Asks the datanode to sync all earlier bytes, and then to acknowledge with the new `synced`. A datanode that
    /// syncs lazily has nothing to do for it.
    pub const SYNC: u8 = 2;

    /// Encodes an item of the kind `FRAMES`, without the frames' bytes.
    pub fn announce(kind: u8, frames: &[FrameHeader]) -> Vec<u8> {
        let mut item = Vec::with_capacity(5 + frames.len() * FRAME_HEADER_LEN);
        item.push(kind);
        item.extend_from_slice(&(frames.len() as u32).to_le_bytes());
        frames.iter().for_each(|frame| item.extend_from_slice(&frame.to_bytes()));
        item
    }

    /// Splits contiguous frames into as few items as the limits allow.
    pub fn split(mut frames: &[FrameHeader]) -> impl Iterator<Item = &[FrameHeader]> {
        std::iter::from_fn(move || {
            let start = frames.first()?.offset;
            let fit = frames.partition_point(|frame| frame.end() - start <= ITEM_BYTES_MAX);
            frames.split_off(..fit.clamp(1, ITEM_FRAMES_MAX as usize))
        })
    }
}

/// A datanode's message on an append stream. Counts are bytes from the start of the chunk. In a chain they apply to
/// this datanode and all later ones, except that `synced` ignores those that sync lazily.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum AppendEvent {
    /// The chunk is open here and all the way down the chain.
    Ready,
    Ack {
        written: u32,
        synced: u32,
    },
    /// The stream is over. `node` is the one that failed, which may be further down the chain.
    Failed {
        node: NodeId,
        error: WireError,
    },
}

/// Bytes of an encoded `FrameHeader`.
pub const FRAME_HEADER_LEN: usize = 40;

impl FrameHeader {
    pub fn to_bytes(&self) -> [u8; FRAME_HEADER_LEN] {
        let mut bytes = [0; FRAME_HEADER_LEN];
        bytes[..4].copy_from_slice(&self.offset.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.len.to_le_bytes());
        bytes[8..].copy_from_slice(&self.digest);
        bytes
    }

    /// Returns `None` if the frame is empty, is too long or exceeds the chunk. This check precedes any allocation.
    pub fn from_bytes(bytes: &[u8; FRAME_HEADER_LEN]) -> Option<FrameHeader> {
        let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        let header =
            FrameHeader { offset: number(0), len: number(4), digest: bytes[8..].try_into().expect("32 bytes") };
        let sound = header.len > 0
            && header.len <= FRAME_MAX
            && header.offset.checked_add(header.len).is_some_and(|end| end <= CHUNK_MAX);
        sound.then_some(header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::ITEM_FRAMES_MAX;

    #[test]
    fn an_item_begins_as_the_protocol_says() {
        let item = append_item::announce(append_item::FRAMES, &[FrameHeader { offset: 8, len: 9, digest: [3; 32] }]);
        assert_eq!(item, [&[1, 1, 0, 0, 0, 8, 0, 0, 0, 9, 0, 0, 0][..], &[3; 32]].concat());
    }

    #[test]
    fn frames_go_into_items_within_the_limits() {
        let numbers = |lens: &[u32]| {
            let frame = |end: &mut u32, &len| {
                *end += len;
                Some(FrameHeader { offset: *end - len, len, digest: [3; 32] })
            };
            let frames: Vec<_> = lens.iter().scan(7, frame).collect();
            append_item::split(&frames).map(|item| item.len() as u32).collect::<Vec<_>>()
        };
        assert_eq!(numbers(&[]), []);
        assert_eq!(numbers(&[1; ITEM_FRAMES_MAX as usize + 2]), [ITEM_FRAMES_MAX, 2]);
        assert_eq!(numbers(&[FRAME_MAX; 17]), [16, 1]);
        assert_eq!(numbers(&[1, FRAME_MAX, FRAME_MAX]), [3]);
    }

    #[test]
    fn frame_headers_with_hostile_lengths_are_refused() {
        let good = FrameHeader { offset: 8, len: FRAME_MAX, digest: [3; 32] };
        assert_eq!(FrameHeader::from_bytes(&good.to_bytes()), Some(good));
        for bad in [
            FrameHeader { len: 0, ..good },
            FrameHeader { len: FRAME_MAX + 1, ..good },
            FrameHeader { offset: CHUNK_MAX, len: 1, ..good },
            FrameHeader { offset: u32::MAX, len: 2, ..good },
        ] {
            assert_eq!(FrameHeader::from_bytes(&bad.to_bytes()), None, "{bad:?}");
        }
    }
}
