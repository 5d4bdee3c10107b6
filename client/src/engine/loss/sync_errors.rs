//! Reports a lost change to the next sync of each file or directory that it affected. The error for the whole mount is
//! not enough, because the sync of an unrelated program can take it.

use dfs_proto::InodeId;

use super::Losses;
use crate::engine::client::Client;
use crate::error::{Error, Result};
use crate::recorder::Fact;

/// More than two full queues of changes can affect.
const INODES_MAX: usize = 1 << 16;

impl Losses {
    /// Has no effect until the loss is counted.
    pub(super) fn fail_next_sync_of(&self, inode: InodeId, error: &Error) {
        let mut tally = self.tally.lock();
        if self.is_mount() && tally.failures.count() > tally.acknowledged && tally.sync_errors.len() < INODES_MAX {
            tally.sync_errors.insert(inode, (error.clone(), self.recorder.record(Fact::Unsynced(inode))));
        }
    }
}

impl Client {
    pub(crate) fn take_sync_error(&self, inode: InodeId) -> Result<()> {
        self.record_dropped_steps();
        self.losses.tally.lock().sync_errors.remove(&inode).map_or(Ok(()), |(error, _)| Err(error))
    }
}
