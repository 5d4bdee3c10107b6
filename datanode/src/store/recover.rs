//! Determines how much of a chunk file is valid after a crash or damage. It only reads.

use dfs_proto::ChunkId;
use dfs_proto::limits::CHUNK_FRAMES_MAX;

use super::chunk_file::{BATCH_BYTES, ChunkFile, ReadFault};

/// The progress of a verification of a file's frames, from the first one on.
#[derive(Debug, Default)]
pub struct Walk {
    /// The number of intact frames at the start of the chunk.
    pub frames: u32,
    /// The total length of those frames.
    pub len: u32,
    /// Why the next frame is not intact, or `None` if the walk has found no such frame.
    pub fault: Option<ReadFault>,
}

impl Walk {
    /// Reads and verifies frames from the start, up to the first one that is not intact or up to frame number `frames`.
    ///
    /// The number of frames in an open chunk is unknown. With `limits::CHUNK_FRAMES_MAX`, the walk ends where the index
    /// entries end, and `fault` shows that (see `ReadFault::is_plain_end`).
    pub fn whole(file: &ChunkFile, chunk: ChunkId, frames: u32) -> Walk {
        let mut walk = Walk::default();
        while walk.step(file, chunk, frames) {}
        walk
    }

    /// Verifies one more batch, and returns whether the walk continues.
    pub fn step(&mut self, file: &ChunkFile, chunk: ChunkId, frames: u32) -> bool {
        if self.fault.is_none() && self.frames < frames {
            self.fault = self.batch(file, chunk, frames).err();
        }
        self.fault.is_none() && self.frames < frames
    }

    fn batch(&mut self, file: &ChunkFile, chunk: ChunkId, frames: u32) -> Result<(), ReadFault> {
        let batch = match file.load(self.frames, frames, u32::MAX, BATCH_BYTES) {
            // The file ends within the batch: its first frames may still be there.
            Err(ReadFault::Short(_)) => file.load(self.frames, self.frames + 1, u32::MAX, 1)?,
            other => other?,
        };
        for (number, (frame, bytes)) in (batch.first..).zip(batch.iter()) {
            if frame.offset != self.len {
                return Err(ReadFault::Entry(number));
            }
            if !frame.matches(chunk, &bytes) {
                return Err(ReadFault::Digest { number, offset: frame.offset });
            }
            self.frames += 1;
            self.len = frame.end();
        }
        Ok(())
    }
}

/// What follows the first frame that is not intact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tail {
    /// No valid frame follows, as after a power cut during unsynced writes.
    Nothing,
    /// Valid frames follow. The last one is number `frames - 1`, and ends at byte `end`. Nothing shows that a sync ever
    /// covered the bad frame, so a power cut has kept a later frame and lost an earlier one.
    Unsynced { frames: u32, end: u32 },
    /// Valid frames follow, and the bad frame had been synced. It is therefore damaged, and the frames after it may be
    /// the last good copy.
    Frames { frames: u32, end: u32 },
    /// A read error prevented the check.
    Unreadable,
}

impl Tail {
    /// Examines every index entry from number `walk.frames` on, the bytes of the valid ones, and the recorded synced
    /// length.
    pub fn behind(file: &ChunkFile, chunk: ChunkId, walk: &Walk) -> Tail {
        let mut last = None;
        for number in walk.frames..CHUNK_FRAMES_MAX {
            let matches = file.entry(number).and_then(|frame| Ok((frame, file.frame_bytes(number, &frame)?)));
            match matches {
                Ok((frame, bytes)) if frame.matches(chunk, &bytes) => last = Some((number + 1, frame.end())),
                Ok(_) | Err(ReadFault::Entry(_) | ReadFault::Short(_) | ReadFault::Digest { .. }) => {}
                Err(ReadFault::Io(_)) => return Tail::Unreadable,
            }
        }
        let Some((frames, end)) = last else { return Tail::Nothing };
        match file.noted_synced() {
            Ok(synced) if synced <= walk.len => Tail::Unsynced { frames, end },
            Ok(_) => Tail::Frames { frames, end },
            Err(_) => Tail::Unreadable,
        }
    }
}

impl ReadFault {
    /// Whether this fault, in a walk over an open chunk, appears to be only the end of the written data.
    pub fn is_plain_end(&self) -> bool {
        matches!(self, ReadFault::Entry(_) | ReadFault::Short(_))
    }
}
