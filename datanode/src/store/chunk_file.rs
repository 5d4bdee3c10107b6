//! All reads and writes of one chunk file. `FORMAT.md` gives the order of writes and syncs, and explains why a crash
//! between any two of them loses no acknowledged data.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::{ChunkId, FrameHeader};
use dfs_rpc::cold::{self, COLD_MIN};
use rustix::buffer::spare_capacity;
use rustix::fs::Advice;
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::ahead::Zeros;
use super::bulk::{Bulk, BulkFile, write_all_vectored_at};
use super::format::{self, ENTRY_LEN, Header, HeaderFault, SLOTS_LEN, data_offset, entry_offset};
use super::packed::{LAYOUT_LEN, LAYOUT_START, Layout};

/// The bytes that a sequential reader reads at once. This is large enough to amortize a system call, and small enough
/// that several readers fit in memory.
pub const BATCH_BYTES: u32 = 1 << 20;

/// The most index entries that are read at once. A batch of 64 KiB frames has 16, and a batch of small frames ends at
/// this limit.
const BATCH_ENTRIES: u32 = 128;

/// The kernel cuts a longer request to prefetch down to the disk's read-ahead size, which is this by default.
const ADVICE_BYTES: u32 = 128 << 10;

/// An open chunk file. It does not know how much of the file is valid, so callers supply that.
#[derive(Debug)]
pub struct ChunkFile {
    file: Arc<File>,
    /// The handle for direct writes.
    bulk: Option<BulkFile>,
    /// The bytes written with direct I/O, and their number when the last sync began.
    past_cache: AtomicU64,
    synced_past_cache: AtomicU64,
    /// The file offset up to which zeros have been written.
    zeros_end: AtomicU64,
    /// Large reads may bypass the page cache.
    is_streamed: bool,
    /// The first entries of the index, which are then not read from the file.
    cached_index: Bytes,
    /// Set if the file is compressed.
    layout: Option<Layout>,
    chunk: ChunkId,
}

/// The device, the inode number, the link count and the change time of a file.
pub type Stamp = (u64, u64, u64, i64, i64);

/// Contiguous frames with their bytes.
#[derive(Debug, Default)]
pub struct Batch {
    /// Number of the first frame.
    pub first: u32,
    pub frames: Vec<FrameHeader>,
    /// The bytes of all frames, without gaps.
    pub data: Bytes,
}

/// Why frames could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadFault {
    #[error("the index entry of frame {0} is invalid")]
    Entry(u32),
    #[error("the file ends in the middle of frame {0}")]
    Short(u32),
    #[error("checksum mismatch in frame {number} at byte {offset}")]
    Digest { number: u32, offset: u32 },
    #[error("read failed: {0}")]
    Io(#[from] io::Error),
}

impl ChunkFile {
    /// Creates a file at `path`, which must not exist, and writes its first header. Nothing is synced. `bulk` decides
    /// whether large writes are direct. Without it, they go through the page cache.
    pub fn create(path: &Path, header: &Header, bulk: Option<&Arc<Bulk>>) -> io::Result<ChunkFile> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        let bulk = bulk.and_then(|bulk| bulk.open(path));
        let chunk_file = ChunkFile { bulk, ..ChunkFile::new(file, header.chunk) };
        match chunk_file.write_header(header) {
            Ok(()) => Ok(chunk_file),
            Err(error) => {
                // The usual cause is a full disk. Nothing refers to the file yet, so it can be removed.
                let _ = std::fs::remove_file(path);
                Err(error)
            }
        }
    }

    pub fn open(path: &Path, chunk: ChunkId) -> io::Result<ChunkFile> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        ChunkFile::new(file, chunk).with_layout()
    }

    pub fn open_read_only(path: &Path, chunk: ChunkId) -> io::Result<ChunkFile> {
        ChunkFile::new(File::open(path)?, chunk).with_layout()
    }

    /// As `open_read_only`. It saves a disk read if the file has this inode number, which is known to be a plain file's.
    pub fn open_expecting(path: &Path, chunk: ChunkId, plain_inode: Option<u64>) -> io::Result<ChunkFile> {
        let file = ChunkFile::new(File::open(path)?, chunk);
        if plain_inode.is_some_and(|inode| inode == file.inode()) { Ok(file) } else { file.with_layout() }
    }

    fn with_layout(self) -> io::Result<ChunkFile> {
        match self.read_at(LAYOUT_START, LAYOUT_LEN) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(self),
            bytes => Ok(ChunkFile { layout: Layout::decode(&bytes?), ..self }),
        }
    }

    pub fn layout(&self) -> Option<Layout> {
        self.layout
    }

    pub fn version(&self) -> u16 {
        if self.layout.is_some() { format::PACKED_VERSION } else { dfs_proto::version::CHUNK_FILE_VERSION }
    }

    /// For the parts of a compressed file.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    /// The plain bytes of a range of the chunk.
    pub fn data(&self, offset: u32, len: u32) -> io::Result<Vec<u8>> {
        match self.layout {
            Some(layout) => layout.unpack(&|at, len| self.read_at(at, len), offset..offset + len),
            None => self.read_at(data_offset(offset), len as usize),
        }
    }

    /// Lets large reads bypass the page cache, for the only reader of a part of a stream (`cold`).
    pub fn streamed(self) -> ChunkFile {
        ChunkFile { is_streamed: self.layout.is_none(), ..self }
    }

    pub fn with_index(self, cached_index: Bytes) -> ChunkFile {
        ChunkFile { cached_index, ..self }
    }

    /// Another reader of the same descriptor. Neither may be `streamed`, which changes the descriptor's flags.
    pub fn share(&self) -> ChunkFile {
        ChunkFile { layout: self.layout, ..ChunkFile::new(self.file.clone(), self.chunk) }
    }

    fn new(file: impl Into<Arc<File>>, chunk: ChunkId) -> ChunkFile {
        ChunkFile {
            file: file.into(),
            bulk: None,
            past_cache: AtomicU64::new(0),
            synced_past_cache: AtomicU64::new(0),
            zeros_end: AtomicU64::new(0),
            is_streamed: false,
            cached_index: Bytes::new(),
            layout: None,
            chunk,
        }
    }

    pub fn read_header(&self) -> io::Result<Result<Header, HeaderFault>> {
        // If only the creation of a chunk reached the disk, the file ends after its first slot.
        let mut slots = [0; SLOTS_LEN];
        let mut have = 0;
        while have < SLOTS_LEN {
            match self.file.read_at(&mut slots[have..], have as u64) {
                Ok(0) => break,
                Ok(read) => have += read,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(Header::newest(&slots))
    }

    /// Writes the header into its slot. The other slot keeps the previous header.
    pub fn write_header(&self, header: &Header) -> io::Result<()> {
        self.file.write_all_at(&header.encode_as(self.version()), header.slot_offset())
    }

    /// Writes contiguous frames, starting with frame number `first`. The bytes are written before the index entries, so
    /// unless the machine itself crashes, every readable entry has its bytes. The entries record that `synced` bytes of
    /// the chunk had been synced.
    pub fn write_frames(&self, first: u32, frames: &[(FrameHeader, Bytes)], synced: u32) -> io::Result<()> {
        let Some((head, _)) = frames.first() else { return Ok(()) };
        self.assert_appends(first, frames, synced);
        if !self.write_direct(frames)? {
            let mut slices: Vec<IoSlice> = frames.iter().map(|(_, bytes)| IoSlice::new(bytes)).collect();
            write_all_vectored_at(&self.file, &mut slices, data_offset(head.offset))?;
        }
        self.write_entries(first, frames, synced)
    }

    /// Writes the bytes of contiguous frames if they can bypass the page cache. Returns whether they could.
    pub fn write_direct(&self, frames: &[(FrameHeader, Bytes)]) -> io::Result<bool> {
        let (Some((head, _)), Some(bulk)) = (frames.first(), &self.bulk) else { return Ok(false) };
        let offset = data_offset(head.offset);
        // A page must not be written both directly and through the page cache, and the zeros went through the cache.
        let is_written = offset >= self.zeros_end.load(Ordering::Relaxed) && bulk.write(frames, offset)?;
        if is_written {
            self.past_cache.fetch_add(frames.iter().map(|(_, bytes)| bytes.len() as u64).sum(), Ordering::Relaxed);
        }
        Ok(is_written)
    }

    /// Allocates this range of the chunk for direct writes. It changes no byte that was written.
    pub fn preallocate(&self, start: u32, end: u32) {
        if let Some(bulk) = &self.bulk {
            bulk.preallocate(data_offset(start), (end - start).into());
        }
    }

    /// The second half of `write_frames`, for frames whose bytes are written.
    pub fn write_entries(&self, first: u32, frames: &[(FrameHeader, Bytes)], synced: u32) -> io::Result<()> {
        self.assert_appends(first, frames, synced);
        let mut entries = Vec::with_capacity(frames.len() * ENTRY_LEN);
        for (number, (frame, _)) in (first..).zip(frames) {
            entries.extend_from_slice(&format::encode_entry(self.chunk, number, frame, synced));
        }
        self.file.write_all_at(&entries, entry_offset(first))
    }

    /// Panics if writing these frames could change synced bytes. An entry beyond the index would lie in the data.
    fn assert_appends(&self, first: u32, frames: &[(FrameHeader, Bytes)], synced: u32) {
        let (chunk, start) = (self.chunk, frames.first().map_or(synced, |(head, _)| head.offset));
        assert!(synced <= start, "a write at byte {start} of chunk {chunk} is below its synced length {synced}");
        assert!(first as usize + frames.len() <= CHUNK_FRAMES_MAX as usize, "the index of chunk {chunk} is full");
    }

    /// Writes zeros beyond the last frame.
    pub fn write_zeros(&self, zeros: &Zeros) -> io::Result<()> {
        let (start, end) = (data_offset(zeros.bytes.start), data_offset(zeros.bytes.end));
        self.zeros_end.fetch_max(end, Ordering::Relaxed);
        self.file.write_all_at(&vec![0; zeros.bytes.len()], start)?;
        self.file.write_all_at(&vec![0; zeros.entries.len() * ENTRY_LEN], entry_offset(zeros.entries.start))
    }

    /// Writes a marker that `synced` bytes are synced into the slot of the next frame's index entry. The marker itself
    /// is not synced. It never overwrites an entry, because a synced entry must not be put at risk again.
    pub fn record_synced(&self, frames: u32, synced: u32) -> io::Result<()> {
        if frames == CHUNK_FRAMES_MAX {
            return Ok(());
        }
        self.file.write_all_at(&format::encode_note(self.chunk, frames, synced), entry_offset(frames))
    }

    /// The synced length that the index entries and markers record, which is a lower bound. It is 0 if none can be
    /// read.
    pub fn noted_synced(&self) -> Result<u32, ReadFault> {
        if self.layout.is_some() {
            return Ok(0);
        }
        let mut most = 0;
        let mut entries = vec![0; BATCH_ENTRIES as usize * ENTRY_LEN];
        for first in (0..CHUNK_FRAMES_MAX).step_by(BATCH_ENTRIES as usize) {
            match self.file.read_exact_at(&mut entries, entry_offset(first)) {
                Ok(()) => {}
                // A file is longer than its index as soon as it has a frame.
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(e) => return Err(e.into()),
            }
            let noted = (first..).zip(entries.as_chunks::<ENTRY_LEN>().0);
            let noted = noted.filter_map(|(number, entry)| format::decode_synced(self.chunk, number, entry));
            most = noted.fold(most, u32::max);
        }
        Ok(most)
    }

    /// The number of bytes that were written with direct I/O.
    pub fn past_cache(&self) -> u64 {
        self.past_cache.load(Ordering::Relaxed)
    }

    /// How many of those bytes may still be in the disk's own cache.
    pub fn unsynced_past_cache(&self) -> u64 {
        self.past_cache().saturating_sub(self.synced_past_cache.load(Ordering::Relaxed))
    }

    /// Forces data, index and header to disk.
    pub fn sync(&self) -> io::Result<()> {
        self.synced_past_cache.store(self.past_cache(), Ordering::Relaxed);
        self.file.sync_data()
    }

    /// Removes every byte from chunk offset `len` on. A compressed file keeps them, beyond the length in its header.
    pub fn cut(&self, len: u32) -> io::Result<()> {
        if self.layout.is_some() { Ok(()) } else { self.file.set_len(data_offset(len)) }
    }

    /// The file's inode number, or 0 if it cannot be read.
    pub fn inode(&self) -> u64 {
        self.file.metadata().map_or(0, |file| file.ino())
    }

    pub fn stamp(&self) -> io::Result<Stamp> {
        self.file.metadata().map(|file| (file.dev(), file.ino(), file.nlink(), file.ctime(), file.ctime_nsec()))
    }

    /// `count` encoded index entries, starting with number `first`.
    pub fn entries(&self, first: u32, count: u32) -> Result<Bytes, ReadFault> {
        let range = first as usize * ENTRY_LEN..(first + count) as usize * ENTRY_LEN;
        if range.end <= self.cached_index.len() {
            return Ok(self.cached_index.slice(range));
        }
        // The table of a compressed file follows its last entry, and must not be read as further entries.
        let stored = self.layout.map_or(count, |layout| count.min(layout.frames.saturating_sub(first)));
        let mut entries =
            self.read_at(entry_offset(first), stored as usize * ENTRY_LEN).map_err(|e| ended_early(e, first))?;
        entries.resize(range.len(), 0);
        Ok(entries.into())
    }

    /// Bytes of the chunk that the file is long enough to hold. A truncated compressed file counts as empty.
    pub fn data_len(&self) -> io::Result<u64> {
        let file_len = self.file.metadata()?.len();
        Ok(match self.layout {
            Some(layout) if file_len >= u64::from(layout.file_len) => layout.len.into(),
            Some(_) => 0,
            None => file_len.saturating_sub(format::DATA_START),
        })
    }

    /// The number of the frame that holds byte `offset`, in a chunk of `frames` frames.
    pub fn find_frame(&self, offset: u32, frames: u32, len: u32) -> Result<u32, ReadFault> {
        super::frame_search::find(offset, frames, len, |number| {
            self.entry(number).map(|entry| entry.offset..entry.end())
        })
    }

    /// Reads one index entry. `number` must be less than the known number of frames.
    pub fn entry(&self, number: u32) -> Result<FrameHeader, ReadFault> {
        format::decode_entry(self.chunk, number, &self.entries(number, 1)?).ok_or(ReadFault::Entry(number))
    }

    /// The bytes of one frame, unverified.
    pub fn frame_bytes(&self, number: u32, frame: &FrameHeader) -> Result<Vec<u8>, ReadFault> {
        self.data(frame.offset, frame.len).map_err(|e| ended_early(e, number))
    }

    /// Reads all index entries, which must be contiguous from the start of the chunk.
    pub fn index(&self, frames: u32) -> Result<Vec<FrameHeader>, ReadFault> {
        let entries = self.entries(0, frames)?;
        let mut index: Vec<FrameHeader> = Vec::with_capacity(frames as usize);
        for (number, entry) in (0..).zip(entries.as_chunks::<ENTRY_LEN>().0) {
            let follows = |frame: &FrameHeader| index.last().map_or(0, FrameHeader::end) == frame.offset;
            let frame = format::decode_entry(self.chunk, number, entry).filter(follows);
            index.push(frame.ok_or(ReadFault::Entry(number))?);
        }
        Ok(index)
    }

    pub fn into_file(self) -> File {
        Arc::into_inner(self.file).expect("a shared descriptor is not passed to a client")
    }

    /// Reads the frames from number `first` up to number `frames`. It stops at a frame that starts at or after the
    /// chunk offset `end`, or when it has `bytes_max` bytes, but reads at least one frame if there is any. It also
    /// stops before an entry that is invalid or not contiguous, and fails if that is the first one. Digests are not
    /// checked.
    pub fn load(&self, first: u32, frames: u32, end: u32, bytes_max: u32) -> Result<Batch, ReadFault> {
        let count = frames.saturating_sub(first).min(BATCH_ENTRIES);
        let entries = self.entries(first, count)?;
        let mut batch = Batch { first, ..Batch::default() };
        let mut bytes = 0;
        for (number, entry) in (first..).zip(entries.as_chunks::<ENTRY_LEN>().0) {
            let follows = |frame: &FrameHeader| batch.frames.last().is_none_or(|last| last.end() == frame.offset);
            let Some(frame) = format::decode_entry(self.chunk, number, entry).filter(follows) else {
                if batch.frames.is_empty() {
                    return Err(ReadFault::Entry(number));
                }
                break;
            };
            if !batch.frames.is_empty() && (frame.offset >= end || bytes + frame.len > bytes_max) {
                break;
            }
            bytes += frame.len;
            batch.frames.push(frame);
        }
        if let Some(head) = batch.frames.first() {
            let (offset, len) = (data_offset(head.offset), bytes as usize);
            let cold = if self.is_streamed && bytes >= COLD_MIN { cold::read(&self.file, offset, len)? } else { None };
            batch.data = match cold {
                Some(data) => data,
                None => self.data(head.offset, bytes).map_err(|e| ended_early(e, first))?.into(),
            };
        }
        Ok(batch)
    }

    /// Whether a read of this byte of a plain chunk would wait for the disk.
    pub fn is_cold(&self, offset: u32) -> bool {
        let probe = preadv2(&self.file, &mut [IoSliceMut::new(&mut [0])], data_offset(offset), ReadWriteFlags::NOWAIT);
        probe == Err(Errno::AGAIN)
    }

    /// Asks the kernel to prefetch these bytes of a plain chunk.
    pub fn will_need(&self, bytes: Range<u32>) {
        // Without a length, the advice would cover the rest of the file.
        if let Some(len) = NonZeroU64::new(bytes.len() as u64) {
            let _ = rustix::fs::fadvise(&self.file, data_offset(bytes.start), Some(len), Advice::WillNeed);
        }
    }

    /// Prefetches a run of a streamed file if its disk is seeking, so that one seek serves all reads of the run.
    pub fn prefetch_run(&self, run: Range<u32>) {
        if self.is_streamed && cold::is_seeking(&self.file) {
            for start in run.clone().step_by(ADVICE_BYTES as usize) {
                self.will_need(start..run.end.min(start + ADVICE_BYTES));
            }
        }
    }

    /// Asks the kernel to drop this file's cached pages, so that the next read comes from the disk. This is only
    /// advice, and dirty pages stay.
    pub fn forget_cached(&self) {
        let _ = rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed);
    }

    /// Records `at` as the time of the last successful verification.
    pub fn set_verified(&self, at: std::time::SystemTime) -> io::Result<()> {
        self.file.set_modified(at)
    }

    /// The time of the last successful verification.
    pub fn verified(&self) -> io::Result<std::time::SystemTime> {
        self.file.metadata()?.modified()
    }

    /// Reads exactly `len` bytes into new memory.
    fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = offset + bytes.len() as u64;
            match rustix::io::pread(&self.file, spare_capacity(&mut bytes), at) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The allocator may have returned a larger buffer.
        bytes.truncate(len);
        Ok(bytes)
    }
}

impl Batch {
    /// Each frame with its bytes, sharing the batch's memory.
    pub fn iter(&self) -> impl Iterator<Item = (&FrameHeader, Bytes)> {
        let mut at = 0;
        self.frames.iter().map(move |frame| {
            let start = at;
            at += frame.len as usize;
            (frame, self.data.slice(start..at))
        })
    }

    /// The number of the first frame after the batch.
    pub fn next(&self) -> u32 {
        self.first + self.frames.len() as u32
    }
}

fn ended_early(error: io::Error, number: u32) -> ReadFault {
    if error.kind() == io::ErrorKind::UnexpectedEof { ReadFault::Short(number) } else { ReadFault::Io(error) }
}
