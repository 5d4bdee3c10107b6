//! Prefetches small files. Files written in sequence are adjacent in a chunk and are usually read in the same order.
//! After several reads in one region of a chunk, the client fetches the whole region.
//!
//! The cached data cannot become stale: chunk bytes never change, and a file's extents are looked up as usual.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::meta::ChunkLocation;
use dfs_proto::{ChunkId, Extent};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::inode::state::FileState;

/// Bytes of a stretch, which begins at a multiple of them: two milliseconds of a gigabit link.
const STRETCH: u32 = 256 << 10;

/// Of larger files a stretch has too few.
const FILE_MAX: u64 = 64 << 10;

/// Reads in a stretch that get their own bytes only: who reads here and there meets one twice by chance. Who comes
/// straight from the one in front, which was fetched, is not doubted.
const DOUBTS: u32 = 2;

/// Stretches that are remembered, in 12 MiB at most, and for how long: their chunk may have grown by then, or a failure be over.
const KEPT_MAX: usize = 32;
const KEPT: Duration = Duration::from_secs(2);

/// The verified bytes of a stretch, as far as the chunk went; none if they could not all be had.
type Fetched = Arc<OnceCell<Bytes>>;

/// The stretch that was read last is in front.
#[derive(Default)]
pub(super) struct Neighbours(VecDeque<Stretch>);

struct Stretch {
    chunk: ChunkId,
    /// Where in the chunk the last read began.
    offset: u32,
    since: Instant,
    doubts: u32,
    fetched: Fetched,
}

impl Neighbours {
    /// Notes a read. Returns the place for the bytes of its stretch, if they are worth having.
    fn note(&mut self, chunk: ChunkId, offset: u32, now: Instant) -> Option<Fetched> {
        self.0.retain(|stretch| now.duration_since(stretch.since) < KEPT);
        let is_before = |last: &Stretch| last.chunk == chunk && last.offset / STRETCH + 1 == offset / STRETCH;
        let goes_on = self.0.front().is_some_and(|last| last.doubts == 0 && is_before(last));
        let known = self.0.iter().position(|known| known.chunk == chunk && known.offset / STRETCH == offset / STRETCH);
        let (since, doubts, fetched) = match known.and_then(|at| self.0.remove(at)) {
            Some(known) => (known.since, known.doubts.saturating_sub(u32::from(known.offset != offset)), known.fetched),
            None => (now, if goes_on { 0 } else { DOUBTS }, Fetched::default()),
        };
        self.0.truncate(KEPT_MAX - 1);
        self.0.push_front(Stretch { chunk, offset, since, doubts, fetched: fetched.clone() });
        (doubts == 0).then_some(fetched)
    }
}

impl Client {
    /// The extent's bytes out of its stretch. `None`: they are to be fetched by themselves, which also finds out what is wrong
    /// if something is. Damage to a neighbour is not this file's.
    pub(super) async fn read_with_neighbours(
        self: &Arc<Self>,
        file: &FileState,
        location: &ChunkLocation,
        extent: &Extent,
        deadline: Deadline,
    ) -> Option<Bytes> {
        let start = extent.chunk_offset / STRETCH * STRETCH;
        let end = (start + STRETCH).min(location.len).min(self.reads.end_of(extent.chunk).unwrap_or(u32::MAX));
        let is_small = file.inner.lock().attr.size_bytes <= FILE_MAX;
        // In a file of this machine the kernel reads ahead.
        if !is_small || extent.chunk_end() > end || self.reads.reader.local.has(location) {
            return None;
        }
        let fetched = self.reads.neighbours.lock().note(extent.chunk, extent.chunk_offset, Instant::now())?;
        let stretch = Extent { chunk_offset: start, len: end - start, ..*extent };
        let deadline = Deadline::after(deadline.cap(self.reads.reader.overdue()));
        let fetch = || async {
            Box::pin(self.reads.reader.fetch_from_any(location, &stretch, deadline, None)).await.unwrap_or_default()
        };
        let wanted = (extent.chunk_offset - start) as usize..(extent.chunk_end() - start) as usize;
        // A copy: who keeps it is not to keep the whole stretch.
        fetched.get_or_init(fetch).await.get(wanted).map(Bytes::copy_from_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stretch_is_fetched_for_the_third_file_that_is_wanted_of_it() {
        let (mut neighbours, now) = (Neighbours::default(), Instant::now());
        let mut note = |(chunk, offset)| neighbours.note(ChunkId(chunk), offset, now);
        let not_yet = [(1, 0), (1, 0), (1, 0), (1, 100), (2, 200), (1, STRETCH)];
        assert!(not_yet.map(&mut note).iter().all(Option::is_none));
        assert!(Arc::ptr_eq(&note((1, 200)).unwrap(), &note((1, STRETCH - 1)).unwrap()));
        assert!(neighbours.note(ChunkId(1), 300, now + KEPT).is_none(), "it is forgotten");
    }

    #[test]
    fn who_goes_on_gets_the_next_stretch_at_once() {
        let (mut neighbours, now) = (Neighbours::default(), Instant::now());
        let places = [0, 1, 2, STRETCH, 2 * STRETCH, 4 * STRETCH, 5 * STRETCH];
        let fetched = places.map(|offset| neighbours.note(ChunkId(1), offset, now).is_some());
        assert_eq!(fetched, [false, false, true, true, true, false, false]);
    }

    #[test]
    fn who_reads_here_and_there_gets_no_more_than_he_wants() {
        let (mut neighbours, now) = (Neighbours::default(), Instant::now());
        let mut places = (0..1000).map(|n| n % (KEPT_MAX as u32 + 1) * STRETCH + n);
        assert!(places.all(|offset| neighbours.note(ChunkId(1), offset, now).is_none()));
        assert_eq!(neighbours.0.len(), KEPT_MAX);
    }
}
