//! The read path: overlays this client's uncommitted writes on verified data from datanodes, and prefetches for
//! sequential readers and for passes over small files. Lost data is an error and never reads as zeros.

pub(crate) mod atime;
mod defragment;
mod fetch;
mod fragments;
mod locate;
mod locations;
mod report;
mod seek;
mod small_files;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dfs_proto::msg::meta::ChunkLocation;
use dfs_proto::{ChunkId, ErrorKind, Extent, InodeId, NodeId};
use dfs_rpc::buffers::Buffer;
use dfs_rpc::trace;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::boxed::Boxed;
use crate::chunk::disk_cache::DiskCache;
use crate::chunk::read_order::Turn;
use crate::chunk::reader::Reader;
use crate::config::Options;
use crate::deadline::{Deadline, timed_out};
use crate::engine::client::Client;
use crate::engine::open::Handle;
use crate::engine::read::fetch::Moved;
use crate::engine::read::locations::{LOCATIONS_MAX, Locations};
use crate::engine::read::small_files::SmallFiles;
use crate::error::{Error, Result};
use crate::inode::readahead::{AHEAD_USUAL, BLOCK, Front, Reading};
use crate::inode::state::FileState;

/// The number of pieces of one read that are fetched concurrently.
const FETCHES: usize = 16;

/// A read at the start of a file of at most this size fetches all of it: the kernel asks for such a file in several
/// pieces, and each would cost a round trip.
const WHOLE_FILE_MAX: u64 = 128 << 10;

/// The pause before the client locates data again after finding its chunk gone.
const PAUSE: Duration = Duration::from_millis(50);

/// The read side of one client.
pub(crate) struct Reads {
    locations: Mutex<Locations>,
    /// The ends of chunks that have lost their tail, as the namenode reported them. File data beyond such an end is
    /// lost. A lost tail never comes back, so these entries cannot become stale in a way that matters.
    ends: Mutex<HashMap<ChunkId, u32>>,
    pub reader: Reader,
    pub shared: SharedReads,
    small_files: SmallFiles,
    fragmented: Mutex<defragment::Fragmented>,
    /// The files whose atime the client must report. A task may take this lock while it holds a file's `inner`, but
    /// never the other way round.
    noted: Mutex<HashMap<InodeId, Arc<FileState>>>,
    reporting: AtomicBool,
    unreported: Mutex<report::Unreported>,
}

/// What the clients of all metadata groups have in common.
#[derive(Clone)]
pub(crate) struct SharedReads {
    pub disk_cache: Arc<OnceLock<DiskCache>>,
    /// The prefetch budget in bytes.
    ahead: Arc<Semaphore>,
}

impl SharedReads {
    pub fn new(options: &Options) -> SharedReads {
        SharedReads {
            disk_cache: Arc::default(),
            ahead: Arc::new(Semaphore::new(options.readahead_max_bytes.min(Semaphore::MAX_PERMITS))),
        }
    }
}

impl Reads {
    pub fn new(shared: SharedReads, reader: Reader) -> Reads {
        Reads {
            locations: Mutex::default(),
            ends: Mutex::default(),
            reader,
            shared,
            small_files: SmallFiles::new(),
            fragmented: Mutex::default(),
            noted: Mutex::default(),
            reporting: AtomicBool::new(false),
            unreported: Mutex::default(),
        }
    }

    pub fn remember(&self, location: ChunkLocation) {
        self.locations.lock().remember(location);
    }

    /// Replaces the cached list of the chunk's replicas.
    pub fn replicas_are(&self, chunk: ChunkId, nodes: &[NodeId]) {
        self.locations.lock().keep_replicas(chunk, nodes);
    }

    /// Records that the chunk ends here, although files refer to bytes beyond that.
    fn ends_at(&self, chunk: ChunkId, end: u32) {
        let mut ends = self.ends.lock();
        if ends.len() >= LOCATIONS_MAX {
            ends.clear();
        }
        ends.insert(chunk, end);
    }

    fn end_of(&self, chunk: ChunkId) -> Option<u32> {
        self.ends.lock().get(&chunk).copied()
    }

    fn location_of(&self, extent: &Extent) -> Option<ChunkLocation> {
        self.locations.lock().of(extent)
    }
}

impl Client {
    /// Reads `len` bytes at `offset`, or fewer at the end of the file. After an error, the result has the bytes before
    /// it.
    pub(crate) async fn read(self: &Arc<Self>, handle: &Handle, offset: u64, len: usize) -> Result<Front> {
        let deadline = self.deadline();
        loop {
            let truncations = handle.file.inner.lock().truncations.count();
            let front = self.read_to_known_end(handle, offset, len).await?;
            // A truncated range looks like a hole. The current size cuts it off, unless the file has grown again.
            let inner = handle.file.inner.lock();
            let front = front.cut(inner.end_of_read(offset, len).saturating_sub(offset));
            if !inner.truncations.may_have_cut(truncations, offset + front.bytes.len() as u64)
                || !front.bytes.contains(&0)
            {
                return Ok(front);
            }
            if deadline.passed() {
                return Err(timed_out("reading a file that another program keeps truncating"));
            }
        }
    }

    /// As `read`, up to the file size that was known when the read began.
    async fn read_to_known_end(self: &Arc<Self>, handle: &Handle, offset: u64, len: usize) -> Result<Front> {
        let file = &handle.file;
        self.require_readable(file, offset, len).await?;
        if !handle.mode.no_atime && len > 0 {
            self.note_read(file);
        }
        // Anything committed after this point is at least as new as the overlay.
        let (end, window_bytes, overlay) = {
            let mut inner = file.inner.lock();
            let end = inner.end_of_read(offset, len);
            inner.blocks.note_read(offset, end.max(offset));
            (
                end,
                inner.blocks.flow.window_bytes(),
                if offset < end { inner.writes.overlay(offset, end) } else { Vec::new() },
            )
        };
        if offset >= end {
            return Ok(Front::all(Bytes::new()));
        }
        let ahead = {
            let mut sequential = handle.sequential.lock();
            sequential.window_bytes = window_bytes;
            sequential.advance(offset, end)
        };
        match &overlay[..] {
            [] => {
                let in_blocks = || {
                    let inner = file.inner.lock();
                    let starts_small_file = offset == 0 && (end + 1..=WHOLE_FILE_MAX).contains(&inner.attr.size_bytes);
                    starts_small_file || inner.blocks.have(offset / BLOCK..=(end - 1) / BLOCK)
                };
                return match ahead {
                    Some(ahead) => self.read_in_blocks(file, offset, end, ahead).await,
                    None if in_blocks() => self.read_in_blocks(file, offset, end, 0..0).await,
                    None => self.read_committed(file, offset, end).await,
                };
            }
            [(at, bytes)] if *at == offset && bytes.len() as u64 == end - offset => {
                return Ok(Front::all(bytes.clone()));
            }
            _ => {}
        }
        let mut parts = Vec::new();
        let mut reached = offset;
        for (at, bytes) in overlay {
            if reached < at {
                parts.push(self.read_committed(file, reached, at).await?);
            }
            reached = at + bytes.len() as u64;
            parts.push(Front::all(bytes));
        }
        if reached < end {
            parts.push(self.read_committed(file, reached, end).await?);
        }
        Ok(Front::join(parts))
    }

    /// Reads committed data through the prefetched blocks, and starts to prefetch the blocks in `ahead`.
    fn read_in_blocks<'a>(
        self: &'a Arc<Self>,
        file: &'a Arc<FileState>,
        start: u64,
        end: u64,
        ahead: Range<u64>,
    ) -> Boxed<'a, Result<Front>> {
        Box::pin(async move {
            let (first, last) = (start / BLOCK, (end - 1) / BLOCK);
            crate::metrics::PREFETCH.count(file.inner.lock().blocks.have(first..=last));
            // The first block of a file is worth fetching again, because that is all of a small one.
            let wanted: Vec<_> =
                (first..=last).map(|index| self.block(file, index, index == 0 || index * BLOCK >= start, 0)).collect();
            for index in ahead {
                if self.block(file, index, false, index.saturating_sub(last)).is_none() {
                    break;
                }
            }
            let mut parts = Vec::with_capacity(wanted.len());
            for (index, block) in (first..=last).zip(wanted) {
                let from = start.max(index * BLOCK);
                let to = end.min((index + 1) * BLOCK);
                let in_block = (from - index * BLOCK) as usize..(to - index * BLOCK) as usize;
                let front = match block {
                    Some(block) => block.await,
                    None => Ok(Front::all(Bytes::new())),
                };
                let part = match front {
                    Ok(front) if front.bytes.len() >= in_block.end => {
                        file.inner.lock().blocks.was_read(index, in_block.len());
                        Front::all(front.bytes.slice(in_block))
                    }
                    // The prefetch budget is used up, the file has grown since, or the prefetch failed.
                    other => {
                        // A block with lost data stays cached. Fetching it again would be just as slow, and would not
                        // help its intact parts.
                        let lost = |error: &Error| error.kind == ErrorKind::Corrupt;
                        if !other.is_ok_and(|front| front.rest.as_ref().is_some_and(lost)) {
                            file.inner.lock().blocks.remove(index);
                        }
                        self.read_committed(file, from, to).await?
                    }
                };
                let ends = part.rest.is_some();
                parts.push(part);
                if ends {
                    break;
                }
            }
            Ok(Front::join(parts))
        })
    }

    /// Returns the block, and starts to fetch it if necessary. `None` beyond the end of the file, or if the prefetch
    /// budget is used up. A block that a program has begun is fetched only if it `is_needed`. The greater its
    /// `distance` from the reader, the more of the budget it must leave for the next blocks of other readers.
    fn block(self: &Arc<Self>, file: &Arc<FileState>, index: u64, is_needed: bool, distance: u64) -> Option<Reading> {
        let mut inner = file.inner.lock();
        if let Some(reading) = inner.blocks.get(index) {
            return Some(reading);
        }
        let start = index * BLOCK;
        let end = inner.attr.size_bytes.min(start + BLOCK);
        let left_free =
            self.options.readahead_max_bytes as u64 / (2 * AHEAD_USUAL) * distance.saturating_sub(1).min(AHEAD_USUAL);
        if start >= end
            || distance > inner.blocks.ahead_max()
            || !is_needed && inner.blocks.is_begun(index)
            || (self.reads.shared.ahead.available_permits() as u64) < left_free
        {
            return None;
        }
        let room = self.reads.shared.ahead.clone().try_acquire_many_owned((end - start) as u32).ok()?;
        let (client, of) = (self.clone(), file.clone());
        let turn = inner.blocks.turn(index);
        let over = turn.end();
        let started = inner.blocks.flow.start(Instant::now());
        let task = tokio::spawn(trace::inherit(async move {
            let front = client.read_in_turn(&of, start, end, Some(turn)).await?;
            // A short block has a lower latency than the others.
            if front.bytes.len() as u64 == BLOCK {
                of.inner.lock().blocks.flow.delivered(started, BLOCK, Instant::now());
            }
            Ok(front)
        }));
        // The transfer ends when the file has dropped the block and no read waits for it.
        let task = AbortOnDropHandle::new(task);
        let stopped = |_| Err(Error::new(ErrorKind::Internal, "the prefetch was cancelled"));
        let reading = task.map(move |outcome| outcome.unwrap_or_else(stopped)).boxed().shared();
        inner.blocks.insert(index, reading.clone(), over, room);
        Some(reading)
    }

    /// Called every second.
    pub(crate) fn drop_unused_blocks(&self) {
        self.reads.small_files.expire();
        if self.reads.shared.ahead.available_permits() < self.options.readahead_max_bytes / 4 * 3 {
            for file in self.files.open_inodes().into_iter().filter_map(|inode| self.files.get(inode)) {
                file.inner.lock().blocks.drop_unused(Instant::now());
            }
        }
    }

    /// The committed bytes of exactly `[start, end)`, or those before the first unreadable byte. Holes read as zeros.
    pub(crate) fn read_committed<'a>(
        self: &'a Arc<Self>,
        file: &'a Arc<FileState>,
        start: u64,
        end: u64,
    ) -> Boxed<'a, Result<Front>> {
        Box::pin(async move { self.read_in_turn(file, start, end, None).await })
    }

    /// As `read_committed`, for a sequential reader.
    async fn read_in_turn(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        start: u64,
        end: u64,
        mut turn: Option<Turn>,
    ) -> Result<Front> {
        let deadline = self.deadline();
        loop {
            let extents = self.extents(file, start, end).await?;
            let cache = self.reads.shared.disk_cache.get().filter(|_| !extents.is_empty());
            if let Some(cache) = cache
                && let Some(bytes) = Box::pin(cache.read(&extents, start..end)).await
            {
                return Ok(Front::all(bytes));
            }
            let fetched = match &extents[..] {
                [] => return Ok(Front::all(zeros((end - start) as usize))),
                [one] if one.file_offset == start && one.file_end() == end => {
                    self.fetch(file, one, deadline, turn.take()).await
                }
                _ => {
                    // Only prefetched blocks have a turn.
                    if turn.take().is_some() {
                        self.note_prefetched(file, start, extents.len());
                    }
                    self.fetch_pieces(file, &extents, start..end, deadline).await
                }
            };
            match fetched {
                Ok(front) => {
                    if let Some(cache) = cache.filter(|_| front.rest.is_none()) {
                        Box::pin(cache.store(&extents, start, front.bytes.clone())).await;
                    }
                    return Ok(front);
                }
                // The bytes were overwritten, or compacted together with those of other files.
                Err(Moved) => {
                    file.inner.lock().map.clear();
                    self.drop_cached_opens();
                }
            }
            if deadline.passed() {
                return Err(timed_out("locating the file's data"));
            }
            tokio::time::sleep(deadline.cap(PAUSE)).await;
        }
    }

    /// Reads a range that consists of these extents and of holes.
    async fn fetch_pieces(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        extents: &[Extent],
        Range { start, end }: Range<u64>,
        deadline: Deadline,
    ) -> std::result::Result<Front, Moved> {
        let len = (end - start) as usize;
        let mut buffer = Buffer::with_capacity(len);
        let range = buffer.grow(len);
        range.fill(0);
        let left = Box::pin(self.read_fragments(file, extents, start, range, deadline)).await;
        let mut pieces = stream::iter(left)
            .map(|extent| async move { (extent, self.fetch(file, &extent, deadline, None).await) })
            .buffered(FETCHES);
        // Take the results in order, so that all data before a failure is complete when the failure is seen.
        while let Some((extent, fetched)) = pieces.next().await {
            let Front { bytes, rest } = fetched?;
            let at = (extent.file_offset - start) as usize;
            range[at..at + bytes.len()].copy_from_slice(&bytes);
            if rest.is_some() {
                buffer.shrink(len - at - bytes.len());
                return Ok(Front { bytes: buffer.freeze(), rest });
            }
        }
        Ok(Front::all(buffer.freeze()))
    }
}

/// The content of a hole. Reads of up to a block share one buffer.
fn zeros(len: usize) -> Bytes {
    static SHARED: LazyLock<Bytes> = LazyLock::new(|| BytesMut::zeroed(BLOCK as usize).freeze());
    if len <= SHARED.len() { SHARED.slice(..len) } else { BytesMut::zeroed(len).freeze() }
}
