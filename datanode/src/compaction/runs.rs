//! Groups the pieces of a compaction into runs that are read together, and cuts the wanted bytes out of the source
//! frames.

use std::collections::VecDeque;

use bytes::Bytes;
use dfs_proto::limits::FRAME_MAX;
use dfs_proto::msg::node::Piece;
use dfs_proto::{ChunkId, FrameHeader};

use super::framing::{End, Part};
use crate::store::StoreError;

/// The longest span of a run in its source, in bytes. It is large enough to justify a request, and small enough for
/// several runs to be in flight. Runs end at multiples of it, which are also boundaries of full frames.
const RUN_MAX: u32 = 256 << 10;

/// The largest gap between two ranges of a run. The gap is read too, since it is often in the same frame.
const GAP_MAX: u32 = FRAME_MAX;

/// The limits on the bytes and ranges that one call reads, and one call then writes.
const BATCH_BYTES: u32 = 1 << 20;
const BATCH_RANGES: usize = 256;

/// Ranges of one source that are read together. They are in ascending order and close to each other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// The index of the source.
    pub source: usize,
    /// Never empty.
    ranges: VecDeque<Range>,
}

/// A piece, or a part of one. It crosses no multiple of `RUN_MAX`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Range {
    source: usize,
    start: u32,
    end: u32,
    /// Whether the piece ends with it.
    ends_piece: bool,
    /// Its place among the ranges of its batch, in the order of the new chunk.
    position: usize,
}

/// A part with the position of its range.
pub type Placed = (usize, Part);

/// Divides the pieces into batches of runs.
pub struct Runs<'a> {
    pieces: &'a [Piece],
    /// Bytes of the first piece that are in earlier ranges.
    done: u32,
}

impl<'a> Runs<'a> {
    pub fn new(pieces: &'a [Piece]) -> Runs<'a> {
        Runs { pieces, done: 0 }
    }

    /// The runs for about the next 1 MiB of the new chunk, sorted by source and offset. The result is empty after the
    /// last piece. The pieces of a fragmented file alternate between its sources, so only sorting brings neighbours
    /// together.
    pub fn next_batch(&mut self) -> Vec<Run> {
        let (mut ranges, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && ranges.len() < BATCH_RANGES
            && let Some(range) = self.next_range(ranges.len())
        {
            bytes += range.end - range.start;
            ranges.push(range);
        }
        ranges.sort_by_key(|range| (range.source, range.start));
        let is_near = |a: &Range, b: &Range| {
            (a.source, a.start / RUN_MAX) == (b.source, b.start / RUN_MAX)
                && (a.end..=a.end + GAP_MAX).contains(&b.start)
        };
        ranges.chunk_by(is_near).map(|near| Run { source: near[0].source, ranges: near.to_vec().into() }).collect()
    }

    fn next_range(&mut self, position: usize) -> Option<Range> {
        let (piece, later) = self.pieces.split_first()?;
        let (start, piece_end) = (piece.offset + self.done, piece.offset + piece.len);
        let end = piece_end.min((start / RUN_MAX + 1) * RUN_MAX);
        let ends_piece = end == piece_end;
        (self.pieces, self.done) = if ends_piece { (later, 0) } else { (self.pieces, end - piece.offset) };
        Some(Range { source: usize::from(piece.source), start, end, ends_piece, position })
    }
}

/// The parts of all runs of a batch, in the order of the new chunk.
pub fn in_order(mut parts: Vec<Placed>) -> Vec<Part> {
    // The sort is stable, so the parts of one range keep their order.
    parts.sort_by_key(|(position, _)| *position);
    parts.into_iter().map(|(_, part)| part).collect()
}

impl Run {
    /// The byte offset at which the run starts in its source.
    pub fn offset(&self) -> u32 {
        self.ranges.front().map_or(0, |range| range.start)
    }

    /// The number of source bytes from the run's start to its end, including gaps.
    pub fn span(&self) -> u32 {
        self.ranges.back().map_or(0, |range| range.end) - self.offset()
    }
}

/// Cuts a run's ranges out of the frames of its source. It verifies each frame before it uses any of its bytes.
pub struct Cut {
    chunk: ChunkId,
    /// The ranges that are still missing.
    ranges: VecDeque<Range>,
    parts: Vec<Placed>,
}

impl Cut {
    /// `chunk` is the ID of the source chunk.
    pub fn new(chunk: ChunkId, run: &Run) -> Cut {
        Cut { chunk, ranges: run.ranges.clone(), parts: Vec::new() }
    }

    /// Processes the next frame of the source. A frame without wanted bytes is skipped and not verified.
    ///
    /// # Errors
    /// `WrongDigest`, or `NotContiguous` if wanted bytes before the frame are missing.
    pub fn take(&mut self, frame: &FrameHeader, bytes: &Bytes) -> Result<(), StoreError> {
        let Cut { chunk, ranges, parts } = self;
        let mut verified = false;
        while let Some(range) = ranges.front_mut().filter(|range| range.start < frame.end()) {
            if range.start < frame.offset {
                return Err(StoreError::NotContiguous { chunk: *chunk, end: range.start, found: frame.offset });
            }
            if !verified && !frame.matches(*chunk, bytes) {
                return Err(StoreError::WrongDigest { chunk: *chunk, offset: frame.offset });
            }
            verified = true;
            let end = range.end.min(frame.end());
            let wanted = (range.start - frame.offset) as usize..(end - frame.offset) as usize;
            // The bytes are copied, so that a small part does not keep a large batch of frames in memory.
            let bytes = Bytes::copy_from_slice(&bytes[wanted]);
            let whole = end == range.end;
            let end_of = if whole && range.ends_piece {
                End::Piece
            } else if end == frame.end() {
                End::Frame
            } else {
                End::Nothing
            };
            parts.push((range.position, Part { bytes, end: end_of }));
            range.start = end;
            if whole {
                ranges.pop_front();
            }
        }
        Ok(())
    }

    pub fn is_complete(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The wanted parts, in the order of the source.
    ///
    /// # Errors
    /// `Short` if the frames ended before the run did.
    pub fn finish(self) -> Result<Vec<Placed>, StoreError> {
        match (self.ranges.front(), self.ranges.back()) {
            (Some(next), Some(last)) => Err(StoreError::Short { chunk: self.chunk, here: next.start, asked: last.end }),
            _ => Ok(self.parts),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CHUNK: ChunkId = ChunkId(3);

    fn piece(source: u16, offset: u32, len: u32) -> Piece {
        Piece { source, offset, len }
    }

    /// A source, and for each range its start, its end and whether it ends a piece.
    type Plain = (usize, Vec<(u32, u32, bool)>);

    fn batches(pieces: &[Piece]) -> Vec<Vec<Run>> {
        let mut runs = Runs::new(pieces);
        std::iter::from_fn(|| Some(runs.next_batch()).filter(|batch| !batch.is_empty())).collect()
    }

    fn runs(pieces: &[Piece]) -> Vec<Plain> {
        let ranges = |run: Run| run.ranges.iter().map(|range| (range.start, range.end, range.ends_piece)).collect();
        batches(pieces).into_iter().flatten().map(|run| (run.source, ranges(run))).collect()
    }

    #[test]
    fn near_pieces_of_a_source_are_read_together_and_large_ones_in_several_goes() {
        let near = [piece(0, 100, 50), piece(0, 150, 50), piece(0, 200 + GAP_MAX, 1)];
        let together = (0, vec![(100, 150, true), (150, 200, true), (200 + GAP_MAX, 201 + GAP_MAX, true)]);
        assert_eq!(runs(&near), [together]);
        let apart = [piece(0, 100, 50), piece(1, 150, 50), piece(1, 100, 60), piece(1, 201 + GAP_MAX, 1)];
        assert_eq!(
            runs(&apart),
            [
                (0, vec![(100, 150, true)]),
                (1, vec![(100, 160, true)]),
                (1, vec![(150, 200, true)]),
                (1, vec![(201 + GAP_MAX, 202 + GAP_MAX, true)])
            ]
        );
        let alternating = [piece(1, 20, 5), piece(0, 0, 10), piece(1, 10, 5), piece(0, 15, 10)];
        let sorted = [(0, vec![(0, 10, true), (15, 25, true)]), (1, vec![(10, 15, true), (20, 25, true)])];
        assert_eq!(runs(&alternating), sorted);
        let large = [piece(0, 10, 2 * RUN_MAX), piece(0, 10 + 2 * RUN_MAX, 5)];
        assert_eq!(
            runs(&large),
            [
                (0, vec![(10, RUN_MAX, false)]),
                (0, vec![(RUN_MAX, 2 * RUN_MAX, false)]),
                (0, vec![(2 * RUN_MAX, 10 + 2 * RUN_MAX, true), (10 + 2 * RUN_MAX, 15 + 2 * RUN_MAX, true)])
            ]
        );
    }

    #[test]
    fn a_batch_is_bounded_in_bytes_and_in_ranges() {
        let sizes = |pieces: &[Piece]| batches(pieces).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(&[piece(0, 0, 10 * RUN_MAX), piece(0, 0, RUN_MAX)]), [4, 4, 3]);
        assert_eq!(sizes(&[piece(0, 0, 1); BATCH_RANGES + 1]), [BATCH_RANGES, 1]);
    }

    /// A chunk's bytes, and its frames of these lengths.
    fn source(lens: &[u32]) -> (Vec<u8>, Vec<(FrameHeader, Bytes)>) {
        let bytes: Vec<u8> = (0..lens.iter().sum::<u32>()).map(|at| (at ^ at >> 8) as u8).collect();
        let mut offset = 0;
        let mut frames = Vec::new();
        for len in lens {
            let data = Bytes::copy_from_slice(&bytes[offset as usize..(offset + len) as usize]);
            frames.push((FrameHeader::new(CHUNK, offset, &data), data));
            offset += len;
        }
        (bytes, frames)
    }

    fn cut(run: &Run, frames: &[(FrameHeader, Bytes)]) -> Result<Vec<Placed>, StoreError> {
        let mut cut = Cut::new(CHUNK, run);
        frames.iter().try_for_each(|(frame, bytes)| cut.take(frame, bytes))?;
        cut.finish()
    }

    proptest! {
        #[test]
        fn what_is_cut_is_what_the_pieces_name(
            lens in prop::collection::vec(1u32..3000, 1..40),
            pieces in prop::collection::vec((0u32..30_000, 1u32..5000), 1..30),
        ) {
            let (bytes, frames) = source(&lens);
            let total = bytes.len() as u32;
            let pieces = pieces.into_iter().map(|(at, len)| (at % total, len));
            let pieces: Vec<_> = pieces.map(|(at, len)| piece(0, at, len.min(total - at))).collect();
            let mut parts = Vec::new();
            for batch in batches(&pieces) {
                let mut placed = Vec::new();
                for run in batch {
                    prop_assert!(run.span() <= RUN_MAX);
                    // A datanode serves only the frames that overlap the run.
                    let end = run.offset() + run.span();
                    let overlap = |frame: &FrameHeader| frame.end() > run.offset() && frame.offset < end;
                    let served: Vec<_> = frames.iter().filter(|(frame, _)| overlap(frame)).cloned().collect();
                    placed.extend(cut(&run, &served).unwrap());
                }
                parts.extend(in_order(placed));
            }
            let mut parts = parts.into_iter();
            for piece in pieces {
                let (mut at, end) = (piece.offset, piece.offset + piece.len);
                while at < end {
                    let part = parts.next().unwrap();
                    prop_assert_eq!(&part.bytes[..], &bytes[at as usize..at as usize + part.bytes.len()]);
                    at += part.bytes.len() as u32;
                    let frame_ends = frames.iter().any(|(frame, _)| frame.end() == at);
                    let expected = if at == end { End::Piece } else if frame_ends { End::Frame } else { End::Nothing };
                    prop_assert_eq!(part.end, expected);
                }
                prop_assert_eq!(at, end);
            }
            prop_assert_eq!(parts.next(), None);
        }
    }

    #[test]
    fn frames_that_are_wrong_or_missing_give_nothing() {
        let (_, frames) = source(&[100, 100, 100, 100]);
        let pieces = [piece(0, 150, 20), piece(0, 320, 20)];
        let run = Runs::new(&pieces).next_batch().remove(0);
        assert_eq!(cut(&run, &frames).unwrap().len(), 2);
        let damaged = |at: usize| {
            let mut frames = frames.clone();
            frames[at].1 = Bytes::from(vec![9; 100]);
            cut(&run, &frames)
        };
        // Only the frames that contain pieces are verified.
        assert!(damaged(0).is_ok() && damaged(2).is_ok());
        assert!(matches!(damaged(1), Err(StoreError::WrongDigest { offset: 100, .. })));
        assert!(matches!(damaged(3), Err(StoreError::WrongDigest { offset: 300, .. })));
        assert!(matches!(cut(&run, &frames[2..]), Err(StoreError::NotContiguous { end: 150, found: 200, .. })));
        assert!(matches!(cut(&run, &frames[..3]), Err(StoreError::Short { here: 320, asked: 340, .. })));
        // A truncated frame is rejected.
        let mut cut_off = frames.clone();
        cut_off[1].1.truncate(99);
        assert!(matches!(cut(&run, &cut_off), Err(StoreError::WrongDigest { .. })));
    }
}
