//! Restores only what selected clients have changed since a snapshot. `trail` finds the authors of each inode's changes,
//! and `merge` builds the tree that an ordinary restore then produces. See CONSISTENCY.md, section 15.8.

mod merge;
mod trail;

use std::collections::BTreeMap;

use dfs_proto::msg::history::{ChangeAction, Snapshot, TreeEntry, present};
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, SessionId};

use self::trail::Trail;
use super::Restore;
use crate::api::dfs::Dfs;
use crate::api::history::blame::{Blame, Selector};
use crate::api::history::pairing::{OUTSIDE, Side};
use crate::error::{Error, Result};
use crate::files::reserved::Purpose;

/// The old versions of buckets stay, because they are every client's.
const PURPOSE: Purpose = Purpose::Change;

/// Why a path needs the operator's attention.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conflict {
    /// It stays as it is, because reverting it could destroy another client's work.
    Kept,
    /// A selected client has removed it together with another client's changes, which the snapshot lacks.
    Lost,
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
    /// The author of the undo's own changes. Selecting it too continues an interrupted undo.
    pub session: SessionId,
}

impl Selection<'_> {
    /// Plans the undo without taking a snapshot.
    ///
    /// # Errors
    /// `InvalidArgument` if the feed does not reach back to the snapshot, and `NotFound` if it has no selected change.
    pub async fn preview(&self, dfs: &Dfs, caller: &Caller) -> Result<SelectiveUndo> {
        let (current, source) = self.tops(dfs, caller).await?;
        let late = dfs.flush_for(caller, Some(current.unwrap_or(present(source))), source).await?;
        Box::pin(self.plan(dfs, caller, (current, source), late)).await
    }

    /// As `preview`, after taking the snapshot that reverses the undo.
    pub async fn prepare(&self, dfs: &Dfs, caller: &Caller) -> Result<SelectiveUndo> {
        let (Some(current), source) = self.tops(dfs, caller).await? else { return self.preview(dfs, caller).await };
        let backup = dfs.take_backup(caller, current).await?;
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
        let current = dfs.find_in(caller, None, self.path).await?;
        let missing =
            || Error::new(ErrorKind::NotFound, format!("no such directory in snapshot `{}`", self.since.name));
        let source = dfs.find_in(caller, Some(self.since), self.path).await?.ok_or_else(missing)?;
        if current.iter().chain([&source]).any(|attr| attr.kind != FileKind::Directory) {
            return Err(Error::new(ErrorKind::NotADirectory, "only a directory can be undone by client")
                .with_hint("check a file with `dfs blame`, and restore it with `dfs snapshot restore`"));
        }
        for top in current.iter().chain([&source]) {
            dfs.require_one_group(caller, top.inode, "an undo by client").await?;
        }
        let group = dfs.at(current.as_ref().unwrap_or(&source).inode).await?.group_id();
        if dfs.at(self.since.directory).await?.group_id() != group {
            let text = format!("snapshot `{}` is not in the change feed of metadata group {group}", self.since.name);
            return Err(Error::new(ErrorKind::InvalidArgument, text)
                .with_hint("choose a snapshot of the junction, or of a directory below it"));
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
        let place = dfs.target_place(&caller, self.path).await?;
        let mut trail = self.read_feed(dfs.at(source).await?, [current.unwrap_or(source), source].map(present)).await?;
        let mut sides = list_both(dfs, &caller, current, source).await?;
        dfs.match_by_name(&caller, PURPOSE, &mut sides).await?;
        let differences = dfs.differences(&caller, PURPOSE, &sides).await?;
        for locked in super::locked::obstacles(dfs, &caller, &differences).await? {
            trail.keep(present(locked.attr.inode));
        }
        let (entries, conflicts) = merge::merge(&sides, &differences, &trail);
        sides[1].entries = entries;
        let restore = Restore::of_sides(dfs, caller, PURPOSE, place, source, sides, late).await?;
        let session = dfs.lock_session_for(source).await?;
        Ok(SelectiveUndo { restore, conflicts, late, session })
    }

    async fn read_feed(&self, dfs: &Dfs, tops: [InodeId; 2]) -> Result<Trail> {
        let (mut feed, mut trail, since) = (Blame::new(dfs), None::<Trail>, self.since);
        while let Some((page, is_start)) = feed.next().await? {
            trail = trail.filter(|_| !is_start);
            for change in page {
                if !matches!(change.action, ChangeAction::Snapshot(_)) {
                    trail.iter_mut().for_each(|trail| trail.add(&change, self.by));
                } else if change.is_continuous && (change.inode, change.time) == (since.directory, since.taken) {
                    trail.get_or_insert_with(|| Trail::new(tops));
                }
            }
        }
        match trail {
            Some(trail) if trail.has_selected => Ok(trail),
            Some(_) => Err(Error::new(
                ErrorKind::NotFound,
                format!("no change since snapshot `{}` has that author", since.name),
            )
            .with_hint("`dfs blame PATH` shows the authors, and `dfs snapshot list PATH` the earlier snapshots")),
            None => Err(Error::new(
                ErrorKind::InvalidArgument,
                format!("the change feed does not reach back to snapshot `{}`", since.name),
            )
            .with_hint("choose a later snapshot, or undo all clients' changes with `dfs snapshot restore`")),
        }
    }
}

/// The merge needs the unchanged entries too, to find their paths and the names that they occupy.
async fn list_both(dfs: &Dfs, caller: &Caller, current: Option<InodeId>, source: InodeId) -> Result<[Side; 2]> {
    let mut sides = <[Side; 2]>::default();
    for (side, top) in sides.iter_mut().zip([current, Some(source)]) {
        let Some(top) = top else { continue };
        let top = TreeEntry { path: Vec::new(), parent: OUTSIDE, attr: dfs.getattr(caller, top).await? };
        side.add(top.clone());
        dfs.load_below(caller, PURPOSE, side, vec![top]).await?;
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
