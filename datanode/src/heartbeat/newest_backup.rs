//! Remembers the cluster's newest metadata backup, so that the restore of an older one does not invalidate it unnoticed.

use std::path::PathBuf;
use std::time::Duration;

use dfs_proto::msg::backup::KnownBackup;
use dfs_proto::msg::calls;
use dfs_proto::msg::groups::GroupId;
use dfs_rpc::{Connection, RpcError, call_namenode};
use tokio::time::Instant;
use tracing::warn;

use super::CALL_DEADLINE;
use crate::credentials::replace_file;
use crate::node::Node;

/// A volume can lack the backup's number because it was full or was added later.
const RECORD_EVERY: Duration = Duration::from_secs(30);

/// Reports the remembered backup to the leader, and remembers the leader's newest one instead.
pub async fn exchange(node: &Node, group: GroupId, leader: &Connection) -> Result<(), RpcError> {
    let newest = &node.newest_backups[group.index()];
    let known = newest.known.lock().clone();
    let (backup, in_safe_mode) = report(leader, known.clone()).await?;
    if in_safe_mode {
        let number = node.store.blocking(move |store| store.backup_number(group)).await.unwrap_or(0);
        if number > known.map_or(0, |known| known.number) {
            report(leader, Some(KnownBackup { number, name: String::new(), location: String::new() })).await?;
        }
        return Ok(());
    }
    let has_changed = backup != known;
    if newest.is_record_due(has_changed) {
        let (store, number) = (node.store.clone(), backup.as_ref().map_or(0, |backup| backup.number));
        tokio::spawn(async move { _ = store.blocking(move |store| store.record_backup_number(group, number)).await });
    }
    if has_changed {
        newest.store(backup);
    }
    Ok(())
}

async fn report(leader: &Connection, known: Option<KnownBackup>) -> Result<(Option<KnownBackup>, bool), RpcError> {
    call_namenode(leader, &calls::NewestBackup { known }, CALL_DEADLINE).await
}

pub struct NewestBackup {
    path: PathBuf,
    known: parking_lot::Mutex<Option<KnownBackup>>,
    /// When the volumes last got the number.
    recorded: parking_lot::Mutex<Option<Instant>>,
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
        NewestBackup { path, known: known.into(), recorded: None.into() }
    }

    /// Whether to write the number to the volumes now. If so, the next write is due after `RECORD_EVERY`.
    fn is_record_due(&self, has_changed: bool) -> bool {
        let mut recorded = self.recorded.lock();
        let is_due = has_changed || recorded.is_none_or(|at| at.elapsed() >= RECORD_EVERY);
        if is_due {
            *recorded = Some(Instant::now());
        }
        is_due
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
