//! Cuts data into checksummed frames and encodes them for an append stream.

use bytes::{Bytes, BytesMut};
use dfs_proto::msg::data::append_item;
use dfs_proto::{ChunkId, FrameHeader};
use dfs_rpc::virtual_time::Cost;

use crate::chunk::append::frame_bounds;

/// Consecutive frames with their bytes.
pub(crate) struct Frames {
    headers: Vec<FrameHeader>,
    /// Each span holds the whole frames that lay in one of the writer's buffers.
    spans: Vec<Bytes>,
}

/// Cuts consecutive runs into frames from offset `at` on. It avoids a copy wherever the writer's buffers are large
/// enough.
pub(crate) fn cut(chunk: ChunkId, mut at: u32, runs: Vec<Vec<Bytes>>) -> Frames {
    let (mut headers, mut spans) = (Vec::new(), Vec::with_capacity(runs.len()));
    for run in runs {
        let len = run.iter().map(Bytes::len).sum::<usize>() as u32;
        let mut source = Rope { pieces: run.into_iter(), current: Bytes::new() };
        let mut bounds = frame_bounds(at, len).peekable();
        while let Some((start, end)) = bounds.next() {
            let reach = start + source.contiguous() as u32;
            let last = std::iter::from_fn(|| bounds.next_if(|&(_, end)| end <= reach)).last();
            let span_len = last.map_or(end, |(_, end)| end) - start;
            let span = source.take(span_len as usize);
            let header = |(from, to)| FrameHeader::new(chunk, at + start + from, &span[from as usize..to as usize]);
            headers.extend(frame_bounds(at + start, span_len).map(header));
            spans.push(span);
        }
        Cost::HashedBytes.add(len.into());
        at += len;
    }
    Frames { headers, spans }
}

/// Encodes the frames and their bytes as stream items.
pub(crate) fn items(frames: &Frames) -> Vec<Bytes> {
    let mut source = Rope { pieces: frames.spans.clone().into_iter(), current: Bytes::new() };
    let mut parts = Vec::with_capacity(frames.spans.len() + 2);
    for item in append_item::split(&frames.headers) {
        parts.push(append_item::announce(append_item::FRAMES, item).into());
        let mut left: usize = item.iter().map(|header| header.len as usize).sum();
        while let len @ 1.. = source.contiguous().min(left) {
            parts.push(source.take(len));
            left -= len;
        }
    }
    parts
}

struct Rope {
    pieces: std::vec::IntoIter<Bytes>,
    current: Bytes,
}

impl Rope {
    /// How many of the next bytes are in one buffer; 0 at the end.
    fn contiguous(&mut self) -> usize {
        if self.current.is_empty() {
            self.current = self.pieces.find(|piece| !piece.is_empty()).unwrap_or_default();
        }
        self.current.len()
    }

    /// The next `len` bytes, which must be there.
    fn take(&mut self, len: usize) -> Bytes {
        if self.contiguous() >= len {
            return self.current.split_to(len);
        }
        let mut gathered = BytesMut::with_capacity(len);
        while let part @ 1.. = self.contiguous().min(len - gathered.len()) {
            gathered.extend_from_slice(&self.current.split_to(part));
        }
        gathered.freeze()
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::data::FRAME_HEADER_LEN;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn runs() -> Vec<Vec<Bytes>> {
        let pieces: Vec<Bytes> = [10usize, 70_000, 1, 64 << 10, 3]
            .iter()
            .enumerate()
            .map(|(i, &len)| Bytes::from(vec![i as u8 + 1; len]))
            .collect();
        vec![pieces, vec![Bytes::from(vec![6; 100])], vec![Bytes::from(vec![7; 100])]]
    }

    proptest! {
        #[test]
        fn items_carry_every_byte_with_its_digest(
            at in 0..40_000u32,
            lens in vec(vec(prop_oneof![1..5000usize, Just(16 << 10), 1..900_000usize], 1..5), 1..4),
        ) {
            let piece = |&len: &usize| (len..2 * len).map(|n| (n % 251) as u8).collect();
            let runs: Vec<Vec<Bytes>> = lens.iter().map(|run| run.iter().map(piece).collect()).collect();
            let all = runs.concat().concat();
            let (mut wire, mut seen) = (Bytes::from(items(&cut(ChunkId(9), at, runs)).concat()), Vec::new());
            while !wire.is_empty() {
                let head = wire.split_to(5);
                prop_assert_eq!(head[0], append_item::FRAMES);
                let number = u32::from_le_bytes(head[1..].try_into().unwrap()) as usize;
                for header in wire.split_to(number * FRAME_HEADER_LEN).as_chunks().0 {
                    let header = FrameHeader::from_bytes(header).unwrap();
                    let bytes = wire.split_to(header.len as usize);
                    prop_assert!(header.offset == at + seen.len() as u32 && header.matches(ChunkId(9), &bytes));
                    seen.extend_from_slice(&bytes);
                }
            }
            prop_assert!(seen == all);
        }
    }

    #[test]
    fn each_run_has_frames_of_its_own() {
        let frames = cut(ChunkId(9), 1000, runs());
        assert!(frames.headers.iter().rev().take(2).all(|header| header.len == 100));
    }

    #[test]
    fn a_long_buffer_is_sent_as_it_is() {
        let buffer = Bytes::from(vec![7; 1 << 20]);
        let parts = items(&cut(ChunkId(9), 1000, vec![vec![buffer.clone()]]));
        assert_eq!((parts.len(), parts[1].as_ptr_range()), (2, buffer.as_ptr_range()));
    }
}
