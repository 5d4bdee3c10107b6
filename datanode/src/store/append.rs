//! Creates chunks, appends to them and syncs them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use dfs_proto::limits::{CHUNK_FRAMES_MAX, CHUNK_MAX};
use dfs_proto::{ChunkId, Epoch, FrameHeader};
use dfs_rpc::virtual_time::Cost;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::ahead::Ahead;
use super::choice::Target;
use super::chunk_file::ChunkFile;
use super::chunks::Replica;
use super::error::StoreError;
use super::format::{Header, State};
use super::volume::{Purpose, Volume};
use super::{Store, lazy_sync};
use crate::clock;

/// A volume with less free space than this takes no new chunk, because the writer would soon have to switch again.
const NEW_CHUNK_SPACE: u64 = 4 << 20;

/// After this many bytes of direct writes, the store syncs without being asked. A disk must flush its own cache
/// eventually, and accepts no writes meanwhile. At this size the flush is short enough for the streams' windows to
/// absorb it.
const EARLY_BYTES: u64 = 16 << 20;

/// File systems run the direct writes of one file concurrently only if they do not extend it. So a chunk of at least the
/// first size is preallocated: by its length so far, up to the second size.
const PREALLOCATED_FROM: u32 = 4 << 20;
const PREALLOCATED_MAX: u32 = 16 << 20;

/// A volume with less free space than all append streams could preallocate does not preallocate.
const PREALLOCATION_SPACE: u64 = crate::node::APPEND_STREAMS_MAX as u64 * PREALLOCATED_MAX as u64;

/// Verified frames that are not part of their chunk yet.
pub struct Staged<'a> {
    frames: &'a [(FrameHeader, Bytes)],
    /// Their bytes are in the file.
    is_written: bool,
}

/// Determines when appended bytes are synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPace {
    /// The writer requests each sync and waits for it.
    Prompt,
    /// The store syncs lazily, when the volume is idle (`lazy_sync`).
    Lazy,
}

/// A chunk that is open for appending, which it is only once in its life.
pub struct OpenChunk {
    pub chunk: ChunkId,
    volume: Arc<Volume>,
    file: ChunkFile,
    /// Held while the file is synced. One caller syncs for all that are waiting. If the sync fails, the next caller
    /// finds the volume marked as failed, although the kernel reports the error only to the first.
    syncing: Mutex<()>,
    /// Shared by the calls of `stage` that are writing.
    staging: RwLock<()>,
    /// Where the preallocated part of the chunk ends.
    preallocated: AtomicU32,
    /// Held while frames are written.
    tail: Mutex<Tail>,
    /// Set when the append stream has ended, or the chunk was sealed or deleted. No more frames are accepted then.
    over: AtomicBool,
    /// Bytes from the start of the chunk that a finished sync covers.
    synced: AtomicU32,
    pace: SyncPace,
    /// When the last sync began. Creating the chunk counts as the first sync.
    synced_at: Mutex<Instant>,
    /// Cancelled when the writer must continue in another chunk.
    pub evicted: CancellationToken,
}

#[derive(Default)]
struct Tail {
    frames: u32,
    len: u32,
    ahead: Ahead,
}

impl Store {
    /// Creates a chunk and opens it for appending. The empty chunk is durable when this returns.
    ///
    /// A chunk has at most one append stream in its life, so this refuses a chunk that exists.
    pub fn create(&self, chunk: ChunkId, epoch: Epoch, pace: SyncPace) -> Result<Arc<OpenChunk>, StoreError> {
        if !self.is_scanned() {
            return Err(StoreError::NotScanned);
        }
        let _gate = self.gate(chunk);
        if self.chunks.get(chunk).is_some() {
            return Err(StoreError::AlreadyHere(chunk));
        }
        let volume = &self.choose_volume(u64::from(CHUNK_MAX), Target::ANY)?;
        volume.take_space(NEW_CHUNK_SPACE, Purpose::Data)?;
        volume.take_inode(Purpose::Data)?;
        let path = volume.chunk_path(chunk);
        let header = Header::open(self.cluster, chunk, epoch);
        // A lazily synced replica must stay in the page cache, so it gets no direct writes.
        let bulk = (pace == SyncPace::Prompt).then_some(&volume.bulk);
        let made = self.write(volume, || match ChunkFile::create(&path, &header, bulk) {
            // The file is not in the table: it is a duplicate of its chunk, or is left from a failed attempt.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(None),
            other => other.map(Some),
        })?;
        let file = made.ok_or(StoreError::AlreadyHere(chunk))?;
        self.sync(volume, &file)?;
        self.sync_folder(volume, chunk)?;
        let open = Arc::new(OpenChunk {
            chunk,
            volume: volume.clone(),
            file,
            syncing: Mutex::new(()),
            staging: RwLock::default(),
            preallocated: AtomicU32::new(0),
            tail: Mutex::default(),
            over: AtomicBool::new(false),
            synced: AtomicU32::new(0),
            pace,
            synced_at: Mutex::new(Instant::now()),
            evicted: CancellationToken::new(),
        });
        self.open.lock().insert(chunk, open.clone());
        let replica = Replica::new(volume.number, epoch, State::Open, 0, 0);
        self.chunks.put(chunk, Replica { verified_s: clock::now_s(), ..replica });
        Ok(open)
    }

    /// Verifies frames and appends all of them or none. Returns the chunk's new length. Frames that end within the
    /// chunk's first `verified` bytes are not verified again.
    pub fn append(&self, open: &OpenChunk, frames: &[(FrameHeader, Bytes)], verified: u32) -> Result<u32, StoreError> {
        verify(open.chunk, frames, verified)?;
        let mut tail = open.tail.lock();
        let end = open.end_of(frames, tail.len)?;
        open.volume.take_space(u64::from(end - tail.len), Purpose::Data)?;
        self.extend(open, &mut tail, &Staged { frames, is_written: false })?;
        self.write_ahead(open, &mut tail)?;
        Ok(end)
    }

    /// The first half of `append`, which can run while earlier frames are staged: verifies the frames, and writes their bytes
    /// if those bypass the page cache. `start` is where the earlier frames end. The caller must not call `append` until it
    /// has passed all staged frames to `append_staged`.
    pub(crate) fn stage<'a>(
        &self,
        open: &OpenChunk,
        start: u32,
        frames: &'a [(FrameHeader, Bytes)],
        verified: u32,
    ) -> Result<Staged<'a>, StoreError> {
        verify(open.chunk, frames, verified)?;
        let _staging = open.staging.read();
        let end = open.end_of(frames, start.max(self.chunks.get(open.chunk).map_or(0, |replica| replica.len)))?;
        open.volume.take_space(u64::from(end - start), Purpose::Data)?;
        if end > open.preallocated.load(Ordering::Relaxed).max(PREALLOCATED_FROM)
            && open.volume.frees_preallocations()
            && open.volume.free_bytes() >= PREALLOCATION_SPACE
        {
            let until = (end + end.min(PREALLOCATED_MAX)).min(CHUNK_MAX);
            open.preallocated.fetch_max(until, Ordering::Relaxed);
            let _pending = open.volume.watch.begin();
            open.file.preallocate(start, until);
        }
        let is_written = self.write(&open.volume, || open.file.write_direct(frames))?;
        #[cfg(test)]
        crate::tests::overlap::delay_write(open.chunk);
        Ok(Staged { frames, is_written })
    }

    /// The second half of `append`, in the order of the chunk.
    pub(crate) fn append_staged(&self, open: &OpenChunk, staged: &Staged<'_>) -> Result<u32, StoreError> {
        self.extend(open, &mut open.tail.lock(), staged)
    }

    fn extend(&self, open: &OpenChunk, tail: &mut Tail, staged: &Staged<'_>) -> Result<u32, StoreError> {
        let (end, count) = (open.end_of(staged.frames, tail.len)?, tail.frames + staged.frames.len() as u32);
        if count > CHUNK_FRAMES_MAX {
            return Err(StoreError::Full(open.chunk));
        }
        self.write(&open.volume, || match staged.is_written {
            true => open.file.write_entries(tail.frames, staged.frames, open.synced()),
            false => open.file.write_frames(tail.frames, staged.frames, open.synced()),
        })?;
        (tail.frames, tail.len) = (count, end);
        open.volume.note_append(Instant::now());
        self.chunks.update(open.chunk, |replica| {
            // If the write has hung until its volume failed, a copy on another volume may have replaced the replica.
            if replica.volume == open.volume.number {
                (replica.frames, replica.len, replica.whole) = (count, end, end);
            }
        });
        Ok(end)
    }

    /// Writes zeros after the appended bytes, if that speeds up the next syncs.
    fn write_ahead(&self, open: &OpenChunk, tail: &mut Tail) -> Result<(), StoreError> {
        if open.is_lazy() || open.volume.free_bytes() < NEW_CHUNK_SPACE {
            return Ok(());
        }
        let Some(zeros) = tail.ahead.due(tail.frames, tail.len, tail.len - open.synced()) else { return Ok(()) };
        assert!(
            tail.len <= zeros.bytes.start && tail.frames <= zeros.entries.start,
            "zeros would overwrite frames of chunk {}",
            open.chunk
        );
        match self.write(&open.volume, || open.file.write_zeros(&zeros)) {
            // The zeros are only an optimization.
            Err(StoreError::NoSpace) => Ok(()),
            other => other,
        }
    }

    /// Syncs the bytes appended so far, and returns the length that is now durable.
    pub fn sync_open(&self, open: &OpenChunk) -> Result<u32, StoreError> {
        let wanted = open.tail.lock().len;
        let _syncing = open.syncing.lock();
        // If the previous holder of the lock failed, it has marked the volume as failed.
        open.volume.check()?;
        if open.synced() < wanted {
            let len = open.tail.lock().len;
            let began = Instant::now();
            self.sync(&open.volume, &open.file)?;
            *open.synced_at.lock() = began;
            let before = open.synced.fetch_max(len, Ordering::AcqRel);
            assert!(before <= len, "chunk {} has {before} synced bytes, but only {len} written ones", open.chunk);
            // Later index entries also record the synced length, but there may be none. The sync has succeeded even if
            // this marker cannot be written, and `write` has then already handled the error for the volume.
            let mut tail = open.tail.lock();
            tail.ahead.note_sync(len - before);
            let _ = self.write(&open.volume, || open.file.record_synced(tail.frames, len));
        }
        Ok(open.synced())
    }

    /// Makes the writer of an open chunk end its stream, if the chunk's epoch is at most `epoch`. The appended bytes
    /// stay.
    pub fn end_appends(&self, chunk: ChunkId, epoch: Epoch) {
        let open = self.open.lock().get(&chunk).cloned();
        if let Some(open) = open
            && self.chunks.get(chunk).is_some_and(|replica| replica.epoch <= epoch)
        {
            open.evicted.cancel();
        }
    }

    /// Syncs every open chunk that has unsynced bytes, unless its volume is unresponsive.
    pub fn sync_all_open(&self) {
        self.sync_those(|open| !open.volume.watch.is_unresponsive());
    }

    /// The numbers of the volumes that have open chunks.
    pub fn volumes_with_open_chunks(&self) -> BTreeSet<usize> {
        self.open.lock().values().map(|open| open.volume.number).collect()
    }

    /// Syncs the open chunks of one volume, except the lazily synced replicas that are not due yet.
    pub fn sync_due(&self, volume: usize) {
        self.sync_those(|open| open.volume.number == volume && !open.rests());
    }

    /// Whether the chunk is a lazily synced replica whose sync is not due yet.
    pub fn rests(&self, chunk: ChunkId) -> bool {
        let open = self.open.lock().get(&chunk).cloned();
        open.is_some_and(|open| open.rests())
    }

    /// Forgets an open chunk. Closing a file can wait for its disk, so that happens after the lock is released.
    pub(super) fn close(&self, chunk: ChunkId) {
        let _closed = self.open.lock().remove(&chunk);
    }

    /// Syncs the open chunks that `due` selects, and closes the files whose appends have ended.
    fn sync_those(&self, due: impl Fn(&OpenChunk) -> bool) {
        let open: Vec<_> = self.open.lock().values().cloned().collect();
        for open in open.into_iter().filter(|open| due(open)) {
            if open.volume.check().is_ok()
                && let Err(error) = self.sync_open(&open)
            {
                warn!(chunk = %open.chunk, %error, "cannot sync the replica");
            }
            let over = open.over.load(Ordering::Acquire);
            if over && (open.synced() == open.tail.lock().len || open.volume.check().is_err()) {
                self.close(open.chunk);
            }
        }
    }
}

/// Checks the digests of the frames that end after the chunk's first `verified` bytes.
fn verify(chunk: ChunkId, frames: &[(FrameHeader, Bytes)], verified: u32) -> Result<(), StoreError> {
    for (frame, bytes) in frames.iter().filter(|(frame, _)| frame.end() > verified) {
        Cost::HashedBytes.add(frame.len.into());
        if !frame.matches(chunk, bytes) {
            return Err(StoreError::WrongDigest { chunk, offset: frame.offset });
        }
    }
    Ok(())
}

impl OpenChunk {
    /// Records a small sync, which makes the streams on this chunk's volume yield to its next syncs.
    pub fn note_small_sync(&self) {
        self.volume.bulk.note_small_sync();
    }

    /// Where the frames end, if the chunk can take them at `start`.
    fn end_of(&self, frames: &[(FrameHeader, Bytes)], start: u32) -> Result<u32, StoreError> {
        let (chunk, mut end) = (self.chunk, start);
        if self.over.load(Ordering::Acquire) {
            return Err(StoreError::NotOpen(chunk));
        }
        for (frame, _) in frames {
            if frame.offset != end {
                return Err(StoreError::NotContiguous { chunk, end, found: frame.offset });
            }
            end = frame.end();
        }
        if end > CHUNK_MAX { Err(StoreError::Full(chunk)) } else { Ok(end) }
    }

    /// Bytes from the start of the chunk that survive a power cut.
    pub fn synced(&self) -> u32 {
        self.synced.load(Ordering::Acquire)
    }

    /// Whether the store should sync now, although the writer has not asked for it.
    pub fn is_due_early(&self) -> bool {
        self.file.unsynced_past_cache() >= EARLY_BYTES
    }

    /// The number of bytes that were written with direct I/O.
    pub fn past_cache(&self) -> u64 {
        self.file.past_cache()
    }

    /// Whether this replica is synced lazily, so that the writer does not wait for its syncs.
    pub fn is_lazy(&self) -> bool {
        self.pace == SyncPace::Lazy
    }

    /// Async tasks call this, so it must not wait for a write, which may hang.
    fn rests(&self) -> bool {
        self.is_lazy()
            && self.tail.try_lock().is_none_or(|tail| self.synced() < tail.len)
            && lazy_sync::may_rest(*self.synced_at.lock(), self.volume.last_append(), Instant::now())
    }

    /// Records that the append stream has ended, for any reason. The chunk stays as it is until its seal order. This
    /// does not wait for a write in progress.
    pub fn end_of_stream(&self) {
        self.over.store(true, Ordering::Release);
    }

    /// As `end_of_stream`, but waits for a write in progress, so that nothing is appended after it returns. It does not
    /// wait for a volume that has failed and hangs, because the replica there no longer counts.
    pub(super) fn stop(&self) {
        self.end_of_stream();
        if self.volume.check().is_err() && self.volume.watch.is_unresponsive() {
            return;
        }
        drop(self.staging.write());
        drop(self.tail.lock());
    }
}
