//! The sizes of the directories in the file browser. The counts advance only while a browser asks for them.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use dfs_console::Size;
use dfs_meta::inspect::tree_size::TreeSize;
use dfs_meta::{Fault, View};
use dfs_proto::InodeId;

/// The time that one request may spend counting.
const SLICE: Duration = Duration::from_millis(250);
/// Work is followed by a pause this many times as long, so all browsers together use at most a fifth of a core.
const PAUSE_FACTOR: u32 = 4;
/// A result is reused for this long, plus `REUSE_FACTOR` times the work that it took.
const REUSE: Duration = Duration::from_secs(5);
const REUSE_FACTOR: u32 = 100;
/// Eight pages of the file browser.
const DIRECTORIES_MAX: usize = 4000;

struct Count {
    tree: TreeSize,
    work: Duration,
    advanced: Instant,
    /// The result of the previous count, and its time.
    previous: Option<(u64, Instant)>,
}

impl Count {
    fn new(directory: InodeId, now: Instant, previous: Option<(u64, Instant)>) -> Count {
        Count { tree: TreeSize::new(directory), work: Duration::ZERO, advanced: now, previous }
    }

    fn result(&self) -> Option<(u64, Instant)> {
        self.tree.is_complete().then_some((self.tree.bytes, self.advanced)).or(self.previous)
    }

    fn size(&self) -> Size {
        match self.result() {
            Some((bytes, at)) => Size { bytes, age_ms: Some(at.elapsed().as_millis() as u64) },
            None => Size { bytes: self.tree.bytes, age_ms: None },
        }
    }
}

#[derive(Default)]
pub struct Sizes {
    counts: BTreeMap<InodeId, Count>,
    paused_until: Option<Instant>,
}

impl Sizes {
    /// Continues to count these directories in turns, and returns what is known of each.
    pub fn advance(&mut self, view: &dyn View, directories: &[InodeId]) -> Result<BTreeMap<InodeId, Size>, Fault> {
        let start = Instant::now();
        if self.counts.len() > DIRECTORIES_MAX {
            self.counts.retain(|directory, _| directories.contains(directory));
        }
        for &directory in directories {
            let count = self.counts.entry(directory).or_insert_with(|| Count::new(directory, start, None));
            if start > count.advanced + REUSE + count.work * REUSE_FACTOR {
                *count = Count::new(directory, start, count.result());
            }
        }
        if self.paused_until.is_none_or(|until| until <= start) {
            let asked = self.counts.iter_mut().filter(|(directory, _)| directories.contains(directory));
            let mut turns: VecDeque<_> = asked.map(|(_, count)| count).filter(|it| !it.tree.is_complete()).collect();
            turns.make_contiguous().sort_by_key(|count| count.work);
            // Only a count that no browser asks for expires before its end.
            turns.iter_mut().for_each(|count| count.advanced = start);
            while let Some(count) = turns.pop_front().filter(|_| start.elapsed() < SLICE) {
                let before = Instant::now();
                count.tree.step(view)?;
                count.work += before.elapsed();
                turns.extend(Some(count).filter(|count| !count.tree.is_complete()));
            }
            self.paused_until = Some(Instant::now() + start.elapsed() * PAUSE_FACTOR);
        }
        Ok(directories.iter().map(|directory| (*directory, self.counts[directory].size())).collect())
    }
}
