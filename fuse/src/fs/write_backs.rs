//! Waits for the pages of mappings that the kernel is writing back. `namenode/CONSISTENCY.md`, section 16.4.
//!
//! Before Linux 6.16, the kernel queues a copy of a changed page, and counts the page as written at once. Neither `munmap` nor an
//! invalidation waits for that copy. No capability shows this, so the mount waits on every kernel.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use dfs_proto::InodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::page_cache::REQUEST_WAIT;
use super::sizes::KERNEL_DELAY;

/// The queue of a busy mount is never empty. It is ordered, so after this many requests the earlier ones have left it.
const QUEUE_MAX: u64 = 1024;

#[derive(Default)]
pub struct WriteBacks {
    /// Whether the kernel's queue has a request.
    pub is_queued: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    requests: AtomicU64,
    /// The kernel's limit on background requests bounds this.
    received: Mutex<Vec<WriteBack>>,
}

struct WriteBack {
    inode: InodeId,
    range: Range<u64>,
    ended: CancellationToken,
}

impl WriteBacks {
    /// Call it for each request of any kind.
    pub fn count_request(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    /// Call it when the request arrives. The write-back lasts until the guard is dropped.
    pub fn begin(&self, inode: InodeId, range: Range<u64>) -> DropGuard {
        let (mut received, ended) = (self.received.lock(), CancellationToken::new());
        received.retain(|write| !write.ended.is_cancelled());
        received.push(WriteBack { inode, range, ended: ended.clone() });
        ended.drop_guard()
    }

    /// Waits for the write-backs of a range, including those in the kernel's queue. The kernel can still hold others back, or be
    /// passing one to a preempted thread.
    pub(super) async fn await_queued(&self, inode: InodeId, range: &Range<u64>) {
        loop {
            self.await_queue().await;
            if !self.await_received(inode, range).await {
                return;
            }
            // The answers let the kernel queue more.
            sleep(KERNEL_DELAY).await;
        }
    }

    /// Waits for the write-backs of a range that have arrived. Returns whether there were any.
    pub(super) async fn await_received(&self, inode: InodeId, range: &Range<u64>) -> bool {
        let is_awaited = |write: &&WriteBack| {
            let overlaps = write.range.start < range.end && range.start < write.range.end;
            write.inode == inode && overlaps && !write.ended.is_cancelled()
        };
        let ends: Vec<_> = self.received.lock().iter().filter(is_awaited).map(|write| write.ended.clone()).collect();
        for end in &ends {
            end.cancelled().await;
        }
        !ends.is_empty()
    }

    async fn await_queue(&self) {
        let (first, began) = (self.requests.load(Ordering::Relaxed), Instant::now());
        let must_wait = || {
            self.is_queued.get().is_some_and(|is_queued| is_queued())
                && self.requests.load(Ordering::Relaxed) < first + QUEUE_MAX
                && began.elapsed() < REQUEST_WAIT
        };
        if must_wait() {
            while must_wait() {
                sleep(KERNEL_DELAY).await;
            }
            // A thread may still be reading the last request.
            sleep(KERNEL_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use tokio::time::timeout;

    use super::*;

    const FILE: InodeId = InodeId(7);

    async fn ends(wait: impl Future<Output = ()>) -> bool {
        timeout(10 * KERNEL_DELAY, wait).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_is_awaited_in_the_queue_and_then_in_the_mount() {
        let (write_backs, is_queued) = (WriteBacks::default(), Arc::new(AtomicBool::new(true)));
        let flag = is_queued.clone();
        write_backs.is_queued.get_or_init(|| Box::new(move || flag.load(Ordering::Relaxed)));
        let _others = [write_backs.begin(FILE, 0..10), write_backs.begin(InodeId(8), 10..20)];
        let mut wait = pin!(write_backs.await_queued(FILE, &(10..20)));
        assert!(!ends(&mut wait).await);
        let page = write_backs.begin(FILE, 10..11);
        is_queued.store(false, Ordering::Relaxed);
        assert!(!ends(&mut wait).await);
        drop(page);
        assert!(ends(wait).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_that_is_never_empty_is_awaited_only_for_its_length() {
        let write_backs = WriteBacks::default();
        write_backs.is_queued.get_or_init(|| Box::new(|| true));
        let mut wait = pin!(write_backs.await_queued(FILE, &(0..10)));
        assert!(!ends(&mut wait).await);
        (0..QUEUE_MAX).for_each(|_| write_backs.count_request());
        assert!(ends(wait).await);
    }
}
