//! Remembers the cluster's newest metadata backup, so that the restore of an older one does not invalidate it unnoticed.

use std::path::PathBuf;

use dfs_proto::internal::groups::GroupId;
use dfs_proto::internal::{AddedReply, AddedRequest, Call, KnownBackup};
use dfs_rpc::{Connection, RpcError, call};
use tracing::warn;

use super::CALL_DEADLINE;
use crate::credentials::replace_file;
use crate::node::Node;

/// Reports the remembered backup to the leader, and remembers the leader's newest one instead.
pub async fn exchange(node: &Node, group: GroupId, leader: &Connection) -> Result<(), RpcError> {
    let newest = &node.newest_backups[group.index()];
    let known = newest.known.lock().clone();
    let reply = call(leader, &AddedRequest::NewestBackup(known.clone()).framed(), CALL_DEADLINE).await?;
    if let AddedReply::NewestBackup { backup, in_safe_mode: false } = reply
        && backup != known
    {
        newest.store(backup);
    }
    Ok(())
}

pub struct NewestBackup {
    path: PathBuf,
    known: parking_lot::Mutex<Option<KnownBackup>>,
}

impl NewestBackup {
    /// A file that cannot be read names no backup.
    pub fn load(data_dir: &std::path::Path, group: GroupId) -> NewestBackup {
        let suffix = if group.is_first() { String::new() } else { format!(".{}", group.index()) };
        let path = data_dir.join(format!("NEWEST_BACKUP{suffix}"));
        let known = std::fs::read_to_string(&path).ok().and_then(|text| {
            let mut lines = text.splitn(3, '\n');
            Some(KnownBackup {
                number: lines.next()?.parse().ok()?,
                name: lines.next()?.into(),
                location: lines.next()?.into(),
            })
        });
        NewestBackup { path, known: known.into() }
    }

    /// A heartbeat must not wait for the disk.
    fn store(&self, backup: Option<KnownBackup>) {
        let text = backup.as_ref().map(|it| format!("{}\n{}\n{}", it.number, it.name, it.location)).unwrap_or_default();
        *self.known.lock() = backup;
        let path = self.path.clone();
        tokio::spawn(async move {
            if let Err(error) = replace_file(&path, text).await {
                warn!(%error, "cannot save the name of the newest backup");
            }
        });
    }
}
