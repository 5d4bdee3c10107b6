//! The write path: buffers writes, uploads them to chunks in the background, and commits them in groups.
//!
//! `file` implements the operations of an open file. `upload` sends buffered data, `slot` and `chunk_pool` supply chunks for
//! it, `listeners` receives the outcome, and `commit` adds it to files. `joint` commits closed files together with
//! their names, `journal` lets `fsync` return before a commit, `delegation` does the same for appends and extensions,
//! and `reshape` changes ranges without moving data. `space` reserves space for what is buffered.

mod batch;
mod budget;
mod chunk_pool;
mod commit;
pub(crate) mod delegation;
mod failing;
pub(crate) mod file;
mod hashes;
pub(crate) mod joint;
pub(crate) mod journal;
mod listeners;
pub(crate) mod record;
mod reshape;
mod slot;
mod space;
mod upload;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dfs_proto::{ChunkId, InodeId};
use parking_lot::Mutex;

use crate::chunk::writer::ChunkWriter;
use crate::config::Options;
use crate::engine::write::budget::Budget;
use crate::engine::write::commit::Committer;
use crate::engine::write::delegation::ClosedFiles;
use crate::engine::write::failing::Failing;

use crate::engine::write::chunk_pool::ChunkPool;
use crate::engine::write::space::Reservation;
use crate::inode::state::{FileState, Slot};

/// The write side of one client. No task holds one of its locks while it takes another of them, or across an `await`. A
/// task may hold a file's `inner` while it takes `dirty` or `writers`, but never the other way round.
pub(crate) struct Writes {
    budget: Budget,
    /// The files with uncommitted data, by inode number. Files that are stored together thus lie in a chunk mostly in
    /// the order of their creation, which is the order in which programs read them.
    dirty: Mutex<BTreeMap<InodeId, Arc<FileState>>>,
    /// Chunks that take appends or are still to be sealed.
    writers: Mutex<HashMap<ChunkId, Arc<ChunkWriter>>>,
    /// The shared chunks for small pieces, by number of copies.
    packs: Mutex<HashMap<u8, Arc<Slot>>>,
    chunk_pool: ChunkPool,
    reservation: Reservation,
    /// Bytes have waited for longer than `upload::LATE`.
    late: AtomicBool,
    uploads_acked: AtomicU64,
    failing: Mutex<Failing>,
    committer: Committer,

    closed: ClosedFiles,
}

impl Writes {
    pub fn new(options: &Options) -> Writes {
        Writes {
            budget: Budget::new(options.dirty_max_bytes),
            dirty: Mutex::default(),
            writers: Mutex::default(),
            packs: Mutex::default(),
            chunk_pool: ChunkPool::default(),
            reservation: Reservation::default(),
            late: AtomicBool::new(false),
            uploads_acked: AtomicU64::new(0),
            failing: Mutex::default(),
            committer: Committer::default(),

            closed: ClosedFiles::default(),
        }
    }

    /// Leaves the rest of the write buffer to the clients of other metadata groups.
    pub fn shrink_buffer(&self, max_bytes: usize) {
        self.budget.shrink(max_bytes);
    }

    pub fn dirty_files(&self) -> Vec<Arc<FileState>> {
        self.dirty.lock().values().cloned().collect()
    }

    /// How many uploads the datanodes have acknowledged so far.
    pub fn uploads_acked(&self) -> u64 {
        self.uploads_acked.load(Ordering::Relaxed)
    }

    pub fn dirty_file(&self, inode: InodeId) -> Option<Arc<FileState>> {
        self.dirty.lock().get(&inode).cloned()
    }

    /// Whether the cluster is not accepting writes, or recently was not. A close then waits for the file's data.
    pub fn are_behind(&self) -> bool {
        self.late.load(Ordering::Relaxed) || self.chunk_pool.lacks_space()
    }

    fn writer(&self, chunk: ChunkId) -> Option<Arc<ChunkWriter>> {
        self.writers.lock().get(&chunk).cloned()
    }

    fn open_writers(&self) -> Vec<Arc<ChunkWriter>> {
        self.writers.lock().values().cloned().collect()
    }

    fn pack(&self, replication: u8) -> Arc<Slot> {
        self.packs.lock().entry(replication).or_default().clone()
    }
}
