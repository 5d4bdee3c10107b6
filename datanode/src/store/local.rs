//! Opens chunk files for readers on this machine.

use std::fs::File;

use dfs_proto::msg::data::LocalChunk;
use dfs_proto::{ChunkId, FrameHeader};

use super::Store;
use super::error::StoreError;
use super::format::{State, data_offset};

impl Store {
    pub fn is_sealed_at(&self, chunk: ChunkId, len: u32) -> bool {
        self.chunks.get(chunk).is_some_and(|replica| replica.state == State::Sealed && replica.len == len)
    }

    /// Opens a chunk for reading, and returns its current frame headers. In an open chunk, any bytes after those frames
    /// have not been acknowledged yet. Fails with `NotSealed` for a damaged replica, although some of its frames may be
    /// intact.
    pub fn local_file(&self, chunk: ChunkId) -> Result<(LocalChunk, File, Vec<FrameHeader>), StoreError> {
        let replica = self.require(chunk)?;
        if replica.state == State::Damaged {
            return Err(StoreError::NotSealed(chunk));
        }
        let file = self.open_to_read(chunk, &replica)?;
        if file.layout().is_some() {
            return Err(StoreError::Compressed(chunk));
        }
        let volume = self.volume_of(&replica);
        let _pending = volume.watch.begin_read()?;
        let frames = file.index(replica.frames).map_err(|fault| StoreError::damaged(chunk, &fault))?;
        let described = LocalChunk { len: replica.len, data_start: data_offset(0), frames: replica.frames };
        Ok((described, file.into_file(), frames))
    }
}
