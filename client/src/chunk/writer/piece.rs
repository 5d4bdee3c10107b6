//! What callers hand to a chunk writer, and how it reports back.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::ChunkWriter;

/// Receives the events of a whole chunk. The writer calls it synchronously and holds none of its own locks meanwhile.
pub(crate) trait ChunkListener: Send + Sync {
    /// The chunk takes no more appends. Called after the pieces that the same event acknowledged have been reported,
    /// and before those that it failed.
    fn ended(self: Arc<Self>, writer: &Arc<ChunkWriter>);

    /// A commit that was waiting for this chunk may be able to proceed.
    fn commit_unblocked(&self);
}

/// Receives the outcome of one piece, under the same rules as a [`ChunkListener`].
pub(crate) trait PieceListener: Send + Sync {
    /// Every live replica has the piece, at offset `at`. The chunk is not sealed before this call returns.
    fn acked(self: Box<Self>, writer: &Arc<ChunkWriter>, at: u32);

    /// The piece has to be written to another chunk.
    fn failed(self: Box<Self>);
}

/// Where the outcome of a piece is reported.
pub(crate) enum Owner {
    Listener(Box<dyn PieceListener>),
    /// Receives the piece's position. The sender is dropped if the piece fails.
    Direct(oneshot::Sender<Stored>),
    /// A journal record. Nothing is reported: the caller waits with `sync_record`.
    Record,
}

/// A piece that is stored. The chunk is not sealed while this lives, so that it can be committed.
pub(crate) struct Stored {
    pub writer: Arc<ChunkWriter>,
    /// Where it starts in the chunk.
    pub at: u32,
}

impl Drop for Stored {
    fn drop(&mut self) {
        self.writer.state.lock().unreported -= 1;
    }
}

/// Bytes to append contiguously.
pub(crate) struct Piece {
    pub owner: Owner,
    /// Each run gets its own frames, so that reading one does not require reading another.
    pub runs: Vec<Vec<Bytes>>,
    /// A caller waits until the piece is synced, so the sync request follows the data directly instead of a round trip
    /// later.
    pub sync: bool,
}
