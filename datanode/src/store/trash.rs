//! The deleted replicas that the volumes keep for `trash_delay_s`.

use std::path::PathBuf;
use std::sync::Arc;

use super::volume::Volume;
use super::{Store, StoreError};

impl Store {
    pub fn trash_bytes(&self) -> u64 {
        self.working_volumes().map(|volume| volume.trash_bytes()).sum()
    }

    /// Purges the trash of every working volume, even if one fails. Returns the bytes freed.
    pub fn empty_trash(&self) -> Result<u64, StoreError> {
        let purged: Vec<_> = self.working_volumes().map(|volume| volume.empty_trash(u64::MAX)).collect();
        purged
            .into_iter()
            .sum::<Result<u64, _>>()
            .map_err(|source| StoreError::Io { what: "emptying the trash", source })
    }

    /// A directory on each working volume whose contents the next start removes.
    pub fn scratch_directories(&self) -> Vec<PathBuf> {
        self.working_volumes().map(|volume| volume.path().join("incoming")).collect()
    }

    fn working_volumes(&self) -> impl Iterator<Item = Arc<Volume>> {
        self.volumes().into_iter().filter(|volume| volume.check().is_ok())
    }
}
