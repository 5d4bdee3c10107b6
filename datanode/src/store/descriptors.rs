//! Keeps the files of recently read replicas open, so that a short read needs no `open`.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::ChunkId;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;

use super::Replica;
use super::chunk_file::{ChunkFile, Stamp};

/// The files of 256 GiB of full chunks.
const FILES_MAX: u64 = 4096;

/// An open file keeps its disk from being unmounted.
const UNUSED: Duration = Duration::from_secs(5);

pub struct Descriptors {
    files: Mutex<HashMap<ChunkId, Entry>>,
    files_max: usize,
}

struct Entry {
    file: ChunkFile,
    replica: Replica,
    stamp: Stamp,
    used: Instant,
}

impl Default for Descriptors {
    fn default() -> Descriptors {
        let share = getrlimit(Resource::Nofile).current.map_or(FILES_MAX, |limit| limit / 8);
        Descriptors { files: Mutex::default(), files_max: share.min(FILES_MAX) as usize }
    }
}

impl Descriptors {
    /// The open file, unless it or the replica has changed. Removing or replacing a file changes its stamp.
    pub fn get(&self, chunk: ChunkId, replica: &Replica) -> Option<(ChunkFile, Stamp)> {
        let mut files = self.files.lock();
        let entry = files.get_mut(&chunk).filter(|entry| entry.replica == *replica)?;
        entry.used = Instant::now();
        let (file, stamp) = (entry.file.share(), entry.stamp);
        drop(files);
        (file.stamp().ok()? == stamp).then_some((file, stamp))
    }

    pub fn insert(&self, chunk: ChunkId, replica: Replica, file: &ChunkFile, stamp: Stamp) {
        let mut files = self.files.lock();
        // Closing a removed file can wait for the disk, so that happens after the lock is released.
        let _outdated = files.remove(&chunk);
        if files.len() < self.files_max {
            files.insert(chunk, Entry { file: file.share(), replica, stamp, used: Instant::now() });
        }
        drop(files);
    }

    /// Closes the files that are unused, or whose replicas differ from the `current` ones.
    pub fn sweep(&self, current: impl Fn(ChunkId) -> Option<Replica>) {
        let is_over = |chunk: &ChunkId, entry: &mut Entry| {
            entry.used.elapsed() >= UNUSED || current(*chunk) != Some(entry.replica)
        };
        let _closed: Vec<_> = self.files.lock().extract_if(is_over).collect();
    }
}
