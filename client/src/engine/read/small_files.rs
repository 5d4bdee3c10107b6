//! Prefetches the data of small files. `plan` decides what to fetch, and holds the bytes.
//!
//! The bytes cannot become stale: they are keyed by their place in a chunk, which never changes, and a read looks up
//! its file's extents as usual. A prefetch makes one attempt, and a read that gets nothing from it fetches its own bytes.

mod plan;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use dfs_proto::Extent;
use dfs_proto::msg::meta::{ChunkLocation, OpenedFile};
use dfs_rpc::trace;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::WHOLE_FILE_MAX;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::inode::state::FileState;
use plan::{FILE_KEPT, Fetch, ORDERED_FILE_MAX, Plan};

/// Fetches of opened files that run at once. More would only keep a reader waiting longer for the one that it needs.
const FETCHES_MAX: usize = 8;

pub(super) struct SmallFiles {
    plan: Mutex<Plan>,
    slots: Arc<Semaphore>,
}

impl SmallFiles {
    pub fn new() -> SmallFiles {
        SmallFiles { plan: Mutex::default(), slots: Arc::new(Semaphore::new(FETCHES_MAX)) }
    }

    pub fn expire(&self) {
        self.plan.lock().expire(Instant::now());
    }
}

impl Client {
    /// Notes where the data of these files is. None of it is fetched until a program reads files close to it.
    pub(crate) fn note_opened_ahead(&self, files: &[OpenedFile]) {
        // The local cache may have the data already.
        if self.reads.shared.disk_cache.get().is_some() {
            return;
        }
        let mut plan = self.reads.small_files.plan.lock();
        for front in files.iter().filter_map(|file| file.front.as_deref()) {
            if let [extent] = front.extents[..]
                && front.size_bytes <= WHOLE_FILE_MAX
            {
                plan.note_opened(extent);
            }
        }
    }

    /// The extent's bytes, if they are prefetched. Also starts the prefetch that this read calls for.
    pub(super) async fn read_prefetched(
        self: &Arc<Self>,
        file: &FileState,
        location: &ChunkLocation,
        extent: &Extent,
        deadline: Deadline,
    ) -> Option<Bytes> {
        let (reader, size_bytes) = (&self.reads.reader, file.inner.lock().attr.size_bytes);
        // The kernel reads ahead in a local chunk file, and a degraded chunk is too costly to decode on a guess.
        if size_bytes > WHOLE_FILE_MAX || reader.local.has(location) || reader.stripes.is_degraded(extent.chunk) {
            return None;
        }
        let chunk_len = (size_bytes <= ORDERED_FILE_MAX && !location.is_partial())
            .then(|| location.len.min(self.reads.end_of(extent.chunk).unwrap_or(u32::MAX)));
        let slot = self.reads.small_files.slots.clone().try_acquire_owned().ok();
        let reserve = |bytes| if slot.is_some() { self.reserve_for_small_files(bytes) } else { None };
        let (piece, fetch) = self.reads.small_files.plan.lock().read(extent, chunk_len, Instant::now(), reserve);
        match fetch {
            Some(fetch) => {
                let client = self.clone();
                tokio::spawn(trace::inherit(async move {
                    let _slot = slot;
                    client.stopped.run_until_cancelled(Box::pin(client.fetch_ahead(fetch))).await;
                }));
            }
            None => drop(slot),
        }
        let piece = piece?;
        tokio::time::timeout(deadline.cap(reader.overdue()), piece.read(extent)).await.ok().flatten()
    }

    /// Leaves a quarter of the read-ahead budget to sequential readers.
    fn reserve_for_small_files(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        let budget = &self.reads.shared.ahead;
        if budget.available_permits() < bytes as usize + self.options.readahead_max_bytes / 4 {
            return None;
        }
        budget.clone().try_acquire_many_owned(bytes).ok()
    }

    async fn fetch_ahead(&self, fetch: Fetch) {
        let reader = &self.reads.reader;
        match fetch {
            Fetch::Range(range, sender) => {
                let Some(location) = self.reads.location_of(&range) else { return };
                let (deadline, flows) = (Deadline::after(reader.overdue()), AtomicBool::new(false));
                let fetched = reader.fetch_from_any(&location, &range, deadline, None, &flows).await;
                let _ = sender.send(fetched.unwrap_or_else(|round| round.front));
            }
            Fetch::Files(extents, senders) => {
                let mut reads = self.plan_fragments(&extents);
                let _ = tokio::time::timeout(FILE_KEPT, reader.fetch_ranges(&mut reads)).await;
                for (extent, sender) in extents.iter().zip(senders) {
                    if let Some(bytes) = reads.iter().find_map(|read| read.get(extent.chunk_offset, extent.len)) {
                        // A copy, so that each file's memory is freed when that file is read.
                        let _ = sender.send(Bytes::copy_from_slice(bytes));
                    }
                }
            }
        }
    }
}
