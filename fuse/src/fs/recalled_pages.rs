//! Drops the kernel's pages when the mount releases a token, without waiting for the calls that wait for a token
//! themselves. `namenode/CONSISTENCY.md`, section 16.4.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use dfs_client::api::tokens::StalePages;
use dfs_proto::InodeId;
use dfs_proto::ranges::RangeSet;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Fs;
use super::page_cache::{DropPages, LOCKED_WAIT, REQUEST_WAIT};

/// No page lies beyond this. The kernel takes signed offsets.
const OFFSET_MAX: u64 = i64::MAX as u64;

type Entries = HashMap<u64, Entry>;

struct Entry {
    inode: InodeId,
    holder: Holder,
    /// The mount has sent a notification about the inode since the request arrived.
    is_overtaken: bool,
}

/// The requests and releases that can block each other.
#[derive(Default)]
pub struct PageLocks {
    /// The last number, and the entries by number.
    table: Mutex<(u64, Entries)>,
    added: Notify,
}

#[derive(Clone)]
enum Holder {
    /// A read that has no token yet. Its pages are locked and empty.
    Read(Range<u64>),
    /// A read from this offset that has its token.
    Filling(u64),
    /// A write that covers only a part of its last page. That page is either locked and empty, or unlocked.
    Write(Range<u64>),
    Release,
    /// A truncation to this size. After its reply, the kernel waits for all locked pages.
    Truncation(u64),
}

/// An entry of [`PageLocks`], until it is dropped.
pub struct PageLock(Arc<PageLocks>, u64);

impl PageLock {
    /// Another handle of the same entry. Dropping either one removes the entry.
    pub fn duplicate(&self) -> PageLock {
        PageLock(self.0.clone(), self.1)
    }

    /// The read has its token, so a release waits for it anyway.
    pub fn fill(&self, offset: u64) {
        self.0.table.lock().1.entry(self.1).and_modify(|entry| entry.holder = Holder::Filling(offset));
    }

    /// Whether the kernel will ignore the size that the reply implies.
    pub(super) fn is_overtaken(&self) -> bool {
        self.0.table.lock().1.get(&self.1).is_some_and(|entry| entry.is_overtaken)
    }
}

impl Drop for PageLock {
    fn drop(&mut self) {
        self.0.table.lock().1.remove(&self.1);
    }
}

impl PageLocks {
    /// Call it when the request arrives.
    pub fn read(self: &Arc<Self>, inode: InodeId, offset: u64, len: u32) -> PageLock {
        self.add(inode, Holder::Read(pages_around(offset..offset.saturating_add(len.into()))))
    }

    /// Call it when the request arrives.
    pub fn write(self: &Arc<Self>, inode: InodeId, offset: u64, len: u64) -> PageLock {
        self.add(inode, Holder::Write(partial_last_page(offset..offset.saturating_add(len))))
    }

    /// Call it with each notification about the inode.
    pub fn overtake(&self, inode: InodeId) {
        self.table.lock().1.values_mut().for_each(|entry| entry.is_overtaken |= entry.inode == inode);
    }

    pub(super) fn truncation(self: &Arc<Self>, inode: InodeId, size: u64) -> PageLock {
        self.add(inode, Holder::Truncation(size))
    }

    pub(super) fn truncating_to(&self, inode: InodeId) -> Option<u64> {
        self.of(inode)
            .into_iter()
            .find_map(|holder| if let Holder::Truncation(size) = holder { Some(size) } else { None })
    }

    pub(super) fn is_reading(&self, inode: InodeId, range: &Range<u64>) -> bool {
        let overlaps = |pages: &Range<u64>| pages.start < range.end && range.start < pages.end;
        !range.is_empty()
            && self.of(inode).iter().any(|holder| matches!(holder, Holder::Read(pages) if overlaps(pages)))
    }

    pub(super) fn is_releasing(&self, inode: InodeId) -> bool {
        self.of(inode).iter().any(|holder| matches!(holder, Holder::Release))
    }

    pub(super) fn has_read_before(&self, inode: InodeId, offset: u64) -> bool {
        self.of(inode).iter().any(
            |holder| matches!(holder, Holder::Read(Range { start, .. }) | Holder::Filling(start) if *start < offset),
        )
    }

    pub(super) async fn await_write(&self, inode: InodeId) {
        self.until(inode, |holder| matches!(holder, Holder::Write(_))).await;
    }

    pub(super) fn is_writing(&self, inode: InodeId) -> bool {
        self.of(inode).iter().any(|holder| matches!(holder, Holder::Write(_)))
    }

    pub(super) async fn await_release(&self, inode: InodeId) {
        self.until(inode, |holder| matches!(holder, Holder::Release)).await;
    }

    fn add(self: &Arc<Self>, inode: InodeId, holder: Holder) -> PageLock {
        let (number, entries) = &mut *self.table.lock();
        *number += 1;
        entries.insert(*number, Entry { inode, holder, is_overtaken: false });
        self.added.notify_waiters();
        PageLock(self.clone(), *number)
    }

    fn of(&self, inode: InodeId) -> Vec<Holder> {
        self.table.lock().1.values().filter(|entry| entry.inode == inode).map(|entry| entry.holder.clone()).collect()
    }

    async fn until(&self, inode: InodeId, is_awaited: impl Fn(&Holder) -> bool) {
        loop {
            let added = self.added.notified();
            if self.of(inode).iter().any(&is_awaited) {
                return;
            }
            added.await;
        }
    }

    /// Starts again without the pages of each request that arrives meanwhile. The earlier attempt ends after that request.
    async fn drop_around(
        &self,
        inode: InodeId,
        mut pages: RangeSet,
        drop_pages: &DropPages,
        mark: impl Fn(Range<u64>) -> StalePages,
    ) {
        let start = |ranges: Vec<(u64, u64)>| {
            let drop_pages = drop_pages.clone();
            spawn_blocking(move || ranges.into_iter().for_each(|(start, end)| drop_pages(inode, Some(start..end))))
        };
        let mut perhaps_locked = Vec::new();
        loop {
            for holder in self.of(inode) {
                let Some(range) = holder.locked_among(&pages) else { continue };
                pages.remove(range.start, range.end);
                if matches!(holder, Holder::Write(_)) {
                    let (dropped, stale) = (start(vec![(range.start, range.end)]), mark(range));
                    perhaps_locked.push(tokio::spawn(async move { drop((dropped.await, stale)) }));
                }
            }
            if pages.is_empty() {
                break;
            }
            tokio::select! {
                _ = start(pages.iter().collect()) => break,
                () = self.until(inode, |holder| holder.locked_among(&pages).is_some()) => {}
            }
        }
        let _ = timeout(LOCKED_WAIT, join_all(perhaps_locked)).await;
    }
}

impl Holder {
    fn locked_among(&self, pages: &RangeSet) -> Option<Range<u64>> {
        let (Holder::Read(range) | Holder::Write(range)) = self else { return None };
        pages.next_from(range.start).filter(|(start, _)| *start < range.end).map(|_| range.clone())
    }
}

impl Fs {
    /// Whether the kernel may have a page with some of these bytes. A running release has taken its pages off the record.
    pub(super) fn may_cache(&self, inode: InodeId, range: &Range<u64>) -> bool {
        !range.is_empty() && (self.open_inodes.may_cache(inode, range) || self.page_locks.is_releasing(inode))
    }

    /// Waits for as long as the kernel takes. A changed page that outlived its token could undo the next holder's writes.
    pub(super) async fn drop_recalled(&self, inode: InodeId, range: Range<u64>) {
        self.open_inodes.changed(inode);
        let range = pages_around(range);
        let mut dropping = std::pin::pin!(self.drop_and_drain(inode, range.clone()));
        if timeout(REQUEST_WAIT, &mut dropping).await.is_err() {
            tracing::warn!(%inode, "the kernel is slow to drop the pages of a file that another mount writes");
            // The leader takes a read token away in the end.
            let _stale = self.dfs.mark_pages_stale(inode, range);
            dropping.await;
        }
    }

    async fn drop_and_drain(&self, inode: InodeId, range: Range<u64>) {
        // While this exists, write-backs wait for no token.
        let _release = self.page_locks.add(inode, Holder::Release);
        let cached = self.open_inodes.take_cached(inode, range.clone());
        let had_pages = !cached.is_empty();
        self.drop_set(inode, cached).await;
        self.drain(inode, range, had_pages).await;
    }

    /// Waits for the copies of dropped pages that the kernel has queued. The mount refuses a copy that arrives even later.
    pub(super) async fn drain(&self, inode: InodeId, range: Range<u64>, had_pages: bool) {
        if had_pages && self.open_inodes.is_mappable(inode) {
            self.write_backs.await_queued(inode, &range).await;
        }
        self.open_inodes.released(inode, range.clone());
        // These may have arrived just before the mark.
        self.write_backs.await_received(inode, &range).await;
    }

    /// For pages that the mount has no record of: those of a failed write, or of a file that a dead worker had open.
    pub async fn drop_range(&self, inode: InodeId, range: Range<u64>) {
        let (mut all, Range { start, end }) = (RangeSet::default(), pages_around(range));
        all.insert(start, end);
        if timeout(REQUEST_WAIT, self.drop_set(inode, all)).await.is_err() {
            tracing::warn!(%inode, "the kernel is slow to drop the pages of a file");
        }
    }

    async fn drop_set(&self, inode: InodeId, pages: RangeSet) {
        let Some(drop_pages) = self.drop_pages.get() else { return };
        let _release = self.page_locks.add(inode, Holder::Release);
        self.page_locks.drop_around(inode, pages, drop_pages, |range| self.dfs.mark_pages_stale(inode, range)).await;
    }
}

/// Empty if the range covers its last page.
fn partial_last_page(range: Range<u64>) -> Range<u64> {
    let last = pages_around(range.end.saturating_sub(1)..range.end);
    if range.start <= last.start && range.end == last.end { 0..0 } else { last }
}

pub(super) fn page_bytes() -> u64 {
    rustix::param::page_size() as u64
}

pub(super) fn pages_around(Range { start, end }: Range<u64>) -> Range<u64> {
    start - start % page_bytes()..end.min(OFFSET_MAX).next_multiple_of(page_bytes()).min(OFFSET_MAX)
}

pub(super) fn pages_within(Range { start, end }: Range<u64>) -> Range<u64> {
    start.min(OFFSET_MAX).next_multiple_of(page_bytes())..end - end % page_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_begins_or_ends_inside_its_last_page_may_lock_it() {
        let page = page_bytes();
        let found = [1..page, 0..page + 1, 0..page, 1..2 * page].map(partial_last_page);
        assert_eq!(found, [0..page, page..2 * page, 0..0, 0..0]);
    }
}
