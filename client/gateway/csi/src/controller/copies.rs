//! Fills a new volume from a snapshot or from another volume. A repeated call continues an interrupted copy.

use std::collections::HashSet;

use dfs_client::{Caller, FileKind, InodeId, RenameMode};
use dfs_trees::restore;
use tonic::Status;

use super::Controller;
use super::snapshots::PREFIX;
use crate::messages::ContentSource;
use crate::notes;
use crate::pages::Pages;
use crate::parameters::Sizes;
use crate::status::{Result, of_cluster, unless_missing};
use crate::volume::{DATA, VolumeId, name};

/// Limits concurrent copies, because each holds all names of its volume in memory. Kubernetes retries the calls beyond
/// this limit.
pub const COPIES_MAX: usize = 4;

/// The name of `data` until the copy is complete.
const PARTIAL: &str = "partial";

pub enum Source {
    Snapshot(String),
    Volume(VolumeId),
}

impl Source {
    pub fn parse(source: &ContentSource) -> Result<Source> {
        match (&source.snapshot, &source.volume) {
            (Some(snapshot), None) if !snapshot.id.is_empty() => Ok(Source::Snapshot(snapshot.id.clone())),
            (None, Some(volume)) => VolumeId::parse(&volume.id).map(Source::Volume),
            _ => Err(Status::invalid_argument("the content source must name one snapshot or one volume")),
        }
    }

    pub fn text(&self) -> String {
        match self {
            Source::Snapshot(id) => format!("snapshot {id}"),
            Source::Volume(id) => format!("volume {}", id.as_str()),
        }
    }
}

impl Controller {
    pub(super) async fn has_source(&self, outer: InodeId, source: Option<&Source>) -> Result<bool> {
        Ok(notes::read(&self.dfs, outer, notes::SOURCE).await? == source.map(Source::text))
    }

    /// Makes `partial` equal to the source, and returns the new volume's size.
    pub(super) async fn copy(
        &self,
        id: &VolumeId,
        outer: InodeId,
        source: &Source,
        sizes: Sizes,
        max_files: Option<u64>,
    ) -> Result<Option<u64>> {
        notes::write(&self.dfs, outer, notes::SOURCE, source.text()).await?;
        let snapshot = match source {
            Source::Volume(volume) => self.ensure_snapshot(volume, &clone_label(id)).await?,
            Source::Snapshot(snapshot) => {
                let found = self.find_snapshot(&format!("{PREFIX}{snapshot}")).await?;
                found.ok_or_else(|| Status::not_found(format!("there is no snapshot {snapshot:?}")))?
            }
        };
        let group = self.group_parameter(snapshot.directory);
        if group != self.group_parameter(outer) {
            return Err(Status::invalid_argument(format!(
                "a copy shares the data of its source, so it needs a class with metadataGroup {group}"
            )));
        }
        let bytes = sizes.of_copy(self.size_in(&snapshot).await?)?;
        let _turn = self
            .copies
            .try_acquire()
            .map_err(|_| Status::aborted(format!("{COPIES_MAX} other volumes are being copied")))?;
        let data = self.dfs.lookup(&Caller::ROOT, snapshot.root(), &name(DATA)?).await.map_err(of_cluster)?;
        if let Some(max_files) = max_files {
            self.require_few_files(data.inode, max_files).await?;
        }
        let path = format!("{}/{PARTIAL}", id.outer_path()?);
        let restore = restore::prepare_restore(&self.dfs, &Caller::ROOT, data.inode, path.as_bytes())
            .await
            .map_err(of_cluster)?;
        let restored = restore.run().await.map_err(of_cluster);
        self.remove_restore_snapshots(outer).await?;
        restored.map(|_| bytes)
    }

    /// Refuses a source that has more inodes than the new volume's quota, which includes the outer directory and `data`.
    async fn require_few_files(&self, data: InodeId, max_files: u64) -> Result {
        let (mut files, mut linked, mut pages) = (2, HashSet::new(), Pages::of(data));
        while files <= max_files {
            let Some((_, entries)) = pages.next(&self.dfs).await? else { return Ok(()) };
            for entry in entries {
                let is_directory = entry.kind == FileKind::Directory;
                let has_one_name = is_directory || entry.attr.is_some_and(|attr| attr.nlink == 1);
                files += u64::from(has_one_name || linked.insert(entry.inode));
                if is_directory {
                    pages.add(entry.inode);
                }
            }
        }
        Err(Status::out_of_range("the source has more files and directories than maxFiles allows"))
    }

    pub(super) async fn publish_copy(&self, outer: InodeId) -> Result {
        notes::write(&self.dfs, outer, notes::INHERITED_GROUP, "1".to_owned()).await?;
        let (from, to) = (name(PARTIAL)?, name(DATA)?);
        self.dfs
            .rename(&Caller::ROOT, outer, &from, outer, &to, RenameMode::NoReplace)
            .await
            .map(drop)
            .map_err(of_cluster)
    }

    /// Removes the snapshots that were taken to fill this volume.
    pub(super) async fn remove_temporary_snapshots(&self, id: &VolumeId, outer: InodeId) -> Result {
        if self.has_source(outer, None).await? {
            return Ok(());
        }
        self.remove_restore_snapshots(outer).await?;
        self.remove_snapshot(&clone_label(id)).await
    }

    /// A restore that continues a copy takes a snapshot of it first.
    async fn remove_restore_snapshots(&self, outer: InodeId) -> Result {
        let partial = self.dfs.lookup(&Caller::ROOT, outer, &name(PARTIAL)?).await.map_err(of_cluster);
        let Some(partial) = unless_missing(partial)? else { return Ok(()) };
        for snapshot in self.dfs.list_snapshots(&Caller::ROOT, Some(partial.inode)).await.map_err(of_cluster)? {
            self.dfs.delete_snapshot(&Caller::ROOT, &snapshot).await.map_err(of_cluster)?;
        }
        Ok(())
    }
}

fn clone_label(new: &VolumeId) -> String {
    format!("clone-for-{}", new.as_str())
}
