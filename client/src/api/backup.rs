//! Metadata backups and safe mode. All methods but [`Admin::safe_mode`] need an administrator's certificate.

use std::time::Duration;

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::backup::{BackupCursor, BackupManifest, BackupPage, BackupReply, BackupRequest, Backups, SafeMode};

use crate::api::admin::Admin;
use crate::error::{Result, expect_reply, unexpected_answer};

/// For one attempt at a request that takes the leader little work.
pub(super) const QUICK: Duration = Duration::from_secs(10);
/// For one attempt at a request that waits for other clients, or reads many rows.
const SLOW: Duration = Duration::from_secs(60);

impl Admin<'_> {
    /// Starts a backup: asks all clients to store their pending changes, pins the chunks, and freezes a view of the
    /// metadata. `location` tells administrators where the backup is stored. The leader removes the pin unless
    /// [`Admin::finish_backup`] follows.
    pub async fn begin_backup(self, name: &str, location: &str) -> Result<BackupManifest> {
        let request = BackupRequest::Begin { name: name.to_owned(), location: location.to_owned() };
        expect_reply!(self.backup(request, SLOW).await?, BackupReply::Begun(manifest) => *manifest, "the start of a backup")
    }

    /// Returns a page of a backup's rows, and the start of the next page. The rows contain the cluster's secrets.
    ///
    /// # Errors
    /// `Stale` if the leader has restarted since the backup began. The caller must then begin another backup.
    pub async fn backup_page(self, name: &str, from: &BackupCursor) -> Result<(BackupPage, Option<BackupCursor>)> {
        match self.backup(BackupRequest::Page { name: name.to_owned(), from: from.clone() }, QUICK).await? {
            BackupReply::Page { page, next } if next.as_ref().is_none_or(|next| next > from) => Ok((page, next)),
            _ => Err(unexpected_answer("a page of a backup")),
        }
    }

    /// Reports that a backup is stored. Its chunks stay pinned until [`Admin::remove_backup`].
    ///
    /// # Errors
    /// `Stale`, as for [`Admin::backup_page`].
    pub async fn finish_backup(self, name: &str) -> Result<()> {
        self.backup(BackupRequest::Finish { name: name.to_owned() }, QUICK).await.map(|_| ())
    }

    /// Removes a backup's pin, if it exists. The chunks that only this backup needed are deleted shortly afterwards.
    pub async fn remove_backup(self, name: &str) -> Result<()> {
        self.backup(BackupRequest::Remove { name: name.to_owned() }, QUICK).await.map(|_| ())
    }

    /// Lists the backups that pin chunks.
    pub async fn backups(self) -> Result<Backups> {
        let reply = self.backup(BackupRequest::List, SLOW).await?;
        expect_reply!(reply, BackupReply::List(backups) => backups, "the list of backups")
    }

    /// Returns the state of the safe mode that follows a restore, or `None` if the cluster is not in safe mode.
    pub async fn safe_mode(self) -> Result<Option<SafeMode>> {
        let reply = self.backup(BackupRequest::SafeMode, QUICK).await?;
        expect_reply!(reply, BackupReply::SafeMode(state) => state, "the state of safe mode")
    }

    /// Ends safe mode. The datanodes then delete all data that was written after the backup.
    pub async fn leave_safe_mode(self) -> Result<()> {
        self.backup(BackupRequest::LeaveSafeMode, QUICK).await.map(|_| ())
    }

    pub(super) async fn backup(self, request: BackupRequest, attempt: Duration) -> Result<BackupReply> {
        let reply = self.ask(AdminRequest::Backup(request), attempt).await?;
        expect_reply!(reply, AdminReply::Backup(reply) => reply, "Backup")
    }
}
