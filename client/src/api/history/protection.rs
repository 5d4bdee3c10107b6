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
use crate::api::junctions::{self, Paths};
use crate::cluster::leader::ATTEMPT;
use crate::error::{Error, Result, all_pages, expect_reply, unexpected_answer};

/// Changes a lock or a hold.
///
/// # Errors
/// `NotPermitted` for a change that would shorten a lock or that needs a stronger key, `InvalidArgument` for a bad period
/// or name, and `NotSupported` while the leader is still indexing the names from before an upgrade.
pub async fn change(dfs: &Dfs, caller: &Caller, change: ProtectionChange) -> Result<()> {
    use ProtectionChange::{File, Hold, HoldForMirror, Lock, Release, Schedule, Unlock};
    let inode = match &change {
        Lock { snapshot, .. }
        | Unlock { snapshot }
        | Hold { snapshot, .. }
        | Release { snapshot, .. }
        | HoldForMirror { snapshot } => snapshot.0,
        Schedule { directory: inode, .. } | File { file: inode, .. } => *inode,
    };
    ask(dfs.at(inode).await?, caller, ProtectionRequest::Change(change)).await.map(drop)
}

/// Makes all mounts flush before a file is cloned and locked. Returns the number of those that did not.
pub async fn flush_writers(dfs: &Dfs, file: InodeId) -> Result<u32> {
    super::flush_for(dfs, &Caller::ROOT, None, file).await
}

/// The locks and holds of these snapshots. It asks only their groups.
pub async fn of_listed(
    dfs: &Dfs,
    caller: &Caller,
    listed: Vec<SnapshotRef>,
) -> Result<BTreeMap<SnapshotRef, Protection>> {
    let mut all = BTreeMap::new();
    for (dfs, listed) in dfs.by_group(listed, |it| it.0).await? {
        let mut own = snapshots_in_group(dfs, caller).await?;
        all.extend(listed.iter().filter_map(|it| own.remove_entry(it)));
    }
    Ok(all)
}

async fn snapshots_in_group(dfs: &Dfs, caller: &Caller) -> Result<BTreeMap<SnapshotRef, Protection>> {
    let page = |from| async move {
        let reply = ask(dfs, caller, ProtectionRequest::Snapshots { from }).await?;
        expect_reply!(reply, ProtectionReply::Snapshots { list, next } => (list, next), "Snapshots")
    };
    all_pages(SnapshotRef::default(), "Snapshots", page).await.map(BTreeMap::from_iter)
}

/// Those of the inodes that are files with a lock or a hold, or directories above such a file in the same group.
pub async fn of_files(dfs: &Dfs, caller: &Caller, inodes: &[InodeId]) -> Result<BTreeMap<InodeId, FileProtection>> {
    let mut all = BTreeMap::new();
    for (dfs, inodes) in dfs.by_group(inodes.to_vec(), |inode| *inode).await? {
        for page in inodes.chunks(FILES_MAX) {
            match ask(dfs, caller, ProtectionRequest::Files(page.to_vec())).await? {
                ProtectionReply::Files(Some(list)) => all.extend(list),
                ProtectionReply::Files(None) => break,
                _ => return Err(unexpected_answer("Files")),
            }
        }
    }
    Ok(all)
}

/// The stamp of each inode, and the last move of its directories. The inodes must be in the group of `near`.
pub async fn version_times(dfs: &Dfs, near: InodeId, inodes: &[InodeId]) -> Result<Vec<(Option<VersionStamp>, i64)>> {
    let reply = ask(dfs.at(near).await?, &Caller::ROOT, ProtectionRequest::VersionTimes(inodes.to_vec())).await?;
    expect_reply!(reply, ProtectionReply::VersionTimes(list) if list.len() == inodes.len() => list, "VersionTimes")
}

/// The schedules that lock their snapshots, by directory.
pub async fn of_schedules(dfs: &Dfs, caller: &Caller) -> Result<BTreeMap<InodeId, ScheduleLock>> {
    let (mut all, paths) = (schedules_in_group(dfs, caller).await?, Paths::load(dfs, caller).await?);
    for group in paths.groups() {
        let dfs = dfs.in_group(group).await?;
        let own =
            schedules_in_group(dfs, caller).await?.into_iter().filter(|it| it.0 != InodeId::ROOT).collect::<Vec<_>>();
        all.extend(paths.reachable(dfs, own, |it| it.0).await?);
    }
    Ok(all)
}

async fn schedules_in_group(dfs: &Dfs, caller: &Caller) -> Result<BTreeMap<InodeId, ScheduleLock>> {
    let reply = ask(dfs, caller, ProtectionRequest::Schedules).await?;
    expect_reply!(reply, ProtectionReply::Schedules(list) => list.into_iter().collect(), "Schedules")
}

/// The directories above this one that may keep users out.
pub async fn closed_parents(dfs: &Dfs, directory: InodeId) -> Result<Vec<FilePermissions>> {
    let group = dfs.at(directory).await?;
    let mut all = closed_in_group(group, directory).await?;
    // For a confined key, the group has added the directories above the junction.
    if group.group_id() != dfs.group_id() && !dfs.is_confined().await? {
        let junction = junctions::containing(group, &[directory]).await?.pop().flatten();
        let junction =
            junction.ok_or_else(|| Error::new(ErrorKind::InvalidArgument, "no junction leads to the directory"))?;
        all.extend(closed_in_group(dfs, junction.stub()).await?);
    }
    Ok(all)
}

async fn closed_in_group(dfs: &Dfs, directory: InodeId) -> Result<Vec<FilePermissions>> {
    let reply = ask(dfs, &Caller::ROOT, ProtectionRequest::ClosedParents(directory)).await?;
    expect_reply!(reply, ProtectionReply::ClosedParents(list) => list, "ClosedParents")
}

/// Whether the cluster has `/.hdfs-names`, and the name of an ID there.
pub async fn hdfs_name(dfs: &Dfs, id: u32) -> Result<(bool, Option<Vec<u8>>)> {
    let reply = ask(dfs, &Caller::ROOT, ProtectionRequest::HdfsName(id)).await?;
    expect_reply!(reply, ProtectionReply::HdfsName { has_registry, name } => (has_registry, name), "HdfsName")
}

async fn ask(dfs: &Dfs, caller: &Caller, request: ProtectionRequest) -> Result<ProtectionReply> {
    let may_span =
        matches!(&request, ProtectionRequest::Change(change) if !matches!(change, ProtectionChange::File { .. }));
    let attempt = if may_span { dfs.spanning_attempt(ATTEMPT).await? } else { ATTEMPT };
    let request = calls::Protection { request, caller: caller.clone() };
    Ok(dfs.client.group.call(&request, attempt, dfs.client.deadline()).await?)
}
