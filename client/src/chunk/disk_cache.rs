//! The persistent cache of chunk data in a local directory. `client/CACHE.md` specifies its files.
//!
//! Committed bytes of a chunk never change, and every hit is verified. The cache therefore needs neither invalidations
//! nor syncs, and keeps no state in memory: several processes can use it at once, and any failure is a miss.

mod directory;
mod segment;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dfs_proto::{ClusterId, Extent, NodeId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::warn;

use directory::Directory;
use segment::{SEGMENT_BYTES, Segment};

/// Threads that may be blocked on the cache's disk.
const THREADS_MAX: usize = 32;

/// A read waits this long for the cache. After a timeout, the client does not try that kind of access during `PAUSE`.
const WAIT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(30);

/// The least time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) struct DiskCache {
    directory: Arc<Directory>,
    cluster: ClusterId,
    /// The restricted key whose data this is, or 0.
    key: NodeId,
    /// Separate, so that hits continue during an eviction.
    reads: Lane,
    writes: Lane,
    unstored_bytes: AtomicU64,
    warned: Mutex<Option<Instant>>,
}

/// A range of one segment, and its place in the caller's buffer.
struct Part {
    segment: Segment,
    offset: u32,
    in_buffer: Range<usize>,
}

impl DiskCache {
    /// Does not touch the disk.
    pub fn new(path: &Path, size_bytes: u64, cluster: ClusterId, restricted_key: Option<NodeId>) -> DiskCache {
        DiskCache {
            directory: Arc::new(Directory::new(path, size_bytes)),
            cluster,
            key: restricted_key.unwrap_or(NodeId(0)),
            reads: Lane::new(),
            writes: Lane::new(),
            unstored_bytes: AtomicU64::new(0),
            warned: Mutex::default(),
        }
    }

    /// What an eviction leaves in the cache.
    pub fn kept_bytes(&self) -> u64 {
        self.directory.kept_bytes()
    }

    /// What this process has read from datanodes and failed to store.
    pub fn unstored_bytes(&self) -> u64 {
        self.unstored_bytes.load(Ordering::Relaxed)
    }

    pub fn evicted_up_to(&self) -> SystemTime {
        *self.directory.evicted_up_to.lock()
    }

    /// The bytes of a range of a file that has these extents, if all of them are cached and intact.
    pub async fn read(&self, extents: &[Extent], range: Range<u64>) -> Option<Bytes> {
        let (parts, directory) = (self.parts(extents, range.start), self.directory.clone());
        let read = move || {
            dfs_rpc::buffers::filled((range.end - range.start) as usize, |buffer| {
                // A reused buffer has the bytes of another read where this file has holes.
                if parts.iter().map(|part| part.in_buffer.len()).sum::<usize>() < buffer.len() {
                    buffer.fill(0);
                }
                parts.into_iter().try_for_each(|Part { segment, offset, in_buffer }| {
                    segment.read(&directory.open(segment.name())?, offset, &mut buffer[in_buffer])
                })
            })
        };
        let read = self.reads.run(read).await.ok();
        crate::metrics::DISK.count(read.is_some());
        read
    }

    /// Stores the extents' part of `bytes`, which begin at the file offset `start`.
    pub async fn store(&self, extents: &[Extent], start: u64, bytes: Bytes) {
        let (parts, directory, len) = (self.parts(extents, start), self.directory.clone(), bytes.len() as u64);
        let store = move || {
            parts.into_iter().try_for_each(|Part { segment, offset, in_buffer }| {
                let bytes = &bytes[in_buffer];
                let records = segment.records(offset, bytes);
                directory
                    .change(segment.name(), bytes.len() as u64, |file| segment::write(file, offset, bytes, &records))
            })
        };
        let Err(error) = self.writes.run(store).await else { return };
        self.unstored_bytes.fetch_add(len, Ordering::Relaxed);
        let mut warned = self.warned.lock();
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            warn!(path = %self.directory.path.display(), %error, "cannot write to the local cache");
        }
    }

    fn parts(&self, extents: &[Extent], start: u64) -> Vec<Part> {
        let mut parts = Vec::new();
        for extent in extents {
            for range in segment::cut(extent.chunk_offset..extent.chunk_end(), SEGMENT_BYTES) {
                let at = (extent.file_offset - start) as usize + (range.start - extent.chunk_offset) as usize;
                let segment = Segment::new(self.cluster, self.key, extent.chunk, range.start / SEGMENT_BYTES);
                parts.push(Part { segment, offset: range.start % SEGMENT_BYTES, in_buffer: at..at + range.len() });
            }
        }
        parts
    }
}

/// Runs blocking work, and keeps a disk that hangs from delaying every read.
struct Lane {
    threads: Arc<Semaphore>,
    paused_until: Mutex<Option<Instant>>,
}

impl Lane {
    fn new() -> Lane {
        Lane { threads: Arc::new(Semaphore::new(THREADS_MAX)), paused_until: Mutex::default() }
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        if self.paused_until.lock().is_some_and(|until| Instant::now() < until) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let running = async {
            let thread = self.threads.clone().acquire_owned().await;
            let work = move || {
                let _thread = thread;
                work()
            };
            tokio::task::spawn_blocking(work).await?
        };
        let outcome = tokio::time::timeout(WAIT, running).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            *self.paused_until.lock() = Some(Instant::now() + PAUSE);
        }
        outcome
    }
}
