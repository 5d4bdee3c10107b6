//! Lets the leader know whether a mount that ends has pending changes.

use dfs_proto::InodeId;

use crate::api::admin::Admin;
use crate::api::dfs::Dfs;
use crate::engine::loss::activity;
pub use crate::engine::loss::activity::Change;
use crate::error::Result;

impl Dfs {
    /// Makes the client report when it is idle. From then on, every call that may buffer a change needs a [`Change`].
    pub fn track_activity(&self) {
        self.set_up("activity", activity::track);
    }

    /// Waits for the leader if it regards the mount as idle.
    pub async fn begin_change(&self) -> Result<Change> {
        activity::begin_change(&self.client).await
    }

    /// As [`Dfs::begin_change`], in the metadata group of `inode`.
    pub async fn begin_change_at(&self, inode: InodeId) -> Result<Change> {
        self.at(inode).await?.begin_change().await
    }

    /// Reports now if nothing is pending, and not only after a pause.
    pub async fn report_idle(&self) {
        futures::future::join_all(self.group_clients().map(activity::report_promptly)).await;
    }

    /// Whether the end of this process would lose an acknowledged change. It does not contact the cluster.
    pub fn has_pending_changes(&self) -> bool {
        self.group_clients().any(|client| activity::has_pending(client))
    }

    /// Whether the client has an open file, a delegation or a pending change. A lock needs an open file.
    pub fn holds_anything(&self) -> bool {
        self.group_clients().any(|client| {
            !client.files.open_inodes().is_empty()
                || client.rights.with(|table| table.has_delegations())
                || client.delegated.has_delegations()
                || activity::has_pending(client)
        })
    }

    /// Commits the pending namespace changes in the metadata group of `inode`.
    /// Unlike [`Dfs::sync_names`], it leaves earlier losses for a sync to report.
    pub async fn store_names(&self, inode: InodeId) -> Result<()> {
        self.local(inode).client.send_queued().await
    }
}

impl Admin<'_> {
    /// The number of mounts whose sessions have ended with pending changes that are neither stored nor reported as lost, and
    /// that no administrator has acknowledged.
    pub async fn unsettled_mounts(self) -> Result<u32> {
        activity::count_unsettled(&self.dfs.client).await
    }
}
