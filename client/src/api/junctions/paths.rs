//! Turns a group's paths into the user's, and hides what lies behind a junction that the caller cannot reach. The group
//! itself checks the directories above its junctions only for confined keys.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::{JunctionId, JunctionReply, JunctionRequest, Target, TargetState};
use dfs_proto::{Caller, InodeId, trash};

use crate::api::dfs::Dfs;
use crate::error::{Result, all_pages, expect_reply};

/// The junctions that one caller can reach.
pub struct Paths {
    /// The group that has the key's root.
    home: GroupId,
    is_root: bool,
    junctions: BTreeMap<JunctionId, Vec<u8>>,
    groups: BTreeSet<GroupId>,
}

impl Paths {
    /// Asks only group 0.
    pub async fn load(dfs: &Dfs, caller: &Caller) -> Result<Paths> {
        let mut groups: BTreeSet<_> = dfs.all_groups().await?.into_iter().skip(1).map(Dfs::group_id).collect();
        let all = if groups.is_empty() { Vec::new() } else { dfs.junctions_below(caller, InodeId::ROOT).await? };
        let junctions: BTreeMap<_, _> =
            all.into_iter().filter_map(|it| Some((it.id, [b"/", &it.path?[..]].concat()))).collect();
        let (is_root, home) =
            (caller.uid == 0 && !dfs.is_confined().await?, dfs.at(dfs.root().await?).await?.group_id());
        groups.retain(|group| is_root || *group == home || junctions.keys().any(|id| id.group() == *group));
        Ok(Paths { home, is_root, junctions, groups })
    }

    /// The last paths of a group's removed and detached junctions. Only root gets any, because the permissions of the
    /// directories that were above them are unknown.
    pub async fn former(&self, handle: &Dfs) -> Result<Paths> {
        let mut junctions: BTreeMap<_, _> =
            self.targets(handle).await?.into_iter().map(|it| (it.id, it.path)).collect();
        junctions.retain(|id, path| path.starts_with(b"/") && !self.junctions.contains_key(id));
        Ok(Paths { home: GroupId::FIRST, is_root: false, junctions, groups: BTreeSet::new() })
    }

    /// The directories of a group's removed junctions. Only root gets any.
    pub(in crate::api) async fn removed(&self, handle: &Dfs) -> Result<BTreeSet<InodeId>> {
        let targets = self.targets(handle).await?;
        Ok(targets.iter().filter(|it| matches!(it.state, TargetState::Removed(_))).map(|it| it.id.target()).collect())
    }

    async fn targets(&self, handle: &Dfs) -> Result<Vec<Target>> {
        let page = |from| async move {
            let reply = handle.ask_about_junctions(JunctionRequest::Targets { from }).await?;
            expect_reply!(reply, JunctionReply::Targets { list, next } => (list, next), "Targets")
        };
        if self.is_root { all_pages(JunctionId(0), "Targets", page).await } else { Ok(Vec::new()) }
    }

    /// The other groups in which the caller can reach anything.
    pub fn groups(&self) -> Vec<GroupId> {
        self.groups.iter().copied().collect()
    }

    /// The user's path for an absolute path in a group. Where no junction leads, root gets `@N:PATH`, and others `None`.
    pub fn translate(&self, group: GroupId, path: &[u8]) -> Option<Vec<u8>> {
        if group == self.home {
            return Some(path.to_vec());
        }
        self.joined(group, path).or_else(|| self.is_root.then(|| [format!("@{group}:").as_bytes(), path].concat()))
    }

    fn joined(&self, group: GroupId, path: &[u8]) -> Option<Vec<u8>> {
        let (first, rest) = split_first(path)?;
        if first == trash::DIRECTORY.as_bytes() {
            return self.is_root.then(|| [format!("/{}/@{group}", trash::DIRECTORY).as_bytes(), rest].concat());
        }
        let id = JunctionId::of_target_name(first).filter(|id| id.group() == group)?;
        Some([self.junctions.get(&id)?, rest].concat())
    }

    /// The group of the junction that is at or above a user's path.
    pub fn group_of(&self, names: &[dfs_proto::Name]) -> Option<GroupId> {
        let covers = |path: &[u8]| {
            let mut names = names.iter();
            path[1..].split(|byte| *byte == b'/').all(|own| names.next().is_some_and(|name| name.as_bytes() == own))
        };
        self.junctions
            .iter()
            .find(|(_, path)| covers(path))
            .map(|(id, _)| id.group())
            .or(self.groups.get(&self.home).copied())
    }

    /// Keeps the items whose directory is, or was, in a junction that the caller can reach. `handle` is their group's.
    pub async fn reachable<T>(&self, handle: &Dfs, items: Vec<T>, directory: fn(&T) -> InodeId) -> Result<Vec<T>> {
        if self.is_root || handle.group_id() == self.home || handle.is_confined().await? {
            return Ok(items);
        }
        let directories: Vec<_> = items.iter().map(directory).collect();
        let found = handle.junctions_containing(&directories).await?;
        let kept = items.into_iter().zip(found).filter(|(_, id)| id.is_some_and(|id| self.junctions.contains_key(&id)));
        Ok(kept.map(|(item, _)| item).collect())
    }
}

/// The first name of an absolute path, and the rest with its slash.
fn split_first(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let path = path.strip_prefix(b"/")?;
    Some(path.split_at(path.iter().position(|byte| *byte == b'/').unwrap_or(path.len())))
}
