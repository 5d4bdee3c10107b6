//! The trashes of the metadata groups other than group 0.

use dfs_proto::msg::groups::GroupId;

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
