//! HDFS's snapshots, which are the directory snapshots of dfs: taking, renaming, deleting, listing and finding them.

pub mod allowed;
pub mod diff;
pub mod report;

use std::collections::BTreeSet;

use dfs_client::history::Snapshot;
use dfs_client::proto::msg::history::{listing_of, present};
use dfs_client::{Attr, Caller, Error, ErrorKind, FileKind, HadoopCall, InodeId, Name};

use super::own::{private, unless_raced};
use super::status::PAGE_ENTRIES;
use super::{Found, Fs, Page, READ, Status};
use crate::exception::{At, Class, Exception, Result};
use crate::path::Path;

/// Hadoop's name for a directory's `.snapshots`.
const LISTING: &str = ".snapshot";

pub(super) fn is_listing(name: &Name) -> bool {
    name.as_bytes() == LISTING.as_bytes()
}

pub fn snapshot_path(directory: &Path, name: &str) -> String {
    format!("{directory}/{LISTING}/{name}")
}

impl Fs {
    /// Returns the snapshot's path. An empty name stands for the present time.
    pub async fn create_snapshot(&self, caller: &Caller, path: &Path, name: &str) -> Result<String> {
        let dir = self.own_snapshottable(caller, path).await?;
        let default = jiff::ZonedDateTime::now().strftime("s%Y%m%d-%H%M%S%.3f").to_string();
        let name = if name.is_empty() { &default } else { name };
        let taken =
            self.dfs.snapshot_directory(caller, dir, &new_name(name)?).await.map_err(|error| refusal(error, path))?;
        if taken.late > 0 {
            // The cluster records one change for each call, so the removal is not part of this one.
            HadoopCall::default().scope(self.dfs.delete_snapshot(caller, &taken)).await?;
            return Err(
                Class::Snapshot.with(format!("no snapshot of {path} was made, because mounts did not flush in time"))
            );
        }
        Ok(snapshot_path(path, name))
    }

    /// The result of the `create_snapshot` that took the snapshot with this root.
    pub async fn created_snapshot(&self, path: &Path, name: &str, root: InodeId) -> Result<String> {
        if !name.is_empty() {
            return Ok(snapshot_path(path, name));
        }
        let found = self.snapshots_of(present(root)).await?.into_iter().find(|snapshot| snapshot.root() == root);
        let found =
            found.ok_or_else(|| Class::Snapshot.with(format!("the new snapshot of {path} has been deleted")))?;
        Ok(snapshot_path(path, &String::from_utf8_lossy(found.name.as_bytes())))
    }

    /// Renames a snapshot, or deletes it if there is no new name.
    pub async fn change_snapshot(&self, caller: &Caller, path: &Path, name: &str, new: Option<&str>) -> Result<()> {
        let (dir, new) = (self.own_snapshottable(caller, path).await?, new.map(new_name).transpose()?);
        let snapshot = self.snapshot_named(dir, path, name).await?;
        if snapshot.scheduled && caller.uid != 0 {
            return Err(Class::AccessControl.with("only the superuser may change a scheduled snapshot"));
        }
        // The audit log names the caller if possible. In HDFS the owner may also change the snapshots of other users.
        let mut changed = Ok(());
        for actor in [caller, &Caller::ROOT] {
            changed = match &new {
                Some(new) => self.dfs.rename_snapshot(actor, &snapshot, new).await,
                None => self.dfs.delete_snapshot(actor, &snapshot).await,
            };
            if !changed.as_ref().is_err_and(|error| error.kind == ErrorKind::NotPermitted) {
                break;
            }
        }
        changed.map_err(|error| refusal(error, path))
    }

    /// The snapshots of a directory, with their numbers as Java's `int` holds them.
    pub async fn snapshot_listing(&self, caller: &Caller, path: &Path) -> Result<Vec<(u32, Status)>> {
        let dir = self.snapshottable(caller, path).await?;
        self.require(caller, &dir, READ).await.at(path)?;
        self.describe_snapshots(caller, dir.inode, &[], usize::MAX).await
    }

    /// A page of `.snapshot`.
    pub(super) async fn snapshot_page(&self, caller: &Caller, dir: InodeId, after: &[u8]) -> Result<Page> {
        let found = self.describe_snapshots(caller, dir, after, PAGE_ENTRIES as usize + 1).await?;
        let more = found.len() > PAGE_ENTRIES as usize;
        Ok(Page { entries: found.into_iter().take(PAGE_ENTRIES as usize).map(|(_, status)| status).collect(), more })
    }

    async fn describe_snapshots(
        &self,
        caller: &Caller,
        dir: InodeId,
        after: &[u8],
        limit: usize,
    ) -> Result<Vec<(u32, Status)>> {
        let (mut all, mut described) = (self.snapshots_of(dir).await?, Vec::new());
        all.retain(|snapshot| snapshot.name.as_bytes() > after);
        all.sort_by(|a, b| a.name.as_bytes().cmp(b.name.as_bytes()));
        for snapshot in all {
            if described.len() < limit
                && let Ok(name) = String::from_utf8(snapshot.name.clone().into())
                && let Some(root) = unless_raced(self.dfs.getattr(caller, snapshot.root()).await)?
            {
                let status = self.describe(caller, Attr { mtime: snapshot.taken, ..root }, name).await;
                described.push((snapshot.id.0 as u32 & i32::MAX as u32, status));
            }
        }
        Ok(described)
    }

    /// Resolves the `.snapshot` at `depth`, and the name after it. The parent is the listing, which refuses all changes.
    pub(super) async fn find_snapshot(
        &self,
        caller: &Caller,
        path: &Path,
        dir: InodeId,
        depth: usize,
    ) -> Result<Found> {
        let (parent, rest) = (listing_of(dir), &path.names()[depth + 1..]);
        if let Some(name) = rest.first()
            && let Some(mut attr) = unless_raced(self.dfs.lookup(caller, parent, name).await).at(path)?
        {
            if rest.len() == 1 {
                // DistCp orders snapshots by this time.
                let snapshot = self.snapshots_of(dir).await?.into_iter().find(|snapshot| snapshot.root() == attr.inode);
                attr.mtime = snapshot.map_or(attr.mtime, |snapshot| snapshot.taken);
            }
            return Ok(Found::Exists { parent, attr });
        }
        let attr = self.dfs.getattr(caller, parent).await.at(path)?;
        Ok(if rest.is_empty() {
            Found::Exists { parent, attr }
        } else {
            Found::Missing { dir: attr, depth: depth + 1 }
        })
    }

    /// Refuses to delete or move anything in a snapshot, or a tree with a snapshottable directory that has snapshots.
    pub(super) async fn require_removable(&self, attr: &Attr, path: &Path) -> Result<()> {
        self.require_no_snapshots(attr, path).await?;
        if let Some(name) = path.name()
            && self.has_snapshots_below(attr, name).await?
        {
            let message =
                format!("{path} contains a snapshottable directory that already has snapshots; delete them first");
            return Err(Class::Snapshot.with(message));
        }
        Ok(())
    }

    /// Costs no query for a directory without subdirectories, or in a cluster that has never had a snapshottable one.
    pub(super) async fn has_snapshots_below(&self, top: &Attr, name: &Name) -> Result<bool> {
        if top.kind != FileKind::Directory || top.nlink == 2 || private(&self.dfs, allowed::INDEX).await?.is_none() {
            return Ok(false);
        }
        let snapshots = Box::pin(self.dfs.list_snapshots(&Caller::ROOT, None)).await?;
        let paths: BTreeSet<_> =
            snapshots.into_iter().filter(|one| !one.directory_removed).map(|one| one.path).collect();
        for path in paths {
            let names: Vec<_> = path.split(|byte| *byte == b'/').filter_map(|name| Name::new(name).ok()).collect();
            if !names.split_last().is_some_and(|(_, above)| above.contains(name)) {
                continue;
            }
            let found = self.dfs.resolve_from(&Caller::ROOT, InodeId::ROOT, &names, None).await?;
            if let Some(directory) = found.target()
                && found.attrs.iter().any(|above| above.inode == top.inode)
                && self.is_snapshottable(directory).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn require_no_snapshots(&self, attr: &Attr, path: &Path) -> Result<()> {
        if attr.inode.snapshot().is_some() {
            return Err(Class::ReadOnlySnapshot.with(format!("{path}: snapshots are read-only")));
        }
        if self.is_snapshottable(attr).await? && !self.snapshots_of(attr.inode).await?.is_empty() {
            return Err(
                Class::Snapshot.with(format!("{path} is snapshottable and already has snapshots; delete them first"))
            );
        }
        Ok(())
    }

    async fn own_snapshottable(&self, caller: &Caller, path: &Path) -> Result<InodeId> {
        let dir = self.snapshottable(caller, path).await?;
        if caller.uid != 0 && caller.uid != dir.uid {
            return Err(Class::AccessControl
                .with(format!("Permission denied: only the owner of {path} may change its snapshots")));
        }
        Ok(dir.inode)
    }

    async fn snapshot_named(&self, dir: InodeId, path: &Path, name: &str) -> Result<Snapshot> {
        let found =
            self.snapshots_of(dir).await?.into_iter().find(|snapshot| snapshot.name.as_bytes() == name.as_bytes());
        found.ok_or_else(|| Class::Snapshot.with(format!("the snapshot {name:.255} of {path} does not exist")))
    }

    async fn snapshots_of(&self, dir: InodeId) -> Result<Vec<Snapshot>> {
        Ok(Box::pin(self.dfs.list_snapshots(&Caller::ROOT, Some(dir))).await?)
    }
}

/// Hadoop's paths cannot have a colon.
fn new_name(text: &str) -> Result<Name> {
    let name = Name::new(text).ok().filter(|name| !is_listing(name) && !text.contains(':'));
    name.ok_or_else(|| Class::InvalidPath.with(format!("Invalid snapshot name: {text:.300}")))
}

fn refusal(error: Error, path: &Path) -> Exception {
    match error.kind {
        ErrorKind::Exists | ErrorKind::NotFound | ErrorKind::TooBig => {
            Class::Snapshot.with(error.context(path).message)
        }
        _ => error.context(path).into(),
    }
}
