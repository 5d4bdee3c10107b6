//! The trashes of the metadata groups other than group 0.

use dfs_client::api::junctions;
use dfs_proto::InodeId;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::trash::Removed;

use super::contents::restricted_entries;
use crate::error::Result;
use crate::groups::further;
use crate::path::DfsPath;
use crate::remote::Remote;

/// The groups whose trash can have entries from these paths: their own if all lie in junctions, and otherwise any.
pub async fn concerned(remote: &Remote, paths: &[DfsPath]) -> Result<Vec<(GroupId, Remote)>> {
    let mut all = further(&remote.dfs).await?;
    if all.len() > 1 {
        let known = remote.dfs.list_junctions().await?;
        let group_of = |path: &DfsPath| {
            let is_above = |top: &[u8]| DfsPath::from_bytes(top).is_ok_and(|top| path.names().starts_with(top.names()));
            known.iter().find(|junction| is_above(&junction.path)).map(|junction| junction.group)
        };
        all.retain(|(group, _)| paths.iter().any(|path| group_of(path).is_none_or(|own| own == *group)));
    }
    Ok(all.into_iter().map(|(group, dfs)| (group, Remote::new(dfs, remote.caller.clone()))).collect())
}

/// As `restricted_entries`. A group cannot check the directories above its junctions, so this does.
pub async fn reachable_entries(whole: &Remote, group: &Remote) -> Result<Vec<(InodeId, DirEntry)>> {
    let (entries, paths) = (restricted_entries(group).await?, junctions::Paths::load(&whole.dfs, &whole.caller).await?);
    Ok(paths
        .reachable(&group.dfs, entries, |(bin, entry)| Removed::parse(&entry.name).map_or(*bin, |it| it.parent))
        .await?)
}
