//! The directory at the top of the mount, which `dfs junction move` can replace by its copy.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dfs_client::Dfs;
use dfs_proto::InodeId;

#[derive(Clone)]
pub struct Top(Arc<AtomicU64>);

impl Top {
    pub fn new(directory: InodeId) -> Top {
        Top(Arc::new(AtomicU64::new(directory.0)))
    }

    pub fn get(&self) -> InodeId {
        InodeId(self.0.load(Ordering::Acquire))
    }

    /// Precedes a reply with ESTALE, after which the kernel resolves the path once more.
    pub async fn follow(&self, dfs: &Dfs) {
        match dfs.follow_moved_root(self.get()).await {
            Ok(Some(copy)) => {
                self.0.store(copy.0, Ordering::Release);
                tracing::info!(%copy, "the mounted directory has moved to another metadata group");
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "cannot find out whether the mounted directory has moved"),
        }
    }
}
