//! Snapshots of directories and their schedules. The submodules compare, restore, clone and mirror trees, and read the feed.

pub(crate) mod clone;
pub(crate) mod diff;
pub(crate) mod feed;
pub mod mirror;
mod pairing;
mod parallel;
mod ranges;
pub(crate) mod restore;
pub(crate) mod versions;

use dfs_proto::msg::history::{HistoryReply, HistoryRequest, Retention, Schedule, Snapshot, SnapshotChange};
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::{Caller, ErrorKind, InodeId, Name, SnapshotId};

use crate::api::dfs::Dfs;
use crate::error::{Result, unexpected_answer};

impl Dfs {
    /// Takes a snapshot of a directory, after all mounts have flushed. It keeps only that tree's data, and appears as
    /// `.snapshots/NAME` in the directory. For [`InodeId::ROOT`] it does the same as [`Dfs::take_snapshot`].
    ///
    /// # Errors
    /// `Exists` if the name is taken, `NotPermitted` unless the caller owns the directory or has an administrator's key,
    /// `TooBig` at a limit, and `NotSupported` until an upgrade from 0.2.0 is complete.
    pub async fn snapshot_directory(&self, caller: &Caller, directory: InodeId, name: &Name) -> Result<Snapshot> {
        let change = SnapshotChange::Take { name: name.clone(), mark: rand::random::<u64>() >> 1 };
        match self.client.history(caller, HistoryRequest::Change { directory, change }).await? {
            HistoryReply::Taken(snapshot) => Ok(snapshot),
            _ => Err(unexpected_answer("Take")),
        }
    }

    /// Removes a snapshot. It succeeds also if the snapshot is gone.
    ///
    /// # Errors
    /// `NotPermitted` if another user or a key with more rights took it.
    pub async fn delete_snapshot(&self, caller: &Caller, snapshot: &Snapshot) -> Result<()> {
        let (directory, change) = (snapshot.directory, SnapshotChange::Remove { snapshot: snapshot.id });
        if directory != InodeId::ROOT {
            return self.client.history(caller, HistoryRequest::Change { directory, change }).await.map(drop);
        }
        // That request takes a name, which a later snapshot may have.
        let list = self.snapshots().await?.list;
        let exists = list.iter().any(|other| other.name == snapshot.name && other.taken == snapshot.taken);
        if exists { self.remove_snapshot(&snapshot.name).await } else { Ok(()) }
    }

    /// Lists the snapshots of one directory, or all that the caller can reach, oldest first.
    pub async fn list_snapshots(&self, caller: &Caller, directory: Option<InodeId>) -> Result<Vec<Snapshot>> {
        let (first, last) = directory.map_or((InodeId::ROOT, InodeId::LAST), |directory| (directory, directory));
        let (mut all, mut position) = (Vec::new(), Some((first, SnapshotId(0))));
        while let Some(from) = position {
            let reply = match self.client.history(caller, HistoryRequest::Snapshots { from, last }).await {
                Err(error) if error.kind == ErrorKind::NotSupported && first != InodeId::ROOT => break,
                Err(error) if error.kind == ErrorKind::NotSupported => return self.list_before_upgrade(caller).await,
                reply => reply?,
            };
            let HistoryReply::Snapshots { list, next } = reply else { return Err(unexpected_answer("Snapshots")) };
            all.extend(list);
            position = next;
        }
        all.sort_by_key(|snapshot| snapshot.id);
        Ok(all)
    }

    async fn list_before_upgrade(&self, caller: &Caller) -> Result<Vec<Snapshot>> {
        let mut all = Vec::new();
        for info in self.snapshots().await?.list {
            let path = [b"/", SnapshotId::DIRECTORY.as_bytes(), b"/", info.name.as_bytes()].concat();
            let root = match self.resolve(caller, path).await {
                Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::AccessDenied) => continue,
                root => root?.inode,
            };
            let (id, directory) = root.snapshot().ok_or_else(|| unexpected_answer("Lookup"))?;
            let (name, taken) = (info.name, info.taken);
            all.push(Snapshot {
                id,
                directory,
                path: b"/".to_vec(),
                name,
                taken,
                scheduled: false,
                late: 0,
                directory_removed: false,
            });
        }
        Ok(all)
    }

    /// Makes the leader take and expire snapshots of a directory. Counts of zero end the schedule and keep its snapshots.
    ///
    /// # Errors
    /// Those of [`Dfs::snapshot_directory`], and `InvalidArgument` if the counts exceed 512 together.
    pub async fn set_schedule(&self, caller: &Caller, directory: InodeId, retention: Retention) -> Result<()> {
        let change = SnapshotChange::Schedule(retention);
        self.client.history(caller, HistoryRequest::Change { directory, change }).await.map(drop)
    }

    /// Lists the schedules of the directories that the caller can reach.
    pub async fn schedules(&self, caller: &Caller) -> Result<Vec<Schedule>> {
        let (mut all, mut position) = (Vec::new(), Some(InodeId::ROOT));
        while let Some(from) = position {
            let reply = self.client.history(caller, HistoryRequest::Schedules { from }).await?;
            let HistoryReply::Schedules { list, next } = reply else { return Err(unexpected_answer("Schedules")) };
            all.extend(list);
            position = next;
        }
        Ok(all)
    }
}

/// Makes the client declare its sessions as those of a mount, from its next request on.
pub fn declare_mount(dfs: &Dfs, is_writable: bool) {
    dfs.client.become_mount(is_writable);
}

/// Renames a manual snapshot of a directory other than the root. The caller must be allowed to remove it.
pub async fn rename_snapshot(dfs: &Dfs, caller: &Caller, snapshot: &Snapshot, name: &Name) -> Result<()> {
    let change = SnapshotChange::Rename { snapshot: snapshot.id, name: name.clone() };
    dfs.client.history(caller, HistoryRequest::Change { directory: snapshot.directory, change }).await.map(drop)
}

/// The entries of the trash that were removed from the key's subtree, each with its bin.
pub async fn subtree_trash(dfs: &Dfs, caller: &Caller) -> Result<Vec<(InodeId, DirEntry)>> {
    let (mut all, mut position) = (Vec::new(), Some((0, 0)));
    while let Some(after) = position {
        let reply = dfs.client.history(caller, HistoryRequest::Trash { after }).await?;
        let HistoryReply::Trash { list, next } = reply else { return Err(unexpected_answer("Trash")) };
        all.extend(list);
        position = next;
    }
    Ok(all)
}

fn unless_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// A path for an error message.
fn shown(path: &[u8]) -> String {
    if path.is_empty() { ".".into() } else { super::paths::shown(path) }
}
