//! Identifiers. Each has its own type, so that the compiler prevents mixing them up.
//!
//! The IDs of inodes, chunks, nodes and snapshots are never reused.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, Default)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number_id!(
    /// A file, directory, symlink, FIFO or device. An ID is never reused.
    InodeId
);
number_id!(
    /// Up to 64 MiB of append-only bytes. An ID is never reused.
    ChunkId
);
number_id!(
    /// A namenode or a datanode. Both share one range of numbers, and an ID is never reused.
    NodeId
);
number_id!(
    /// A client's lease with the namenode group.
    SessionId
);
number_id!(
    /// A snapshot of the whole tree at one moment. IDs count up from 1, and are never reused.
    SnapshotId
);
number_id!(
    /// A chunk's generation. The leader raises it whenever the chunk's writer or its set of valid replicas changes.
    /// Datanodes persist it, and refuse requests with a lower one.
    Epoch
);

impl InodeId {
    /// The root directory. It has the number 1, as in the kernel's FUSE protocol.
    pub const ROOT: InodeId = InodeId(1);

    /// The bits of an inode's own number. They last for five years at a constant 100,000 new inodes per second. The
    /// higher bits identify the snapshot in which the inode is viewed.
    const NUMBER_BITS: u32 = 44;

    /// The last number that an inode can have.
    pub const LAST: InodeId = InodeId((1 << InodeId::NUMBER_BITS) - 1);

    /// This inode as it was when the snapshot was taken.
    pub fn in_snapshot(self, snapshot: SnapshotId) -> InodeId {
        InodeId(snapshot.0 << InodeId::NUMBER_BITS | self.0)
    }

    /// The snapshot in which this inode is viewed, and its own number. Returns `None` for an inode of the present tree.
    pub fn snapshot(self) -> Option<(SnapshotId, InodeId)> {
        let snapshot = self.0 >> InodeId::NUMBER_BITS;
        (snapshot != 0).then_some((SnapshotId(snapshot), InodeId(self.0 & InodeId::LAST.0)))
    }
}

impl SnapshotId {
    /// The name in the root directory under which snapshots appear. Listings omit it.
    pub const DIRECTORY: &str = ".snapshots";

    /// The last number that fits into an `InodeId`. Of a higher number, an `InodeId` has only the lowest bits.
    pub const LAST: SnapshotId = SnapshotId((1 << (u64::BITS - InodeId::NUMBER_BITS)) - 1);
}

impl Epoch {
    /// The epoch of a new chunk.
    pub const FIRST: Epoch = Epoch(1);

    /// The next higher epoch.
    pub fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

/// Identifies one mutation of one session, so that a retry gets the same reply and takes effect only once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct RequestId {
    pub session: SessionId,
    /// The client counts from 1.
    pub number: u64,
}

/// Identifies a cluster permanently. It is part of every certificate, data directory and chunk file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

/// The error for text that is not a cluster ID.
#[derive(Debug, thiserror::Error)]
#[error("a cluster id must be 32 hexadecimal digits")]
pub struct NotAClusterId;

impl FromStr for ClusterId {
    type Err = NotAClusterId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() != 32 || !text.is_ascii() {
            return Err(NotAClusterId);
        }
        let mut bytes = [0; 16];
        for (i, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * i..2 * i + 2], 16).map_err(|_| NotAClusterId)?;
        }
        Ok(ClusterId(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inode_says_in_which_snapshot_it_is_looked_at() {
        assert_eq!(InodeId(4711).snapshot(), None);
        for snapshot in [SnapshotId(1), SnapshotId::LAST] {
            assert_eq!(InodeId(4711).in_snapshot(snapshot).snapshot(), Some((snapshot, InodeId(4711))));
        }
    }

    #[test]
    fn cluster_id_survives_its_text_form() {
        let id = ClusterId([7, 0, 255, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);
        assert_eq!(id.to_string().parse::<ClusterId>().unwrap(), id);
        assert!("zz".parse::<ClusterId>().is_err());
    }
}
