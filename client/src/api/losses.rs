//! What the mount and the command line need to report lost changes. These functions are not a stable interface.

use std::time::Duration;

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::write_behind::LostChanges;
use dfs_proto::{ErrorKind, InodeId};

use crate::api::dfs::Dfs;
use crate::config::group_of;
use crate::engine::loss::{Mount, MountInfo};
use crate::error::{Error, Result, unexpected_answer};

const ATTEMPT: Duration = Duration::from_secs(3);

/// Makes the client log lost changes by path, keep their data and report them to the leader, and makes it replay the
/// pending changes of an expired session.
pub fn serve_mount(dfs: &Dfs, info: MountInfo) {
    let root = info.root;
    dfs.set_up("root", move |client| client.declaration.set_root(group_of(&client.config.namenodes), root));
    let mount = Mount::new(info);
    dfs.set_up("losses", move |client| mount.add(client));
}

/// A sentence about the mount's losses that no administrator has acknowledged.
pub fn loss_summary(dfs: &Dfs) -> Option<String> {
    dfs.client.loss_summary()
}

/// Fails once after a change of this file or directory was lost. A mount calls it at the end of each sync.
pub fn take_sync_error(dfs: &Dfs, inode: InodeId) -> Result<()> {
    dfs.local(inode).client.take_sync_error(inode)
}

/// Moves whatever [`Dfs::shutdown`] could not store to the recovery folder.
pub async fn abandon_pending(dfs: &Dfs) {
    let cause = Error::new(ErrorKind::Unavailable, "the mount ended before it was stored");
    for client in dfs.group_clients() {
        client.abandon_pending(&cause).await;
    }
}

/// Lists the mounts with losses. `acknowledge` ends the warning about them, and needs an administrator's certificate.
pub async fn lost_changes(dfs: &Dfs, acknowledge: bool) -> Result<Vec<LostChanges>> {
    match dfs.admin(AdminRequest::Losses { acknowledge }, ATTEMPT).await? {
        AdminReply::Losses(losses) => Ok(losses),
        _ => Err(unexpected_answer("Losses")),
    }
}

/// Why the nodes refuse this client, if its certificate has expired and the file has no renewed one.
pub fn expired_certificate(dfs: &Dfs) -> Option<String> {
    dfs_rpc::internal::expired(&dfs.client.key.tls)
}
