//! Locks and holds on snapshots and files.

use std::collections::BTreeMap;

use dfs_proto::msg::calls;
use dfs_proto::msg::gateway::FilePermissions;
pub use dfs_proto::msg::protection::{
    FILES_MAX, FileChange, FileProtection, LEGAL_HOLD, LockedCopy, MIRROR_HOLD, Protection, ProtectionChange,
    RetentionEnd, RetentionMode, ScheduleLock, SnapshotRef, VersionStamp,
};
use dfs_proto::msg::protection::{ProtectionReply, ProtectionRequest};
use dfs_proto::{Caller, ErrorKind, InodeId};

use crate::api::dfs::Dfs;
use crate::api::junctions::Paths;
use crate::cluster::leader::ATTEMPT;
use crate::error::{Error, Result, all_pages, expect_reply, unexpected_answer};

impl Dfs {
    /// Changes a lock or a hold.
    ///
    /// # Errors
    /// `NotPermitted` for a change that would shorten a lock or that needs a stronger key, `InvalidArgument` for a bad period
    /// or name, and `NotSupported` while the leader is still indexing the names from before an upgrade.
    pub async fn change_protection(&self, caller: &Caller, change: ProtectionChange) -> Result<()> {
        use ProtectionChange::{File, Hold, HoldForMirror, Lock, Release, Schedule, Unlock};
        let inode = match &change {
            Lock { snapshot, .. }
            | Unlock { snapshot }
            | Hold { snapshot, .. }
            | Release { snapshot, .. }
            | HoldForMirror { snapshot } => snapshot.0,
            Schedule { directory: inode, .. } | File { file: inode, .. } => *inode,
        };
        self.at(inode).await?.ask_about_protection(caller, ProtectionRequest::Change(change)).await.map(drop)
    }

    /// Makes all mounts flush before a file is cloned and locked. Returns the number of those that did not.
    pub async fn flush_writers(&self, file: InodeId) -> Result<u32> {
        self.flush_mounts_for(&Caller::ROOT, None, file).await
    }

    /// The locks and holds of these snapshots. It asks only their groups.
    pub async fn snapshot_protections(
        &self,
        caller: &Caller,
        listed: Vec<SnapshotRef>,
    ) -> Result<BTreeMap<SnapshotRef, Protection>> {
        let mut all = BTreeMap::new();
        for (dfs, listed) in self.by_group(listed, |it| it.0).await? {
            let mut own = dfs.snapshot_protections_in_group(caller).await?;
            all.extend(listed.iter().filter_map(|it| own.remove_entry(it)));
        }
        Ok(all)
    }

    async fn snapshot_protections_in_group(&self, caller: &Caller) -> Result<BTreeMap<SnapshotRef, Protection>> {
        let page = |from| async move {
            let reply = self.ask_about_protection(caller, ProtectionRequest::Snapshots { from }).await?;
            expect_reply!(reply, ProtectionReply::Snapshots { list, next } => (list, next), "Snapshots")
        };
        all_pages(SnapshotRef::default(), "Snapshots", page).await.map(BTreeMap::from_iter)
    }

    /// Those of the inodes that are files with a lock or a hold, or directories above such a file in the same group.
    pub async fn file_protections(
        &self,
        caller: &Caller,
        inodes: &[InodeId],
    ) -> Result<BTreeMap<InodeId, FileProtection>> {
        let mut all = BTreeMap::new();
        for (dfs, inodes) in self.by_group(inodes.to_vec(), |inode| *inode).await? {
            for page in inodes.chunks(FILES_MAX) {
                match dfs.ask_about_protection(caller, ProtectionRequest::Files(page.to_vec())).await? {
                    ProtectionReply::Files(Some(list)) => all.extend(list),
                    ProtectionReply::Files(None) => break,
                    _ => return Err(unexpected_answer("Files")),
                }
            }
        }
        Ok(all)
    }

    /// The stamp of each inode, and the last move of its directories. The inodes must be in the group of `near`.
    pub async fn version_times(&self, near: InodeId, inodes: &[InodeId]) -> Result<Vec<(Option<VersionStamp>, i64)>> {
        let dfs = self.at(near).await?;
        let reply = dfs.ask_about_protection(&Caller::ROOT, ProtectionRequest::VersionTimes(inodes.to_vec())).await?;
        expect_reply!(reply, ProtectionReply::VersionTimes(list) if list.len() == inodes.len() => list, "VersionTimes")
    }

    /// The schedules that lock their snapshots, by directory.
    pub async fn schedule_locks(&self, caller: &Caller) -> Result<BTreeMap<InodeId, ScheduleLock>> {
        let (mut all, paths) = (self.schedule_locks_in_group(caller).await?, Paths::load(self, caller).await?);
        for group in paths.groups() {
            let dfs = self.in_group(group).await?;
            let own =
                dfs.schedule_locks_in_group(caller).await?.into_iter().filter(|it| it.0 != InodeId::ROOT).collect();
            all.extend(paths.reachable(dfs, own, |it| it.0).await?);
        }
        Ok(all)
    }

    async fn schedule_locks_in_group(&self, caller: &Caller) -> Result<BTreeMap<InodeId, ScheduleLock>> {
        let reply = self.ask_about_protection(caller, ProtectionRequest::Schedules).await?;
        expect_reply!(reply, ProtectionReply::Schedules(list) => list.into_iter().collect(), "Schedules")
    }

    /// The directories above this one that may keep users out.
    pub async fn closed_parents(&self, directory: InodeId) -> Result<Vec<FilePermissions>> {
        let group = self.at(directory).await?;
        let mut all = group.closed_parents_in_group(directory).await?;
        // For a confined key, the group has added the directories above the junction.
        if group.group_id() != self.group_id() && !self.is_confined().await? {
            let junction = group.junctions_containing(&[directory]).await?.pop().flatten();
            let junction =
                junction.ok_or_else(|| Error::new(ErrorKind::InvalidArgument, "no junction leads to the directory"))?;
            all.extend(self.closed_parents_in_group(junction.stub()).await?);
        }
        Ok(all)
    }

    async fn closed_parents_in_group(&self, directory: InodeId) -> Result<Vec<FilePermissions>> {
        let reply = self.ask_about_protection(&Caller::ROOT, ProtectionRequest::ClosedParents(directory)).await?;
        expect_reply!(reply, ProtectionReply::ClosedParents(list) => list, "ClosedParents")
    }

    /// Whether the cluster has `/.hdfs-names`, and the name of an ID there.
    pub async fn hdfs_name(&self, id: u32) -> Result<(bool, Option<Vec<u8>>)> {
        let reply = self.ask_about_protection(&Caller::ROOT, ProtectionRequest::HdfsName(id)).await?;
        expect_reply!(reply, ProtectionReply::HdfsName { has_registry, name } => (has_registry, name), "HdfsName")
    }

    async fn ask_about_protection(&self, caller: &Caller, request: ProtectionRequest) -> Result<ProtectionReply> {
        let may_span =
            matches!(&request, ProtectionRequest::Change(change) if !matches!(change, ProtectionChange::File { .. }));
        let attempt = if may_span { self.spanning_attempt(ATTEMPT).await? } else { ATTEMPT };
        let request = calls::Protection { request, caller: caller.clone() };
        Ok(self.client.group.call(&request, attempt, self.client.deadline()).await?)
    }
}
