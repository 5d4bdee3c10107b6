//! Detects a program that reads many files in any order, as a training job does, and chooses the files to open ahead for
//! it. Does no I/O and reads no clock.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_proto::limits::OPEN_AHEAD_MAX;
use dfs_rpc::Moment;

/// A scan begins after this many opens at the leader, and ends when no file is opened for `GAP`.
const STREAK: usize = 8;
const GAP: Duration = Duration::from_secs(1);

/// The pause after the metadata cache has overflowed. Prefetched files would then be dropped before they are used.
const OVERFLOW_PAUSE: Duration = Duration::from_secs(600);

/// The look-ups that can open their files before a program has to open another one. It allows for parallel readers.
const CREDIT_MAX: usize = 64;

/// Listed files that wait to be opened, and directories that are tracked.
const QUEUE_MAX: usize = 64 << 10;
const DIRECTORIES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Scan {
    misses: usize,
    last_miss: Option<InodeId>,
    last_open: Option<Moment>,
    paused_until: Option<Moment>,
    directories: HashMap<InodeId, Listing>,
    /// The next file is the last.
    queue: Vec<InodeId>,
    /// A batch is being opened in the background.
    has_batch: bool,
    /// Each open by a program lets one look-up open its file, so a program that only calls `stat` causes few opens.
    credit: usize,
}

struct Listing {
    /// The cookie after which the next page begins. `None` at the end, and while a page is on its way.
    next: Option<u64>,
    /// Misses that no listed file explains. At `patience` the directory has probably changed, and is listed again.
    misses: usize,
    /// It grows with every page, so a directory that keeps changing is listed ever more rarely.
    patience: usize,
}

impl Scan {
    /// A file was opened from the cache.
    pub fn hit(&mut self, now: Moment) {
        if self.last_open.replace(now).is_some_and(|last| now.since(last) > GAP) {
            self.misses = 0;
        }
        self.credit = (self.credit + 1).min(CREDIT_MAX);
    }

    /// The leader has to open this file. Returns whether a scan is under way.
    pub fn missed(&mut self, inode: InodeId, now: Moment) -> bool {
        self.hit(now);
        self.misses += usize::from(self.last_miss.replace(inode) != Some(inode));
        self.is_running(now)
    }

    fn is_running(&self, now: Moment) -> bool {
        self.misses >= STREAK && self.paused_until.is_none_or(|until| now >= until)
    }

    /// Whether a look-up should also open its file. That replaces the batches while an overflow pauses them.
    pub fn opens_with_lookup(&mut self, now: Moment) -> bool {
        let is_due = self.credit > 0
            && self.misses >= STREAK
            && self.last_open.is_some_and(|last| now.since(last) <= GAP)
            && self.paused_until.is_some_and(|until| now < until);
        self.credit -= usize::from(is_due);
        is_due
    }

    /// Whether to open a batch in the background now. Fewer files than a batch wait for the next miss, which costs no
    /// further request.
    pub fn begin_batch(&mut self, now: Moment) -> bool {
        let is_due = !self.has_batch && self.is_running(now) && self.queue.len() >= OPEN_AHEAD_MAX;
        self.has_batch |= is_due;
        is_due
    }

    pub fn end_batch(&mut self) {
        self.has_batch = false;
    }

    /// The cookie after which to list the directory of a missed file now, if at all.
    pub fn next_page(&mut self, directory: InodeId) -> Option<u64> {
        if self.directories.len() >= DIRECTORIES_MAX {
            self.directories.clear();
        }
        let listing =
            self.directories.entry(directory).or_insert(Listing { next: Some(0), misses: 0, patience: STREAK });
        listing.misses += usize::from(self.queue.is_empty() && listing.next.is_none());
        if listing.misses >= listing.patience {
            *listing = Listing { next: Some(0), misses: 0, patience: 2 * listing.patience };
        }
        listing.next.take_if(|_| self.queue.len() < QUEUE_MAX)
    }

    pub fn listed(&mut self, directory: InodeId, files: Vec<InodeId>, next: Option<u64>) {
        if let Some(listing) = self.directories.get_mut(&directory) {
            listing.next = next;
            listing.patience += files.len() / (4 * OPEN_AHEAD_MAX);
        }
        self.queue.extend(files.into_iter().rev());
    }

    pub fn next_file(&mut self) -> Option<InodeId> {
        self.queue.pop()
    }

    /// Cached opens were dropped, so every directory is worth listing again.
    pub fn restart(&mut self) {
        self.directories.clear();
        self.queue.clear();
    }

    pub fn overflowed(&mut self, now: Moment) {
        self.paused_until = Some(now + OVERFLOW_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Moment {
        Moment::from_boot(Duration::from_secs(secs))
    }

    #[test]
    fn only_different_files_in_quick_succession_start_a_scan_and_an_overflow_pauses_it() {
        let mut scan = Scan::default();
        assert!(!(0..20).any(|_| scan.missed(InodeId(5), at(0))));
        assert!(!(1..20).any(|number| scan.missed(InodeId(number), at(2 * number))));
        assert_eq!((0..20).position(|number| scan.missed(InodeId(number), at(50))), Some(STREAK - 1));
        scan.overflowed(at(50));
        assert!(!scan.missed(InodeId(99), at(50)));
    }

    #[test]
    fn look_ups_open_files_only_after_an_overflow_and_only_as_many_as_programs_open() {
        let mut scan = Scan::default();
        let open = |scan: &mut Scan, files: u64, secs| {
            for number in 0..files {
                scan.missed(InodeId(number), at(secs));
            }
        };
        let opening = |scan: &mut Scan, secs| (0..1000).filter(|_| scan.opens_with_lookup(at(secs))).count();
        open(&mut scan, 100, 0);
        assert_eq!(opening(&mut scan, 0), 0);
        scan.overflowed(at(0));
        assert_eq!(opening(&mut scan, 2), 0, "the program has stopped");
        open(&mut scan, 100, 2);
        assert_eq!(opening(&mut scan, 2), CREDIT_MAX);
        scan.hit(at(2));
        assert_eq!(opening(&mut scan, 2), 1);
        for (secs, expected) in [(599, CREDIT_MAX), (600, 0)] {
            open(&mut scan, 100, secs);
            assert_eq!(opening(&mut scan, secs), expected, "after {secs} s");
        }
    }

    #[test]
    fn a_running_scan_opens_one_full_batch_at_a_time_in_the_background() {
        let mut scan = Scan::default();
        scan.listed(InodeId(1), (0..OPEN_AHEAD_MAX as u64).map(InodeId).collect(), None);
        assert!(!scan.begin_batch(at(0)));
        assert!((0..20).any(|number| scan.missed(InodeId(number), at(0))));
        assert_eq!([scan.begin_batch(at(0)), scan.begin_batch(at(0))], [true, false]);
        scan.end_batch();
        assert!(scan.begin_batch(at(0)));
        scan.end_batch();
        scan.next_file();
        assert!(!scan.begin_batch(at(0)));
    }

    #[test]
    fn a_directory_that_keeps_causing_misses_is_listed_ever_more_rarely() {
        let mut scan = Scan::default();
        let listings: Vec<_> = (0..200).filter(|_| scan.next_page(InodeId(2)).is_some()).collect();
        assert_eq!(listings, [0, 8, 24, 56, 120]);
    }
}
