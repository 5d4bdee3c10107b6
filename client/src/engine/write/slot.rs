//! Appends uploads to an open chunk, and replaces the chunk when it is full or has failed.

use std::sync::Arc;

use tokio::time::Instant;

use crate::chunk::writer::{ChunkWriter, Piece, Shape};
use crate::engine::client::Client;
use crate::error::Result;
use crate::inode::dirty::Lane;
use crate::inode::state::{FileState, Slot};

impl Slot {
    /// Appends a piece to the slot's chunk, or to a new chunk if that one is full or closed. After an error, no chunk
    /// has the piece.
    pub async fn append(&self, client: &Arc<Client>, lane: Lane, replication: u8, mut piece: Piece) -> Result<()> {
        let mut slot = self.writer.lock().await;
        loop {
            let writer = match &*slot {
                Some(writer) => writer.clone(),
                None => slot.insert(client.open_writer(lane, replication).await?).clone(),
            };
            piece = match writer.append(piece).await {
                Ok(()) => return Ok(()),
                Err(rejected) => rejected,
            };
            writer.close().await;
            *slot = None;
        }
    }

    /// Closes the slot's chunk; it is finished and sealed in the background.
    pub async fn close(&self) {
        if let Some(writer) = self.writer.lock().await.take() {
            writer.close().await;
        }
    }

    /// Whether the slot has a chunk, or an upload of the file may be about to give it one.
    pub fn is_in_use(&self, file: &FileState) -> bool {
        let inner = file.inner.lock();
        inner.uploading || inner.writes.has_due() || !self.writer.try_lock().is_ok_and(|slot| slot.is_none())
    }

    /// `close`, once the file has nothing more to upload.
    pub async fn close_when_uploaded(&self, file: &FileState) {
        loop {
            let progress = file.progress.notified();
            {
                let inner = file.inner.lock();
                if inner.handles > 0 {
                    return;
                }
                if !inner.uploading && !inner.writes.has_due() {
                    break;
                }
            }
            progress.await;
        }
        self.close().await;
    }
}

impl Client {
    async fn open_writer(self: &Arc<Self>, lane: Lane, replication: u8) -> Result<Arc<ChunkWriter>> {
        let pause = self.writes.failing.lock().pause(Instant::now());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let location = self.new_chunk(replication, lane == Lane::Stream).await?;
        let required = self.required_copies(replication).await?;
        let shape = match lane {
            Lane::Stream => Shape::Chain,
            Lane::Pack => Shape::FanOut,
        };
        self.reads.remember(location.clone());
        Ok(self.start_writer(location, shape, required))
    }
}
