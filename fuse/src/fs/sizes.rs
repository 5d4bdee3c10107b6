//! Keeps the kernel's size of an open file right, without damage to concurrent writes. `namenode/CONSISTENCY.md`, section 16.4.
//!
//! The kernel ignores a reply with a size if a write or an invalidation has overtaken it. If it accepts a new size, it clears
//! the rest of the last page, even while a write has its bytes there. A notification has neither effect, so the mount raises the
//! size with one before it replies. No notification lowers it.
//!
//! A write beyond the kernel's size also clears the last page from that size on, where a read may have put another mount's bytes.
//! The mount therefore drops that page before the size grows.

mod bounds;
mod short_reads;
mod threads;

use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use dfs_client::Dfs;
use dfs_client::api::tokens::{SIZES_WAIT, Use};
use dfs_proto::{Attr, Caller, FileKind, InodeId};
use futures::stream::{self, StreamExt};
use tokio::sync::{OnceCell, RwLock, oneshot};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use super::Fs;
use super::caller::Requester;
use super::errno::Errno;
use super::known::KnownInodes;
use super::open_inodes::OpenInodes;
use super::page_cache::{LOCKED_WAIT, REQUEST_WAIT};
use super::recalled_pages::{page_bytes, pages_around};
pub use bounds::Bounds;
pub(super) use bounds::KERNEL_DELAY;
pub(super) use short_reads::ShortRead;
use short_reads::Truncation;
use threads::{OwnThread, Progress};

/// How long after a recall the mount first asks for the size. Each time costs the writer a commit, so the pause doubles.
const FOLLOW_FIRST: Duration = Duration::from_millis(100);
const FOLLOW_MAX: Duration = Duration::from_secs(1);

/// How many files a lock refreshes together.
const SIZES_AT_ONCE: usize = 64;

/// How often the mount looks at a thread that may be clearing a page.
const CLEARING_POLL: Duration = Duration::from_millis(50);

/// Raises the kernel's size of a file, and then waits for the lock of its last page.
pub type RaiseSize = Arc<dyn Fn(InodeId, u64) + Send + Sync>;

#[derive(Default)]
pub struct Sizes {
    pub raise: OnceLock<RaiseSize>,
    /// Shared from reading a size until the kernel has it.
    raising: Arc<RwLock<()>>,
    /// Whether the kernel takes its size from a short read. The first read that depends on it finds out.
    reads_lower: OnceCell<bool>,
}

impl Fs {
    /// Called before a reply with attributes, unless the kernel holds the inode's lock. With `is_for_size`, the kernel has asked
    /// because a read or a seek depends on the size. The caller has no token pinned.
    pub(super) async fn prepare_size(&self, who: Requester, attr: &Attr, is_for_size: bool) {
        if attr.kind != FileKind::File {
            return;
        }
        self.await_append(attr).await;
        let is_written = self.open_inodes.is_writable(attr.inode);
        if !is_written && !is_for_size {
            return;
        }
        // After a notification the kernel ignores the reply, and so would miss new permissions.
        if is_for_size
            || self.lagging_size(attr.inode).is_some() && self.known.has_permissions(&self.shown(attr.clone()).await)
        {
            self.raise_size(attr.inode).await;
        }
        if let Some(size) = self.dfs.known_size(attr.inode).filter(|size| is_written && *size == attr.size_bytes) {
            // A write that the mount has received is safe, and keeps the next one from starting until `written` lets it return.
            if let Some(wait) = self
                .known
                .bounds(attr.inode, |bounds| bounds.wait_for_write(size, who.thread, Instant::now()))
                .flatten()
            {
                let _ = Box::pin(timeout(wait, self.page_locks.await_write(attr.inode))).await;
            }
            let (is_writing, now) = (self.page_locks.is_writing(attr.inode), Instant::now());
            if self.known.bounds(attr.inode, |bounds| bounds.replying(size, who.thread, is_writing, now)) == Some(true)
                && let Some(before) = Progress::of(who.thread)
            {
                tokio::spawn(await_clearing(self.known.clone(), attr.inode, who.thread, before, now));
            }
        }
    }

    /// Gives the kernel the size that the client knows, if the kernel's may be lower. The caller has no token pinned.
    pub(super) async fn raise_size(&self, inode: InodeId) {
        let tail = self.lagging_size(inode).map(|least| least..least.next_multiple_of(page_bytes()));
        if tail.is_none() && !self.is_size_uncertain(inode) {
            return;
        }
        let may_be_cached = |tail: &Range<u64>| self.may_cache(inode, tail) || self.page_locks.is_reading(inode, tail);
        let tail = tail.filter(|tail| self.open_inodes.is_writable(inode) && may_be_cached(tail));
        // A page that stays locked for so long belongs to a call that waits for a token, and is empty.
        if Box::pin(self.notify_size(inode, tail)).await.is_err()
            && Box::pin(self.notify_size(inode, None)).await.is_err()
        {
            tracing::warn!(%inode, "timed out while raising the kernel's size of a file");
        }
    }

    /// Whether the kernel may still lack a size that a reply gave it. Until the calling thread has run, other threads' reads would
    /// end before bytes that other clients have written.
    fn is_size_uncertain(&self, inode: InodeId) -> bool {
        let certain = self.known.bounds(inode, |bounds| bounds.certain());
        self.dfs.is_shared(inode)
            && certain
                .zip(visible_size(&self.dfs, &self.open_inodes, inode))
                .is_some_and(|(certain, size)| certain < size)
    }

    /// Drops the `tail` of the last page, and then raises the kernel's size.
    async fn notify_size(&self, inode: InodeId, tail: Option<Range<u64>>) -> Result<(), Elapsed> {
        let Some(raise) = self.sizes.raise.get().cloned() else { return Ok(()) };
        let drop_pages = self.drop_pages.get().cloned();
        let (dfs, open_inodes, raising) = (self.dfs.clone(), self.open_inodes.clone(), self.sizes.raising.clone());
        let (started, has_started) = oneshot::channel();
        // One thread does both, so that the page is hardly ever read again in between.
        let mut raised = tokio::task::spawn_blocking(move || {
            if let Some((drop_pages, tail)) = drop_pages.zip(tail) {
                let fills = open_inodes.cached_count(inode);
                drop_pages(inode, Some(tail.clone()));
                open_inodes.dropped(inode, pages_around(tail), fills);
            }
            let guard = tokio::runtime::Handle::current().block_on(raising.read_owned());
            if let Some(size) = visible_size(&dfs, &open_inodes, inode).filter(|size| *size > 0)
                && started.send((size, OwnThread::current(), guard)).is_ok()
            {
                raise(inode, size);
            }
        });
        let Ok((size, thread, _raising)) = timeout(REQUEST_WAIT, has_started).await? else { return Ok(()) };
        // The last page may belong to a call that waits for a token. A thread that waits for its lock has raised the size.
        let sent = async { while timeout(LOCKED_WAIT, &mut raised).await.is_err() && thread.is_runnable() {} };
        timeout(REQUEST_WAIT, sent).await?;
        self.known.bounds(inode, |bounds| bounds.raised(size));
        Ok(())
    }

    /// Called when a write at `offset` arrives. Drops the pages in which the kernel may have cleared another mount's bytes.
    pub(super) async fn drop_cleared(&self, inode: InodeId, offset: u64) {
        let Some(lowest) = self.known.bounds(inode, |bounds| bounds.lowest()).filter(|lowest| *lowest < offset) else {
            return;
        };
        let gap = lowest..offset.min(self.dfs.known_size(inode).unwrap_or(0));
        if self.may_cache(inode, &gap) {
            Box::pin(self.drop_range(inode, gap)).await;
        }
    }

    /// The lowest size that the kernel may have, if the file is larger.
    pub(super) fn lagging_size(&self, inode: InodeId) -> Option<u64> {
        let least = self.known.bounds(inode, |bounds| bounds.least())?;
        (least < visible_size(&self.dfs, &self.open_inodes, inode)?).then_some(least)
    }

    /// Called before the reply to a write. Gives the kernel time to clear its last page before the next write can begin.
    pub(super) async fn written(&self, who: Requester, inode: InodeId, end: u64) {
        if let Some(pause) =
            self.known.bounds(inode, |bounds| bounds.written(end, who.thread, Instant::now())).flatten()
        {
            Box::pin(sleep(pause)).await;
        }
    }

    /// Called between a truncation and its reply, so that no earlier size reaches the kernel afterwards.
    pub(super) async fn truncated(&self, who: Requester, attr: &Attr) {
        drop(self.sizes.raising.write().await);
        let races_with_reads =
            self.page_locks.truncating_to(attr.inode).is_some() && self.open_inodes.is_readable(attr.inode);
        let truncation = races_with_reads.then(|| Truncation::answered_now(who.thread));
        self.known.bounds(attr.inode, |bounds| bounds.truncated(attr.size_bytes, truncation));
    }

    /// Fails if the kernel may have cleared a part of these bytes, which it has copied into its pages. The error is `EINTR`, because
    /// most programs then repeat the write.
    pub(super) fn require_uncleared(
        &self,
        who: Requester,
        inode: InodeId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), Errno> {
        if self.known.bounds(inode, |bounds| bounds.refuses((offset, bytes), who.thread, page_bytes())) == Some(true) {
            tracing::warn!(%inode, offset, "refused a write that the kernel may have cleared for another mount's truncation");
            return Err(Errno::INTERRUPTED);
        }
        Ok(())
    }

    /// Keeps raising the size of a file that is open for reading while other mounts write it. Mappings, `copy_file_range` and
    /// `splice` end at the kernel's size without asking.
    pub(super) fn follow_size(self: &Arc<Self>, inode: InodeId) {
        if self.open_inodes.begin_following(inode) {
            tokio::spawn(follow(Arc::downgrade(self), inode));
        }
    }

    /// Called when a file is synced, or a writable descriptor is closed. If this mount has extended the file, this waits until the kernels of
    /// the other mounts have its size.
    pub(super) async fn announce_size(&self, inode: InodeId) {
        let Some(extensions) = self.open_inodes.unannounced(inode) else { return };
        if let Err(error) = self.dfs.announce_size(inode).await {
            tracing::warn!(%inode, %error, "another mount may not have the size of an extended file yet");
        }
        self.open_inodes.announced(inode, extensions);
    }

    /// Takes the token for the size, which the next writer beyond the end has to recall, and raises the kernel's size.
    pub(super) async fn refresh_size(&self, inode: InodeId) -> Result<(), Errno> {
        if self.dfs.is_shared(inode) {
            let had_token = self.dfs.has_token(inode, Use::Size);
            // If another call has only just got the token, this reads the attributes that belong to it.
            let _pinned = Box::pin(self.pin(inode, Use::Size)).await?;
            if !had_token {
                self.dfs.getattr(&Caller::ROOT, inode).await?;
            }
        }
        self.raise_size(inode).await;
        Ok(())
    }

    /// Called when a program has got a lock on `locked`. It may now use a mapping of any open file up to the end that another
    /// mount has given it, and would get `SIGBUS` beyond the kernel's size.
    pub(super) async fn refresh_other_sizes(&self, locked: InodeId) {
        let mut others = self.dfs.shared_files();
        others.retain(|inode| *inode != locked);
        if others.is_empty() {
            return;
        }
        let refreshed =
            stream::iter(others).for_each_concurrent(SIZES_AT_ONCE, |inode| self.refresh_size_if_readable(inode));
        if timeout(SIZES_WAIT, refreshed).await.is_err() {
            tracing::warn!(%locked, "granted a lock without the current size of a file that another mount writes");
        }
    }

    pub(super) async fn refresh_size_if_readable(&self, inode: InodeId) {
        if self.open_inodes.is_readable(inode)
            && let Err(errno) = self.refresh_size(inode).await
        {
            tracing::debug!(%inode, ?errno, "cannot refresh the size of a file that another mount writes");
        }
    }
}

/// Leaves out an append of this mount that is in progress, because a cached page may lack it.
fn visible_size(dfs: &Dfs, open_inodes: &OpenInodes, inode: InodeId) -> Option<u64> {
    let size = dfs.known_size(inode)?;
    Some(open_inodes.fills(inode, |fills| fills.append_start()).flatten().map_or(size, |start| start.min(size)))
}

/// Waits until the thread has finished with a reply that changes the size. No timer can tell that, because the thread may be
/// preempted. `before` is its progress before the reply.
async fn await_clearing(known: Arc<KnownInodes>, inode: InodeId, thread: u32, before: Progress, since: Instant) {
    sleep(CLEARING_POLL).await;
    while known.contains(inode) && Progress::of(thread).is_some_and(|now| !now.is_past_reply(before)) {
        sleep(CLEARING_POLL).await;
    }
    known.bounds(inode, |bounds| bounds.cleared(thread, since));
}

async fn follow(fs: Weak<Fs>, inode: InodeId) {
    let mut pause = FOLLOW_FIRST;
    loop {
        sleep(pause).await;
        let Some(fs) = fs.upgrade() else { return };
        let is_current = fs.dfs.has_token(inode, Use::Size);
        fs.refresh_size_if_readable(inode).await;
        if !fs.open_inodes.keep_following(inode, is_current) {
            return;
        }
        pause = (2 * pause).min(FOLLOW_MAX);
    }
}
