//! Passes a session to another process on the same machine. See `fuse/RESTART.md`.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_proto::msg::groups::Contact;
use serde::{Deserialize, Serialize};
use tracing::debug;

use crate::cluster::session::SavedSession;
use crate::deadline::Deadline;
use crate::engine::client::{Client, keep_alive};
use crate::engine::locks::delegation;
use crate::engine::locks::lock_table::SavedLockTable;
use crate::engine::loss::SavedLosses;
use crate::error::Result;
use crate::inode::state::{FileState, SavedFile};
use crate::inode::write_errors::Failures;

/// The pause between two checks of whether the background work has ended.
const POLL: Duration = Duration::from_millis(5);

/// What a client knows beyond its caches, once it has stored everything and returned its delegations.
#[derive(Serialize, Deserialize)]
pub struct SavedClient {
    pub(crate) session: Option<SavedSession>,
    files: Vec<SavedFile>,
    closed: Vec<InodeId>,
    locks: Vec<(InodeId, SavedLockTable)>,
    losses: SavedLosses,
    sync_errors: Failures,
    /// The clients of the other metadata groups, each with its namenodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) groups: Vec<(Vec<Contact>, SavedClient)>,
}

impl Client {
    pub(crate) async fn save(self: &Arc<Self>) -> Result<SavedClient> {
        let (locks, ()) = tokio::try_join!(delegation::save(self), self.wind_down())?;
        // The next process does not know what the kernel has cached.
        self.cache.kernel_leases.invalidate_all().await;
        Ok(SavedClient {
            losses: self.save_losses().await,
            session: self.sessions.current().map(|session| session.save()),
            files: self.files.save(),
            closed: [
                self.ahead.inodes(),
                self.cached_opens.inodes(),
                self.delegated.replaced(),
                self.open_files.unsettled(),
            ]
            .concat(),
            locks,
            sync_errors: self.delegated.sync_errors(),
            groups: Vec::new(),
        })
    }

    async fn wind_down(self: &Arc<Self>) -> Result<()> {
        // Twice in a row, because a background task may be between two of its steps.
        let mut idle_checks = 0;
        while idle_checks < 2 {
            let client = self.clone();
            tokio::spawn(async move { client.report_access_times().await });
            let is_shared = self.wind_down_directories();
            let is_stored = self.wind_down_writes().await;
            tokio::time::sleep(POLL).await;
            self.await_replay(Deadline::NEVER).await?;
            let is_idle = self.sessions.current().is_none_or(|session| session.is_idle());
            idle_checks = if is_shared && is_stored && is_idle { idle_checks + 1 } else { 0 };
        }
        Ok(())
    }

    /// `open_handles` runs when the files are in the table, and before the leader learns which of them are open.
    pub(crate) fn restore<T>(self: &Arc<Self>, saved: SavedClient, open_handles: impl FnOnce() -> T) -> T {
        if let Some(session) = &saved.session {
            self.sessions.adopt(session);
            self.session_files.record(session.grant.session);
        }
        self.restore_losses(saved.losses);
        self.delegated.restore_sync_errors(saved.sync_errors);
        saved.locks.into_iter().for_each(|(inode, lock_table)| self.locks.restore(inode, lock_table));
        let files: Vec<_> = saved.files.into_iter().map(|file| self.attach_saved(file)).collect();
        let handles = open_handles();
        let unused = files.iter().filter(|file| self.files.detach(file)).map(|file| file.inode);
        unused.chain(saved.closed).for_each(|inode| self.open_files.closed(inode));
        if let Some(session) = self.sessions.current().filter(|_| saved.session.is_some()) {
            // Opens the stream for recalls.
            self.cache.cache_stream(session.id());
            let client = self.clone();
            tokio::spawn(async move {
                // `keep_alive` begins with a pause, and handles the end of the session.
                tokio::spawn(keep_alive(Arc::downgrade(&client), session.clone()));
                if let Err(error) = client.sessions.renew(&session).await.and(client.announce(&session).await) {
                    debug!(%error, "failed to report open files after a hand-over");
                }
            });
        }
        handles
    }

    fn attach_saved(&self, saved: SavedFile) -> Arc<FileState> {
        let file = self.files.attach_with(&saved.attr, |_| {});
        file.inner.lock().restore(saved);
        if file.inner.lock().failures.count() > 0 {
            self.losses.record_write_error(&file);
        }
        file
    }
}
