//! A lock for each chunk. Chunks must not share a lock, because a thread that hangs on one disk would then block the
//! chunks of the other disks.

use std::time::Duration;

use dfs_proto::ChunkId;
use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

/// Enough that two threads rarely use the same list at once.
const LISTS: usize = 64;

pub struct Gates([List; LISTS]);

#[derive(Default)]
struct List {
    /// The chunks whose gates are held, and since when.
    held: Mutex<Vec<(ChunkId, Instant)>>,
    released: Condvar,
}

/// Holds a chunk's gate until it is dropped.
#[must_use]
pub struct Gate<'a> {
    list: &'a List,
    chunk: ChunkId,
}

impl Default for Gates {
    fn default() -> Gates {
        Gates(std::array::from_fn(|_| List::default()))
    }
}

impl Gates {
    pub fn lock(&self, chunk: ChunkId) -> Gate<'_> {
        let list = self.list_of(chunk);
        let mut held = list.held.lock();
        while held.iter().any(|(other, _)| *other == chunk) {
            list.released.wait(&mut held);
        }
        held.push((chunk, Instant::now()));
        Gate { list, chunk }
    }

    /// For how long a thread has held the chunk's gate, or `None` if the gate is free.
    pub fn held_for(&self, chunk: ChunkId) -> Option<Duration> {
        self.list_of(chunk).held.lock().iter().find(|(other, _)| *other == chunk).map(|(_, since)| since.elapsed())
    }

    fn list_of(&self, chunk: ChunkId) -> &List {
        &self.0[(chunk.0 % LISTS as u64) as usize]
    }
}

impl Drop for Gate<'_> {
    fn drop(&mut self) {
        self.list.held.lock().retain(|(other, _)| *other != self.chunk);
        self.list.released.notify_all();
    }
}
