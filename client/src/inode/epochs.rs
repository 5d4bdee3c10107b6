//! The epoch of the write lease under which this client writes a file.
//!
//! The namenode fences whole sessions. All handles on an inode share its buffered writes, so the client itself must keep
//! a handle of an older epoch out once it has opened the file under a newer one.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use dfs_proto::InodeId;
use parking_lot::Mutex;
use tokio::sync::RwLock;

/// 0 while no handle may write. Writes and flushes hold the read lock, and an open holds the write lock.
pub(crate) type Epoch = Arc<RwLock<u64>>;

#[derive(Default)]
pub(crate) struct Epochs(Mutex<HashMap<InodeId, Weak<RwLock<u64>>>>);

impl Epochs {
    pub fn of(&self, inode: InodeId) -> Epoch {
        let mut table = self.0.lock();
        if let Some(epoch) = table.get(&inode).and_then(Weak::upgrade) {
            return epoch;
        }
        // Closed files are dropped before the table would grow.
        if table.len() == table.capacity() {
            table.retain(|_, epoch| epoch.strong_count() > 0);
        }
        let epoch = Epoch::default();
        table.insert(inode, Arc::downgrade(&epoch));
        epoch
    }
}
