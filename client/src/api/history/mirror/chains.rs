//! Finds the targets of mirrors in a cluster. A target's present tree is inconsistent during a pass, and only the mirror
//! may change it.

use std::collections::BTreeMap;

use dfs_proto::msg::history::Snapshot;
use dfs_proto::{InodeId, Name};

use super::ROOT;
use super::records::{Records, Role, refusal};
use crate::api::dfs::Dfs;
use crate::api::history::shown;
use crate::api::history::versions::names_of;
use crate::error::Result;

/// The paths of the directories that are targets according to these snapshots.
fn targets(snapshots: impl IntoIterator<Item = Snapshot>) -> Vec<Vec<u8>> {
    let mut by_directory = BTreeMap::<(InodeId, Vec<u8>), Vec<Snapshot>>::new();
    for snapshot in snapshots.into_iter().filter(|snapshot| !snapshot.directory_removed) {
        by_directory.entry((snapshot.directory, snapshot.path.clone())).or_default().push(snapshot);
    }
    let roles = by_directory.into_iter().map(|((_, path), snapshots)| (path, Records::new(snapshots).role()));
    roles.filter(|(_, role)| *role == Role::Target).map(|(path, _)| path).collect()
}

/// Whether the directory at these names is the target of a mirror, or lies inside one.
pub async fn is_in_target(dfs: &Dfs, names: &[Name]) -> Result<bool> {
    let targets = targets(dfs.list_snapshots(&ROOT, None).await?);
    Ok(targets.iter().any(|target| names_of(target).is_ok_and(|target| names.starts_with(&target))))
}

/// Refuses a snapshot of the source that shares files with a target, now or when it was taken.
pub(super) async fn require_apart(dfs: &Dfs, sent: &Snapshot) -> Result<()> {
    let all = dfs.list_snapshots(&ROOT, None).await?;
    let earlier = targets(all.iter().filter(|snapshot| snapshot.id < sent.id).cloned());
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
