//! Holds the received but unwritten items of an append stream, and chooses the next disk job. It does no I/O.
//!
//! A datanode forwards frames from the same memory that it writes them from. Frames that the next datanode has
//! acknowledged are therefore verified, and need not be hashed again here, so a streaming datanode stays one step
//! behind the next one. It hashes short writes and the last bytes before a sync itself, because the writer is waiting
//! for those.

use std::collections::VecDeque;
use std::sync::Arc;

use super::intake::{Frames, Item};

/// The size of one disk job, which keeps its thread busy for about a millisecond.
const JOB_BYTES: usize = 1 << 20;

/// The size of a job when more data is waiting for a fast disk, which would be idle between two jobs.
const JOB_BYTES_LONG: usize = 4 << 20;

/// Frames of at least this many bytes are part of a stream.
pub const STREAMED_MIN: usize = 256 << 10;

/// The first job of a chunk may be a whole file, whose writer is waiting.
fn is_streamed(frames: &Frames) -> bool {
    frames.bytes.len() >= STREAMED_MIN && frames.end() as usize > JOB_BYTES
}

#[derive(Default)]
pub struct Backlog {
    items: VecDeque<Item>,
}

/// Frames to write, and the number of sync requests that one sync after them satisfies.
#[derive(Default)]
pub struct Job {
    pub frames: Vec<Arc<Frames>>,
    pub syncs: u32,
}

impl Backlog {
    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn push(&mut self, item: Item) {
        self.items.push_back(item);
    }

    /// The first frames, if they can wait for the next datanode to verify them. They can if more than one job's bytes
    /// precede the first sync, or if they are part of a stream that is not waiting for a sync.
    pub fn unhurried(&self) -> Option<&Frames> {
        let mut bytes = 0;
        let is_long = self.before_sync().any(|frames| {
            bytes += frames.bytes.len();
            bytes > JOB_BYTES
        });
        let has_stopped = matches!(self.items.back(), Some(Item::Sync));
        self.before_sync().next().filter(|first| is_long || is_streamed(first) && !has_stopped)
    }

    fn before_sync(&self) -> impl Iterator<Item = &Frames> {
        self.items.iter().map_while(|item| match item {
            Item::Frames(frames) => Some(&**frames),
            Item::Sync => None,
        })
    }

    /// Takes at least the first item. `verified` is the chunk offset up to which the next datanode has acknowledged.
    pub fn next_job(&mut self, verified: u32, is_disk_quick: bool) -> Job {
        // The end of a job that is not urgent. Such a job has no sync: the previous datanode may be waiting for the
        // acknowledgement of these frames, and would start its own sync only after this one.
        let reach = self.unhurried().map(|first| if first.end() <= verified { verified } else { u32::MAX });
        let most = if reach.is_some() && is_disk_quick { JOB_BYTES_LONG } else { JOB_BYTES };
        let belongs = |item: &Item, syncs: u32| match item {
            Item::Frames(frames) if syncs > 0 && is_streamed(frames) => false,
            Item::Frames(frames) => reach.is_none_or(|reach| frames.end() <= reach),
            Item::Sync => reach.is_none(),
        };
        let (mut job, mut bytes) = (Job::default(), 0);
        while bytes < most
            && let Some(item) = self.items.pop_front_if(|item| belongs(item, job.syncs))
        {
            match item {
                Item::Frames(frames) => {
                    bytes += frames.bytes.len();
                    job.frames.push(frames);
                }
                Item::Sync => job.syncs += 1,
            }
        }
        job
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC: u32 = 0;
    const MIB: u32 = 1 << 20;

    /// A backlog of items with these lengths.
    fn backlog(lens: &[u32]) -> Backlog {
        let mut end = 0;
        let item = |&len| {
            end += len;
            if len == SYNC { Item::Sync } else { Item::Frames(Arc::new(Frames::of_zeros(end - len, len))) }
        };
        Backlog { items: lens.iter().map(item).collect() }
    }

    /// How many items of frames and how many syncs each job has.
    fn jobs(lens: &[u32], verified: u32, is_disk_quick: bool) -> Vec<(usize, u32)> {
        let mut backlog = backlog(lens);
        let jobs = std::iter::from_fn(|| (backlog.len() > 0).then(|| backlog.next_job(verified, is_disk_quick)));
        jobs.map(|job| (job.frames.len(), job.syncs)).collect()
    }

    #[test]
    fn a_stream_waits_for_the_next_node_until_it_stops_for_a_sync() {
        for (lens, waits) in [(&[MIB, MIB][..], true), (&[MIB, MIB, SYNC, MIB], true), (&[MIB, MIB, SYNC], false)] {
            let mut backlog = backlog(lens);
            backlog.next_job(0, false);
            assert_eq!(backlog.unhurried().is_some(), waits, "{lens:?}");
        }
        assert_eq!(jobs(&[MIB, SYNC, MIB], 0, false), [(1, 0), (0, 1), (1, 0)]);
    }

    #[test]
    fn neither_the_last_bytes_nor_those_before_a_sync_wait_for_the_next_node() {
        for lens in [&[][..], &[MIB], &[9, 9], &[MIB, SYNC, MIB], &[SYNC, MIB, MIB]] {
            assert!(backlog(lens).unhurried().is_none(), "{lens:?}");
        }
        assert_eq!(backlog(&[9, MIB, SYNC]).unhurried().map(Frames::end), Some(9));
    }

    #[test]
    fn short_writes_are_one_job_with_their_syncs_and_long_ones_are_not() {
        assert_eq!(jobs(&[9, SYNC, 9, SYNC], 9, true), [(2, 2)]);
        assert_eq!(jobs(&[MIB, 9, SYNC], 0, true), [(2, 0), (0, 1)]);
    }

    #[test]
    fn what_is_verified_goes_first_and_what_is_not_goes_too() {
        assert_eq!(jobs(&[MIB; 8], 2 * MIB + 9, true), [(2, 0), (4, 0), (2, 0)]);
    }

    #[test]
    fn a_slow_disk_gets_no_more_at_once_than_its_deadline_is_meant_for() {
        assert_eq!(jobs(&[MIB; 3], 3 * MIB, false), [(1, 0); 3]);
    }
}
