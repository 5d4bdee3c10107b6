//! Reads a range of a chunk. Digests are not checked here: they are sent with the frames, and the receiver checks them.

use std::io;
use std::sync::Arc;

use dfs_proto::msg::data::SHORT_READ_MAX;
use dfs_proto::{ChunkId, Epoch, FrameHeader};
use dfs_rpc::cold;
use dfs_rpc::virtual_time::Cost;

use super::chunk_file::{BATCH_BYTES, Batch, ChunkFile, Stamp};
use super::error::StoreError;
use super::format::State;
use super::watch::Watchdog;
use super::{Replica, Store};

/// A request counts as cached if this many of its short ranges are.
const PROBES: usize = 4;

/// Iterates over the frames that overlap a range. It keeps the file open, so it can continue after the replica is
/// deleted.
pub struct Reader {
    chunk: ChunkId,
    /// Of the replica's volume. The volume itself would keep its directory locked for as long as the reader exists.
    watch: Arc<Watchdog>,
    file: ChunkFile,
    /// The replica's state when the reader was opened.
    pub replica: Replica,
    /// Number of the frame to read next.
    next: u32,
    /// The chunk offset at which the frames returned so far end.
    reached: u32,
    /// The chunk offset at which the range ends.
    end: u32,
}

impl Store {
    /// Opens `[offset, offset + len)` of a chunk for reading. The range is clipped to the end of a sealed chunk.
    ///
    /// `epoch` is the lowest acceptable epoch of a sealed replica. An open replica lags by one epoch between the commit
    /// that seals the chunk and its own seal order, or permanently if it is short or damaged. Its bytes are the same,
    /// so it serves as much of the range as it has, and fails with `Short` if that is nothing.
    pub fn reader(&self, chunk: ChunkId, epoch: Epoch, offset: u32, len: u32) -> Result<Reader, StoreError> {
        let replica = self.readable(chunk, epoch, offset, len)?;
        let file = self.open_to_read(chunk, &replica)?;
        let stamp = file.stamp().ok();
        let file = if replica.state == State::Sealed { file.streamed() } else { file };
        let reader = self.reader_of(chunk, replica, file, stamp, offset, len)?;
        // The kernel reads ahead of a longer read by itself, and all of it at once would delay the other readers.
        if let Some(run) = cold::run_begun_by(offset, len).filter(|_| len <= BATCH_BYTES) {
            let _pending = reader.watch.begin_read()?;
            reader.file.prefetch_run(run.start..run.end.min(replica.len));
        }
        Ok(reader)
    }

    /// As `reader`, for short ranges. The file stays open for the next read.
    pub(crate) fn short_reader(
        &self,
        chunk: ChunkId,
        epoch: Epoch,
        offset: u32,
        len: u32,
    ) -> Result<Reader, StoreError> {
        let replica = self.readable(chunk, epoch, offset, len)?;
        if let Some((file, stamp)) = self.descriptors.get(chunk, &replica) {
            return self.reader_of(chunk, replica, file, Some(stamp), offset, len);
        }
        let file = self.open_to_read(chunk, &replica)?;
        let stamp = file.stamp().ok();
        if let Some(stamp) = stamp {
            self.descriptors.insert(chunk, replica, &file, stamp);
        }
        self.reader_of(chunk, replica, file, stamp, offset, len)
    }

    /// As `check`, but a missing replica is an error.
    pub(super) fn require(&self, chunk: ChunkId) -> Result<Replica, StoreError> {
        let missing = || if self.is_scanned() { StoreError::NotHere(chunk) } else { StoreError::NotScanned };
        self.check(chunk)?.ok_or_else(missing)
    }

    fn readable(&self, chunk: ChunkId, epoch: Epoch, offset: u32, len: u32) -> Result<Replica, StoreError> {
        let replica = self.require(chunk)?;
        let end = offset.saturating_add(len);
        if replica.epoch < epoch && replica.state == State::Sealed {
            return Err(StoreError::StaleEpoch { chunk, here: replica.epoch, asked: epoch });
        }
        if replica.state == State::Open && replica.len < end && offset >= replica.len {
            return Err(StoreError::Short { chunk, here: replica.len, asked: end });
        }
        Ok(replica)
    }

    /// With the file's `stamp`, the index of a sealed replica comes from the cache.
    fn reader_of(
        &self,
        chunk: ChunkId,
        replica: Replica,
        file: ChunkFile,
        stamp: Option<Stamp>,
        offset: u32,
        len: u32,
    ) -> Result<Reader, StoreError> {
        let watch = self.volume_of(&replica).watch.clone();
        let pending = watch.begin_read()?;
        let stamp = stamp.filter(|_| replica.state == State::Sealed);
        let index = stamp.and_then(|stamp| self.frame_cache.get_or_load(chunk, &file, stamp, replica.frames, len));
        let file = file.with_index(index.unwrap_or_default());
        drop(pending);
        let mut reader = Reader { chunk, watch, file, replica, next: 0, reached: 0, end: 0 };
        reader.seek(offset, len)?;
        Ok(reader)
    }

    /// Opens the file of a replica, and follows it if it has just moved to another volume.
    pub(super) fn open_to_read(&self, chunk: ChunkId, replica: &Replica) -> Result<ChunkFile, StoreError> {
        Cost::OpenedFiles.add(1);
        let volume = self.volume_of(replica);
        let _pending = volume.watch.begin_read()?;
        let open = |replica: &Replica| {
            let plain_inode =
                (replica.inode != 0 && !replica.unchecked && !replica.form.is_packed()).then_some(replica.inode);
            ChunkFile::open_expecting(&self.volume_of(replica).chunk_path(chunk), chunk, plain_inode)
        };
        let has_moved = |now: &Replica| now.volume != replica.volume && now.epoch == replica.epoch;
        let opened = open(replica)
            .or_else(|error| self.chunks.get(chunk).filter(has_moved).map_or(Err(error), |now| open(&now)));
        opened.map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => StoreError::Damaged { chunk, reason: "its file is missing".into() },
            _ => StoreError::opening(source),
        })
    }
}

impl Reader {
    /// Prefetches the frames of several short ranges, so that the disk reads them concurrently. The ranges are offsets
    /// and lengths. This is only advice, so errors are left to the reads.
    pub fn announce(&self, ranges: &[(u32, u32)]) {
        if ranges.len() < 2 || self.file.layout().is_some() {
            return;
        }
        let Ok(_pending) = self.watch.begin_read() else { return };
        let Replica { frames, len: chunk_len, .. } = self.replica;
        let frame_at = |at| self.file.find_frame(at, frames, chunk_len).and_then(|number| self.file.entry(number));
        for (offset, len) in to_announce(ranges, |offset| self.file.is_cold(offset)) {
            if let (Ok(first), Ok(last)) = (frame_at(offset), frame_at(offset + len - 1)) {
                self.file.will_need(first.offset..last.end());
            }
        }
    }

    /// Continues with another range of the chunk.
    pub fn seek(&mut self, offset: u32, len: u32) -> Result<(), StoreError> {
        let _pending = self.watch.begin_read()?;
        let found = self.file.find_frame(offset, self.replica.frames, self.replica.len);
        self.next = found.map_err(|fault| StoreError::damaged(self.chunk, &fault))?;
        (self.reached, self.end) = (0, offset.saturating_add(len));
        Ok(())
    }

    /// Whether the frames returned so far reach the end of the range.
    pub fn is_complete(&self) -> bool {
        self.reached >= self.end
    }

    /// Whether the reader has returned all frames of the range that the replica has.
    pub fn is_done(&self) -> bool {
        self.next >= self.replica.frames || self.is_complete()
    }

    /// The next frames of the range, about 1 MiB of them, or `None` at its end.
    pub fn next_batch(&mut self) -> Result<Option<Batch>, StoreError> {
        if self.is_done() {
            return Ok(None);
        }
        let _pending = self.watch.begin_read()?;
        let batch = self.file.load(self.next, self.replica.frames, self.end, BATCH_BYTES);
        let batch = batch.map_err(|fault| StoreError::reading(self.chunk, fault))?;
        self.next = batch.next();
        self.reached = batch.frames.last().map_or(self.end, FrameHeader::end);
        Ok(Some(batch))
    }
}

/// The short ranges of a request, if there are several and they are not cached. They have at most the bytes of one
/// batch, which is what the request holds of the disk's queue.
fn to_announce(ranges: &[(u32, u32)], is_cold: impl Fn(u32) -> bool) -> Vec<(u32, u32)> {
    if ranges.len() < 2 {
        return Vec::new();
    }
    let mut bytes = 0;
    let fits = |&(_, len): &(u32, u32)| {
        bytes += len;
        bytes <= BATCH_BYTES
    };
    let short: Vec<_> = ranges.iter().copied().filter(|(_, len)| *len <= SHORT_READ_MAX).take_while(fits).collect();
    // The kernel may have read the first ones ahead for an earlier request.
    let is_needed = short.len() > 1 && short.iter().rev().take(PROBES).any(|(offset, _)| is_cold(*offset));
    if is_needed { short } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_several_short_ranges_that_are_not_cached_are_announced() {
        // The ranges that are announced, and the probes of the page cache.
        let count = |ranges: &[(u32, u32)], is_cold: bool| {
            let probes = Cell::new(0);
            let announced = to_announce(ranges, |_| {
                probes.set(probes.get() + 1);
                is_cold
            });
            (announced.len(), probes.get())
        };
        let (page, long) = ((0, 4096), (0, SHORT_READ_MAX + 1));
        assert_eq!(count(&[page], true), (0, 0));
        assert_eq!(count(&[long, page, long], true), (0, 0));
        assert_eq!(count(&[page; 50], false), (0, PROBES));
        assert_eq!(count(&[page; 50], true), (50, 1));
        assert_eq!(count(&[page, long, page], true), (2, 1));
        assert_eq!(count(&[(0, BATCH_BYTES / 8); 50], true), (8, 1));
    }
}
