//! Finds the targets of mirrors in a cluster. A target's present tree is inconsistent during a pass, and only the mirror
//! may change it.

use std::collections::{BTreeMap, BTreeSet};

use dfs_client::api::junctions::Paths;
use dfs_client::{Dfs, Result};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::Snapshot;
use dfs_proto::{InodeId, Name};

use super::ROOT;
use super::records::{Records, Role, refusal};
use crate::versions::names_of;
use crate::walk::shown;

/// The paths of the directories that are targets according to these snapshots.
fn targets(snapshots: impl IntoIterator<Item = Snapshot>) -> Vec<Vec<u8>> {
    let mut by_directory = BTreeMap::<(InodeId, Vec<u8>), Vec<Snapshot>>::new();
    for snapshot in snapshots.into_iter().filter(|snapshot| !snapshot.directory_removed) {
        by_directory.entry((snapshot.directory, snapshot.path.clone())).or_default().push(snapshot);
    }
    let roles = by_directory.into_iter().map(|((_, path), snapshots)| (path, Records::new(snapshots).role()));
    roles.filter(|(_, role)| *role == Role::Target).map(|(path, _)| path).collect()
}

/// The snapshots of the groups on the way to a path and below the directory `top`. Any other group may be down.
pub(crate) async fn snapshots_around(dfs: &Dfs, names: &[Name], top: Option<InodeId>) -> Result<Vec<Snapshot>> {
    let (mut all, paths) = (dfs.snapshots_in_group(&ROOT, None).await?, Box::pin(Paths::load(dfs, &ROOT)).await?);
    let mut groups = BTreeSet::from_iter(paths.group_of(names));
    if let Some(top) = top {
        groups.extend(dfs.junctions_below(&ROOT, top).await?.iter().map(|junction| junction.id.group()));
    }
    for group in groups {
        Box::pin(dfs.add_snapshots(&ROOT, &paths, group, &mut all)).await?;
    }
    all.sort_by_key(|snapshot| snapshot.id);
    Ok(all)
}

/// Whether the directory at these names is the target of a mirror, or lies inside one.
pub async fn is_in_target(dfs: &Dfs, names: &[Name]) -> Result<bool> {
    let targets = targets(snapshots_around(dfs, names, None).await?);
    Ok(targets.iter().any(|target| names_of(target).is_ok_and(|target| names.starts_with(&target))))
}

/// Refuses a snapshot of the source that shares files with a target, now or when it was taken.
pub(crate) async fn require_apart(dfs: &Dfs, sent: &Snapshot) -> Result<()> {
    let all = snapshots_around(dfs, &names_of(&sent.path)?, Some(sent.root())).await?;
    // Each group numbers its own snapshots, but `sent` has the same number in the groups below it.
    let is_in_junction = dfs.at(sent.directory).await?.group_id() != dfs.group_id();
    let is_earlier = |it: &&Snapshot| match is_in_junction && GroupId::of_inode(it.directory).is_first() {
        true => it.taken < sent.taken,
        false => it.id < sent.id,
    };
    let earlier = targets(all.iter().filter(is_earlier).cloned());
    let within = |inner: &[u8], outer: &[u8]| {
        inner.strip_prefix(outer).is_some_and(|rest| outer == b"/" || rest.is_empty() || rest.starts_with(b"/"))
    };
    match targets(all).iter().chain(&earlier).find(|it| within(it, &sent.path) || within(&sent.path, it)) {
        None => Ok(()),
        Some(target) => {
            Err(refusal(&format!("the source overlaps `{}`, which is the target of a mirror", shown(target)))
                .with_hint("mirror that directory from its own source, or promote it first"))
        }
    }
}
