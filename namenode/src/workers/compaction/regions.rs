//! The regions of files that wait to be defragmented.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use dfs_meta::{Fault, View};
use dfs_planner::compaction::defragment::{self, Step};
use dfs_planner::compaction::{CompactionPlan, Conditions};
use dfs_proto::InodeId;
use dfs_proto::limits::DEFRAGMENT_REGION_BYTES;

/// A region is defragmented at most once in this time, because a database may fragment it again at once.
const COOLDOWN: Duration = Duration::from_secs(600);
/// Regions that wait or cool down: 256 GiB of files.
const REGIONS_MAX: usize = 4096;
/// Regions that one search examines.
const STEPS_MAX: usize = 16;

/// All times are durations since the start of the term.
#[derive(Default)]
pub struct Regions {
    /// What remains of each region, and when it was reported. Oldest first.
    waiting: VecDeque<(InodeId, Range<u64>, Duration)>,
    /// By inode and start.
    reported: BTreeMap<(InodeId, u64), Duration>,
}

impl Regions {
    pub fn add(&mut self, reads: impl IntoIterator<Item = (InodeId, u64)>, now: Duration) {
        self.reported.retain(|_, at| now < *at + COOLDOWN);
        for (inode, offset) in reads {
            let start = offset - offset % DEFRAGMENT_REGION_BYTES;
            let has_space = self.waiting.len().max(self.reported.len()) < REGIONS_MAX;
            if has_space && !self.reported.contains_key(&(inode, start)) {
                self.reported.insert((inode, start), now);
                self.waiting.push_back((inode, start..start.saturating_add(DEFRAGMENT_REGION_BYTES), now));
            }
        }
    }

    /// Plans the next compaction for a region that was reported at `before` or earlier.
    pub fn plan(
        &mut self,
        view: &dyn View,
        conditions: &Conditions<'_>,
        before: Duration,
    ) -> Result<Option<CompactionPlan>, Fault> {
        let (mut position, mut blocked) = (0, Vec::new());
        for _ in 0..STEPS_MAX {
            // The regions of one file mostly use the same chunks.
            position += self.waiting.range(position..).take_while(|(inode, ..)| blocked.contains(inode)).count();
            let Some((inode, range, _)) = self.waiting.get_mut(position).filter(|(.., at)| *at <= before) else {
                break;
            };
            match defragment::step(view, *inode, range.clone(), conditions)? {
                Step::Wait => blocked.push(*inode),
                Step::Advance { plan, next } => {
                    range.start = next;
                    if next >= range.end {
                        self.waiting.remove(position);
                    }
                    if plan.is_some() {
                        return Ok(plan);
                    }
                }
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_is_queued_once_per_cooldown_and_the_queue_is_bounded() {
        let (mut regions, file) = (Regions::default(), InodeId(5));
        regions.add([(file, 1), (file, DEFRAGMENT_REGION_BYTES - 1), (file, u64::MAX)], Duration::ZERO);
        assert_eq!(regions.waiting.len(), 2);
        assert_eq!(regions.waiting[0].1, 0..DEFRAGMENT_REGION_BYTES);
        regions.waiting.clear();
        regions.add([(file, 7)], COOLDOWN / 2);
        assert!(regions.waiting.is_empty());
        regions.add([(file, 7)], COOLDOWN);
        assert_eq!(regions.waiting.len(), 1);
        regions.add((0..2 * REGIONS_MAX as u64).map(|inode| (InodeId(inode), 0)), COOLDOWN);
        assert_eq!((regions.waiting.len(), regions.reported.len()), (REGIONS_MAX, REGIONS_MAX));
    }
}
