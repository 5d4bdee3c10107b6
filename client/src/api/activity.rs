//! Lets the leader know whether a mount that ends has pending changes. These functions are not a stable interface.

use dfs_proto::InodeId;

use crate::api::dfs::Dfs;
use crate::engine::loss::activity;
pub use crate::engine::loss::activity::Change;
use crate::error::Result;

/// Makes the client report when it is idle. From then on, every call that may buffer a change needs a [`Change`].
pub fn track(dfs: &Dfs) {
    dfs.set_up("activity", activity::track);
}

/// Waits for the leader if it regards the mount as idle.
pub async fn begin_change(dfs: &Dfs) -> Result<Change> {
    activity::begin_change(&dfs.client).await
}

/// As [`begin_change`], in the metadata group of `inode`.
pub async fn begin_change_at(dfs: &Dfs, inode: InodeId) -> Result<Change> {
    begin_change(dfs.at(inode).await?).await
}

/// Reports now if nothing is pending, and not only after a pause.
pub async fn report_idle(dfs: &Dfs) {
    futures::future::join_all(dfs.group_clients().map(activity::report_promptly)).await;
}

/// Whether the end of this process would lose an acknowledged change. It does not contact the cluster.
pub fn has_pending(dfs: &Dfs) -> bool {
    dfs.group_clients().any(|client| activity::has_pending(client))
}

/// Whether the client has an open file, a delegation or a pending change. A lock needs an open file.
pub fn holds_anything(dfs: &Dfs) -> bool {
    dfs.group_clients().any(|client| {
        !client.files.open_inodes().is_empty()
            || client.rights.with(|table| table.has_delegations())
            || client.delegated.has_delegations()
            || activity::has_pending(client)
    })
}

/// Commits the pending namespace changes in the metadata group of `inode`.
/// Unlike [`Dfs::sync_names`], it leaves earlier losses for a sync to report.
pub async fn store_names(dfs: &Dfs, inode: InodeId) -> Result<()> {
    dfs.local(inode).client.send_queued().await
}

/// The number of mounts whose sessions have ended with pending changes that are neither stored nor reported as lost, and
/// that no administrator has acknowledged.
pub async fn unsettled_mounts(dfs: &Dfs) -> Result<u32> {
    activity::count_unsettled(&dfs.client).await
}
