//! Cuts frames to the range of a capability. The frame at either end may also hold bytes of another tenant's file.

use dfs_proto::{Access, ChunkId, FrameHeader};

use crate::store::{Batch, StoreError};

/// The part of a batch that `access` allows. A frame that is cut is verified here and gets a new digest, because the
/// reader cannot verify a part of it.
pub fn to_access(mut batch: Batch, chunk: ChunkId, access: Access) -> Result<Batch, StoreError> {
    let (Access::Range { offset, len }, Some(first)) = (access, batch.frames.first()) else { return Ok(batch) };
    let (base, end) = (first.offset, offset.saturating_add(len));
    let place = |from: u32, to: u32| (from - base) as usize..(to - base) as usize;
    batch.frames.retain(|frame| frame.end() > offset && frame.offset < end);
    for frame in batch.frames.iter_mut().filter(|frame| frame.offset < offset || frame.end() > end) {
        if !frame.matches(chunk, &batch.data[place(frame.offset, frame.end())]) {
            let reason = format!("checksum mismatch in the frame at byte {}", frame.offset);
            return Err(StoreError::Damaged { chunk, reason });
        }
        let (from, to) = (frame.offset.max(offset), frame.end().min(end));
        *frame = FrameHeader::new(chunk, from, &batch.data[place(from, to)]);
    }
    let kept = batch.frames.first().zip(batch.frames.last());
    batch.data = batch.data.slice(kept.map_or(0..0, |(first, last)| place(first.offset, last.end())));
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const CHUNK: ChunkId = ChunkId(5);

    /// Two frames of five bytes at offset 100.
    fn batch(data: &'static [u8]) -> Batch {
        let frames = vec![FrameHeader::new(CHUNK, 100, b"01234"), FrameHeader::new(CHUNK, 105, b"56789")];
        Batch { first: 0, frames, data: Bytes::from_static(data) }
    }

    #[test]
    fn no_byte_outside_the_range_is_sent_and_every_frame_verifies() {
        for (offset, len, expected) in [(103, 4, "3456"), (106, 1, "6"), (90, 99, "0123456789"), (110, 5, "")] {
            let cut = to_access(batch(b"0123456789"), CHUNK, Access::Range { offset, len }).unwrap();
            assert_eq!(cut.data, expected.as_bytes());
            assert!(cut.iter().all(|(frame, bytes)| frame.matches(CHUNK, &bytes)));
        }
    }

    #[test]
    fn damaged_bytes_do_not_get_a_good_digest() {
        let cut = to_access(batch(b"012X456789"), CHUNK, Access::Range { offset: 103, len: 4 });
        assert!(matches!(cut, Err(StoreError::Damaged { .. })));
    }
}
