//! Removes backups, and the objects that no other backup needs: `FORMAT.md`, section 4.
//!
//! It runs under the repository's lock, which it confirms between batches of deletions.

use std::collections::{BTreeMap, BTreeSet};

use dfs_client::{Error, ErrorKind, Result, Timestamp};

use crate::chunk_list::ChunkList;
use crate::format::{self, BACKUPS, DATA, Key, METADATA, Piece};
use crate::lock::Lock;
use crate::repository::no_backup;

/// Deletions between two checks of the lock.
const BATCH: usize = 256;

#[derive(Default, Debug)]
pub struct Pruned {
    pub backups: Vec<String>,
    pub freed_bytes: u64,
}

/// The keys that the remaining manifests name.
#[derive(Default)]
struct Kept {
    metadata: BTreeSet<String>,
    indexes: BTreeMap<u64, BTreeSet<String>>,
}

impl Lock {
    /// Keeps the newest `keep` backups. `new` is always among them. It also leaves the backups from before the cluster
    /// was `formed`: they hold a lost cluster with the same ID.
    pub async fn rotate(&self, new: &str, keep: usize, formed: Option<Timestamp>) -> Result<Pruned> {
        let mut others = Vec::new();
        for (name, key) in self.repository.backups().await? {
            let is_spared = match self.repository.read_manifest(&key).await {
                Err(error) if error.kind == ErrorKind::Corrupt => false,
                manifest => Some(manifest?.taken) < formed,
            };
            others.extend((!is_spared && name != new).then_some(name));
        }
        self.remove(others.into_iter().rev().skip(keep.saturating_sub(1)).collect()).await
    }

    /// Also deletes what interrupted runs have left.
    pub async fn remove(&self, names: Vec<String>) -> Result<Pruned> {
        self.prune(names, Kept::default(), &[]).await
    }

    /// Deletes what neither a backup nor the run with these chunks and these parts of metadata needs.
    pub(crate) async fn remove_leftovers(&self, chunks: &[&ChunkList], metadata: &[String]) -> Result<()> {
        let kept = Kept { metadata: metadata.iter().cloned().collect(), ..Kept::default() };
        self.prune(Vec::new(), kept, chunks).await.map(drop)
    }

    async fn prune(&self, names: Vec<String>, mut kept: Kept, run: &[&ChunkList]) -> Result<Pruned> {
        let repository = &self.repository;
        let (doomed, remaining): (Vec<_>, Vec<_>) =
            repository.named(BACKUPS).await?.into_iter().partition(|(name, _)| names.contains(name));
        if let Some(name) = names.iter().find(|name| doomed.iter().all(|(found, _)| found != *name)) {
            return Err(no_backup(Some(name)));
        }
        for (name, key) in &remaining {
            self.keep(key, &mut kept).await.map_err(|error| refusal(name, error))?;
        }
        let mut freed_bytes = self.sweep(BACKUPS, |key| doomed.iter().all(|(_, doomed)| doomed != key)).await?;
        freed_bytes += self.sweep(METADATA, |key| kept.metadata.contains(key)).await?;
        let groups: BTreeSet<u64> =
            repository.store.children(DATA).await?.iter().filter_map(|name| name.parse().ok()).collect();
        for group in groups {
            let mut needed = kept.indexes.remove(&group).unwrap_or_default();
            for index in needed.clone() {
                needed.extend(repository.read_index(group, &index).await?.into_iter().map(|entry| entry.key));
            }
            let chunks = run.iter().map(|list| list.read(group)).collect::<Result<Vec<_>>>()?.concat();
            let wanted: BTreeSet<Piece> = chunks.iter().flat_map(|it| Piece::all_of(it.chunk, it.len)).collect();
            let is_wanted = |key: &str| Piece::parse(key).is_some_and(|(piece, _)| wanted.contains(&piece));
            freed_bytes += self.sweep(&format::group_dir(group), |key| needed.contains(key) || is_wanted(key)).await?;
        }
        Ok(Pruned { backups: names, freed_bytes })
    }

    async fn keep(&self, key: &str, kept: &mut Kept) -> Result<()> {
        let manifest = self.repository.read_manifest(key).await?;
        kept.metadata.extend(manifest.metadata);
        for (group, index) in manifest.indexes {
            if kept.indexes.entry(group).or_default().insert(index.clone()) {
                self.repository.read_index(group, &index).await?;
            }
        }
        Ok(())
    }

    /// Returns the bytes that it has deleted.
    async fn sweep(&self, dir: &str, is_needed: impl Fn(&str) -> bool) -> Result<u64> {
        let store = &self.repository.store;
        let unused = store.list(dir).await?.into_iter().filter(|(key, _)| Key::parse(key).is_some() && !is_needed(key));
        let (keys, sizes): (Vec<String>, Vec<u64>) = unused.unzip();
        let mut left = &keys[..];
        while !left.is_empty() {
            self.confirm().await?;
            // Without a stored lock, each deletion may make space for one.
            let batch;
            (batch, left) = left.split_at(if self.is_stored() { BATCH.min(left.len()) } else { 1 });
            store.delete(batch).await?;
        }
        store.tidy(dir).await.map(|()| sizes.into_iter().fold(0, u64::saturating_add))
    }
}

fn refusal(name: &str, error: Error) -> Error {
    let error = error.context(format!("nothing was pruned, because backup {name} is unreadable"));
    match error.kind {
        ErrorKind::Corrupt => error.with_hint("remove all unreadable backups with one `dfs backup full remove`"),
        _ => error,
    }
}
