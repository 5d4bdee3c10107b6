//! Journal records, which a client appends to a file's *journal* so that `fsync` need not wait for a commit.
//!
//! Each record precedes the data that it describes, and is void once the file has a higher version.
//! `namenode/CONSISTENCY.md`, section 4.1, gives the guarantees.

use serde::{Deserialize, Serialize};

use crate::attr::Timestamp;
use crate::chunk::Extent;
use crate::codec::{self, CodecError};
use crate::ids::ChunkId;
use crate::limits::{CHUNK_MAX, RECORD_RANGES_MAX};

/// The size of the little-endian length prefix of an encoded record.
const LEN_BYTES: usize = 4;

/// The largest encoded record: two numbers for each range, and about 30 further bytes.
const ENCODED_MAX: usize = 64 + 12 * RECORD_RANGES_MAX;

/// A journal record, which says where in a file the bytes after it belong.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct JournalRecord {
    /// The file's version as the writer knew it. The record is void once the file has a higher one.
    pub version: u64,
    /// When the last of the bytes was written, by the writer's clock.
    pub mtime: Timestamp,
    /// The file offset and the length of each range, in the order of their data. There are at most
    /// `limits::RECORD_RANGES_MAX`, and they do not overlap.
    pub ranges: Vec<(u64, u32)>,
}

/// A record that was found in a journal, with its position.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FoundRecord {
    pub record: JournalRecord,
    /// The chunk offset at which its data starts.
    pub at: u32,
}

impl JournalRecord {
    /// Encodes the record as it precedes its data in the journal.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let record = codec::encode(self)?;
        Ok([&(record.len() as u32).to_le_bytes()[..], &record].concat())
    }

    /// The length of the record's data.
    pub fn bytes(&self) -> u64 {
        self.ranges.iter().map(|(_, len)| u64::from(*len)).sum()
    }
}

impl FoundRecord {
    /// Whether the record is valid: it has data, and its ranges fit into a file and into a chunk.
    pub fn is_sound(&self) -> bool {
        let ranges = &self.record.ranges;
        (1..=RECORD_RANGES_MAX).contains(&ranges.len())
            && self.end() <= u64::from(CHUNK_MAX)
            && self.extents(ChunkId(0)).all(|extent| extent.is_sound())
    }

    /// The chunk offset at which its data ends.
    pub fn end(&self) -> u64 {
        u64::from(self.at) + self.record.bytes()
    }

    pub fn extents(&self, chunk: ChunkId) -> impl Iterator<Item = Extent> {
        self.record.ranges.iter().scan(self.at, move |at, &(file_offset, len)| {
            let extent = Extent { file_offset, chunk, chunk_offset: *at, len };
            *at = at.saturating_add(len);
            Some(extent)
        })
    }
}

/// Parses the records of a journal incrementally, from its start.
#[derive(Default, Debug)]
pub struct RecordReader {
    /// The number of bytes consumed so far.
    taken: u64,
    /// The bytes of an incomplete record header.
    head: Vec<u8>,
    /// A record whose data is still incomplete.
    open: Option<FoundRecord>,
    /// The parser has met an invalid record, and can read nothing after it.
    broken: bool,
}

impl RecordReader {
    /// Consumes the next bytes, and calls `found` for each record whose data is complete.
    pub fn take(&mut self, mut bytes: &[u8], found: &mut dyn FnMut(FoundRecord)) {
        while !self.broken && (!bytes.is_empty() || self.open.is_some()) {
            if let Some(open) = &self.open {
                let left = open.end() - self.taken;
                let here = left.min(bytes.len() as u64);
                self.taken += here;
                bytes = &bytes[here as usize..];
                if here < left {
                    return;
                }
                self.open.take().into_iter().for_each(&mut *found);
                continue;
            }
            let wanted = self.head_len();
            let here = (wanted - self.head.len()).min(bytes.len());
            self.head.extend_from_slice(&bytes[..here]);
            self.taken += here as u64;
            bytes = &bytes[here..];
            if self.head.len() > LEN_BYTES && self.head.len() == self.head_len() {
                let record = codec::decode::<JournalRecord>(&self.head[LEN_BYTES..]).ok();
                let at = u32::try_from(self.taken).ok();
                self.open = record.zip(at).map(|(record, at)| FoundRecord { record, at }).filter(FoundRecord::is_sound);
                self.broken = self.open.is_none();
                self.head.clear();
            }
        }
    }

    /// The length of the current record's header, as far as it is known. A header that is too long is invalid.
    fn head_len(&mut self) -> usize {
        let Some(len) = self.head.first_chunk::<LEN_BYTES>() else { return LEN_BYTES };
        let len = u32::from_le_bytes(*len) as usize;
        if len == 0 || len > ENCODED_MAX {
            self.broken = true;
            return self.head.len();
        }
        LEN_BYTES + len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(version: u64, ranges: &[(u64, u32)]) -> JournalRecord {
        JournalRecord { version, mtime: Timestamp { secs: 5, nanos: 6 }, ranges: ranges.to_vec() }
    }

    fn read(bytes: &[u8], piece: usize) -> Vec<FoundRecord> {
        let (mut reader, mut found) = (RecordReader::default(), Vec::new());
        for piece in bytes.chunks(piece) {
            reader.take(piece, &mut |found_record| found.push(found_record));
        }
        found
    }

    #[test]
    fn records_are_found_however_the_bytes_are_cut() {
        let records = [record(1, &[(100, 3), (7, 2)]), record(2, &[(0, 1)]), record(2, &[(9, 4000)])];
        let (mut bytes, mut expected) = (Vec::new(), Vec::new());
        for record in records {
            bytes.extend(record.encode().unwrap());
            let at = bytes.len() as u32;
            bytes.resize(bytes.len() + record.bytes() as usize, 0xff);
            expected.push(FoundRecord { record, at });
        }
        for piece in [1, 3, 50, 1000, bytes.len()] {
            assert_eq!(read(&bytes, piece), expected, "in pieces of {piece}");
        }
        assert_eq!(read(&bytes[..bytes.len() - 1], 100), expected[..2], "the last one's bytes are not all there");
        let chunk = ChunkId(3);
        let at = expected[0].at;
        let extents = [
            Extent { file_offset: 100, chunk, chunk_offset: at, len: 3 },
            Extent { file_offset: 7, chunk, chunk_offset: at + 3, len: 2 },
        ];
        assert!(expected[0].extents(chunk).eq(extents));
    }

    #[test]
    fn what_is_no_record_ends_the_reading() {
        let good = record(1, &[(0, 1)]).encode().unwrap();
        let bytes = [&good[..], b"x", &u32::MAX.to_le_bytes(), &good, b"x"].concat();
        assert_eq!(read(&bytes, 9).len(), 1);
        assert!(read(&[0; 100], 7).is_empty());
        for ranges in [&[][..], &[(0, 0)], &[(u64::MAX - 1, 1)], &[(0, u32::MAX)]] {
            let bytes = [&record(1, ranges).encode().unwrap()[..], &good, b"x"].concat();
            assert!(read(&bytes, 9).is_empty(), "{ranges:?}");
        }
        let long = record(1, &vec![(0, 1); RECORD_RANGES_MAX]).encode().unwrap();
        assert!(long.len() <= LEN_BYTES + ENCODED_MAX);
    }
}
