//! Replaces a sealed replica with a compressed file. See `FORMAT.md`, "Compressed chunk files".

use std::io;

use dfs_proto::ChunkId;

use super::chunk_file::ChunkFile;
use super::format::{INDEX_START, State};
use super::recover::Walk;
use super::volume::Purpose;
use super::{Form, Incoming, Moved, Replica, Store, StoreError, packed};

/// A shorter replica takes one block of the file system in either form.
const LEN_MIN: u32 = 4096;

fn is_candidate(replica: &Replica) -> bool {
    (replica.state, replica.form) == (State::Sealed, Form::Plain)
        && replica.len > LEN_MIN
        && !replica.lost
        && !replica.unchecked
}

impl Store {
    /// The replicas that have yet to be compressed or sampled.
    pub fn uncompressed(&self) -> Vec<(ChunkId, Replica)> {
        self.chunks.matching(is_candidate)
    }

    pub fn is_short_of_space(&self, replica: &Replica) -> bool {
        self.volume_of(replica).is_short_of_space()
    }

    /// Returns whether the replica has been replaced. After `Damaged`, the caller must have it verified.
    pub fn compress(&self, chunk: ChunkId) -> Result<bool, StoreError> {
        let old = self.check(chunk)?.filter(|old| is_candidate(old) && self.volume_of(old).is_writable());
        let Some(old) = old else { return Ok(false) };
        if let Some(incoming) = self.write_compressed(chunk, &old)? {
            return Ok(self.replace(incoming, &old)? == Moved::Yes);
        }
        let _gate = self.gate(chunk);
        if self.chunks.get(chunk) == Some(old)
            && let Some(skipped) = self.chunks.update(chunk, |replica| replica.form = Form::Incompressible)
        {
            self.index(chunk, &skipped);
        }
        Ok(false)
    }

    /// A synced and verified copy, unless that would save too little.
    pub(super) fn write_compressed(&self, chunk: ChunkId, old: &Replica) -> Result<Option<Incoming>, StoreError> {
        let (volume, source) = (self.volume_of(old), self.open_to_read(chunk, old)?);
        let plain = |offset: u64, len: usize| source.data(offset as u32, len as u32);
        let unreadable = |error: io::Error| StoreError::damaged(chunk, &error.into());
        if !packed::sample_shrinks(&plain, old.len).map_err(unreadable)? {
            return Ok(None);
        }
        // A full volume may have space only for the compressed size.
        let mut incoming = self.begin_on(&volume, chunk, old.epoch, old.len, None)?;
        let write = |bytes: &[u8], offset: u64| {
            volume.take_space(bytes.len() as u64, Purpose::Compaction)?;
            self.write(&volume, || incoming.file.write_at(bytes, offset))
        };
        write(&source.entries(0, old.frames).map_err(|fault| StoreError::damaged(chunk, &fault))?, INDEX_START)?;
        let layout = packed::pack(&plain, (old.frames, old.len), write, unreadable)?;
        // The sample was not typical.
        if layout.stored_len() > old.len - old.len / 16 {
            return Ok(None);
        }
        (incoming.file, incoming.frames) =
            (self.write(&volume, || ChunkFile::open(&incoming.path, chunk))?, old.frames);
        self.finish(&incoming)?;
        incoming.file.forget_cached();
        let walk = Walk::whole(&incoming.file, chunk, old.frames);
        incoming.file.forget_cached();
        if (walk.frames, walk.len) != (old.frames, old.len) {
            return Err(StoreError::Damaged {
                chunk,
                reason: format!("its compressed copy is wrong after byte {}", walk.len),
            });
        }
        Ok(Some(incoming))
    }
}
