//! Makes the kernel accept the size of a file that another mount has extended. `namenode/CONSISTENCY.md`, section 16.4.
//!
//! The kernel asks for the size before a read beyond the end. It ignores the reply if a write or an invalidation has
//! happened meanwhile, and the read then ends at the old size.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use dfs_client::internal::tokens;
use dfs_proto::InodeId;
use tokio::sync::{RwLock, oneshot};
use tokio::time::timeout;

use super::Fs;
use super::file::OpenFile;
use super::page_cache::LOCKED_WAIT;

/// Raises the kernel's size of a file, and then waits for the lock of its last page.
pub type RaiseSize = Arc<dyn Fn(InodeId, u64) + Send + Sync>;

#[derive(Default)]
pub struct Sizes {
    pub raise: OnceLock<RaiseSize>,
    /// Shared from reading a size until the kernel has it.
    raising: RwLock<()>,
}

impl Sizes {
    /// Called between a truncation and its reply, so that no earlier size reaches the kernel afterwards.
    pub(super) async fn settle(&self) {
        drop(self.raising.write().await);
    }
}

impl Fs {
    /// The caller has pinned the token for the size.
    pub(super) async fn raise_size(&self, open: &OpenFile) {
        let file = open.client_file();
        let changes = file.foreign_changes();
        if open.sized_at.load(Ordering::Relaxed) == changes || !tokens::is_contended(&self.dfs, file.inode()) {
            return;
        }
        let _raising = self.sizes.raising.read().await;
        let mut attr = file.attr();
        // A cached page may lack an append of this mount that is in progress.
        if let Some(start) = self.open_inodes.fills(attr.inode, |fills| fills.append_start()).flatten() {
            attr.size_bytes = attr.size_bytes.min(start);
        }
        let Some(raise) = self.sizes.raise.get().cloned().filter(|_| attr.size_bytes > 0) else { return };
        let (started, has_started) = oneshot::channel::<()>();
        let raised = tokio::task::spawn_blocking(move || {
            drop(started);
            raise(attr.inode, attr.size_bytes);
        });
        let _ = has_started.await;
        // The last page may belong to a call that waits for a token.
        let _ = timeout(LOCKED_WAIT, raised).await;
        open.sized_at.store(changes, Ordering::Relaxed);
    }
}
