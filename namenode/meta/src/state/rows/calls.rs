//! The recent calls of Hadoop's clients, and the queue by which they expire.

use dfs_proto::Timestamp;
use dfs_proto::msg::meta::OpReply;
use serde::{Deserialize, Serialize};

use super::row;

/// The first byte of a key in `Table::Calls`.
const CALL: u8 = 0;
const QUEUED: u8 = 1;
const QUEUE: u8 = 2;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CallRow {
    /// Attempts with lower numbers are fenced.
    pub attempt: u32,
    /// The reply to the call's last recorded operation.
    pub reply: Option<OpReply>,
}

row!(CallRow in Calls, key(id: [u8; 16]) = [CALL, &id]);

/// One for each [`CallRow`], in the order of their creation.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct QueuedCallRow {
    pub id: [u8; 16],
    pub created: Timestamp,
}

row!(QueuedCallRow in Calls, key(position: u64) = [QUEUED, position]);

/// The positions in use. With them, finding the oldest call needs no scan over deleted rows.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct CallQueueRow {
    pub start: u64,
    pub end: u64,
}

row!(CallQueueRow in Calls, key() = [QUEUE]);
