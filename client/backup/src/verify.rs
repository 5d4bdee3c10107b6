//! Checks that a repository has all of a backup.

use std::sync::atomic::Ordering;

use dfs_client::{Error, ErrorKind, Result};
use futures::{StreamExt, stream};

use crate::crypto::Identity;
use crate::format::{self, Entry, METADATA, Manifest};
use crate::repository::Repository;
use crate::{PARALLEL, Progress, damaged};

pub enum Depth {
    /// Reads only the indexes and listings.
    Sizes,
    Checksums,
    /// Also decrypts everything, and compares the metadata with its state hash.
    Contents(Identity),
}

#[derive(Default)]
struct Damage {
    objects: u64,
    first: Option<Error>,
}

impl Damage {
    /// Counts damage, and passes other errors on.
    fn note<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.kind == ErrorKind::Corrupt => {
                self.objects += 1;
                self.first.get_or_insert(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

impl Repository {
    pub async fn verify(&self, manifest: &Manifest, depth: &Depth, progress: &Progress) -> Result<()> {
        let (mut damage, mut chunks, mut bytes) = (Damage::default(), 0, 0);
        progress.total_bytes.store(manifest.bytes, Ordering::Relaxed);
        damage.note(self.verify_metadata(manifest, depth).await)?;
        for (group, index) in &manifest.indexes {
            let entries = damage.note(self.read_index(*group, index).await)?.unwrap_or_default();
            let listing = self.store.list(&format::group_dir(*group)).await?;
            let check = async |entry: &Entry| {
                format::check_size(&entry.key, listing.get(&entry.key).copied())?;
                match depth {
                    Depth::Sizes => {}
                    Depth::Checksums => drop(self.read(&entry.key).await?),
                    Depth::Contents(identity) => drop(self.read_piece(entry, identity).await?),
                }
                Result::Ok(entry.piece)
            };
            let mut checks = stream::iter(&entries).map(check).buffer_unordered(PARALLEL);
            while let Some(checked) = checks.next().await {
                if let Some(piece) = damage.note(checked)? {
                    progress.advance(piece.len, !matches!(depth, Depth::Sizes));
                    chunks += u64::from(piece.offset == 0);
                    bytes += u64::from(piece.len);
                }
            }
        }
        let reason = match damage.first {
            None if (chunks, bytes) == (manifest.chunks, manifest.bytes) => return Ok(()),
            None => format!(
                "its indexes have {bytes} of {} bytes, in {chunks} of {} chunks",
                manifest.bytes, manifest.chunks
            ),
            Some(first) if damage.objects == 1 => first.message,
            Some(first) => format!("{} (and {} more)", first.message, damage.objects - 1),
        };
        Err(damaged(format!("backup {} is damaged: {reason}", manifest.name)).with_hint(
            "use another backup; while the cluster runs, `dfs backup full create --verify` writes an intact one",
        ))
    }

    async fn verify_metadata(&self, manifest: &Manifest, depth: &Depth) -> Result<()> {
        let listing = self.store.list(METADATA).await?;
        for key in &manifest.metadata {
            format::check_size(key, listing.get(key).copied())?;
            if let Depth::Checksums = depth {
                self.read(key).await?;
            }
        }
        if let Depth::Contents(identity) = depth {
            for group in manifest.metadata_groups() {
                self.with_metadata(manifest, group, identity, |input| Ok(dfs_namenode::backup::verify(input)?)).await?;
            }
        }
        Ok(())
    }
}
