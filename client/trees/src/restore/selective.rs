//! Restores only what selected clients have changed since a snapshot. `trail` finds the authors of each inode's changes,
//! and `merge` builds the tree that an ordinary restore then produces. See CONSISTENCY.md, section 15.8.

mod copies;
mod feeds;
mod merge;
mod trail;

use std::collections::{BTreeMap, HashMap, HashSet};

use dfs_client::api::history::blame::Selector;
use dfs_client::files::reserved::Purpose;
use dfs_client::{Dfs, Error, Result};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::{Snapshot, TreeEntry, present};
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId};

use self::copies::Copies;
use self::merge::ByPath;
use self::trail::Trail;
use super::Restore;
use super::promoted::Promoted;
use crate::diff::{self, Difference, load_below};
use crate::pairing::{OUTSIDE, Side};
use crate::restore::{match_by_name, take_backup, target_place};
use crate::versions::{find_in, names_of};

/// The old versions of buckets stay, because they are every client's.
const PURPOSE: Purpose = Purpose::Change;

/// Why a path needs the operator's attention.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conflict {
    /// It stays as it is.
    Kept(Reason),
    /// A selected client has removed it together with another client's changes, which the snapshot lacks.
    Lost,
}

/// Why the undo leaves a path as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// Another client has changed it too, or the feed does not tell who made one of its changes.
    Shared,
    /// The feed has no record of the change.
    UnknownAuthor,
    /// It has a retention lock or a hold.
    Locked,
    /// It was moved into the tree.
    MovedIn,
    /// It may be the only copy of an entry from another metadata group.
    MovedBetweenGroups,
    /// It has replaced a file that was moved in or had another client's changes.
    Successor,
    /// An entry that stays has its old name.
    NameTaken,
    /// Its old directory does not return, or now lies inside it.
    NoDirectory,
    /// A directory with other permissions has replaced its old one.
    ReplacedDirectory,
    /// It is a new directory with entries that stay.
    NotEmpty,
    /// Its old place or permissions could expose another client's work.
    Exposing,
    /// The tree changed during a preview.
    Changing,
}

/// The changes to undo.
pub struct Selection<'a> {
    /// It covers the path.
    pub since: &'a Snapshot,
    /// A directory. It may have been removed.
    pub path: &'a [u8],
    /// A change is selected if any of these matches it.
    pub by: &'a [Selector],
}

/// The plan of a selective undo.
pub struct SelectiveUndo {
    /// That of a preview has no backup, and must not be run.
    pub restore: Restore,
    /// By relative path.
    pub conflicts: BTreeMap<Vec<u8>, Conflict>,
    /// The number of clients that did not flush in time.
    pub late: u32,
    /// Another group's feed is unavailable or too short, so the undo keeps all new files.
    pub lacks_feed: bool,
}

impl Selection<'_> {
    /// Plans the undo without taking a snapshot.
    ///
    /// # Errors
    /// `InvalidArgument` if the feed does not reach back to the snapshot, and `NotFound` if it has no selected change.
    pub async fn preview(&self, dfs: &Dfs, caller: &Caller) -> Result<SelectiveUndo> {
        let (current, source) = self.tops(dfs, caller).await?;
        let late = dfs.flush_mounts_for(caller, Some(current.unwrap_or(present(source))), source).await?;
        Box::pin(self.plan(dfs, caller, (current, source), late)).await
    }

    /// As `preview`, after taking the snapshot that reverses the undo.
    pub async fn prepare(&self, dfs: &Dfs, caller: &Caller) -> Result<SelectiveUndo> {
        let (Some(current), source) = self.tops(dfs, caller).await? else { return self.preview(dfs, caller).await };
        let backup = take_backup(dfs, caller, current).await?;
        match Box::pin(self.plan(dfs, caller, (Some(backup.root()), source), backup.late)).await {
            Ok(mut undo) if !undo.restore.differences.is_empty() => {
                undo.restore.backup = Some(backup);
                Ok(undo)
            }
            unused => {
                let deleted = dfs.delete_snapshot(caller, &backup).await;
                unused.and_then(|undo| deleted.map(|()| undo))
            }
        }
    }

    /// The present directory, and the one in the snapshot.
    async fn tops(&self, dfs: &Dfs, caller: &Caller) -> Result<(Option<InodeId>, InodeId)> {
        let current = find_in(dfs, caller, None, self.path).await?;
        let missing =
            || Error::new(ErrorKind::NotFound, format!("no such directory in snapshot `{}`", self.since.name));
        let source = find_in(dfs, caller, Some(self.since), self.path).await?.ok_or_else(missing)?;
        if current.iter().chain([&source]).any(|attr| attr.kind != FileKind::Directory) {
            return Err(Error::new(ErrorKind::NotADirectory, "only a directory can be undone by client")
                .with_hint("check a file with `dfs blame`, and restore it with `dfs snapshot restore`"));
        }
        Ok((current.map(|attr| attr.inode), source.inode))
    }

    async fn plan(
        &self,
        dfs: &Dfs,
        caller: &Caller,
        (current, source): (Option<InodeId>, InodeId),
        late: u32,
    ) -> Result<SelectiveUndo> {
        let caller = Restore::planning_caller(dfs, caller).await?;
        let place = target_place(dfs, &caller, self.path).await?;
        let mut sides = list_both(dfs, &caller, current, source).await?;
        let mut trail = Box::pin(self.empty_trail(dfs, &caller, &sides)).await?;
        let copies = Box::pin(feeds::read(dfs, self, &sides, &mut trail)).await?;
        Box::pin(super::moves::require_known_authors(dfs, &sides, &trail.staged)).await?;
        let mut promoted = Box::pin(find_promoted(dfs, &sides[1], source, &mut trail)).await?;
        match_by_name(dfs, &caller, PURPOSE, &mut sides).await?;
        let differences = diff::differences(dfs, &caller, PURPOSE, &sides).await?;
        for locked in super::locked::obstacles(dfs, &caller, &differences).await? {
            trail.keep(present(locked.attr.inode), Reason::Locked);
        }
        let (entries, conflicts) = match &copies {
            Some(copies) => merge_across_groups(&sides, &differences, trail, copies),
            None => merge::merge(&sides, &differences, &trail),
        };
        sides[1].entries = entries;
        sides[1].creates_junctions = true;
        let removed = &sides[0].identities() - &sides[1].identities();
        promoted.retain(|version| removed.contains(&version.file()));
        let restore =
            Restore { promoted, ..Restore::of_sides(dfs, caller, PURPOSE, place, source, sides, late).await? };
        Ok(SelectiveUndo { restore, conflicts, late, lacks_feed: copies.is_some_and(|it| !it.is_complete) })
    }

    async fn empty_trail(&self, dfs: &Dfs, caller: &Caller, sides: &[Side; 2]) -> Result<Trail> {
        let (mut way, mut directory) = (Vec::new(), self.since.root());
        for name in names_of(self.path)?.iter().skip(names_of(&self.since.path)?.len()) {
            way.push(present(directory));
            directory = dfs.lookup(caller, directory, name).await?.inode;
        }
        let tops = sides.iter().rev().filter_map(|side| side.entries.values().next());
        let junctions = sides.iter().flat_map(|side| side.entries.values()).filter(|it| dfs.is_junction(it.attr.inode));
        let junctions = junctions.map(|it| (present(it.attr.inode), it.path.clone())).collect();
        Ok(Trail::new(tops.map(|top| present(top.attr.inode)).collect(), way, junctions))
    }
}

/// The promoted versions that the snapshot has. The others stay, like any file that was moved into the tree.
async fn find_promoted(dfs: &Dfs, old: &Side, source: InodeId, trail: &mut Trail) -> Result<Vec<Promoted>> {
    let (mut directories, mut found) = (HashMap::new(), Vec::new());
    if let Some((snapshot, _)) = source.snapshot() {
        let above = trail.way.iter().filter(|it| GroupId::of_inode(**it) == GroupId::of_inode(source));
        directories.extend(above.map(|it| (*it, it.in_snapshot(snapshot))));
    }
    for entry in old.entries.values().filter(|entry| entry.attr.kind == FileKind::Directory) {
        directories.insert(present(entry.attr.inode), entry.attr.inode);
    }
    for (file, (bucket, names)) in std::mem::take(&mut trail.promoted) {
        if let Some(bucket) = directories.get(&bucket)
            && let Some(version) = Promoted::find(dfs, *bucket, &names, file).await?
        {
            trail.count_as_new(file);
            found.push(version);
        }
    }
    Ok(found)
}

/// Keeps the copies whose sources the merge does not bring back. A kept copy can occupy the name of another source.
fn merge_across_groups(
    sides: &[Side; 2],
    differences: &[Difference],
    mut trail: Trail,
    copies: &Copies,
) -> (ByPath<TreeEntry>, ByPath<Conflict>) {
    let mut new = &sides[0].identities() - &sides[1].identities();
    loop {
        let (tree, mut conflicts) = merge::merge(sides, differences, &trail);
        let wanted: HashSet<_> = tree.values().map(|entry| sides[1].identity(entry)).collect();
        let is_intact = |old: &&TreeEntry| {
            let below = [&old.path[..], b"/"].concat();
            wanted.contains(&sides[1].identity(old))
                && !trail.of(present(old.attr.inode)).any.has_others()
                && conflicts.range(below.clone()..).next().is_none_or(|(path, _)| !path.starts_with(&below))
        };
        let returning = sides[1].entries.values().filter(is_intact).map(|old| present(old.attr.inode)).collect();
        let kept: Vec<_> = copies.of_lost(&trail, &returning).into_iter().filter(|inode| new.remove(inode)).collect();
        if kept.is_empty() {
            let damaged = moved_with_damage(sides, &tree, &trail);
            conflicts.extend(damaged.into_iter().map(|path| (path, Conflict::Kept(Reason::MovedBetweenGroups))));
            return (tree, conflicts);
        }
        kept.into_iter().for_each(|inode| trail.keep(inode, Reason::MovedBetweenGroups));
    }
}

/// The files that a selected client changed, and whose path now leads to a copy in another group.
fn moved_with_damage(sides: &[Side; 2], tree: &ByPath<TreeEntry>, trail: &Trail) -> Vec<Vec<u8>> {
    let is_copied = |(inode, (_, path)): &(&InodeId, &(InodeId, Vec<u8>))| {
        let stays = |now: &&TreeEntry| now.attr.kind != FileKind::Directory && sides[0].entries.get(path) == Some(*now);
        trail.of(**inode).any.has_selected()
            && tree.get(path).filter(stays).is_some_and(|now| {
                GroupId::of_inode(now.attr.inode) != GroupId::of_inode(**inode)
                    && sides[1].entries.get(path).is_none_or(|old| sides[1].identity(old) != present(now.attr.inode))
            })
    };
    trail.last_seen.iter().filter(is_copied).map(|(_, (_, path))| path.clone()).collect()
}

/// The merge needs the unchanged entries too, to find their paths and the names that they occupy.
async fn list_both(dfs: &Dfs, caller: &Caller, current: Option<InodeId>, source: InodeId) -> Result<[Side; 2]> {
    let mut sides = <[Side; 2]>::default();
    for (side, top) in sides.iter_mut().zip([current, Some(source)]) {
        let Some(top) = top else { continue };
        let top = TreeEntry { path: Vec::new(), parent: OUTSIDE, attr: dfs.getattr(caller, top).await? };
        side.add(top.clone());
        load_below(dfs, caller, PURPOSE, side, vec![top]).await?;
    }
    if let Some(new) = current.map(present).filter(|new| *new != present(source)) {
        if sides[0].identities().contains(&present(source)) || sides[1].identities().contains(&new) {
            return Err(Error::new(ErrorKind::InvalidArgument, "the directory has changed places with one inside it")
                .with_hint("undo the directory above it"));
        }
        sides[1].aliases.insert(present(source), new);
    }
    Ok(sides)
}
