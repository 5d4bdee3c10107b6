//! Snapshots of directories and their schedules. The submodules read the change feed, and set locks and holds.

pub mod blame;
pub mod feed;
pub mod protection;

use std::collections::BTreeSet;

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::{HistoryReply, HistoryRequest, Retention, Schedule, Snapshot, SnapshotChange};
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::{Caller, ErrorKind, InodeId, Name, SnapshotId};

use crate::api::dfs::Dfs;
use crate::api::junctions::Paths;
use crate::cluster::leader::ATTEMPT;
use crate::error::{Result, all_pages, expect_reply, next_cursor, unexpected_answer};

/// Entries of the trash, each with its bin, and the cursor of the next page if there is one.
pub type TrashPage = (Vec<(InodeId, DirEntry)>, Option<(u64, u64)>);

impl Dfs {
    /// Takes a snapshot of a directory, after all mounts have flushed. It keeps only that tree's data, and appears as
    /// `.snapshots/NAME` in the directory. For [`InodeId::ROOT`] it does the same as
    /// [`Admin::take_snapshot`](crate::Admin::take_snapshot).
    ///
    /// # Errors
    /// `Exists` if the name is taken, `NotPermitted` unless the caller owns the directory or has an administrator's key,
    /// `TooBig` at a limit, and `NotSupported` while the leader is still indexing the names from before an upgrade.
    pub async fn snapshot_directory(&self, caller: &Caller, directory: InodeId, name: &Name) -> Result<Snapshot> {
        let dfs = self.at(directory).await?;
        let group = dfs.group_id();
        let paths = if group == self.group_id() { None } else { Some(Box::pin(Paths::load(self, caller)).await?) };
        let change = SnapshotChange::Take { name: name.clone(), mark: rand::random::<u64>() >> 1 };
        let attempt = dfs.spanning_attempt(ATTEMPT).await?;
        match dfs.client.history_within(caller, HistoryRequest::Change { directory, change }, attempt).await? {
            HistoryReply::Taken(snapshot) => {
                let path = paths.and_then(|paths| paths.translate(group, &snapshot.path));
                Ok(Snapshot { path: path.unwrap_or(snapshot.path), ..snapshot })
            }
            _ => Err(unexpected_answer("Take")),
        }
    }

    /// Removes a snapshot. It succeeds also if the snapshot is gone.
    ///
    /// # Errors
    /// `NotPermitted` if another user or a key with more rights took it, or if it has a lock or a hold.
    pub async fn delete_snapshot(&self, caller: &Caller, snapshot: &Snapshot) -> Result<()> {
        let (directory, change) = (snapshot.directory, SnapshotChange::Remove { snapshot: snapshot.id });
        if directory != InodeId::ROOT {
            return self.change_snapshots(caller, directory, change).await;
        }
        // That request takes a name, which a later snapshot may have.
        let list = self.admin().snapshots().await?.list;
        let exists = list.iter().any(|other| other.name == snapshot.name && other.taken == snapshot.taken);
        if exists { self.admin().remove_snapshot(&snapshot.name).await } else { Ok(()) }
    }

    /// Lists the snapshots of one directory, or all that the caller can reach, oldest first.
    pub async fn list_snapshots(&self, caller: &Caller, directory: Option<InodeId>) -> Result<Vec<Snapshot>> {
        let dfs = self.at(directory.unwrap_or(InodeId::ROOT)).await?;
        let mut all = dfs.snapshots_in_group(caller, directory).await?;
        if directory.is_none() {
            let paths = Box::pin(Paths::load(self, caller)).await?;
            for group in paths.groups() {
                Box::pin(self.add_snapshots(caller, &paths, group, &mut all)).await?;
            }
        } else if dfs.group_id() != self.group_id() && !all.is_empty() {
            let paths = Box::pin(Paths::load(self, caller)).await?;
            all = Box::pin(translated(&paths, dfs, all)).await?;
        }
        Ok(all)
    }

    /// Adds the snapshots of another metadata group to `all`, with their paths in the whole tree.
    pub async fn add_snapshots(
        &self,
        caller: &Caller,
        paths: &Paths,
        group: GroupId,
        all: &mut Vec<Snapshot>,
    ) -> Result<()> {
        let dfs = self.in_group(group).await?;
        let own = dfs.snapshots_in_group(caller, None).await;
        all.extend(
            translated(paths, dfs, own.map_err(|error| error.context(format!("metadata group {group}")))?).await?,
        );
        // Each group numbers its own snapshots.
        all.sort_by_key(|snapshot| snapshot.taken);
        Ok(())
    }

    /// The snapshots of one directory, or of all, in this handle's metadata group.
    pub async fn snapshots_in_group(&self, caller: &Caller, directory: Option<InodeId>) -> Result<Vec<Snapshot>> {
        let (first, last) = directory.map_or((InodeId::ROOT, InodeId::LAST), |directory| (directory, directory));
        let page = |from| async move {
            let reply = self.client.history(caller, HistoryRequest::Snapshots { from, last }).await?;
            expect_reply!(reply, HistoryReply::Snapshots { list, next } => (list, next), "Snapshots")
        };
        let mut all = all_pages((first, SnapshotId(0)), "Snapshots", page).await?;
        all.sort_by_key(|snapshot| snapshot.id);
        Ok(all)
    }

    /// Makes the leader take and expire snapshots of a directory. Counts of zero end the schedule and keep its snapshots.
    ///
    /// # Errors
    /// Those of [`Dfs::snapshot_directory`], and `InvalidArgument` if the counts exceed 512 together.
    pub async fn set_schedule(&self, caller: &Caller, directory: InodeId, retention: Retention) -> Result<()> {
        self.change_snapshots(caller, directory, SnapshotChange::Schedule(retention)).await
    }

    async fn change_snapshots(&self, caller: &Caller, directory: InodeId, change: SnapshotChange) -> Result<()> {
        self.at(directory).await?.client.history(caller, HistoryRequest::Change { directory, change }).await.map(drop)
    }

    /// Lists the schedules of the directories that the caller can reach.
    pub async fn schedules(&self, caller: &Caller) -> Result<Vec<Schedule>> {
        let (mut all, paths) = (self.schedules_in_group(caller).await?, Paths::load(self, caller).await?);
        for group in paths.groups() {
            let own = self.in_group(group).await?.schedules_in_group(caller).await?.into_iter();
            all.extend(
                own.filter(|it| it.directory != InodeId::ROOT)
                    .filter_map(|it| Some(Schedule { path: paths.translate(group, &it.path)?, ..it })),
            );
        }
        Ok(all)
    }

    /// The schedules in this handle's metadata group.
    pub async fn schedules_in_group(&self, caller: &Caller) -> Result<Vec<Schedule>> {
        let page = |from| async move {
            let reply = self.client.history(caller, HistoryRequest::Schedules { from }).await?;
            expect_reply!(reply, HistoryReply::Schedules { list, next } => (list, next), "Schedules")
        };
        all_pages(InodeId::ROOT, "Schedules", page).await
    }

    /// All snapshots of the metadata groups that respond, and the error of a silent group.
    pub async fn available_snapshots(&self) -> Result<(Vec<Snapshot>, Result<()>)> {
        let (mut all, mut silence) = (self.snapshots_in_group(&Caller::ROOT, None).await?, Ok(()));
        let paths = Paths::load(self, &Caller::ROOT).await?;
        for group in paths.groups() {
            match self.briefly(self.in_group(group).await?.admin().leader()).await {
                Ok(_) => self.add_snapshots(&Caller::ROOT, &paths, group, &mut all).await?,
                Err(error) => silence = Err(error.context(format!("metadata group {group}"))),
            }
        }
        Ok((all, silence))
    }

    /// Makes the client declare its sessions as those of a mount, from its next request on.
    pub fn declare_mount(&self, is_writable: bool) {
        self.set_up("declaration", move |client| client.become_mount(is_writable));
    }

    /// Renames a manual snapshot of a directory other than the root. The caller must be allowed to remove it.
    pub async fn rename_snapshot(&self, caller: &Caller, snapshot: &Snapshot, name: &Name) -> Result<()> {
        let change = SnapshotChange::Rename { snapshot: snapshot.id, name: name.clone() };
        self.change_snapshots(caller, snapshot.directory, change).await
    }

    /// The entries of the trash that were removed from the key's subtree, each with its bin.
    pub async fn subtree_trash(&self, caller: &Caller) -> Result<Vec<(InodeId, DirEntry)>> {
        all_pages((0, 0), "Trash", |after| self.subtree_trash_page(caller, after)).await
    }

    /// One page of [`Dfs::subtree_trash`]. The first cursor is `(0, 0)`.
    pub async fn subtree_trash_page(&self, caller: &Caller, after: (u64, u64)) -> Result<TrashPage> {
        match self.client.history(caller, HistoryRequest::Trash { after }).await? {
            HistoryReply::Trash { list, next } => Ok((list, next_cursor(after, next, "Trash")?)),
            _ => Err(unexpected_answer("Trash")),
        }
    }

    /// Makes all mounts flush if a side is in the present tree. Returns the number of those that did not.
    pub async fn flush_mounts_for(&self, caller: &Caller, before: Option<InodeId>, after: InodeId) -> Result<u32> {
        let (mut groups, mut late) = (BTreeSet::new(), 0);
        for side in [before, Some(after)] {
            let Some(side) = side.filter(|side| side.snapshot().is_none()) else { continue };
            groups.insert(self.at(side).await?.group_id());
            match self.junctions_below(caller, side).await {
                Err(error) if matches!(error.kind, ErrorKind::NotADirectory | ErrorKind::Stale) => {}
                junctions => groups.extend(junctions?.iter().map(|junction| junction.id.group())),
            }
        }
        for group in groups {
            late += self.in_group(group).await?.flush_mounts(caller).await?;
        }
        Ok(late)
    }

    /// Makes the mounts of one metadata group flush. Returns the number of those that did not.
    pub async fn flush_mounts(&self, caller: &Caller) -> Result<u32> {
        let reply = self.client.history(caller, HistoryRequest::Flush).await?;
        expect_reply!(reply, HistoryReply::Flushed { late } => late, "Flush")
    }
}

/// Leaves out the snapshots of the group's own root, whose number stands for the root of group 0.
pub async fn translated(paths: &Paths, handle: &Dfs, own: Vec<Snapshot>) -> Result<Vec<Snapshot>> {
    let (group, former) = (handle.group_id(), paths.former(handle).await?);
    let translate = |it: Snapshot| match former.translate(group, &it.path) {
        Some(path) => Some(Snapshot { path, directory_removed: true, ..it }),
        None => Some(Snapshot { path: paths.translate(group, &it.path)?, ..it }),
    };
    Ok(own.into_iter().filter(|it| it.directory != InodeId::ROOT).filter_map(translate).collect())
}
