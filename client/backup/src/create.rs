//! A run of a backup: `FORMAT.md`, sections 2 and 3.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use dfs_client::api::time::ClusterTime;
use dfs_client::{Dfs, Error, ErrorKind, Result};
use dfs_namenode::backup::Stored;
use dfs_proto::ClusterId;
use dfs_proto::msg::backup::BackupManifest;
use dfs_proto::msg::groups::GroupId;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tracing::{info, warn};

use crate::chunk_list::ChunkList;
use crate::export::{self, Exported};
use crate::format::{self, BACKUPS, Entry, METADATA, Manifest, Piece};
use crate::lock::Lock;
use crate::repository::Repository;
use crate::store::Listing;
use crate::verify::Depth;
use crate::{PARALLEL, Progress, failed, spawned};

/// An election or a full store ends an attempt.
const ATTEMPTS: usize = 3;

/// A backup whose metadata is stored, and whose chunks are pinned.
pub struct Pinned {
    /// The caller may set its `authority` and its `disks`.
    pub manifest: Manifest,
    groups: Vec<Exported>,
}

impl Lock {
    /// Fixes the moment of a backup in all metadata groups, stores its metadata, and deletes the leftovers of failed
    /// runs that it cannot use. The caller must call [`Lock::unpin`] after any outcome. Without `allow_late`, it fails
    /// if clients do not flush in time.
    pub async fn begin(&self, dfs: &Dfs, cluster: ClusterId, allow_late: bool) -> Result<Pinned> {
        self.repository.require_writable(cluster)?;
        let (mut attempts, mut was_full) = (0, false);
        loop {
            attempts += 1;
            self.unpin(dfs).await?;
            // A failed run has no manifest, but its pieces carry its name.
            let earlier = [self.repository.named(BACKUPS).await?, self.repository.named(METADATA).await?].concat();
            let name = format::new_name(ClusterTime::read(dfs).await?.agreed, &earlier);
            let groups = dfs.group_handles().await?;
            let begun = match groups.len() {
                1 => vec![dfs.admin().begin_backup(&name, &self.pin_location()).await?],
                count => dfs.admin().begin_backup_of_groups(&name, vec![self.pin_location(); count]).await?,
            };
            if begun.iter().any(|part| part.late > 0) && !allow_late {
                return Err(Error::new(
                    ErrorKind::Timeout,
                    "no backup was made, because clients did not flush in time",
                )
                .with_hint("check `dfs clients`, or accept such a backup with `--allow-late`"));
            }
            match self.store_metadata(&groups, begun).await {
                Err(error) if error.kind == ErrorKind::Stale && attempts < ATTEMPTS => {
                    info!("the leader changed; starting again")
                }
                Err(error) if error.kind == ErrorKind::NoSpace && !std::mem::replace(&mut was_full, true) => {
                    info!("the repository was full; starting again without the leftovers of failed runs")
                }
                stored => return stored,
            }
        }
    }

    /// Removes the pins of all runs for this repository, unless another process has taken the lock.
    pub async fn unpin(&self, dfs: &Dfs) -> Result<()> {
        let groups = dfs.group_handles().await?;
        join_all(groups.iter().map(|(_, dfs)| self.unpin_group(dfs))).await.into_iter().collect()
    }

    async fn unpin_group(&self, dfs: &Dfs) -> Result<()> {
        for pin in dfs.admin().backups().await?.list.iter().filter(|pin| pin.location == self.pin_location()) {
            self.confirm().await?;
            dfs.admin().remove_backup(&pin.name).await?;
        }
        Ok(())
    }

    fn pin_location(&self) -> String {
        format!("repository {}", self.repository.header.id)
    }

    async fn store_metadata(&self, groups: &[(GroupId, Dfs)], begun: Vec<BackupManifest>) -> Result<Pinned> {
        // All at once, because a leader drops a frozen view that is not being read.
        let exports =
            groups.iter().zip(begun).map(|((group, dfs), begun)| export::store(&self.repository, *group, dfs, begun));
        let groups = join_all(exports).await.into_iter().collect::<Result<Vec<_>>>()?;
        let (manifest, full) = (export::manifest(&groups), groups.iter().find_map(|it| it.full.clone()));
        let chunks: Vec<_> = groups.iter().map(|it| &it.chunks).collect();
        match self.remove_leftovers(&chunks, if full.is_none() { &manifest.metadata } else { &[] }).await {
            // A damaged older backup must not prevent a new one. The pruning after the run reports the error.
            Err(error) if error.kind != ErrorKind::Unavailable => warn!(%error, "cannot delete what failed runs left"),
            removed => removed?,
        }
        full.map_or(Ok(()), Err)?;
        self.require_stored().await?;
        Ok(Pinned { manifest, groups })
    }

    /// Uploads the missing pieces and the manifest, and removes the pin. With `read_back`, it reads every piece from the
    /// repository, and replaces the damaged ones.
    pub async fn finish(&self, dfs: &Dfs, pinned: Pinned, read_back: bool, progress: &Progress) -> Result<Manifest> {
        let (Pinned { mut manifest, groups }, mut runs) = (pinned, Vec::new());
        for group in groups.iter().map(|it| it.group) {
            let (repository, name) = (self.repository.clone(), manifest.name.clone());
            runs.push(Run { repository, group, dfs: dfs.group_handle(group).await?, name, read_back });
        }
        progress.total_bytes.store(manifest.bytes, Ordering::Relaxed);
        let finished = async {
            for (run, exported) in runs.iter().zip(&groups) {
                run.store_data(&mut manifest, &exported.chunks, progress).await?;
            }
            self.commit(&manifest).await?;
            for run in &runs {
                run.dfs.admin().record_backup_run(&run.name, manifest.late == 0).await?;
            }
            Result::Ok(())
        }
        .await;
        // Unlike `unpin`, this works while the repository is unreachable.
        let unpinned = join_all(runs.iter().map(|run| run.dfs.admin().remove_backup(&run.name))).await;
        finished.and(unpinned.into_iter().collect::<Result<()>>()).map(|()| manifest)
    }

    pub(crate) async fn commit(&self, manifest: &Manifest) -> Result<()> {
        let repository = &self.repository;
        let verified = repository.verify(manifest, &Depth::Sizes, &Progress::default()).await;
        // A process that has taken the lock may have deleted the missing objects.
        self.confirm().await.and(verified)?;
        let key =
            repository.write(BACKUPS, &manifest.name, serde_json::to_vec(manifest).map_err(failed)?.into()).await?;
        let confirmed = repository.read(&key).await.and(self.confirm().await);
        if confirmed.is_err() {
            repository.store.delete(&[key]).await?;
        }
        confirmed
    }
}

/// The upload of one metadata group's chunks.
#[derive(Clone)]
struct Run {
    repository: Repository,
    group: GroupId,
    dfs: Dfs,
    name: String,
    read_back: bool,
}

impl Run {
    async fn store_data(&self, manifest: &mut Manifest, chunks: &ChunkList, progress: &Progress) -> Result<()> {
        let ancestors = self.ancestors().await?;
        for group in chunks.groups() {
            let (dir, members) = (format::group_dir(group), chunks.read(group)?);
            let entries =
                self.store_group(&members, reusable(self.repository.list(&dir).await?, &ancestors), progress).await?;
            manifest
                .runs_of(self.group)
                .extend(entries.iter().filter_map(|entry| Some(Piece::parse(&entry.key)?.1.to_owned())));
            manifest
                .indexes
                .insert(group, self.repository.write(&dir, "index", format::encode_index(&entries).into()).await?);
        }
        Ok(())
    }

    /// Records this run, and returns the runs whose chunk IDs name the same data as the metadata group's.
    async fn ancestors(&self) -> Result<BTreeSet<String>> {
        let mut runs = BTreeSet::from_iter(self.dfs.admin().record_backup_run(&self.name, false).await?);
        for (name, key) in self.repository.backups().await?.iter().rev() {
            if runs.contains(name) {
                match self.repository.read_manifest(key).await {
                    Err(error) if error.kind == ErrorKind::Corrupt => warn!(%error, "ignoring a damaged backup"),
                    manifest => runs.append(manifest?.runs_of(self.group)),
                }
            }
        }
        Ok(runs)
    }

    async fn store_group(
        &self,
        chunks: &[Stored],
        mut present: BTreeMap<Piece, String>,
        progress: &Progress,
    ) -> Result<Vec<Entry>> {
        let pieces = chunks.iter().flat_map(|it| Piece::all_of(it.chunk, it.len).map(move |piece| (piece, it.home)));
        let store = |(piece, home)| {
            let existing = present.remove(&piece);
            async move {
                let key = spawned(self.clone().store_piece(piece, existing.clone())).await?;
                progress.advance(piece.len, existing.as_ref() != Some(&key));
                Result::Ok(Entry { piece, key, home })
            }
        };
        let mut entries: Vec<Entry> = stream::iter(pieces).map(store).buffer_unordered(PARALLEL).try_collect().await?;
        entries.sort_unstable_by_key(|entry| entry.piece);
        Ok(entries)
    }

    /// Returns the key of the piece.
    async fn store_piece(self, piece: Piece, existing: Option<String>) -> Result<String> {
        if let Some(key) = existing {
            match self.checked(key).await {
                Err(error) if error.kind == ErrorKind::Corrupt => warn!(%error, "uploading a damaged piece again"),
                checked => return checked,
            }
        }
        let parts = self.dfs.admin().read_backup_chunk(&self.name, piece.chunk, piece.offset..piece.end()).await?;
        let dir = format::group_dir(format::group_of(piece.chunk));
        self.checked(self.repository.write_encrypted(&dir, &piece.stem(&self.name), parts).await?).await
    }

    async fn checked(&self, key: String) -> Result<String> {
        if self.read_back {
            self.repository.read(&key).await?;
        }
        Ok(key)
    }
}

/// The key of each piece that one of the `runs` has uploaded. A newer run's piece wins, because it may replace a damaged one.
pub fn reusable(listing: Listing, runs: &BTreeSet<String>) -> BTreeMap<Piece, String> {
    let mut found = BTreeMap::new();
    for (key, size) in listing {
        if let Some((piece, run)) = Piece::parse(&key).filter(|_| format::check_size(&key, Some(size)).is_ok())
            && runs.contains(run)
        {
            found.insert(piece, key);
        }
    }
    found
}
