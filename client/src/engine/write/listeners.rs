//! Connects chunk writers to the engine: starts them, and receives their reports.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use dfs_proto::msg::meta::ChunkLocation;
use tokio::time::Instant;

use crate::chunk::window::InFlight;
use crate::chunk::writer::{ChunkListener, ChunkWriter, Owner, PieceListener, Shape};
use crate::engine::client::Client;
use crate::inode::dirty::UploadId;
use crate::inode::state::FileState;

impl Client {
    /// Starts the append streams of a new chunk, and registers it to be sealed.
    pub(crate) fn start_writer(
        self: &Arc<Self>,
        location: ChunkLocation,
        shape: Shape,
        required: usize,
    ) -> Arc<ChunkWriter> {
        // `min-copies` may have risen since the allocation.
        let required = required.min(location.replicas.len());
        let writer = ChunkWriter::open(&self.datanodes, self.clone(), location, shape, required);
        self.writes.writers.lock().insert(writer.chunk(), writer.clone());
        writer
    }

    /// The owner of a piece that carries this upload.
    pub(super) fn upload_owner(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        upload: UploadId,
        in_flight: Option<InFlight>,
    ) -> Owner {
        Owner::Listener(Box::new(Upload { client: Arc::downgrade(self), file: file.clone(), id: upload, in_flight }))
    }

    fn upload_acked(self: &Arc<Self>, file: &Arc<FileState>, upload: UploadId, writer: &Arc<ChunkWriter>, at: u32) {
        self.writes.uploads_acked.fetch_add(1, Ordering::Relaxed);
        let commit = {
            let mut inner = file.inner.lock();
            inner.writes.handle_ack(upload, writer.chunk(), at);
            if writer.strands_bytes() {
                inner.writes.handle_lost(writer.chunk());
            }
            inner.wants_commit()
        };
        if commit {
            self.writes.committer.kick();
        }
        file.progress.notify_waiters();
        self.kick_uploader(file);
    }

    pub fn upload_failed(self: &Arc<Self>, file: &Arc<FileState>, upload: UploadId) {
        file.inner.lock().writes.handle_failure(upload);
        self.kick_uploader(file);
    }
}

impl ChunkListener for Client {
    /// The next commit seals the chunk, and the client uploads again what it lost.
    fn ended(self: Arc<Self>, writer: &Arc<ChunkWriter>) {
        let took = !writer.is_lost() || writer.acked() > 0;
        self.writes.failing.lock().ended(took, Instant::now());
        if writer.strands_bytes() {
            for file in self.writes.dirty_files() {
                file.inner.lock().writes.handle_lost(writer.chunk());
                self.kick_uploader(&file);
            }
        }
        self.writes.committer.kick();
    }

    fn commit_unblocked(&self) {
        self.commit_soon();
    }
}

/// One upload of a file, on its way to the datanodes.
struct Upload {
    /// Weak, because the client owns the writer that holds this.
    client: Weak<Client>,
    file: Arc<FileState>,
    id: UploadId,
    in_flight: Option<InFlight>,
}

impl PieceListener for Upload {
    fn acked(self: Box<Self>, writer: &Arc<ChunkWriter>, at: u32) {
        if let Some(in_flight) = self.in_flight {
            in_flight.acked(&writer.location.replicas);
        }
        if let Some(client) = self.client.upgrade() {
            client.upload_acked(&self.file, self.id, writer, at);
        }
    }

    fn failed(self: Box<Self>) {
        if let Some(client) = self.client.upgrade() {
            client.upload_failed(&self.file, self.id);
        }
    }
}
