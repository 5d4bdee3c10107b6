//! Pins the tokens that keep open files coherent with other mounts. `namenode/CONSISTENCY.md`, section 16.

use std::ops::Range;
use std::sync::{Arc, Weak};

use dfs_client::File;
use dfs_client::api::tokens::{KernelFiles, Pinned, Use};
use dfs_proto::{ErrorKind, InodeId};
use futures::future::BoxFuture;

use super::Fs;
use super::errno::Errno;

struct Kernel(Weak<Fs>);

impl KernelFiles for Kernel {
    fn drop_pages(&self, inode: InodeId, range: Range<u64>) -> BoxFuture<'static, ()> {
        let fs = self.0.upgrade();
        Box::pin(async move {
            if let Some(fs) = fs {
                fs.drop_recalled(inode, range).await;
                fs.follow_size(inode);
            }
        })
    }

    fn refresh_size(&self, inode: InodeId) -> BoxFuture<'static, ()> {
        let fs = self.0.upgrade();
        Box::pin(async move {
            if let Some(fs) = fs {
                fs.refresh_size_if_readable(inode).await;
            }
        })
    }
}

impl Fs {
    /// Called once, when the session starts.
    pub fn start_tokens(self: &Arc<Self>) {
        self.dfs.use_tokens(Arc::new(Kernel(Arc::downgrade(self))));
    }

    pub(super) async fn pin(&self, inode: InodeId, call: Use) -> Result<Pinned, Errno> {
        Ok(self.dfs.pin_token(inode, call).await?)
    }

    /// For the pages of a mapping. A release may be waiting for them, so they do not wait for it.
    pub(super) async fn pin_mapped(&self, file: &File, pages: Range<u64>) -> Result<Pinned, Errno> {
        let (inode, call) = (file.inode(), Use::Write(pages.start, pages.end - pages.start));
        if self.open_inodes.is_released(inode, &pages) {
            tracing::warn!(%inode, ?pages, "refused the write-back of a mapping, because the kernel sent it too late");
            // The request can include pages that are still cached.
            if let Some(drop_pages) = self.drop_pages.get().cloned() {
                tokio::task::spawn_blocking(move || drop_pages(inode, Some(pages)));
            }
            return Err(Errno::IO);
        }
        let pinned = tokio::select! {
            biased;
            pinned = self.pin(inode, call) => Some(pinned?),
            () = self.page_locks.await_release(inode) => None,
        };
        match self.dfs.require_fresh_pages(inode, pages).await {
            // The lock has kept other mounts out, and the check can mistake this mount's own commit for theirs. SQLite and LMDB
            // never sync their shared tables, so they would continue with old contents.
            Err(error) if error.kind == ErrorKind::Stale && self.locks.are_reclaimed(inode) => {}
            Err(error) if error.kind == ErrorKind::Stale => {
                tracing::warn!(%inode, %error, "refused the write-back of a mapping");
                return Err(Errno::IO);
            }
            checked => checked?,
        }
        if pinned.is_none() {
            // This makes the other mounts drop these pages.
            let (dfs, file) = (self.dfs.clone(), file.clone());
            tokio::spawn(async move { drop(dfs.pin_token(file.inode(), call).await) });
        }
        Ok(pinned.unwrap_or_default())
    }

    pub(super) async fn pin_copy(&self, source: InodeId, target: InodeId) -> Result<[Pinned; 2], Errno> {
        let (read, write) = (self.pin(source, Use::READ_ALL), self.pin(target, Use::WRITE_ALL));
        Ok(match source.cmp(&target) {
            std::cmp::Ordering::Less => [read.await?, write.await?],
            std::cmp::Ordering::Equal => [write.await?, Pinned::default()],
            std::cmp::Ordering::Greater => [write.await?, read.await?],
        })
    }

    /// Another mount may have buffered writes that the version of a newly opened file does not show.
    pub(super) async fn distrust_cache_if_shared(&self, inode: InodeId) {
        if !self.dfs.has_token(inode, Use::READ_ALL) {
            self.open_inodes.changed(inode);
            self.dfs.invalidate(inode).await;
        }
    }
}
