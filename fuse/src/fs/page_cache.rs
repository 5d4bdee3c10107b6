//! Invalidates pages in the kernel's cache, also those that a read has filled during a write.
//!
//! The kernel copies a write into its page and unlocks the page before it sends the request. An `open` can drop that
//! page, and another thread can read it again before the mount has the write. The page then lacks the write for as long as
//! it is cached, and a store through a shared mapping writes the old bytes back. An append bypasses the cache, so it needs no
//! `open` for the same race. Before the mount answers a write, it therefore drops the written pages that other threads
//! have read since the previous write.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::{Attr, InodeId};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Fs;
use super::recalled_pages::pages_around;

/// Per file. Only the latest reads can have overtaken a write.
const FILLS_MAX: usize = 256;

/// If a partly written page was not cached, the kernel keeps it locked until the write is answered. That page is not
/// stale, but the mount cannot tell, and its invalidation finishes only after the answer.
pub(super) const LOCKED_WAIT: Duration = Duration::from_millis(100);

/// How long a request waits for a concurrent read or append, which may be waiting for the cluster.
pub(super) const REQUEST_WAIT: Duration = Duration::from_secs(5);

/// Makes the kernel drop the cached pages of a range, or of the whole file.
pub type DropPages = Arc<dyn Fn(InodeId, Option<Range<u64>>) + Send + Sync>;

/// The reads into the page cache of one open file since its last write.
#[derive(Default)]
pub struct Fills {
    recent: VecDeque<Fill>,
    count: u64,
    /// The size that the kernel knew before the latest append, and the end of that append.
    append: Option<(u64, CancellationToken)>,
    /// Where that append begins in the file.
    pub append_at: u64,
}

struct Fill {
    number: u64,
    thread: u32,
    range: Range<u64>,
    ended: CancellationToken,
}

impl Fills {
    /// The number of the next read.
    pub fn mark(&self) -> u64 {
        self.count
    }

    /// The read lasts until the guard is dropped.
    pub fn begin(&mut self, thread: u32, range: Range<u64>) -> DropGuard {
        if self.recent.len() == FILLS_MAX {
            self.recent.pop_front();
        }
        let ended = CancellationToken::new();
        self.recent.push_back(Fill { number: self.count, thread, range, ended: ended.clone() });
        self.count += 1;
        ended.drop_guard()
    }

    /// The append lasts until the guard is dropped.
    pub fn begin_append(&mut self, size: u64) -> DropGuard {
        self.append.insert((size, CancellationToken::new())).1.clone().drop_guard()
    }

    /// Where the append in progress begins.
    pub fn append_start(&self) -> Option<u64> {
        self.racing_append(u64::MAX).map(|_| self.append_at)
    }

    /// No cached write is in progress, because the kernel has locked the inode for another change.
    pub fn clear(&mut self) {
        self.recent.clear();
    }

    /// The parts of the reads that may have overtaken a write by `thread`, whose handle was opened at the mark `opened`.
    /// The kernel begins the next write only after the answer to this one, so no other read matters any more.
    fn take_racing(&mut self, thread: u32, opened: u64, written: &Range<u64>) -> Vec<Fill> {
        let is_concurrent = |fill: &Fill| fill.number >= opened && (fill.thread != thread || thread == 0);
        let clip =
            |fill: Fill| Fill { range: fill.range.start.max(written.start)..fill.range.end.min(written.end), ..fill };
        self.recent.drain(..).filter(is_concurrent).map(clip).filter(|fill| !fill.range.is_empty()).collect()
    }

    /// The end of an append that `size` may include while a cached page does not.
    fn racing_append(&self, size: u64) -> Option<CancellationToken> {
        let (before, ended) = self.append.as_ref()?;
        (size > *before && !ended.is_cancelled()).then(|| ended.clone())
    }
}

impl Fs {
    pub(super) async fn drop_pages(&self, inode: InodeId) {
        let Some(mark) = self.open_inodes.fills(inode, |fills| fills.mark()) else {
            return self.invalidate(inode, None).await;
        };
        self.invalidate(inode, None).await;
        self.open_inodes.fills(inode, |fills| fills.recent.retain(|fill| fill.number >= mark));
    }

    /// Called before a write that bypasses the cache, with no token pinned. A kernel that allows mappings of such a descriptor
    /// has written back and dropped the write's pages. An older one keeps them, with zeros in the place of an append.
    pub(super) async fn drop_bypassed(&self, inode: InodeId, offset: u64) {
        // Without an end, so that later appends need no invalidation until a program reads again.
        let pages = pages_around(offset..u64::MAX);
        if self.can_map_direct.get() != Some(&true) && self.may_cache(inode, &pages) {
            let fills = self.open_inodes.cached_count(inode);
            Box::pin(self.invalidate(inode, Some(pages.clone()))).await;
            self.open_inodes.dropped(inode, pages.clone(), fills);
            Box::pin(self.drain(inode, pages, true)).await;
        }
    }

    /// Called when reads return the `written` bytes, and before the write is answered.
    pub(super) async fn drop_overtaken(
        &self,
        inode: InodeId,
        thread: u32,
        opened: u64,
        written: Range<u64>,
        is_direct: bool,
    ) {
        // An older kernel does not wait for the writer's own readahead before a direct write.
        let thread = if is_direct && self.can_map_direct.get() != Some(&true) { 0 } else { thread };
        let racing =
            self.open_inodes.fills(inode, |fills| fills.take_racing(thread, opened, &written)).unwrap_or_default();
        let ranges = racing.iter().map(|fill| fill.range.clone());
        let Some(range) = ranges.reduce(|all, next| all.start.min(next.start)..all.end.max(next.end)) else { return };
        // A recall has dropped those pages, and this write may have one of them locked.
        if !self.open_inodes.may_cache(inode, &range) {
            return;
        }
        let reads = async {
            for fill in &racing {
                fill.ended.cancelled().await;
            }
        };
        // The invalidation starts at once and outlasts the wait, even if the request reaches its deadline.
        let limit = async {
            let _ = timeout(REQUEST_WAIT, reads).await;
            // A direct write locks no page, so its invalidation can always finish first.
            tokio::time::sleep(if is_direct { REQUEST_WAIT } else { LOCKED_WAIT }).await;
        };
        tokio::select! {
            biased;
            () = self.invalidate(inode, Some(range)) => {}
            () = Box::pin(limit) => {}
        }
    }

    /// Whether a new reader should bypass the cache, because this mount appends to the file or another one writes it. A cached
    /// read takes its pages before it checks the size, so an append in between would make it return the zeros that fill the old
    /// last page. After another mount's truncation, the kernel can also ignore a short read, and return the zeros that it adds.
    pub(super) fn reads_directly(&self, inode: InodeId) -> bool {
        let is_appended = || self.open_inodes.fills(inode, |fills| fills.append.is_some()) == Some(true);
        self.can_map_direct.get() == Some(&true) && (is_appended() || self.dfs.is_contended(inode))
    }

    /// Called before the kernel learns a size. With the size of an append in progress, readers would see the zeros that
    /// fill the rest of the old last page.
    pub(super) async fn await_append(&self, attr: &Attr) {
        if let Some(ended) = self.open_inodes.fills(attr.inode, |fills| fills.racing_append(attr.size_bytes)).flatten()
        {
            let _ = Box::pin(timeout(REQUEST_WAIT, ended.cancelled())).await;
        }
    }

    async fn invalidate(&self, inode: InodeId, range: Option<Range<u64>>) {
        // On a separate thread, because the kernel may have to finish requests of this mount first.
        if let Some(drop_pages) = self.drop_pages.get().cloned()
            && let Err(error) = tokio::task::spawn_blocking(move || drop_pages(inode, range)).await
        {
            tracing::warn!(%inode, %error, "cannot invalidate the kernel's page cache");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn racing(fills: &mut Fills, thread: u32, opened: u64) -> Vec<(u64, u64)> {
        fills.take_racing(thread, opened, &(4000..5000)).iter().map(|fill| (fill.range.start, fill.range.end)).collect()
    }

    #[test]
    fn only_overlapping_reads_by_other_threads_since_the_open_and_the_last_write_count() {
        let mut fills = Fills::default();
        fills.begin(2, 0..8192);
        let opened = fills.mark();
        fills.begin(1, 4096..8192);
        fills.begin(2, 8192..12288);
        fills.begin(2, 0..4096);
        assert_eq!(racing(&mut fills, 1, opened), [(4000, 4096)]);
        assert_eq!(racing(&mut fills, 1, opened), []);
    }

    #[test]
    fn threads_of_another_pid_namespace_count_as_different_and_the_list_is_bounded() {
        let mut fills = Fills::default();
        for _ in 0..2 * FILLS_MAX {
            fills.begin(0, 0..8192);
        }
        assert_eq!(racing(&mut fills, 0, 0).len(), FILLS_MAX);
    }

    #[test]
    fn only_a_larger_size_waits_for_an_append_in_progress() {
        let mut fills = Fills::default();
        let append = fills.begin_append(100);
        assert!(fills.racing_append(100).is_none());
        assert!(fills.racing_append(101).is_some());
        drop(append);
        assert!(fills.racing_append(101).is_none());
    }
}
