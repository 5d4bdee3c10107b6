//! Large writes that bypass the page cache (`O_DIRECT`).
//!
//! Streamed data is never overwritten, and is rarely read soon. In the page cache it would evict data that is being
//! read, and copying it there takes the processor longer than a fast disk needs to store it. On a slow disk, however,
//! the cache absorbs bursts and sorts the writes of concurrent streams. A volume therefore uses direct writes only
//! while they complete quickly.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::FrameHeader;
use dfs_rpc::buffers::{Buffer, PAGE};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::io::Errno;
use tokio::time::Instant;
use tracing::{debug, info};

/// Smaller writes gain nothing, because the disk's latency exceeds the time of the copy.
const BULK_MIN: usize = 256 << 10;
/// The bytes of one system call.
const PIECE: usize = 1 << 20;
/// If 1 MiB takes longer than this on average, the disk is slow or is seeking between too many writers. Several writers
/// that share a good disk stay below it, even while the disk syncs for others.
const SLOW: Duration = Duration::from_millis(30);
/// The most time that one write adds to the average. A disk that stalls briefly is not slow, and the page cache would
/// not help.
const SLOWEST: Duration = Duration::from_millis(100);
/// How long a slow volume is written through the page cache before direct writes are tried again.
const PROBATION: Duration = Duration::from_secs(10);
/// The weight of the newest write in the moving average.
const NEWEST: f64 = 1.0 / 32.0;

/// For this long after a small sync, the volume's streams keep the disk's queue short, because the next sync waits in it.
const YIELDING: Duration = Duration::from_millis(50);
/// A stream then has one write in flight, of about this duration and at least this size.
const YIELDING_WRITE: Duration = Duration::from_micros(500);
const YIELDING_BYTES_MIN: usize = 128 << 10;

/// The state of one volume's direct writes.
#[derive(Default, Debug)]
pub struct Bulk {
    pace: Mutex<BulkPace>,
}

/// Decides from the latency of direct writes whether to use them.
#[derive(Default, Debug)]
struct BulkPace {
    /// The moving average of the seconds per MiB.
    average: f64,
    /// Writes go through the page cache until this time.
    cached_until: Option<Instant>,
    /// The file system does not support direct writes.
    refused: bool,
    small_sync: Option<Instant>,
}

/// A chunk file, opened for direct writes as well.
#[derive(Debug)]
pub struct BulkFile {
    file: File,
    bulk: Arc<Bulk>,
    /// Writes in flight.
    writing: AtomicU32,
    /// Held for each short write.
    yielding: Mutex<()>,
}

impl Bulk {
    /// Opens a chunk file for direct writes. Returns `None` if the file system does not support them.
    pub fn open(self: &Arc<Bulk>, path: &Path) -> Option<BulkFile> {
        if self.pace.lock().refused {
            return None;
        }
        let flags = OFlags::DIRECT.bits() as i32;
        match OpenOptions::new().write(true).custom_flags(flags).open(path) {
            Ok(file) => {
                Some(BulkFile { file, bulk: self.clone(), writing: AtomicU32::new(0), yielding: Mutex::new(()) })
            }
            Err(error) => {
                self.refused(&error);
                None
            }
        }
    }

    pub fn note_small_sync(&self) {
        self.pace.lock().small_sync = Some(Instant::now());
    }

    fn refused(&self, error: &io::Error) {
        if !std::mem::replace(&mut self.pace.lock().refused, true) {
            info!(%error, "direct I/O is unavailable; large writes will use the page cache");
        }
    }
}

impl BulkFile {
    fn is_direct(&self) -> bool {
        self.bulk.pace.lock().is_direct(Instant::now())
    }

    /// Extends the file if direct writes are in use. After a failure, the writes extend it themselves.
    pub fn preallocate(&self, offset: u64, len: u64) {
        if self.is_direct()
            && let Err(error) = fallocate(&self.file, FallocateFlags::empty(), offset, len)
        {
            debug!(%error, "cannot preallocate a chunk file");
        }
    }

    /// Writes the slices and records the duration. Overlapping writes share the disk, which does not make it slow.
    fn write_timed(&self, mut slices: Vec<IoSlice>, offset: u64) -> io::Result<()> {
        let len = slices.iter().map(|slice| slice.len()).sum();
        let (started, at_start) = (Instant::now(), self.writing.fetch_add(1, Ordering::Relaxed) + 1);
        let written = self.write_slices(&mut slices, offset);
        let sharing = self.writing.fetch_sub(1, Ordering::Relaxed).max(at_start);
        written.map(|()| self.bulk.pace.lock().took(len, started.elapsed() / sharing, Instant::now()))
    }

    /// Writes the frames' bytes contiguously from the file offset `offset`, and returns whether it did. If the data is
    /// small or unaligned, or the page cache is the better choice, the caller must write all of it from `offset`.
    pub fn write(&self, frames: &[(FrameHeader, Bytes)], offset: u64) -> io::Result<bool> {
        let len: usize = frames.iter().map(|(_, bytes)| bytes.len()).sum();
        let aligned = offset.is_multiple_of(PAGE as u64) && len.is_multiple_of(PAGE);
        if len < BULK_MIN || !aligned || !self.is_direct() {
            return Ok(false);
        }
        let written = match lie_at_pages(frames) {
            true => self.write_timed(frames.iter().map(|(_, bytes)| IoSlice::new(bytes)).collect(), offset),
            false => self.write_pieces(frames, offset),
        };
        match written {
            // The file system accepted the flag at open, but refuses the write.
            Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => {
                self.bulk.refused(&error);
                Ok(false)
            }
            other => other.map(|()| true),
        }
    }

    /// Writes frames whose memory is not aligned for direct I/O, through a buffer that is.
    fn write_pieces(&self, frames: &[(FrameHeader, Bytes)], mut offset: u64) -> io::Result<()> {
        let mut buffer = Buffer::with_capacity(PIECE);
        let piece = buffer.grow(PIECE);
        let mut filled = 0;
        let mut rest = frames.iter().map(|(_, bytes)| bytes.as_ref()).peekable();
        while let Some(mut bytes) = rest.next() {
            while !bytes.is_empty() {
                let (now, later) = bytes.split_at(bytes.len().min(PIECE - filled));
                piece[filled..filled + now.len()].copy_from_slice(now);
                (filled, bytes) = (filled + now.len(), later);
                if filled == PIECE || (bytes.is_empty() && rest.peek().is_none()) {
                    self.write_timed(piece[..filled].chunks(YIELDING_BYTES_MIN).map(IoSlice::new).collect(), offset)?;
                    (offset, filled) = (offset + filled as u64, 0);
                }
            }
        }
        Ok(())
    }

    fn write_slices(&self, mut slices: &mut [IoSlice], mut offset: u64) -> io::Result<()> {
        while !slices.is_empty() {
            let limit = self.bulk.pace.lock().write_limit(Instant::now());
            let (count, len) = prefix(slices, limit.unwrap_or(usize::MAX));
            let (now, later) = std::mem::take(&mut slices).split_at_mut(count);
            let _alone = limit.map(|_| self.yielding.lock());
            write_all_vectored_at(&self.file, now, offset)?;
            (slices, offset) = (later, offset + len as u64);
        }
        Ok(())
    }
}

/// The count and the total length of the first slices that add up to `wanted` bytes, or of all slices if they have
/// fewer.
fn prefix(slices: &[IoSlice], wanted: usize) -> (usize, usize) {
    slices
        .iter()
        .fold((0, 0), |(count, len), slice| if len < wanted { (count + 1, len + slice.len()) } else { (count, len) })
}

/// Whether the frames' memory is aligned for direct I/O.
fn lie_at_pages(frames: &[(FrameHeader, Bytes)]) -> bool {
    frames.iter().all(|(_, bytes)| bytes.len().is_multiple_of(PAGE) && bytes.as_ptr().align_offset(PAGE) == 0)
}

/// Writes all slices contiguously.
pub fn write_all_vectored_at(file: &File, mut slices: &mut [IoSlice], mut offset: u64) -> io::Result<()> {
    // The kernel accepts at most this many slices in one call (`IOV_MAX`).
    const PIECES_MAX: usize = 1024;
    while !slices.is_empty() {
        let pieces = slices.len().min(PIECES_MAX);
        match rustix::io::pwritev(file, &slices[..pieces], offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                offset += n as u64;
                IoSlice::advance_slices(&mut slices, n);
            }
            Err(Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

impl BulkPace {
    fn is_direct(&mut self, now: Instant) -> bool {
        if self.cached_until.is_some_and(|until| until <= now) {
            *self = BulkPace { refused: self.refused, ..BulkPace::default() };
        }
        !self.refused && self.cached_until.is_none()
    }

    /// The size of the next write, if small syncs limit it.
    fn write_limit(&self, now: Instant) -> Option<usize> {
        self.small_sync.filter(|at| now.saturating_duration_since(*at) < YIELDING)?;
        let bytes = PIECE as f64 * YIELDING_WRITE.as_secs_f64() / self.average;
        Some((bytes as usize).clamp(YIELDING_BYTES_MIN, PIECE))
    }

    fn took(&mut self, bytes: usize, took: Duration, now: Instant) {
        let newest = (took.as_secs_f64() * (PIECE as f64 / bytes as f64)).min(SLOWEST.as_secs_f64());
        self.average += (newest - self.average) * NEWEST;
        if self.average > SLOW.as_secs_f64() && self.cached_until.is_none() {
            self.cached_until = Some(now + PROBATION);
            debug!(ms_per_megabyte = 1e3 * self.average, "direct writes are slow; temporarily using the page cache");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::ChunkId;

    #[test]
    fn a_slow_disk_is_written_through_the_page_cache_for_a_while() {
        let (start, quick) = (Instant::now(), SLOW / 2);
        let mut pace = BulkPace::default();
        for _ in 0..1000 {
            pace.took(PIECE, quick, start);
        }
        assert!(pace.is_direct(start));
        // One stall does not make the disk count as slow.
        pace.took(PIECE, Duration::from_secs(3), start);
        assert!(pace.is_direct(start));
        for _ in 0..12 {
            pace.took(PIECE / 2, SLOW * 2, start);
        }
        assert!(!pace.is_direct(start));
        assert!(!pace.is_direct(start + PROBATION - Duration::from_millis(1)));
        assert!(pace.is_direct(start + PROBATION));
        pace.took(PIECE, SLOW * 16, start + PROBATION);
        assert!(pace.is_direct(start + PROBATION), "it starts anew");
        pace.refused = true;
        assert!(!pace.is_direct(start + 10 * PROBATION));
    }

    #[test]
    fn writes_are_short_only_beside_small_syncs_on_a_busy_disk() {
        let (now, mut pace) = (Instant::now(), BulkPace { average: 0.01, ..BulkPace::default() });
        assert_eq!(pace.write_limit(now), None);
        pace.small_sync = Some(now);
        assert_eq!((pace.write_limit(now), pace.write_limit(now + YIELDING)), (Some(YIELDING_BYTES_MIN), None));
        pace.average = 0.0003;
        assert_eq!(pace.write_limit(now), Some(PIECE));
        let slices = [IoSlice::new(b"1234"); 3];
        assert_eq!([1, 8, 99].map(|wanted| prefix(&slices, wanted)), [(1, 4), (2, 8), (3, 12)]);
    }

    #[test]
    fn large_aligned_frames_are_written_in_their_order_and_all_others_left_to_the_caller() {
        let dir = crate::scratch::folder();
        let path = dir.path().join("file");
        std::fs::write(&path, b"").unwrap();
        let bulk = Arc::new(Bulk::default());
        // Not every file system that tests run on has direct writes.
        let Some(file) = bulk.open(&path) else { return };
        let frame = |at: usize, len: usize| {
            let bytes: Vec<u8> = (at..at + len).map(|n| (n % 251) as u8).collect();
            (FrameHeader::new(ChunkId(1), at as u32, &bytes), Bytes::from(bytes))
        };
        let lens = [1000, PIECE / 2, 7, PIECE, PIECE / 2 + 3, 4096 - 1010 + 4096];
        let mut frames = Vec::new();
        let mut end = 0;
        for len in lens {
            frames.push(frame(end, len));
            end += len;
        }
        assert_eq!(end % PAGE, 0);
        assert!(!file.write(&frames, 1).unwrap() && !file.write(&frames[1..], PAGE as u64).unwrap());
        assert!(!file.write(&[frame(0, BULK_MIN / 2)], 0).unwrap());
        assert_eq!(std::fs::metadata(&path).unwrap().len(), 0);

        *bulk.pace.lock() = BulkPace { average: 0.01, small_sync: Some(Instant::now()), ..BulkPace::default() };
        assert!(file.write(&frames, PAGE as u64).unwrap());
        let found = std::fs::read(&path).unwrap();
        assert_eq!(found.len(), PAGE + end);
        assert!(found[PAGE..].iter().enumerate().all(|(n, byte)| *byte == (n % 251) as u8));
        bulk.pace.lock().cached_until = Some(Instant::now() + PROBATION);
        assert!(!file.write(&frames, PAGE as u64).unwrap());
    }

    #[test]
    fn what_lies_at_a_page_is_written_from_where_it_is() {
        let dir = crate::scratch::folder();
        let path = dir.path().join("file");
        std::fs::write(&path, b"").unwrap();
        let bulk = Arc::new(Bulk::default());
        let Some(file) = bulk.open(&path) else { return };
        let len = BULK_MIN + PAGE;
        let memory: Vec<u8> = (0..PAGE + len).map(|n| (n % 251) as u8).collect();
        let start = memory.as_ptr().align_offset(PAGE);
        let all = Bytes::from(memory).slice(start..start + len);
        let frame =
            |at: usize, end: usize| (FrameHeader::new(ChunkId(1), at as u32, &all[at..end]), all.slice(at..end));
        let frames = [frame(0, PAGE), frame(PAGE, len)];
        assert!(file.write(&frames, 0).unwrap());
        assert!(std::fs::read(&path).unwrap() == all);
        assert!(lie_at_pages(&frames) && !lie_at_pages(&[frame(1, PAGE + 1)]) && !lie_at_pages(&[frame(0, 7)]));
    }
}
