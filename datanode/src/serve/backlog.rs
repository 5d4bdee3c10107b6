//! What has arrived on an append stream and is not written yet, and which of it is next. Decides and does no IO.
//!
//! The next node of a chain gets its bytes out of the very memory that this one writes from. What it has acknowledged is
//! thereby verified, and need not be hashed here again. So a node that is behind anyway stays a step behind the next one;
//! one that is not hashes by itself, and nobody waits longer for an answer.

use std::collections::VecDeque;
use std::sync::Arc;

use super::intake::{Frames, Item};

/// Bytes of one job for the disk: as much as keeps its thread busy for about a millisecond.
const JOB_BYTES: usize = 1 << 20;

/// The same where more than that waits for a quick disk, which has nothing to do between two jobs.
const JOB_BYTES_LONG: usize = 4 << 20;

#[derive(Default)]
pub struct Backlog {
    items: VecDeque<Item>,
}

/// Frames to write, and how many syncs one behind them answers.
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

    /// The first frames, if more than a job's worth waits in front of any sync: those are in no hurry.
    pub fn unhurried(&self) -> Option<&Frames> {
        let mut bytes = 0;
        let is_long = self.before_sync().any(|frames| {
            bytes += frames.bytes.len();
            bytes > JOB_BYTES
        });
        self.before_sync().next().filter(|_| is_long)
    }

    fn before_sync(&self) -> impl Iterator<Item = &Frames> {
        self.items.iter().map_while(|item| match item {
            Item::Frames(frames) => Some(&**frames),
            Item::Sync => None,
        })
    }

    /// Takes at least the first item. `verified`: up to where in the chunk the next node has acknowledged.
    pub fn next_job(&mut self, verified: u32, is_disk_quick: bool) -> Job {
        // Up to where a job without hurry goes. It has no sync: the node in front may be waiting to hear of its frames, and
        // would only begin its own sync when this one is over.
        let reach = self.unhurried().map(|first| if first.end() <= verified { verified } else { u32::MAX });
        let most = if reach.is_some() && is_disk_quick { JOB_BYTES_LONG } else { JOB_BYTES };
        let belongs = |item: &mut Item| match item {
            Item::Frames(frames) => reach.is_none_or(|reach| frames.end() <= reach),
            Item::Sync => reach.is_none(),
        };
        let (mut job, mut bytes) = (Job::default(), 0);
        while bytes < most
            && let Some(item) = self.items.pop_front_if(belongs)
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

    /// Of items with so many bytes.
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
