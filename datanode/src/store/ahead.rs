//! Writes zeros ahead of the end of a chunk that gets many small syncs.
//!
//! If a write extends a file, its sync also waits for the file system's journal, which roughly doubles the latency. An
//! overwrite does not need the journal. The store therefore extends the file with zeros, enough for many syncs at once.
//! Readers of a chunk file ignore the zeros (`FORMAT.md`).

use std::ops::Range;

use dfs_proto::limits::{CHUNK_FRAMES_MAX, CHUNK_MAX};

/// After this many small syncs in a row, the store starts to write zeros ahead.
const HABIT: u32 = 4;
/// The largest sync that counts as small.
const FEW: u32 = 32 << 10;
/// How far ahead the zeros reach. This lasts for about sixty syncs of one page each, and costs the disk an extra 256
/// KiB.
const BYTES: u32 = 256 << 10;
const FRAMES: u32 = 128;

/// The index entries and the bytes of the chunk to fill with zeros.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Zeros {
    pub entries: Range<u32>,
    pub bytes: Range<u32>,
}

/// Tracks the zeros ahead of one open chunk.
#[derive(Default, Debug)]
pub struct Ahead {
    /// The number of consecutive small syncs.
    habit: u32,
    /// The frame number and the byte offset at which the zeros end.
    frames: u32,
    bytes: u32,
}

impl Ahead {
    /// Records a sync that covered `bytes` new bytes.
    pub fn note_sync(&mut self, bytes: u32) {
        self.habit = if bytes <= FEW { self.habit.saturating_add(1) } else { 0 };
    }

    /// The zeros to write now, for a chunk of `frames` frames and `bytes` bytes, of which `unsynced` are not synced.
    /// Once the chunk has outgrown the zeros, the next sync waits for the file system's journal anyway, so new zeros
    /// are written with it.
    pub fn due(&mut self, frames: u32, bytes: u32, unsynced: u32) -> Option<Zeros> {
        let inside = frames <= self.frames && bytes <= self.bytes;
        if self.habit < HABIT || unsynced > FEW || inside {
            return None;
        }
        self.frames = (frames + FRAMES).min(CHUNK_FRAMES_MAX);
        self.bytes = bytes.saturating_add(BYTES).min(CHUNK_MAX);
        Some(Zeros { entries: frames..self.frames, bytes: bytes..self.bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_syncs_a_little_at_a_time_gets_zeros_for_many_times() {
        let mut ahead = Ahead::default();
        let mut due = Vec::new();
        for number in 1..=200 {
            due.extend(ahead.due(number, number * 4100, 4100));
            ahead.note_sync(4100);
        }
        assert_eq!(due[0], Zeros { entries: 5..133, bytes: 20_500..20_500 + BYTES });
        assert_eq!(due.len(), 4, "one for 64 syncs");
        assert!(due.windows(2).all(|pair| pair[1].bytes.start - pair[0].bytes.end <= 4100));
    }

    #[test]
    fn who_writes_much_between_syncs_gets_none() {
        let mut ahead = Ahead::default();
        for number in 1..=100 {
            assert_eq!(ahead.due(number, number * 2 * FEW, 1), None);
            ahead.note_sync(if number % HABIT == 0 { 2 * FEW } else { 1 });
        }
        let mut ahead = Ahead { habit: HABIT, ..Ahead::default() };
        assert_eq!(ahead.due(1, 2 * FEW, 2 * FEW), None, "the habit is over, though no sync has told");
    }

    #[test]
    fn zeros_end_where_the_chunk_does() {
        let mut ahead = Ahead { habit: HABIT, ..Ahead::default() };
        let zeros = ahead.due(CHUNK_FRAMES_MAX - 1, CHUNK_MAX - 1, 1).unwrap();
        assert_eq!((zeros.entries.end, zeros.bytes.end), (CHUNK_FRAMES_MAX, CHUNK_MAX));
        assert_eq!(ahead.due(CHUNK_FRAMES_MAX, CHUNK_MAX, 1), None);
    }
}
