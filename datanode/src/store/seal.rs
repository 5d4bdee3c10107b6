//! Ends the changes to a replica: seals it at the length that the leader orders, marks it as damaged, or deletes it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::{ChunkId, Epoch};
use tracing::{info, warn};

use super::append::OpenChunk;
use super::choice::Target;
use super::chunk_file::{ChunkFile, ReadFault};
use super::chunks::Replica;
use super::error::{self, StoreError};
use super::format::{Header, State};
use super::recover::{Tail, Walk};
use super::volume::{Purpose, Volume};
use super::volumes::Moved;
use super::{Access, Store};
use crate::clock;

/// The result of a seal order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sealed {
    Now,
    /// The replica was already sealed at this length and epoch.
    Before,
    /// The order is stale, because the replica has a higher epoch.
    Outdated,
}

/// The result of a delete order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deleted {
    /// The replica is in the trash, or did not exist.
    Gone,
    /// The order is stale, because the replica has a higher epoch.
    Outdated,
}

impl Store {
    /// Seals the chunk at `len` with the given epoch, and truncates the rest. The seal is durable when this returns.
    ///
    /// Fails with `NotHere` or `Damaged` if the replica cannot satisfy the order. Fails with `Short` if it is intact
    /// but too short. It then stays open, and an order with a shorter length can seal it.
    pub fn seal(&self, chunk: ChunkId, epoch: Epoch, len: u32) -> Result<Sealed, StoreError> {
        let longer = self.check(chunk)?.filter(|old| old.state == State::Sealed && old.epoch <= epoch && old.len > len);
        if let Some(old) = longer
            && let Ok(file) = self.open_to_read(chunk, &old)
            && boundary(&file, &old, len).is_err()
        {
            return self.seal_by_copy(chunk, &old, &file, epoch, len);
        }
        self.seal_in_place(chunk, epoch, len)
    }

    /// Shortens a sealed replica to a length inside one of its frames. A restore asks for that if the replica was rebuilt
    /// from its stripe, with other frames than the writer's. The last frame needs a new index entry, which cannot be
    /// written atomically with the header, so a verified copy replaces the file.
    fn seal_by_copy(
        &self,
        chunk: ChunkId,
        old: &Replica,
        file: &ChunkFile,
        epoch: Epoch,
        len: u32,
    ) -> Result<Sealed, StoreError> {
        let class = self.class_of(&self.volume_of(old));
        let target = Target { class: class.as_ref(), ..Target::ANY };
        let mut incoming = self.begin(chunk, epoch, len, Purpose::Compaction, target)?;
        let mut left = 0..old.frames;
        while incoming.have() < len {
            let copied = self.copy_batch(&mut incoming, file, &mut left, len);
            if let Err(
                error
                @ (StoreError::Damaged { .. } | StoreError::WrongDigest { .. } | StoreError::NotContiguous { .. }),
            ) = &copied
            {
                let reason = error.to_string();
                self.found_damaged(chunk, old, incoming.have(), &reason);
                return Err(StoreError::Damaged { chunk, reason });
            }
            copied?;
        }
        // If the replica has changed meanwhile, the leader judges it again by its digest.
        Ok(if self.publish_moved(incoming, old)? == Moved::Yes { Sealed::Now } else { Sealed::Outdated })
    }

    fn seal_in_place(&self, chunk: ChunkId, epoch: Epoch, len: u32) -> Result<Sealed, StoreError> {
        let _gate = self.gate(chunk);
        if self.check_locked(chunk)?.is_some_and(|replica| replica.epoch > epoch) {
            return Ok(Sealed::Outdated);
        }
        let writer = self.stop_writer(chunk);
        // The writer has been stopped, so this length is final.
        let replica = self.chunks.get(chunk).ok_or(StoreError::NotHere(chunk))?;
        if replica.state == State::Damaged && !replica.was_found_short() {
            return Err(StoreError::Damaged { chunk, reason: "a frame failed its checksum".into() });
        }
        if replica.state == State::Sealed && (replica.epoch, replica.len) == (epoch, len) {
            return Ok(Sealed::Before);
        }
        let volume = &self.volume_of(&replica);
        volume.check()?;
        if replica.short && replica.len < len {
            return Err(StoreError::Short { chunk, here: replica.len, asked: len });
        }
        self.unindex(chunk)?;
        let replica = Replica { inode: 0, ..replica };
        let file = ChunkFile::open(&volume.chunk_path(chunk), chunk).map_err(|e| self.unopened(chunk, &replica, e))?;
        let replica = match replica.len < len || replica.short || replica.state == State::Damaged {
            true => self.read_again(chunk, &file, &replica, len)?,
            false => replica,
        };
        let frames = match boundary(&file, &replica, len) {
            Ok(frames) => frames,
            Err(fault) => {
                self.condemn(chunk, &replica, 0, &fault.to_string());
                return Err(StoreError::damaged(chunk, &fault));
            }
        };
        if replica.state == State::Open {
            match &writer {
                Some(open) if open.synced() >= len => {}
                Some(open) if self.sync_open(open)? >= len => {}
                // After a failed append, the file can have more intact frames than its writer has counted.
                _ => self.sync(volume, &file)?,
            }
        }
        assert!(len <= replica.len, "chunk {chunk} would be sealed at {len} bytes, but has only {}", replica.len);
        assert!(replica.epoch <= epoch, "the epoch of chunk {chunk} would go back from {} to {epoch}", replica.epoch);
        let header = Header { state: State::Sealed, frames, len, ..Header::open(self.cluster, chunk, epoch) };
        self.write_next_header(volume, &file, &header)?;
        self.write(volume, || file.cut(len))?;
        let inode = file.inode();
        let sealed = self.chunks.update(chunk, |replica| {
            *replica =
                Replica { state: State::Sealed, epoch, frames, len, whole: len, short: false, inode, ..*replica };
        });
        if let Some(sealed) = sealed {
            self.index(chunk, &sealed);
        }
        self.close(chunk);
        Ok(Sealed::Now)
    }

    /// Verifies from the disk a replica that has fewer bytes than it should have, or than it had before. If it does
    /// have `len` bytes, it is returned as an open replica of at least that length. The caller holds the gate and has
    /// stopped the writer.
    ///
    /// A replica that only ends early must be distinguished from one that is damaged in the middle. The frames after
    /// the damage may have been acknowledged, and may be the only copy.
    fn read_again(&self, chunk: ChunkId, file: &ChunkFile, replica: &Replica, len: u32) -> Result<Replica, StoreError> {
        file.forget_cached();
        let walk = Walk::whole(file, chunk, CHUNK_FRAMES_MAX);
        if let Some(ReadFault::Io(source)) = walk.fault {
            if error::is_shortage(&source) {
                return Err(StoreError::Io { what: "reading", source });
            }
            let reason = format!("read error after byte {}: {source}", walk.len);
            self.condemn(chunk, &Replica { frames: walk.frames, len, ..*replica }, walk.len, &reason);
            return Err(StoreError::Damaged { chunk, reason });
        }
        let found = Replica {
            state: State::Open,
            frames: walk.frames,
            len: walk.len,
            whole: walk.len,
            short: walk.len < len,
            ..*replica
        };
        if found.short {
            let sealed = if replica.state == State::Sealed { replica.len } else { 0 };
            let (frames, end) = match Tail::behind(file, chunk, &walk) {
                Tail::Nothing => (walk.frames, walk.len),
                Tail::Unsynced { .. } if sealed <= walk.len => (walk.frames, walk.len),
                Tail::Unsynced { frames, end } | Tail::Frames { frames, end } => (frames, end.max(walk.len + 1)),
                Tail::Unreadable => (walk.frames, len),
            };
            if end > walk.len {
                let reason = format!("corrupt data at byte {}, followed by valid frames", walk.len);
                self.condemn(chunk, &Replica { frames, len: end, ..*replica }, walk.len, &reason);
                return Err(StoreError::Damaged { chunk, reason });
            }
            match replica.state {
                // One replica of an open chunk may lag when its writer crashes.
                State::Open => info!(%chunk, len = walk.len, expected = len, "open replica is too short to seal"),
                _ => warn!(%chunk, len = walk.len, expected = len, "replica is shorter than expected"),
            }
            self.close(chunk);
        }
        self.chunks.update(chunk, |replica| *replica = found);
        match found.short {
            true => Err(StoreError::Short { chunk, here: found.len, asked: len }),
            false => Ok(found),
        }
    }

    /// Moves the replica to the trash.
    pub fn delete(&self, chunk: ChunkId, epoch: Epoch) -> Result<Deleted, StoreError> {
        let _gate = self.gate(chunk);
        let Some(replica) = self.check_locked(chunk)? else { return Ok(Deleted::Gone) };
        if replica.epoch > epoch {
            return Ok(Deleted::Outdated);
        }
        self.discard(chunk, &replica)?;
        info!(%chunk, %epoch, len = replica.len, "replica moved to the trash");
        Ok(Deleted::Gone)
    }

    /// Removes a replica from the table and moves its file to the trash. The caller holds the gate.
    pub(super) fn discard(&self, chunk: ChunkId, replica: &Replica) -> Result<(), StoreError> {
        self.assert_gated(chunk);
        self.stop_writer(chunk);
        let volume = &self.volume_of(replica);
        // The store never writes to a failed volume. If the volume returns, the replica reappears with its old epoch
        // and is deleted then.
        if volume.check().is_ok() {
            let moved = self.write(volume, || match volume.move_to_trash(chunk, replica.epoch, clock::now_s()) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
                other => other,
            });
            // If this move made the volume fail, the replica is still removed from the table.
            if !matches!(moved, Err(StoreError::VolumeFailed { .. })) {
                moved?;
            }
        }
        self.close(chunk);
        self.chunks.remove(chunk);
        Ok(())
    }

    /// Marks a replica as damaged after its first `whole` bytes, if it is still the one that was examined. An open
    /// replica may have grown since, and keeps its current length. This method takes the gate.
    pub(super) fn found_damaged(&self, chunk: ChunkId, examined: &Replica, whole: u32, reason: &str) -> bool {
        let _gate = self.gate(chunk);
        let same =
            |now: Replica| (now.volume, now.epoch, now.state) == (examined.volume, examined.epoch, examined.state);
        if !self.chunks.get(chunk).is_some_and(same) {
            return false;
        }
        self.stop_writer(chunk);
        let Some(replica) = self.chunks.get(chunk) else { return false };
        self.condemn(chunk, &replica, whole, reason);
        true
    }

    /// Marks a replica as damaged in the table and, if possible, in its file, so that the mark survives a restart. The
    /// caller holds the gate.
    fn condemn(&self, chunk: ChunkId, replica: &Replica, whole: u32, reason: &str) {
        self.assert_gated(chunk);
        // A replica that cannot be read because its disk was unmounted may be intact.
        let volume = &self.volume_of(replica);
        if let Err(reason) = volume.probe() {
            self.fail_volume(volume, reason);
            self.close(chunk);
            return;
        }
        warn!(%chunk, epoch = %replica.epoch, intact_bytes = whole, reason, "replica is damaged");
        self.damaged.fetch_add(1, Ordering::Relaxed);
        let Replica { epoch, frames, len, .. } = *replica;
        self.chunks.update(chunk, |replica| {
            *replica = Replica { state: State::Damaged, frames, len, whole, short: false, ..*replica };
        });
        let header = Header { state: State::Damaged, frames, len, whole, ..Header::open(self.cluster, chunk, epoch) };
        let open = |()| ChunkFile::open(&volume.chunk_path(chunk), chunk).map_err(StoreError::opening);
        let marked = self.unindex(chunk).and_then(open).and_then(|file| self.write_next_header(volume, &file, &header));
        if let Err(error) = marked {
            warn!(%chunk, %error, "cannot mark the file as damaged");
        }
        self.close(chunk);
    }

    /// Durably writes a header, with the next generation, into the slot that does not hold the current one.
    fn write_next_header(&self, volume: &Volume, file: &ChunkFile, header: &Header) -> Result<(), StoreError> {
        let current = file.read_header().map_err(|source| StoreError::Io { what: "reading a header", source })?;
        // If no header can be read, there is nothing to preserve, and the new one goes into slot A.
        let generation = current.map_or(1, |current| current.generation + 1);
        self.write(volume, || file.write_header(&Header { generation, ..*header }))?;
        self.sync(volume, file)
    }

    /// Stops the chunk's writer. Nothing is appended after this returns.
    pub(super) fn stop_writer(&self, chunk: ChunkId) -> Option<Arc<OpenChunk>> {
        let writer = self.open.lock().get(&chunk).cloned();
        if let Some(open) = &writer {
            open.stop();
        }
        writer
    }

    /// Handles a failure to open a replica's file. A missing file makes the replica damaged, a lack of file descriptors
    /// is transient, and any other error is a disk error. The caller holds the gate.
    fn unopened(&self, chunk: ChunkId, replica: &Replica, source: io::Error) -> StoreError {
        if source.kind() == io::ErrorKind::NotFound {
            let reason = "its file is missing".to_owned();
            self.condemn(chunk, replica, 0, &reason);
            return StoreError::Damaged { chunk, reason };
        }
        self.fault(&self.volume_of(replica), Access::Write, source)
    }
}

/// The number of frames below `len`, which must be a frame boundary.
fn boundary(file: &ChunkFile, replica: &Replica, len: u32) -> Result<u32, ReadFault> {
    if len == replica.len {
        return Ok(replica.frames);
    }
    let frames = file.find_frame(len, replica.frames, replica.len)?;
    if file.entry(frames)?.offset == len { Ok(frames) } else { Err(ReadFault::Entry(frames)) }
}
