//! The recent calls of Hadoop's clients, and the queue by which they expire.

use dfs_proto::Timestamp;
use dfs_proto::msg::meta::OpReply;
use serde::{Deserialize, Serialize};

use super::{Key, Row};
use crate::state::view::Table;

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

impl Row for CallRow {
    const TABLE: Table = Table::Calls;
}

impl CallRow {
    pub fn key(id: [u8; 16]) -> Key<CallRow> {
        Key::new([&[CALL][..], &id].concat())
    }
}

/// One for each [`CallRow`], in the order of their creation.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct QueuedCallRow {
    pub id: [u8; 16],
    pub created: Timestamp,
}

impl Row for QueuedCallRow {
    const TABLE: Table = Table::Calls;
}

impl QueuedCallRow {
    pub fn key(position: u64) -> Key<QueuedCallRow> {
        Key::new([&[QUEUED][..], &position.to_be_bytes()].concat())
    }
}

/// The positions in use. With them, finding the oldest call needs no scan over deleted rows.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct CallQueueRow {
    pub start: u64,
    pub end: u64,
}

impl Row for CallQueueRow {
    const TABLE: Table = Table::Calls;
}

impl CallQueueRow {
    pub fn key() -> Key<CallQueueRow> {
        Key::new(vec![QUEUE])
    }
}
