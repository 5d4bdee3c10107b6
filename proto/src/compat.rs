//! Translates named values to and from the reserved numbers that stand for them in messages, logs and rows.
//!
//! Logs and rows store these numbers, so they cannot change. Give a new value a [tag](crate::tags) instead.

mod caller;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::msg::meta::{Hold, LocateLen};
use crate::{ChunkId, InodeId, RequestId};

/// No file has either of these numbers.
const KEEP_IN_TRASH: InodeId = InodeId(0);
const SKIP_TRASH: InodeId = InodeId(u64::MAX);

impl Serialize for Hold {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Hold::Inode(inode) => inode.serialize(serializer),
            Hold::KeepInTrash => KEEP_IN_TRASH.serialize(serializer),
            Hold::SkipTrash => SKIP_TRASH.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Hold {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Hold, D::Error> {
        Ok(match InodeId::deserialize(deserializer)? {
            KEEP_IN_TRASH => Hold::KeepInTrash,
            SKIP_TRASH => Hold::SkipTrash,
            inode => Hold::Inode(inode),
        })
    }
}

impl Serialize for LocateLen {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.bytes().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for LocateLen {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<LocateLen, D::Error> {
        u64::deserialize(deserializer)
            .map(|len| if len == u64::MAX { LocateLen::Sequential } else { LocateLen::Bytes(len) })
    }
}

impl RequestId {
    /// A session's own requests never reach this number, so any process can continue after it to close the session.
    pub const LAST_OWN_NUMBER: u64 = u64::MAX / 2;

    /// Whether a `CloseSession` with this ID ends a session whose pending changes were not stored.
    pub fn abandons_session(self) -> bool {
        self.number > RequestId::LAST_OWN_NUMBER
    }
}

/// For `#[serde(with)]` on the chunk of a file's journal. A delegation without a journal is encoded as chunk 0.
pub mod journal_chunk {
    use super::{ChunkId, Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(chunk: &Option<ChunkId>, serializer: S) -> Result<S::Ok, S::Error> {
        chunk.unwrap_or(ChunkId(0)).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<ChunkId>, D::Error> {
        Ok(Some(ChunkId::deserialize(deserializer)?).filter(|chunk| *chunk != ChunkId(0)))
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use serde::de::DeserializeOwned;

    use super::*;
    use crate::codec;

    #[track_caller]
    pub(super) fn assert_encoded_as<T: Serialize + DeserializeOwned + PartialEq + Debug>(
        value: T,
        old: impl Serialize,
    ) {
        let bytes = codec::encode(&old).unwrap();
        assert_eq!(codec::encode(&value).unwrap(), bytes);
        assert_eq!(codec::decode::<T>(&bytes).unwrap(), value);
    }

    #[test]
    fn a_hold_is_encoded_as_an_inode_number() {
        assert_encoded_as(Hold::Inode(InodeId(7)), 7u64);
        assert_encoded_as(Hold::KeepInTrash, 0u64);
        assert_encoded_as(Hold::SkipTrash, u64::MAX);
    }

    #[test]
    fn a_sequential_read_is_encoded_as_the_greatest_length() {
        assert_encoded_as(LocateLen::Bytes(7), 7u64);
        assert_encoded_as(LocateLen::Sequential, u64::MAX);
    }

    #[test]
    fn a_delegation_without_a_journal_is_encoded_as_chunk_0() {
        #[crate::tags::tagged]
        #[derive(PartialEq, Debug)]
        enum Request {
            Begin {
                #[serde(with = "journal_chunk")]
                chunk: Option<ChunkId>,
            } = 3,
        }
        assert_encoded_as(Request::Begin { chunk: None }, (3u32, 0u64));
        assert_encoded_as(Request::Begin { chunk: Some(ChunkId(7)) }, (3u32, 7u64));
    }
}
