//! Translates named values to and from the reserved numbers that stand for them in messages, logs and rows.
//!
//! Logs and rows store these numbers, so they cannot change. Give a new value a [tag](crate::tags) instead.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::InodeId;
use crate::msg::meta::Hold;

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
}
