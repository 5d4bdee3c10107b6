//! Part of a frame that can be verified against the frame's digest. See `proto/PROTOCOL.md`, section 5.
//!
//! A digest is the root of a BLAKE3 tree. A *slice* lists, from left to right, the largest subtrees that lie outside
//! the wanted range as chaining values, and the rest as bytes. The slice of a whole frame is just its bytes.

use std::ops::Range;

use blake3::hazmat::{self, ChainingValue, HasherExt, Mode};
use bytes::Bytes;

use crate::chunk::{FrameHeader, frame_key};
use crate::ids::ChunkId;

/// A subtree of at most this size is not divided.
const LEAF_MAX: usize = 4096;

const VALUE_LEN: usize = size_of::<ChainingValue>();

/// The part of one frame that overlaps a range of its chunk.
pub struct FrameSlice<'a> {
    chunk: ChunkId,
    frame: &'a FrameHeader,
    /// Relative to the start of the frame.
    wanted: Range<usize>,
}

/// How a subtree appears in a slice.
enum Node {
    Value,
    Bytes,
    Parent(Range<usize>, Range<usize>),
}

impl<'a> FrameSlice<'a> {
    /// `None` if the frame has no byte of the chunk range `[start, end)`.
    pub fn new(chunk: ChunkId, frame: &'a FrameHeader, start: u32, end: u32) -> Option<FrameSlice<'a>> {
        let (start, end) = (start.max(frame.offset), end.min(frame.end()));
        let relative = |offset: u32| (offset - frame.offset) as usize;
        (start < end).then(|| FrameSlice { chunk, frame, wanted: relative(start)..relative(end) })
    }

    pub fn encoded_len(&self) -> usize {
        let mut len = 0;
        self.visit(self.root(), &mut |span, is_value| len += if is_value { VALUE_LEN } else { span.len() });
        len
    }

    /// Appends the slice to `pieces`. `bytes` is the whole frame, and need not match its digest.
    pub fn encode(&self, bytes: &Bytes, pieces: &mut Vec<Bytes>) {
        self.visit(self.root(), &mut |span, is_value| {
            pieces.push(match is_value {
                true => Bytes::copy_from_slice(&self.value(span.start, &bytes[span.clone()])),
                false => bytes.slice(span),
            });
        });
    }

    /// The wanted bytes within `encoded`, or `None` if the slice does not match the frame's digest.
    pub fn verify<'e>(&self, encoded: &'e [u8]) -> Option<&'e [u8]> {
        if encoded.len() != self.encoded_len() {
            return None;
        }
        let matches = match self.node(&self.root()) {
            Node::Parent(left, right) => {
                let mut rest = encoded;
                let (left, right) = (self.decode(left, &mut rest)?, self.decode(right, &mut rest)?);
                *hazmat::merge_subtrees_root(&left, &right, Mode::KeyedHash(&self.key())).as_bytes()
                    == self.frame.digest
            }
            Node::Bytes | Node::Value => self.frame.matches(self.chunk, encoded),
        };
        let mut skipped = 0;
        self.visit(self.root(), &mut |span, is_value| {
            if span.start < self.wanted.start {
                skipped += if is_value { VALUE_LEN } else { self.wanted.start - span.start };
            }
        });
        encoded.get(skipped..skipped + self.wanted.len()).filter(|_| matches)
    }

    /// Computes the chaining value of a subtree from the front of `rest`.
    fn decode(&self, span: Range<usize>, rest: &mut &[u8]) -> Option<ChainingValue> {
        Some(match self.node(&span) {
            Node::Value => rest.split_off(..VALUE_LEN)?.try_into().ok()?,
            Node::Bytes => self.value(span.start, rest.split_off(..span.len())?),
            Node::Parent(left, right) => {
                let (left, right) = (self.decode(left, rest)?, self.decode(right, rest)?);
                hazmat::merge_subtrees_non_root(&left, &right, Mode::KeyedHash(&self.key()))
            }
        })
    }

    /// Calls `found` for each subtree of the slice in order, with whether it appears as a chaining value.
    fn visit(&self, span: Range<usize>, found: &mut dyn FnMut(Range<usize>, bool)) {
        match self.node(&span) {
            Node::Value => found(span, true),
            Node::Bytes => found(span, false),
            Node::Parent(left, right) => {
                self.visit(left, found);
                self.visit(right, found);
            }
        }
    }

    fn node(&self, span: &Range<usize>) -> Node {
        if span.end <= self.wanted.start || self.wanted.end <= span.start {
            Node::Value
        } else if span.len() <= LEAF_MAX || (self.wanted.start <= span.start && span.end <= self.wanted.end) {
            Node::Bytes
        } else {
            let middle = span.start + hazmat::left_subtree_len(span.len() as u64) as usize;
            Node::Parent(span.start..middle, middle..span.end)
        }
    }

    fn value(&self, start: usize, bytes: &[u8]) -> ChainingValue {
        blake3::Hasher::new_keyed(&self.key()).set_input_offset(start as u64).update(bytes).finalize_non_root()
    }

    fn root(&self) -> Range<usize> {
        0..self.frame.len as usize
    }

    fn key(&self) -> [u8; 32] {
        frame_key(self.chunk, self.frame.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::FRAME_MAX;

    const CHUNK: ChunkId = ChunkId(7);
    const AT: u32 = 1000;

    fn frame(len: u32) -> (FrameHeader, Bytes) {
        let mut bytes = vec![0; len as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        (FrameHeader::new(CHUNK, AT, &bytes), bytes.into())
    }

    fn encoded(slice: &FrameSlice<'_>, bytes: &Bytes) -> Vec<u8> {
        let mut pieces = Vec::new();
        slice.encode(bytes, &mut pieces);
        pieces.concat()
    }

    #[test]
    fn every_range_of_a_frame_is_verified_and_returned() {
        let cuts = [0, 1, 4095, 4096, 4097, 8192, 20_000, 32_768, 49_999, 50_000, FRAME_MAX];
        for len in [1, 4096, 4097, 50_000, FRAME_MAX] {
            let (header, bytes) = frame(len);
            for (start, end) in cuts.into_iter().flat_map(|start| cuts.map(|end| (start, end))) {
                let slice = FrameSlice::new(CHUNK, &header, AT + start, AT + end);
                assert_eq!(slice.is_some(), start < end.min(len));
                let Some(slice) = slice else { continue };
                let expected = &bytes[start as usize..end.min(len) as usize];
                assert_eq!(slice.verify(&encoded(&slice, &bytes)), Some(expected), "{start}..{end} of {len}");
            }
        }
    }

    #[test]
    fn a_page_of_a_full_frame_costs_four_chaining_values_and_a_whole_frame_none() {
        let (header, bytes) = frame(FRAME_MAX);
        assert_eq!(FrameSlice::new(CHUNK, &header, AT + 8192, AT + 12_288).unwrap().encoded_len(), 4096 + 4 * 32);
        assert_eq!(encoded(&FrameSlice::new(CHUNK, &header, 0, u32::MAX).unwrap(), &bytes), bytes);
    }

    #[test]
    fn a_changed_byte_a_wrong_length_and_another_chunk_are_detected() {
        let (header, bytes) = frame(FRAME_MAX);
        let slice = FrameSlice::new(CHUNK, &header, AT + 20_480, AT + 24_576).unwrap();
        let good = encoded(&slice, &bytes);
        for at in (0..good.len()).step_by(31) {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert_eq!(slice.verify(&bad), None, "byte {at}");
        }
        assert_eq!(slice.verify(&good[1..]), None);
        assert_eq!(FrameSlice::new(ChunkId(8), &header, AT + 20_480, AT + 24_576).unwrap().verify(&good), None);
        let mut damaged = bytes.to_vec();
        damaged[60_000] ^= 1;
        assert_eq!(slice.verify(&encoded(&slice, &damaged.into())), None, "damage outside the range");
    }
}
