//! One file of the cache: a sparse copy of one mebibyte of a chunk, followed by a record for each piece that it has.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use dfs_proto::{ChunkId, ClusterId, NodeId};

pub(super) const SEGMENT_BYTES: u32 = 1 << 20;

/// A hit reads and verifies whole pieces. Shorter ones would be hashed at a lower rate.
const PIECE_BYTES: u32 = 16 << 10;

/// Enough for a segment that is full of files of 32 bytes.
const RECORDS_MAX: usize = 32 << 10;

const RECORD_LEN: usize = 24;

/// The offset of a piece in its segment, its length, and its digest.
pub(super) type Record = [u8; RECORD_LEN];

/// The hash of everything that identifies the segment.
#[derive(Clone, Copy)]
pub(super) struct Segment([u8; 32]);

impl Segment {
    pub fn new(cluster: ClusterId, key: NodeId, chunk: ChunkId, number: u32) -> Segment {
        let identity = [&cluster.0[..], &key.0.to_le_bytes(), &chunk.0.to_le_bytes(), &number.to_le_bytes()].concat();
        Segment(blake3::hash(&identity).into())
    }

    pub fn name(self) -> u128 {
        u128::from_be_bytes(self.0.as_chunks::<16>().0[0])
    }

    pub fn records(self, offset: u32, bytes: &[u8]) -> Vec<Record> {
        let record =
            |piece: Range<u32>| self.record(piece.start, &bytes[(piece.start - offset) as usize..][..piece.len()]);
        cut(offset..offset + bytes.len() as u32, PIECE_BYTES).map(record).collect()
    }

    /// Fills the buffer from pieces that match their records, or fails.
    pub fn read(self, file: &File, offset: u32, buffer: &mut [u8]) -> io::Result<()> {
        let end = offset + buffer.len() as u32;
        let overlaps = |piece: &Range<u32>| piece.start < end && offset < piece.end;
        let records = read_records(file)?.into_iter();
        let mut pieces: Vec<_> =
            records.filter_map(|record| Some((piece_of(&record).filter(overlaps)?, record))).collect();
        pieces.sort_unstable_by_key(|(piece, _)| piece.start);
        let first = pieces.first().map(|(piece, _)| piece.start).ok_or(io::ErrorKind::NotFound)?;
        let len = pieces.iter().map(|(piece, _)| (piece.end - first) as usize).fold(0, usize::max);
        // Sequential reads want whole pieces, which need no copy.
        let mut wider = (first != offset || len != buffer.len()).then(|| vec![0; len]);
        let data = wider.as_deref_mut().unwrap_or(&mut *buffer);
        file.read_exact_at(data, first.into())?;
        let mut verified_to = offset;
        for (piece, record) in pieces {
            let bytes = &data[(piece.start - first) as usize..][..piece.len()];
            if piece.contains(&verified_to) && self.record(piece.start, bytes) == record {
                verified_to = piece.end;
            }
        }
        if verified_to < end {
            return Err(io::ErrorKind::NotFound.into());
        }
        if let Some(wider) = wider {
            buffer.copy_from_slice(&wider[(offset - first) as usize..(end - first) as usize]);
        }
        Ok(())
    }

    fn record(self, offset: u32, bytes: &[u8]) -> Record {
        let (mut key, mut record) = (self.0, [0; RECORD_LEN]);
        key[28..].copy_from_slice(&offset.to_le_bytes());
        record[..4].copy_from_slice(&offset.to_le_bytes());
        record[4..8].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
        record[8..].copy_from_slice(&blake3::keyed_hash(&key, bytes).as_bytes()[..16]);
        record
    }
}

/// Writes the bytes, which also repairs damage, and adds the records that the file lacks. One writer at a time.
pub(super) fn write(file: &File, offset: u32, bytes: &[u8], records: &[Record]) -> io::Result<()> {
    let mut known = read_records(file)?;
    if known.len() + records.len() > RECORDS_MAX {
        file.set_len(0)?;
        known.clear();
    }
    file.write_all_at(bytes, offset.into())?;
    let new: Vec<Record> = records.iter().filter(|record| !known.contains(record)).copied().collect();
    file.write_all_at(new.as_flattened(), u64::from(SEGMENT_BYTES) + (known.len() * RECORD_LEN) as u64)
}

/// Cuts a range at the multiples of `step`.
pub(super) fn cut(range: Range<u32>, step: u32) -> impl Iterator<Item = Range<u32>> {
    (range.start / step..range.end.div_ceil(step))
        .map(move |at| range.start.max(at * step)..range.end.min((at + 1) * step))
}

fn read_records(file: &File) -> io::Result<Vec<Record>> {
    let count = file.metadata()?.len().saturating_sub(SEGMENT_BYTES.into()) / RECORD_LEN as u64;
    let mut records = vec![[0; RECORD_LEN]; count.min(RECORDS_MAX as u64) as usize];
    file.read_exact_at(records.as_flattened_mut(), SEGMENT_BYTES.into())?;
    Ok(records)
}

fn piece_of(record: &Record) -> Option<Range<u32>> {
    let [offset, len] = [0, 1].map(|field| u32::from_le_bytes(record.as_chunks::<4>().0[field]));
    (len <= PIECE_BYTES && offset <= SEGMENT_BYTES - len).then(|| offset..offset + len)
}
