//! Answers a read into the page cache that ends early because the file was truncated. `namenode/CONSISTENCY.md`, section 16.4.
//!
//! The kernel fills the rest of such a read with zeros, and lowers its size so that no program sees them. It keeps the old size
//! if a notification has overtaken the read, or while a program on this mount is truncating the file. Some kernels also keep it
//! whenever another inode has changed; see [`crate::probe`].

use std::ops::Range;
use std::time::{Duration, Instant};

use dfs_proto::InodeId;
use tokio::time::sleep;

use super::bounds::KERNEL_DELAY;
use super::threads::Progress;
use crate::fs::Fs;
use crate::fs::errno::Errno;
use crate::fs::page_cache::{LOCKED_WAIT, REQUEST_WAIT};
use crate::fs::recalled_pages::{PageLock, page_bytes};

/// How long a thread that `/proc` does not show gets to process the reply to its truncation.
const UNSEEN_REPLY: Duration = Duration::from_millis(20);

pub struct ShortRead {
    pub asked: Range<u64>,
    /// Where the returned bytes end.
    pub end: u64,
    /// The size that the client knew when the request arrived.
    pub size_before: u64,
}

impl ShortRead {
    /// Whether the kernel expected more bytes. It never asks for a page that begins beyond its size.
    fn is_truncated(&self, page: u64) -> bool {
        self.end + page <= self.asked.end || self.end < self.size_before
    }

    /// Only readahead asks for several pages. If it fails, the kernel reads each page when a program needs it.
    fn is_readahead(&self, page: u64) -> bool {
        self.asked.end - self.asked.start > page
    }
}

/// A truncation that the mount has answered. The kernel takes the size when the calling thread runs again.
#[derive(Clone, Copy)]
pub struct Truncation {
    thread: u32,
    before: Option<Progress>,
    answered: Instant,
}

impl Truncation {
    pub fn answered_now(thread: u32) -> Truncation {
        Truncation { thread, before: Progress::of(thread), answered: Instant::now() }
    }

    /// The thread sets the size, and then waits for the locked pages of the reads.
    fn has_set_size(&self) -> bool {
        match self.before {
            _ if self.answered.elapsed() >= REQUEST_WAIT => true,
            Some(before) => Progress::of(self.thread).is_none_or(|now| now.is_blocked || now.is_past_reply(before)),
            None => self.answered.elapsed() >= UNSEEN_REPLY,
        }
    }
}

impl Fs {
    /// Call it before a truncation, and keep the result until `truncated` has returned.
    pub(in crate::fs) fn begin_truncation(&self, inode: InodeId, size: u64) -> Option<PageLock> {
        let shortens = self.dfs.known_size(inode).is_none_or(|known| size < known);
        shortens.then(|| self.page_locks.truncation(inode, size))
    }

    /// Called before the reply, with no token pinned. Fails if the reply could make a program read zeros.
    pub(in crate::fs) async fn settle_short_read(
        &self,
        inode: InodeId,
        read: ShortRead,
        locked: &PageLock,
    ) -> Result<(), Errno> {
        let is_truncated = read.is_truncated(page_bytes());
        if is_truncated && read.is_readahead(page_bytes()) {
            return Err(Errno::INTERRUPTED);
        }
        let must_lower = is_truncated || self.known.bounds(inode, |bounds| bounds.least() > read.end) == Some(true);
        let keeps_size = must_lower && !self.reads_lower_size().await;
        if !keeps_size {
            self.known.bounds(inode, |bounds| bounds.read_ended_at(read.end));
        }
        self.await_truncation(inode, &read).await?;
        if self.known.bounds(inode, |bounds| bounds.is_truncated_to(read.end)) == Some(true) {
            return Ok(());
        }
        if keeps_size {
            // Not `EINTR`: the kernel would not ask for the size, so a program would repeat the read forever.
            tracing::warn!(%inode, "refused a read of a truncated file, because this kernel could return zeros");
            return Err(Errno::STALE);
        }
        if self.dfs.known_size(inode).is_some_and(|size| read.asked.start > size) {
            self.let_earlier_reads_end(inode, read.asked.start).await;
        }
        if is_truncated && locked.is_overtaken() { Err(Errno::INTERRUPTED) } else { Ok(()) }
    }

    async fn reads_lower_size(&self) -> bool {
        let probe =
            || async { tokio::task::spawn_blocking(crate::probe::short_reads_lower_size).await.unwrap_or(false) };
        *self.sizes.reads_lower.get_or_init(probe).await
    }

    /// Waits until the kernel has the size of a truncation on this mount.
    async fn await_truncation(&self, inode: InodeId, read: &ShortRead) -> Result<(), Errno> {
        let began = Instant::now();
        while self.page_locks.truncating_to(inode).is_some_and(|size| read.end <= size.max(read.asked.start)) {
            // The truncation may be waiting for a release, and the release for the pages of this read.
            if began.elapsed() >= if self.page_locks.is_releasing(inode) { LOCKED_WAIT } else { REQUEST_WAIT } {
                return Err(Errno::INTERRUPTED);
            }
            sleep(KERNEL_DELAY).await;
        }
        let answered = self.known.bounds(inode, |bounds| bounds.truncation()).flatten();
        while answered.is_some_and(|truncation| !truncation.has_set_size()) {
            sleep(KERNEL_DELAY).await;
        }
        Ok(())
    }

    /// For a read that begins beyond the end. The kernel takes its size from the first short read, and ignores the concurrent
    /// ones. It would show zeros between the real end and this offset.
    async fn let_earlier_reads_end(&self, inode: InodeId, offset: u64) {
        let end = Instant::now() + LOCKED_WAIT;
        loop {
            let has_earlier = self.page_locks.has_read_before(inode, offset);
            sleep(KERNEL_DELAY).await;
            if !has_earlier && !self.page_locks.has_read_before(inode, offset) || Instant::now() >= end {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_truncated_if_it_lacks_a_whole_page_or_bytes_that_the_file_had() {
        let is_truncated = |(end, size_before)| ShortRead { asked: 0..8192, end, size_before }.is_truncated(4096);
        let cases = [(4097, 4097), (5000, 4097), (4096, 4096), (5000, 5001)];
        assert_eq!(cases.map(is_truncated), [false, false, true, true]);
    }
}
