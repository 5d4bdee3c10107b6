//! What the mount and the command line need to report lost changes.

use std::time::Duration;

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::write_behind::LostChanges;
use dfs_proto::{ErrorKind, InodeId, Timestamp};

use crate::api::admin::Admin;
use crate::api::dfs::Dfs;
use crate::api::router::group_of_session;
use crate::engine::loss::{Mount, MountInfo};
use crate::error::{Error, Result, expect_reply};

const ATTEMPT: Duration = Duration::from_secs(3);

/// Well within the lease of the earlier session, whose delegations and locks keep programs away from its files until then.
const KEPT_POLL: Duration = Duration::from_secs(3);

impl Dfs {
    /// Makes the client log lost changes by path, keep their data and report them to the leader, and makes it replay the
    /// pending changes of an expired session.
    pub fn serve_mount(&self, info: MountInfo) {
        let root = info.root;
        self.set_up("root", move |client| client.declaration.set_root(client.group_id(), root));
        let mount = Mount::new(info);
        self.set_up("losses", move |client| mount.add(client));
    }

    /// A sentence about the mount's losses that no administrator has acknowledged.
    pub fn loss_summary(&self) -> Option<String> {
        self.client.loss_summary()
    }

    /// Fails once after a change of this file or directory was lost. A mount calls it at the end of each sync.
    pub fn take_sync_error(&self, inode: InodeId) -> Result<()> {
        self.local(inode).client.take_sync_error(inode)
    }

    /// Keeps whatever [`Dfs::shutdown`] could not store for the next mount, and returns a sentence about that. `created` is the
    /// creation time of the mount's top directory.
    pub async fn keep_pending_changes(&self, created: Option<Timestamp>) -> Option<String> {
        let (mut count, mut folders) = (0, Vec::new());
        for client in self.group_clients() {
            if let Some((changes, folder)) = Box::pin(client.keep_pending(created, &mount_ended())).await {
                count += changes;
                folders.push(folder.display().to_string());
            }
        }
        let (changes, folders) = (if count == 1 { "change is" } else { "changes are" }, folders.join(" and "));
        (count > 0)
            .then(|| format!("{count} acknowledged {changes} kept in {folders} for the next mount on this directory"))
    }

    /// Begins to store what [`Dfs::keep_pending_changes`] has left. Calls wait until that is done.
    pub async fn replay_kept_changes(&self, created: Timestamp) {
        self.begin_replays(created, true).await;
    }

    /// Stores what an earlier mount leaves while this one is running: a mount's process outlives its unmount.
    pub fn watch_for_kept_changes(&self, created: Timestamp) {
        let watcher = self.clone();
        self.client.spawn(async move {
            loop {
                tokio::time::sleep(KEPT_POLL).await;
                watcher.begin_replays(created, false).await;
            }
        });
    }

    async fn begin_replays(&self, created: Timestamp, delays_calls: bool) {
        for kept in self.client.find_kept(created).await {
            match self.in_group(group_of_session(kept.session())).await {
                Ok(group) => group.client.replay_kept(kept, delays_calls),
                Err(error) => tracing::error!(%error, "cannot store the changes that an earlier mount has kept"),
            }
        }
    }

    /// Records the changes that are still pending as lost, and moves them to the recovery folder.
    pub async fn abandon_pending_changes(&self) {
        for client in self.group_clients() {
            client.abandon_pending(&mount_ended()).await;
        }
    }

    /// Why the nodes refuse this client, if its certificate has expired and the file has no renewed one.
    pub fn expired_certificate(&self) -> Option<String> {
        self.client.key.tls.expired()
    }
}

fn mount_ended() -> Error {
    Error::new(ErrorKind::Unavailable, "the mount ended before it was stored")
}

impl Admin<'_> {
    /// Lists the mounts with losses. `acknowledge` ends the warning about them, and needs an administrator's certificate.
    pub async fn lost_changes(self, acknowledge: bool) -> Result<Vec<LostChanges>> {
        let reply = self.ask(AdminRequest::Losses { acknowledge }, ATTEMPT).await?;
        expect_reply!(reply, AdminReply::Losses(losses) => losses, "Losses")
    }
}
