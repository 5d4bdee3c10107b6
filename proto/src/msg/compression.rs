//! Compression of replicas. `MetaRequest::Compression` carries the requests.

use serde::{Deserialize, Serialize};

use crate::tags::tagged;

#[tagged]
#[derive(Clone, Copy, Debug)]
pub enum CompressionRequest {
    /// From a datanode. Reply: `After`.
    Report(Saving) = 0,
    /// Reply: `Total`.
    Total = 1,
}

#[tagged]
#[derive(Clone, Copy, Debug)]
pub enum CompressionReply {
    /// The setting `compress-after`.
    After { seconds: u64 } = 0,
    /// The sum of the datanodes' recent reports.
    Total(Saving) = 1,
}

/// The data of compressed replicas, before and after.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Saving {
    pub plain_bytes: u64,
    pub stored_bytes: u64,
}

impl Saving {
    pub fn plus(self, other: Saving) -> Saving {
        self.combine(other, u64::saturating_add)
    }

    pub fn minus(self, other: Saving) -> Saving {
        self.combine(other, u64::saturating_sub)
    }

    pub fn saved_bytes(self) -> u64 {
        self.plain_bytes.saturating_sub(self.stored_bytes)
    }

    fn combine(self, other: Saving, by: fn(u64, u64) -> u64) -> Saving {
        Saving {
            plain_bytes: by(self.plain_bytes, other.plain_bytes),
            stored_bytes: by(self.stored_bytes, other.stored_bytes),
        }
    }
}
