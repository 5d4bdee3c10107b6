//! Divides the comparison of two states of a directory among the leaders of its metadata groups.

use dfs_client::api::crossing::missing_target;
use dfs_client::api::junctions::target_below;
use dfs_client::error::unexpected_answer;
use dfs_client::{Dfs, Result};
use dfs_proto::msg::history::{HistoryReply, HistoryRequest, TreeEntry};
use dfs_proto::{Caller, InodeId, SnapshotId};

/// Two states of a directory that one leader compares: the top of the trees, or a junction in both.
pub(crate) struct Part {
    tops: [InodeId; 2],
    /// The junction's own entry on each side. `None` for the top.
    pub junction: Option<[TreeEntry; 2]>,
    /// The trees have another junction of the same group, in which an inode of this part can have further names.
    pub shares_inodes: bool,
}

/// The entries of a part that may differ. A page has all names that an inode has in that part.
pub(crate) struct Pages<'a> {
    part: &'a Part,
    /// `None` after the last page.
    position: Option<Option<(SnapshotId, Vec<u8>)>>,
}

/// Returns `None` if the caller cannot reach a junction that both trees have.
pub(crate) async fn parts(dfs: &Dfs, caller: &Caller, tops: [InodeId; 2]) -> Result<Option<Vec<Part>>> {
    let before = dfs.junctions_below(caller, tops[0]).await?;
    let after = if before.is_empty() { Vec::new() } else { dfs.junctions_below(caller, tops[1]).await? };
    let mut parts = vec![Part { tops, junction: None, shares_inodes: false }];
    for old in &before {
        let Some(new) = after.iter().find(|new| new.id == old.id) else { continue };
        let (Some(old_path), Some(new_path)) = (old.path.clone(), new.path.clone()) else { return Ok(None) };
        let tops = tops.map(|top| target_below(top, old.id));
        let junction = [
            junction_entry(dfs, caller, old_path, old.parent, tops[0]).await?,
            junction_entry(dfs, caller, new_path, new.parent, tops[1]).await?,
        ];
        let group = old.id.group();
        let shares_inodes = before.iter().chain(&after).any(|it| it.id != old.id && it.id.group() == group);
        parts.push(Part { tops, junction: Some(junction), shares_inodes });
    }
    Ok(Some(parts))
}

async fn junction_entry(
    dfs: &Dfs,
    caller: &Caller,
    path: Vec<u8>,
    parent: InodeId,
    target: InodeId,
) -> Result<TreeEntry> {
    let attr = dfs.getattr(caller, target).await.map_err(|error| missing_target(target, error))?;
    Ok(TreeEntry { path, parent, attr })
}

impl Part {
    pub fn pages(&self) -> Pages<'_> {
        Pages { part: self, position: Some(None) }
    }
}

impl Pages<'_> {
    /// The paths are relative to the whole tree. Fails with `NotSupported` if the caller must list both trees instead.
    pub async fn next(&mut self, dfs: &Dfs, caller: &Caller) -> Result<Option<[Vec<TreeEntry>; 2]>> {
        let (Some(from), Part { tops, junction, .. }) = (self.position.take(), self.part) else { return Ok(None) };
        let request = HistoryRequest::Differing { sides: *tops, from };
        let HistoryReply::Differing { mut sides, next } =
            dfs.at(tops[0]).await?.ask_about_history(caller, request).await?
        else {
            return Err(unexpected_answer("Differing"));
        };
        for (side, entries) in sides.iter_mut().enumerate() {
            for entry in entries {
                match junction {
                    Some(above) => entry.path = [&above[side].path[..], b"/", &entry.path].concat(),
                    None => entry.attr = dfs.enter(caller, entry.attr.clone()).await?,
                }
            }
        }
        self.position = next.map(Some);
        Ok(Some(sides))
    }
}
