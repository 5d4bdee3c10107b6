//! The records of a session's journal. `CONSISTENCY.md`, section 17.

use serde::{Deserialize, Serialize};

use crate::codec::CodecError;
use crate::{ChunkId, FoundRecord, JournalRecord, Timestamp};

/// The number of a journal's first record, which stands in `JournalRecord::version`. No file reaches this version.
pub const FIRST_RECORD: u64 = 1 << 63;

/// Encoded bytes of the records that the leader has not applied. They fit in one request.
pub const PENDING_BYTES_MAX: usize = 512 << 10;

/// The record header that precedes `len` bytes. Those are the steps of the record `number`, or file data if that is
/// `None`.
pub fn header(number: Option<u64>, len: usize) -> Result<Vec<u8>, CodecError> {
    JournalRecord { version: number.unwrap_or(0), mtime: Timestamp::default(), ranges: vec![(0, len as u32)] }.encode()
}

/// A datanode's answer to `EndJournal` for a session's journal.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct LeftRecords {
    pub chunk: ChunkId,
    /// In order, each with its encoded `Vec<Step>`.
    pub records: Vec<(FoundRecord, Vec<u8>)>,
    /// The replica has had no further records.
    pub is_whole: bool,
}
