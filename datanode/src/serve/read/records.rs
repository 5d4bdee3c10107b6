//! Turns the ranges of one replica into the bytes of a response. Its methods block on the disk.

use bytes::{Bytes, BytesMut};
use dfs_proto::frame_slice::FrameSlice;
use dfs_proto::msg::data::{FRAME_HEADER_LEN, ReadReply};
use dfs_proto::{Access, ChunkId};

use crate::serve::trim;
use crate::store::{Batch, Reader, State, StoreError};

/// Short ranges are collected until this many bytes were read, so that each does not cost a thread switch.
const COLLECTED_BYTES: usize = 256 << 10;

pub struct Records {
    chunk: ChunkId,
    reader: Reader,
    /// Offset and length.
    ranges: Vec<(u32, u32)>,
    /// The index of the range that `reader` is in.
    current: usize,
    sliced: bool,
    /// What the capability allows. No byte outside it is sent.
    access: Access,
}

impl Records {
    /// `reader` must be open at the first range.
    pub fn new(chunk: ChunkId, reader: Reader, ranges: Vec<(u32, u32)>, sliced: bool, access: Access) -> Records {
        Records { chunk, reader, ranges, current: 0, sliced, access }
    }

    pub fn reply(&self) -> ReadReply {
        ReadReply { len: self.reader.replica.len, sealed: self.reader.replica.state == State::Sealed }
    }

    /// Whether every range was read in full.
    pub fn is_complete(&self) -> bool {
        self.reader.is_complete() && self.current + 1 == self.ranges.len()
    }

    /// Whether nothing more follows: the response is complete, or the replica ends within a range.
    pub fn is_done(&self) -> bool {
        self.is_complete() || (self.reader.is_done() && !self.reader.is_complete())
    }

    /// The next part of the response.
    pub fn next_batch(&mut self) -> Result<Vec<Bytes>, StoreError> {
        let (mut pieces, mut read_bytes) = (Vec::new(), 0);
        while read_bytes < COLLECTED_BYTES && !self.is_done() {
            match self.read() {
                Ok(Some(batch)) => {
                    read_bytes += batch.data.len();
                    self.encode(&batch, &mut pieces);
                }
                Ok(None) => {}
                Err(error) if pieces.is_empty() => return Err(error),
                // The client gets the frames before the damage, and the next call returns the error.
                Err(_) => break,
            }
        }
        Ok(pieces)
    }

    fn read(&mut self) -> Result<Option<Batch>, StoreError> {
        if self.reader.is_complete() {
            let (offset, len) = self.ranges[self.current + 1];
            self.reader.seek(offset, len)?;
            self.current += 1;
        }
        self.reader.next_batch()?.map(|batch| trim::to_access(batch, self.chunk, self.access)).transpose()
    }

    fn encode(&self, batch: &Batch, pieces: &mut Vec<Bytes>) {
        let mut headers = BytesMut::with_capacity(batch.frames.len() * FRAME_HEADER_LEN);
        batch.frames.iter().for_each(|frame| headers.extend_from_slice(&frame.to_bytes()));
        let (mut headers, (offset, len)) = (headers.freeze(), self.ranges[self.current]);
        for (frame, bytes) in batch.iter() {
            pieces.push(headers.split_to(FRAME_HEADER_LEN));
            match FrameSlice::new(self.chunk, frame, offset, offset + len).filter(|_| self.sliced) {
                Some(slice) => slice.encode(&bytes, pieces),
                None => pieces.push(bytes),
            }
        }
    }
}
