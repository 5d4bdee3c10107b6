//! Decides which bytes of a chunk to prefetch for the readers of small files. Does no I/O and reads no clock.
//!
//! * For a program that reads in any order, the client fetches the files that it has opened ahead, one mebibyte of a
//!   chunk at a time. They count against the read-ahead budget until they are read, and never displace each other.
//! * For a program that reads files in the order in which they were written, it fetches the range that follows. This
//!   needs no extents, so it also works where nothing is opened ahead: without a metadata cache, or in a second pass.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::READ_RANGES_MAX;
use dfs_proto::{ChunkId, Extent};
use futures::FutureExt;
use futures::channel::oneshot::{self, Receiver, Sender};
use futures::future::Shared;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// The opened files that begin in one such part of a chunk are fetched together.
const REGION: u32 = 1 << 20;

/// The reads that start a prefetch. A program that reads a few files makes two close reads by chance, but rarely three.
const EVIDENCE: usize = 3;

/// Opened files and regions that are tracked, in about 6 MiB. A full table is cleared.
const TRACKED_MAX: usize = 64 << 10;

/// What a prefetched file costs in addition to its bytes.
const FILE_OVERHEAD: u32 = 512;

/// How long a prefetched file waits for its reader while other small files are being read.
pub(super) const FILE_KEPT: Duration = Duration::from_secs(30);

/// A pass is over when no small file is read for this long. It is also the lifetime of a range.
const PAUSE: Duration = Duration::from_secs(2);

/// A range would hold too few larger files.
pub(super) const ORDERED_FILE_MAX: u64 = 64 << 10;

/// A read is in order if it begins this close to some of the latest reads.
const NEAR: u32 = 2 * ORDERED_FILE_MAX as u32;
const RECENT_MAX: usize = 32;

/// A reader's first range, which takes 2 ms on a gigabit link. The following ones are twice as long.
const RANGE: u32 = 256 << 10;

/// Ranges take at most 12 MiB. They are outside the read-ahead budget, which some clients set to zero.
const RANGES_MAX: usize = 16;

/// A chunk and an offset in it.
type Place = (ChunkId, u32);

#[derive(Default)]
pub(super) struct Plan {
    /// The files that were opened ahead, and are neither read nor fetched.
    opened: BTreeMap<Place, Extent>,
    /// The reads of this pass that no prefetch has served, by the start of their region.
    misses: HashMap<Place, usize>,
    files: HashMap<Place, (Piece, OwnedSemaphorePermit)>,
    /// The newest is first, here and in `recent`.
    ranges: VecDeque<Piece>,
    recent: VecDeque<(Place, Instant)>,
}

/// Bytes of a chunk that have arrived or are on their way.
#[derive(Clone)]
pub(super) struct Piece {
    extent: Extent,
    since: Instant,
    bytes: Shared<Receiver<Bytes>>,
}

/// Bytes of one chunk to fetch. After a failure, a sender gets fewer bytes or is dropped.
pub(super) enum Fetch {
    Range(Extent, Sender<Bytes>),
    Files(Vec<Extent>, Vec<Sender<Bytes>>),
}

impl Piece {
    fn new(extent: Extent, since: Instant) -> (Piece, Sender<Bytes>) {
        let (sender, receiver) = oneshot::channel();
        (Piece { extent, since, bytes: receiver.shared() }, sender)
    }

    fn covers(&self, wanted: &Extent) -> bool {
        let own = &self.extent;
        own.chunk == wanted.chunk && own.chunk_offset <= wanted.chunk_offset && wanted.chunk_end() <= own.chunk_end()
    }

    /// Waits for bytes that the piece covers. Returns a copy, so that the caller does not keep a whole range in memory.
    pub async fn read(self, wanted: &Extent) -> Option<Bytes> {
        let start = (wanted.chunk_offset - self.extent.chunk_offset) as usize;
        let bytes = self.bytes.await.ok()?;
        bytes.get(start..start + wanted.len as usize).map(Bytes::copy_from_slice)
    }
}

impl Plan {
    pub fn note_opened(&mut self, extent: Extent) {
        if self.opened.len() >= TRACKED_MAX {
            self.opened.clear();
        }
        let place = (extent.chunk, extent.chunk_offset);
        if !self.files.contains_key(&place) {
            self.opened.insert(place, extent);
        }
    }

    /// Notes a read. Returns the piece that covers it, and what the caller has to fetch. `chunk_len` is `None` if no range
    /// may be fetched for this read. `reserve` takes bytes from the read-ahead budget.
    pub fn read(
        &mut self,
        extent: &Extent,
        chunk_len: Option<u32>,
        now: Instant,
        reserve: impl FnOnce(u32) -> Option<OwnedSemaphorePermit>,
    ) -> (Option<Piece>, Option<Fetch>) {
        let place = (extent.chunk, extent.chunk_offset);
        self.opened.remove(&place);
        self.expire_ranges(now);
        let is_in_order = self.note_place(place, now);
        let file = self.files.remove(&place).map(|(piece, _)| piece).filter(|piece| piece.covers(extent));
        if let Some(piece) = file.or_else(|| self.range_with(extent).cloned()) {
            return (Some(piece), None);
        }
        match chunk_len.filter(|len| is_in_order && extent.chunk_end() <= *len) {
            Some(chunk_len) => {
                let range = self.range_for(extent, chunk_len);
                let (piece, sender) = Piece::new(range, now);
                self.ranges.truncate(RANGES_MAX - 1);
                self.ranges.push_front(piece.clone());
                (Some(piece), Some(Fetch::Range(range, sender)))
            }
            None => (None, self.fetch_files(place, now, reserve)),
        }
    }

    /// Drops the data that no program is likely to read any more.
    pub fn expire(&mut self, now: Instant) {
        self.expire_ranges(now);
        if self.recent.is_empty() {
            self.files = HashMap::new();
            self.misses = HashMap::new();
        }
        self.files.retain(|_, (piece, _)| now < piece.since + FILE_KEPT);
    }

    fn expire_ranges(&mut self, now: Instant) {
        self.ranges.retain(|range| now < range.since + PAUSE);
        self.recent.retain(|(_, at)| now < *at + PAUSE);
    }

    /// Returns whether a read at this place is in order.
    fn note_place(&mut self, place: Place, now: Instant) -> bool {
        self.recent.retain(|(other, _)| *other != place);
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front((place, now));
        let near = self.recent.iter().filter(|(other, _)| other.0 == place.0 && other.1.abs_diff(place.1) <= NEAR);
        near.count() >= EVIDENCE
    }

    fn range_with(&self, extent: &Extent) -> Option<&Piece> {
        self.ranges.iter().find(|range| range.covers(extent))
    }

    /// A first range is aligned, because the reader's direction is not known yet.
    fn range_for(&self, extent: &Extent, chunk_len: u32) -> Extent {
        let offset = extent.chunk_offset;
        let continues = self.ranges.iter().any(|Piece { extent: range, .. }| {
            range.chunk == extent.chunk && (range.chunk_offset..=range.chunk_end() + NEAR).contains(&offset)
        });
        let (start, len) = if continues { (offset, 2 * RANGE) } else { (offset / RANGE * RANGE, RANGE) };
        let end = (start + len).max(extent.chunk_end()).min(chunk_len);
        Extent { chunk_offset: start, len: end - start, ..*extent }
    }

    /// Counts a miss, and takes the opened files of its region if the budget has space for all of them.
    fn fetch_files(
        &mut self,
        (chunk, offset): Place,
        now: Instant,
        reserve: impl FnOnce(u32) -> Option<OwnedSemaphorePermit>,
    ) -> Option<Fetch> {
        if self.misses.len() >= TRACKED_MAX {
            self.misses.clear();
        }
        let start = offset / REGION * REGION;
        let misses = self.misses.entry((chunk, start)).or_default();
        *misses += 1;
        if *misses < EVIDENCE {
            return None;
        }
        let opened = self.opened.range((chunk, start)..(chunk, start + REGION)).map(|(_, extent)| *extent);
        let extents: Vec<_> = opened.filter(|extent| self.range_with(extent).is_none()).take(READ_RANGES_MAX).collect();
        if extents.is_empty() {
            return None;
        }
        let cost = |extent: &Extent| extent.len + FILE_OVERHEAD;
        let mut reserved = reserve(extents.iter().map(cost).sum())?;
        let mut senders = Vec::with_capacity(extents.len());
        for extent in &extents {
            let (place, (piece, sender)) = ((chunk, extent.chunk_offset), Piece::new(*extent, now));
            let share = reserved.split(cost(extent) as usize).expect("every file's cost is reserved");
            self.opened.remove(&place);
            self.files.insert(place, (piece, share));
            senders.push(sender);
        }
        Some(Fetch::Files(extents, senders))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;

    use super::*;

    /// A region has 16 such files, and a first range 4.
    const LEN: u32 = 64 << 10;
    const COST: usize = (LEN + FILE_OVERHEAD) as usize;

    fn file(number: u32) -> Extent {
        Extent { file_offset: 0, chunk: ChunkId(1), chunk_offset: number * LEN, len: LEN }
    }

    struct Rig {
        plan: Plan,
        budget: Arc<Semaphore>,
        chunk_len: Option<u32>,
        now: Instant,
    }

    impl Rig {
        fn new(opened_files: u32, budget_files: usize, chunk_len: Option<u32>) -> Rig {
            let mut plan = Plan::default();
            (0..opened_files).for_each(|number| plan.note_opened(file(number)));
            Rig { plan, budget: Arc::new(Semaphore::new(budget_files * COST)), chunk_len, now: Instant::now() }
        }

        /// Whether a prefetch serves the read, and how many files it starts to fetch.
        fn read(&mut self, number: u32) -> (bool, usize) {
            let reserve = |bytes| self.budget.clone().try_acquire_many_owned(bytes).ok();
            let (piece, fetch) = self.plan.read(&file(number), self.chunk_len, self.now, reserve);
            let files = match fetch {
                Some(Fetch::Range(range, _)) => (range.len / LEN) as usize,
                Some(Fetch::Files(extents, _)) => extents.len(),
                None => 0,
            };
            (piece.is_some(), files)
        }

        fn free_files(&self) -> usize {
            self.budget.available_permits() / COST
        }

        fn wait(&mut self, time: Duration) {
            self.now += time;
            self.plan.expire(self.now);
        }
    }

    #[test]
    fn a_full_budget_stops_the_prefetch_until_reads_have_freed_enough_of_it() {
        let mut rig = Rig::new(32, 22, None);
        assert_eq!([0, 5, 10].map(|number| rig.read(number)), [(false, 0), (false, 0), (false, 13)]);
        assert_eq!([16, 21, 26].map(|number| rig.read(number)), [(false, 0); 3]);
        assert_eq!([1, 2, 3].map(|number| rig.read(number)), [(true, 0); 3]);
        assert_eq!(rig.free_files(), 12);
        assert_eq!([31, 17, 4, 1].map(|number| rig.read(number)), [(false, 12), (true, 0), (true, 0), (false, 0)]);
    }

    #[test]
    fn unread_files_expire_soon_after_a_pass_and_later_during_one() {
        for (reads_go_on, kept) in [(false, PAUSE), (true, FILE_KEPT)] {
            let mut rig = Rig::new(16, 16, None);
            assert_eq!([0, 5, 10].map(|number| rig.read(number).1), [0, 0, 13]);
            for _ in 0..kept.as_secs() {
                assert_eq!(rig.free_files(), 3);
                if reads_go_on {
                    rig.read(100);
                }
                rig.wait(Duration::from_secs(1));
            }
            assert_eq!(rig.free_files(), 16);
        }
    }

    #[test]
    fn a_reader_in_order_gets_ranges_up_to_the_end_of_the_chunk_without_opens_or_a_budget() {
        let mut rig = Rig::new(0, 0, Some(14 * LEN));
        let fetched: Vec<_> = (0..14).map(|number| rig.read(number).1).collect();
        assert_eq!(fetched, [0, 0, 4, 0, 8, 0, 0, 0, 0, 0, 0, 0, 2, 0]);
        assert_eq!(rig.read(14), (false, 0), "the file is beyond the known end of the chunk");
        rig.wait(PAUSE);
        assert_eq!([13, 13, 13].map(|number| rig.read(number)), [(false, 0); 3], "one file is no sequence");
        assert_eq!([7, 6, 5, 4].map(|number| rig.read(number)), [(false, 0), (false, 0), (true, 4), (true, 0)]);
    }

    #[test]
    fn all_tables_are_bounded() {
        let mut rig = Rig::new(0, 0, Some(1000 * LEN));
        assert!((0..1000).filter(|number| rig.read(*number).1 > 0).count() > RANGES_MAX);
        assert_eq!((rig.plan.ranges.len(), rig.plan.recent.len()), (RANGES_MAX, RECENT_MAX));
        for chunk in (2..TRACKED_MAX as u64 + 10).map(ChunkId) {
            rig.plan.note_opened(Extent { chunk, ..file(1) });
            rig.plan.read(&Extent { chunk, ..file(0) }, None, rig.now, |_| None);
        }
        assert!(rig.plan.opened.len().max(rig.plan.misses.len()) <= TRACKED_MAX);
    }
}
