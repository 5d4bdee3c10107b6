//! The errors of the store, and their classification for peers.

use std::io;
use std::path::PathBuf;

use dfs_proto::{ChunkId, Epoch, ErrorKind, WireError};
use rustix::io::Errno;

use super::chunk_file::ReadFault;

/// Why an operation of the store failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("this datanode has no replica of chunk {0}")]
    NotHere(ChunkId),
    #[error("chunk {0} was already opened for appending")]
    AlreadyHere(ChunkId),
    /// The chunk was sealed or deleted meanwhile.
    #[error("chunk {0} is closed for appending")]
    NotOpen(ChunkId),
    #[error("chunk {0} is not sealed")]
    NotSealed(ChunkId),
    #[error("the replica of chunk {0} is compressed")]
    Compressed(ChunkId),
    #[error("the replica of chunk {chunk} has epoch {here}, but the request has epoch {asked}")]
    StaleEpoch { chunk: ChunkId, here: Epoch, asked: Epoch },
    #[error("chunk {chunk}: the frame starts at byte {found}, but the previous frame ends at {end}")]
    NotContiguous { chunk: ChunkId, end: u32, found: u32 },
    #[error("chunk {0} has reached the maximum number of frames")]
    Full(ChunkId),
    #[error("chunk {chunk}: checksum mismatch in the frame at byte {offset}")]
    WrongDigest { chunk: ChunkId, offset: u32 },
    /// An open replica is shorter than the request needs.
    #[error("the replica of chunk {chunk} has {here} bytes, but {asked} were requested")]
    Short { chunk: ChunkId, here: u32, asked: u32 },
    #[error("chunk {chunk} is damaged: {reason}")]
    Damaged { chunk: ChunkId, reason: String },
    #[error("chunk {0} is already being copied to this datanode")]
    Copying(ChunkId),
    #[error("no volume has free space")]
    NoSpace,
    #[error("volume {} has failed: {reason}", .path.display())]
    VolumeFailed { path: PathBuf, reason: String },
    #[error("a disk of this datanode is not responding")]
    Stalled,
    #[error("the volumes are still being scanned")]
    NotScanned,
    /// An I/O error that does not indicate a disk fault, such as too many open files.
    #[error("{what}: {source}")]
    Io {
        what: &'static str,
        #[source]
        source: io::Error,
    },
}

impl StoreError {
    pub fn damaged(chunk: ChunkId, fault: &ReadFault) -> StoreError {
        StoreError::Damaged { chunk, reason: fault.to_string() }
    }

    /// As `damaged`, except that a lack of file descriptors is not damage.
    pub fn reading(chunk: ChunkId, fault: ReadFault) -> StoreError {
        match fault {
            ReadFault::Io(source) if is_shortage(&source) => StoreError::Io { what: "reading", source },
            fault => StoreError::damaged(chunk, &fault),
        }
    }

    pub fn opening(source: io::Error) -> StoreError {
        StoreError::Io { what: "opening", source }
    }

    /// The kind of error, which tells the peer how to react.
    pub fn kind(&self) -> ErrorKind {
        match self {
            StoreError::NotHere(_) | StoreError::Short { .. } | StoreError::Damaged { .. } => ErrorKind::BadReplica,
            StoreError::AlreadyHere(_) | StoreError::NotOpen(_) | StoreError::StaleEpoch { .. } => {
                ErrorKind::StaleEpoch
            }
            StoreError::NotContiguous { .. } | StoreError::WrongDigest { .. } => ErrorKind::Malformed,
            StoreError::Full(_) => ErrorKind::FileTooLarge,
            StoreError::NotSealed(_) | StoreError::Compressed(_) => ErrorKind::NotSupported,
            StoreError::NoSpace => ErrorKind::NoSpace,
            StoreError::NotScanned | StoreError::Copying(_) | StoreError::Stalled => ErrorKind::Unavailable,
            StoreError::VolumeFailed { .. } | StoreError::Io { .. } => ErrorKind::Internal,
        }
    }
}

impl From<StoreError> for WireError {
    fn from(error: StoreError) -> WireError {
        WireError::new(error.kind(), error.to_string())
    }
}

/// Whether a write failed only because the disk is full or a quota is exhausted.
pub fn is_full(error: &io::Error) -> bool {
    [Errno::NOSPC, Errno::DQUOT].iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Whether an open failed for lack of file descriptors, which does not indicate a disk fault.
pub fn is_shortage(error: &io::Error) -> bool {
    [Errno::MFILE, Errno::NFILE].iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}
