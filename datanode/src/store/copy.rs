//! Incoming copies. A copy is written outside the chunk directories, and becomes a replica only when it is complete and
//! synced.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::{ChunkId, Epoch, FrameHeader};
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::choice::Target;
use super::chunk_file::{BATCH_BYTES, ChunkFile, ReadFault};
use super::error::StoreError;
use super::format::{Header, State};
use super::volume::{Purpose, Volume};
use super::volumes::Moved;
use super::{Form, Replica, Store};
use crate::clock;

/// The chunks that have an incoming copy, each with its volume. A repair, a compaction and a move between volumes can
/// target the same chunk, and on one volume they would write to the same file.
#[derive(Clone, Default)]
pub(super) struct Copying(Arc<Mutex<HashMap<ChunkId, Arc<Volume>>>>);

/// Excludes other incoming copies of the same chunk until it is dropped.
struct Claim {
    copying: Copying,
    chunk: ChunkId,
}

/// Removed from disk when dropped, unless it was published.
pub struct Incoming {
    pub chunk: ChunkId,
    pub epoch: Epoch,
    /// The length of the complete chunk.
    pub len: u32,
    volume: Arc<Volume>,
    pub(super) path: PathBuf,
    pub(super) file: ChunkFile,
    pub(super) frames: u32,
    have: u32,
    /// Dropped last, so that the file that `drop` removes still belongs to this copy.
    _claim: Claim,
}

impl Store {
    /// Starts an incoming copy.
    ///
    /// # Errors
    /// `Copying` if the chunk already has an incoming copy.
    pub fn begin_copy(&self, chunk: ChunkId, epoch: Epoch, len: u32) -> Result<Incoming, StoreError> {
        self.begin(chunk, epoch, len, Purpose::Data, Target::ANY)
    }

    /// As `begin_copy`, for any purpose and on a volume that `target` allows.
    pub fn begin(
        &self,
        chunk: ChunkId,
        epoch: Epoch,
        len: u32,
        purpose: Purpose,
        target: Target<'_>,
    ) -> Result<Incoming, StoreError> {
        self.begin_on(&self.choose_volume(u64::from(len), target)?, chunk, epoch, len, Some(purpose))
    }

    /// Reserves the copy's space for `purpose`. Without one, the file's size is not known yet, and the caller takes the
    /// space for each write.
    pub(super) fn begin_on(
        &self,
        volume: &Arc<Volume>,
        chunk: ChunkId,
        epoch: Epoch,
        len: u32,
        purpose: Option<Purpose>,
    ) -> Result<Incoming, StoreError> {
        let claim = self.copying.claim(chunk, volume)?;
        if let Some(purpose) = purpose {
            volume.take_space(u64::from(len), purpose)?;
        }
        volume.take_inode(purpose.unwrap_or(Purpose::Compaction))?;
        let path = volume.incoming_path(chunk);
        let file = self.write(volume, || {
            // An earlier attempt may have failed to remove its file.
            match fs::remove_file(&path) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
                _ => ChunkFile::create(&path, &Header::open(self.cluster, chunk, epoch), Some(&volume.bulk)),
            }
        })?;
        Ok(Incoming { chunk, epoch, len, volume: volume.clone(), path, file, frames: 0, have: 0, _claim: claim })
    }

    /// Writes the frames that follow what is there and match their digests, up to the first that does
    /// not, which is the error. Replicas of one chunk can have different frame boundaries, so a frame that overlaps the
    /// bytes already copied, or the end of the chunk, is verified and then trimmed.
    pub fn copy_frames(&self, incoming: &mut Incoming, frames: &[(FrameHeader, Bytes)]) -> Result<(), StoreError> {
        let mut end = incoming.have;
        let (mut good, mut fault) = (Vec::with_capacity(frames.len()), None);
        for (frame, bytes) in frames {
            fault = incoming.judge(end, good.len(), frame, bytes).err();
            if fault.is_some() {
                break;
            }
            let bytes =
                bytes.slice((end - frame.offset) as usize..(frame.end().min(incoming.len) - frame.offset) as usize);
            let is_whole = bytes.len() == frame.len as usize;
            let frame = if is_whole { *frame } else { FrameHeader::new(incoming.chunk, end, &bytes) };
            end = frame.end();
            good.push((frame, bytes));
        }
        // Other writes may have used the space since the copy began, so this purges more trash. Without trash, the copy may
        // finish in the reserve.
        _ = incoming.volume.take_space(u64::from(end - incoming.have), Purpose::Data);
        self.write(&incoming.volume, || incoming.file.write_frames(incoming.frames, &good, 0))?;
        (incoming.frames, incoming.have) = (incoming.frames + good.len() as u32, end);
        fault.map_or(Ok(()), Err)
    }

    /// Copies one batch from the file of a local replica, and removes its frames from `left`, the numbers of the frames
    /// that remain. It reads no further than the chunk offset `end`.
    pub(super) fn copy_batch(
        &self,
        incoming: &mut Incoming,
        file: &ChunkFile,
        left: &mut Range<u32>,
        end: u32,
    ) -> Result<(), StoreError> {
        let batch = file.load(left.start, left.end, end, BATCH_BYTES);
        let batch = batch.map_err(|fault| StoreError::reading(incoming.chunk, fault))?;
        if batch.frames.is_empty() {
            return Err(StoreError::damaged(incoming.chunk, &ReadFault::Short(left.start)));
        }
        left.start = batch.next();
        self.copy_frames(incoming, &Vec::from_iter(batch.iter().map(|(frame, bytes)| (*frame, bytes))))
    }

    /// Turns a complete copy into a replica, which replaces any older one. The replica is durable when this returns.
    pub fn publish(&self, incoming: Incoming) -> Result<(), StoreError> {
        let (chunk, epoch) = (incoming.chunk, incoming.epoch);
        incoming.require_complete()?;
        self.finish(&incoming)?;
        let _gate = self.gate(chunk);
        if let Some(old) = self.check_locked(chunk)? {
            if old.epoch > epoch {
                return Err(StoreError::StaleEpoch { chunk, here: old.epoch, asked: epoch });
            }
            self.discard(chunk, &old)?;
        }
        self.install(&incoming)
    }

    /// Replaces a replica of this datanode with a complete copy of it. A crash leaves at least one of the two.
    pub(super) fn publish_moved(&self, incoming: Incoming, old: &Replica) -> Result<Moved, StoreError> {
        incoming.require_complete()?;
        self.finish(&incoming)?;
        self.replace(incoming, old)
    }

    /// The second half of `publish_moved`, for a copy that is sealed and synced.
    pub(super) fn replace(&self, incoming: Incoming, old: &Replica) -> Result<Moved, StoreError> {
        let chunk = incoming.chunk;
        let _gate = self.gate(chunk);
        let same =
            |now: Replica| (now.volume, now.epoch, now.state, now.len) == (old.volume, old.epoch, old.state, old.len);
        if !self.chunks.get(chunk).is_some_and(same) {
            return Ok(Moved::NotNow);
        }
        if incoming.volume.number == old.volume {
            // The rename replaces the old file, so the index must stop describing it.
            self.unindex(chunk)?;
            return self.install(&incoming).map(|()| Moved::Yes);
        }
        // Install the new file first. Unlike the replica that a repair replaces, the old file is still valid.
        self.install(&incoming)?;
        self.leave_behind(chunk, old, clock::now_s());
        Ok(Moved::Yes)
    }

    /// Seals the copy's file and syncs it.
    pub(super) fn finish(&self, incoming: &Incoming) -> Result<(), StoreError> {
        let open = Header::open(self.cluster, incoming.chunk, incoming.epoch);
        let header = Header { state: State::Sealed, frames: incoming.frames, len: incoming.len, generation: 2, ..open };
        if incoming.file.layout().is_some() {
            // Neither slot may describe a compressed file as a plain one.
            self.write(&incoming.volume, || incoming.file.write_header(&Header { generation: 1, ..header }))?;
        }
        self.write(&incoming.volume, || incoming.file.write_header(&header))?;
        self.sync(&incoming.volume, &incoming.file)
    }

    /// Durably renames the copy to its final name, and enters it in the table. The caller holds the gate.
    fn install(&self, incoming: &Incoming) -> Result<(), StoreError> {
        let Incoming { chunk, epoch, len, volume, .. } = incoming;
        self.assert_gated(*chunk);
        self.write(volume, || fs::rename(&incoming.path, volume.chunk_path(*chunk)))?;
        self.sync_folder(volume, *chunk)?;
        let replica = Replica {
            verified_s: clock::now_s(),
            inode: incoming.file.inode(),
            form: Form::of(incoming.file.layout()),
            ..Replica::new(volume.number, *epoch, State::Sealed, incoming.frames, *len)
        };
        self.chunks.put(*chunk, replica);
        self.index(*chunk, &replica);
        Ok(())
    }
}

impl Incoming {
    /// Verified bytes from the start of the chunk.
    pub fn have(&self) -> u32 {
        self.have
    }

    fn require_complete(&self) -> Result<(), StoreError> {
        let Incoming { chunk, have, len, .. } = *self;
        if have == len {
            return Ok(());
        }
        Err(StoreError::Damaged { chunk, reason: format!("only {have} of {len} bytes were copied") })
    }

    fn judge(&self, end: u32, ahead: usize, frame: &FrameHeader, bytes: &Bytes) -> Result<(), StoreError> {
        let chunk = self.chunk;
        if !(frame.offset..frame.end().min(self.len)).contains(&end) {
            return Err(StoreError::NotContiguous { chunk, end, found: frame.offset });
        }
        if self.frames as usize + ahead >= CHUNK_FRAMES_MAX as usize {
            return Err(StoreError::Full(chunk));
        }
        if !frame.matches(chunk, bytes) {
            return Err(StoreError::WrongDigest { chunk, offset: frame.offset });
        }
        Ok(())
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        // After publication, the path no longer exists. If the removal fails, the next start removes the file.
        let remove = || {
            let _pending = self.volume.watch.begin();
            let _ = fs::remove_file(&self.path);
        };
        // An async task drops a copy that has failed, and a disk that hangs must not take the runtime's thread with it.
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(remove),
            _ => remove(),
        }
    }
}

impl Copying {
    fn claim(&self, chunk: ChunkId, volume: &Arc<Volume>) -> Result<Claim, StoreError> {
        let mut claimed = self.0.lock();
        let Entry::Vacant(entry) = claimed.entry(chunk) else { return Err(StoreError::Copying(chunk)) };
        entry.insert(volume.clone());
        Ok(Claim { copying: self.clone(), chunk })
    }

    pub(super) fn writes_to(&self, volume: usize) -> bool {
        self.0.lock().values().any(|target| target.number == volume)
    }

    pub(super) fn volume_of(&self, chunk: ChunkId) -> Option<Arc<Volume>> {
        self.0.lock().get(&chunk).cloned()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.copying.0.lock().remove(&self.chunk);
    }
}
