//! Detects sequential reads, and holds the blocks that are prefetched for them.
//!
//! One request at a time is limited by latency; several concurrent blocks are limited by bandwidth. Blocks hold
//! verified, committed data of one version of the file.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::ranges::RangeSet;
use futures::future::{BoxFuture, Shared};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::chunk::read_order::{End, Turn};
use crate::error::{Error, Result};
use crate::flow::Flow;

/// The size of a block in bytes. It is what the client reads from a datanode in one stream, and what the kernel
/// requests at once.
pub(crate) const BLOCK: u64 = 1 << 20;

/// Blocks ahead of a reader, unless the file's rate and latency need more.
pub(crate) const AHEAD_USUAL: u64 = 8;
const AHEAD_MAX: u64 = 48;

/// On a slow link, the client prefetches only what arrives in this time. The blocks share the link with the reads that the
/// kernel waits for before it reports a close.
const AHEAD_TIME_MAX: Duration = Duration::from_secs(1);
const AHEAD_ON_SLOW_LINK: u64 = 2;

/// A file keeps this many blocks however old they are. It keeps more while readers are approaching them.
const KEPT_MAX: usize = 24;

/// A block that has been in no reader's window for this long is probably not going to be read.
const UNUSED: Duration = Duration::from_secs(2);

/// The streams of one handle, which threads can share.
const STREAMS_MAX: usize = 128;

/// A stream that others interrupt must continue exactly this often. Among many random reads, some do so once by chance.
const CONTINUATIONS_MIN: u32 = 3;

/// Separate runs of blocks that are remembered as read.
const BEGUN_MAX: usize = 1024;

/// How far from the expected offset a read may start and still count as sequential, because the kernel's threads
/// reorder an application's reads. Long reads come from the kernel's own readahead, and more of them are in flight at
/// once.
const SLACK: u64 = 2 * BLOCK;
const SLACK_OF_LONG: u64 = 8 * BLOCK;
const LONG: u64 = BLOCK;

/// After a seek, this many small reads must be sequential before the client prefetches. Some random reads are close
/// together by chance, and each such case would waste two blocks.
const DOUBTS: u32 = 3;
const SMALL: u64 = 128 << 10;

pub(crate) type Reading = Shared<BoxFuture<'static, Result<Front>>>;

/// The readable prefix of a range: all of its bytes, or those before the first unreadable byte.
#[derive(Clone, Debug)]
pub(crate) struct Front {
    pub bytes: Bytes,
    /// The error that ended the prefix.
    pub rest: Option<Error>,
}

impl Front {
    pub fn all(bytes: Bytes) -> Front {
        Front { bytes, rest: None }
    }

    /// The whole range, or the error.
    pub fn complete(self) -> Result<Bytes> {
        self.rest.map_or(Ok(self.bytes), Err)
    }

    /// The readable prefix, or the error if the prefix is empty.
    pub fn some(self) -> Result<Bytes> {
        match self.rest {
            Some(error) if self.bytes.is_empty() => Err(error),
            _ => Ok(self.bytes),
        }
    }

    /// At most the first `len` bytes.
    pub fn cut(self, len: u64) -> Front {
        if len > self.bytes.len() as u64 { self } else { Front::all(self.bytes.slice(..len as usize)) }
    }

    /// Concatenates consecutive ranges, up to and including the first incomplete one.
    pub fn join(fronts: Vec<Front>) -> Front {
        let rest = fronts.iter().find_map(|front| front.rest.clone());
        let many = fronts.iter().position(|front| front.rest.is_some()).map_or(fronts.len(), |at| at + 1);
        let mut parts: Vec<Bytes> = fronts.into_iter().take(many).map(|front| front.bytes).collect();
        let bytes = if parts.len() == 1 { parts.swap_remove(0) } else { Bytes::from(parts.concat()) };
        Front { bytes, rest }
    }
}

/// Where a handle has been reading.
#[derive(Default, Debug)]
pub(crate) struct Sequential {
    /// The file's `Flow::window_bytes`.
    pub window_bytes: u64,
    latest: Stream,
    /// Most recent first.
    earlier: VecDeque<Stream>,
}

#[derive(Clone, Copy, Default, Debug)]
struct Stream {
    /// Reads that began exactly where it ended.
    continuations: u32,
    /// Where the furthest read ended.
    next: u64,
    /// The number of blocks to prefetch. It doubles while reads stay sequential.
    ahead: u64,
    /// How many more sequential small reads are needed before prefetching starts.
    doubts: u32,
    /// Where the reads began after the last jump.
    jumped_to: Option<u64>,
}

impl Sequential {
    /// Records a read of `[start, end)`. If the handle reads sequentially, returns the blocks to prefetch. They exclude
    /// blocks that a read has already passed, which would not be used.
    pub fn advance(&mut self, start: u64, end: u64) -> Option<Range<u64>> {
        if self.latest.is_continued(start, end) {
            return self.latest.advance(start, end, self.window_bytes);
        }
        let found = self.earlier.iter().position(|stream| stream.is_continued(start, end));
        let found = found.and_then(|index| self.earlier.remove(index));
        if self.latest.next > 0 {
            self.earlier.truncate(STREAMS_MAX - 1);
            self.earlier.push_front(self.latest);
        }
        if let Some(stream) = found
            && !self.latest.is_near(start, end)
        {
            self.latest = stream;
            return self
                .latest
                .advance(start, end, self.window_bytes)
                .filter(|_| self.latest.continuations >= CONTINUATIONS_MIN);
        }
        self.latest.advance(start, end, self.window_bytes)
    }
}

impl Stream {
    /// The kernel can swap neighbouring reads.
    fn is_continued(&self, start: u64, end: u64) -> bool {
        start == self.next || self.continuations >= CONTINUATIONS_MIN && start.abs_diff(self.next) <= 2 * (end - start)
    }

    fn is_near(&self, start: u64, end: u64) -> bool {
        start.abs_diff(self.next) <= if end - start >= LONG { SLACK_OF_LONG } else { SLACK }
    }

    fn advance(&mut self, start: u64, end: u64, window_bytes: u64) -> Option<Range<u64>> {
        if !self.is_near(start, end) {
            *self = Stream { continuations: 0, next: end, ahead: 0, doubts: DOUBTS, jumped_to: Some(start) };
            return None;
        }
        self.continuations = self.continuations.saturating_add(u32::from(start == self.next));
        // The first read of a handle at the start of a file may be its only one.
        let first = self.next == 0;
        self.next = self.next.max(end);
        if end - start <= SMALL && self.doubts > 0 {
            self.doubts -= 1;
            return None;
        }
        self.doubts = 0;
        if first {
            return None;
        }
        // The kernel cuts one long random read into many short ones, so after a jump the bytes count, not the reads.
        let earned = self.jumped_to.map_or(AHEAD_USUAL.max(self.next / BLOCK), |start| (self.next - start) / BLOCK);
        self.ahead = (self.ahead * 2).min(earned).clamp(1, (window_bytes / BLOCK).clamp(AHEAD_USUAL, AHEAD_MAX));
        let behind = end.div_ceil(BLOCK);
        Some(behind.max(self.next / BLOCK)..behind + self.ahead)
    }
}

#[derive(Default)]
pub(crate) struct Blocks {
    blocks: BTreeMap<u64, Block>,
    /// The blocks whose first byte a program has read. Fetching one of them whole would fetch that part twice.
    begun: RangeSet,
    pub flow: Flow,
}

struct Block {
    reading: Reading,
    used: Instant,
    /// The number of bytes that no reader has received yet.
    unread: usize,
    /// Signals when the next block may be read from the same disk.
    end: Arc<End>,
    _room: OwnedSemaphorePermit,
}

impl Blocks {
    pub fn clear(&mut self) {
        self.blocks.clear();
        self.begun.clear();
    }

    /// Notes a read of `[start, end)`. One that repeats an earlier read begins another pass over the blocks that follow.
    pub fn note_read(&mut self, start: u64, end: u64) {
        let (first, after) = (start.div_ceil(BLOCK), end.div_ceil(BLOCK));
        if first == after {
            return;
        }
        if let Some((_, run_end)) = self.begun.containing(first) {
            self.begun.remove(first, run_end);
        }
        if self.begun.len() >= BEGUN_MAX {
            self.begun.clear();
        }
        self.begun.insert(first, after);
    }

    /// How many blocks ahead of a reader the file's rate allows.
    pub fn ahead_max(&self) -> u64 {
        self.flow.bytes_in(AHEAD_TIME_MAX).map_or(u64::MAX, |bytes| (bytes / BLOCK).max(AHEAD_ON_SLOW_LINK))
    }

    pub fn is_begun(&self, index: u64) -> bool {
        self.begun.containing(index).is_some()
    }

    /// Drops the blocks beyond `KEPT_MAX` that no reader is approaching.
    pub fn drop_unused(&mut self, now: Instant) {
        while self.blocks.len() >= KEPT_MAX
            && let Some((&oldest, block)) = self.blocks.iter().min_by_key(|(_, block)| block.used)
            && now >= block.used + UNUSED
        {
            self.blocks.remove(&oldest);
        }
    }

    pub fn remove(&mut self, index: u64) {
        self.blocks.remove(&index);
    }

    /// Whether all these blocks are cached or being fetched.
    pub fn have(&self, mut wanted: RangeInclusive<u64>) -> bool {
        !self.blocks.is_empty() && wanted.all(|index| self.blocks.contains_key(&index))
    }

    pub fn get(&mut self, index: u64) -> Option<Reading> {
        let block = self.blocks.get_mut(&index)?;
        block.used = Instant::now();
        Some(block.reading.clone())
    }

    /// Counts `len` bytes of a block as read. A fully read block is dropped to free its memory, because the reader has
    /// the data.
    pub fn was_read(&mut self, index: u64, len: usize) {
        if let Some(block) = self.blocks.get_mut(&index) {
            block.unread = block.unread.saturating_sub(len);
            if block.unread == 0 {
                self.remove(index);
            }
        }
    }

    /// The turn for fetching this block, which follows that of the previous block.
    pub fn turn(&self, index: u64) -> Turn {
        let before = index.checked_sub(1).and_then(|before| self.blocks.get(&before));
        Turn::behind(before.map(|block| block.end.clone()))
    }

    pub fn insert(&mut self, index: u64, reading: Reading, end: Arc<End>, room: OwnedSemaphorePermit) {
        let unread = room.num_permits();
        self.blocks.insert(index, Block { reading, used: Instant::now(), unread, end, _room: room });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn reading_ahead_grows_with_a_sequence_and_stops_with_it() {
        let mut sequential = Sequential::default();
        let step = 256 << 10;
        let ahead: Vec<_> = (0..6).map(|i| sequential.advance(i * step, (i + 1) * step)).collect();
        assert_eq!(ahead, [None, Some(1..2), Some(1..3), Some(1..5), Some(2..10), Some(2..10)]);
        assert_eq!(sequential.advance(7 * step, 8 * step), Some(2..10), "two reads swapped by the kernel");
        assert_eq!(sequential.advance(6 * step, 7 * step), Some(2..10));
        assert_eq!(sequential.advance(1 << 40, (1 << 40) + 4096), None, "a jump");
        let jumped_to = (1 << 40) / BLOCK;
        assert_eq!(sequential.advance((1 << 40) + 4096, (1 << 40) + step), Some(jumped_to + 1..jumped_to + 2));
    }

    #[test]
    fn small_reads_that_are_close_by_chance_are_no_sequence() {
        let mut sequential = Sequential::default();
        let mut read = |page: u64| sequential.advance(page * 4096, (page + 1) * 4096);
        assert_eq!([9000, 20, 200, 7000, 7100, 100, 1, 300].map(&mut read), [const { None }; 8]);
        assert_eq!([7000, 7001, 7002, 7003].map(&mut read), [const { None }; 4]);
        assert!(read(7004).is_some(), "three have gone on");
    }

    #[test]
    fn nothing_is_read_ahead_of_a_late_read_that_another_has_passed() {
        let mut sequential = Sequential::default();
        let mut read = |index: u64| sequential.advance(index * BLOCK, (index + 1) * BLOCK);
        assert_eq!([read(0), read(5)], [None, Some(6..7)]);
        assert_eq!(read(1).map(|blocks| blocks.count()), Some(0), "it goes on all the same");
        assert_eq!([read(2), read(3), read(4)], [Some(6..7), Some(6..12), Some(6..13)]);
    }

    #[test]
    fn what_somebody_has_got_takes_no_room() {
        let (mut blocks, room) = (Blocks::default(), Arc::new(tokio::sync::Semaphore::new(10)));
        for index in 0..2 {
            let reading = futures::future::ready(Ok(Front::all(vec![0; 5].into()))).boxed().shared();
            let end = blocks.turn(index).end();
            blocks.insert(index, reading, end, room.clone().try_acquire_many_owned(5).unwrap());
        }
        assert!(blocks.have(0..=1) && !blocks.have(1..=2));
        blocks.was_read(0, 3);
        assert_eq!(room.available_permits(), 0);
        blocks.was_read(0, 2);
        assert_eq!(room.available_permits(), 5);
        assert!(blocks.get(0).is_none() && blocks.get(1).is_some());
    }

    #[test]
    fn blocks_are_read_behind_their_neighbours() {
        let (mut blocks, room) = (Blocks::default(), Arc::new(tokio::sync::Semaphore::new(10)));
        let first = blocks.turn(7);
        let reading = futures::future::ready(Ok(Front::all(Bytes::new()))).boxed().shared();
        blocks.insert(7, reading, first.end(), room.try_acquire_many_owned(1).unwrap());
        assert!(blocks.turn(8).follows(&first));
        assert!(!blocks.turn(9).follows(&first) && !blocks.turn(7).follows(&first));
    }

    #[test]
    fn what_the_kernel_reads_ahead_itself_goes_on_in_any_order() {
        let mut sequential = Sequential::default();
        sequential.advance(0, BLOCK);
        for index in [5, 1, 8, 3, 2, 7, 4, 6, 12, 9] {
            assert!(sequential.advance(index * BLOCK, (index + 1) * BLOCK).is_some(), "{index}");
        }
        assert_eq!(sequential.advance(30 * BLOCK, 31 * BLOCK), None);
        let mut strides = (0..8).map(|step| sequential.advance(step * 4 * BLOCK, step * 4 * BLOCK + BLOCK / 4));
        assert!(strides.all(|ahead| ahead.is_none()), "who leaves out most of a file does not want it");
    }
}
