//! Encrypts empty volumes, unlocks those that wait for their key, and reports what encrypts each.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use dfs_proto::PeerIdentity;
use dfs_proto::msg::diagnose::Protection;
use dfs_rpc::DataDir;
use dfs_rpc::encryption::{Encryption, protection};
use tracing::{info, warn};

use super::Store;
use super::volume::Volume;

impl Store {
    /// The volumes that have been locked or unmounted since the start.
    pub fn awaited_volumes(&self) -> Vec<Arc<Volume>> {
        self.volumes().into_iter().filter(|volume| volume.is_awaited()).collect()
    }

    pub fn try_unlock(&self, volume: &Volume) {
        let reason = self.encryption.unlock(volume.path()).err().map(|error| error.to_string());
        if volume.set_locked(reason.clone()).is_none()
            && let Some(error) = reason
        {
            warn!(error, "cannot unlock a newly mounted volume");
        }
    }

    /// Leaves out volumes that have failed for another cause than a missing key, whose disks may not be mounted.
    pub fn protections(&self) -> Vec<(String, Protection)> {
        let describe = |volume: Arc<Volume>| {
            let found = protection(volume.path());
            (found == Protection::Locked || volume.check().is_ok())
                .then(|| (volume.path().display().to_string(), found))
        };
        self.volumes().into_iter().filter(|volume| volume.is_in_use()).filter_map(describe).collect()
    }
}

/// `dfs cluster new` creates a volume before its machine and its key commands are known.
pub(super) fn encrypt_if_empty(encryption: &Encryption, data_dir: DataDir, me: PeerIdentity) -> io::Result<DataDir> {
    let [chunks, trash, incoming] = ["chunks", "trash", "incoming"].map(|name| data_dir.path().join(name));
    if !encryption.is_missing_in(&data_dir) || has_files(&chunks)? || has_files(&trash)? {
        return Ok(data_dir);
    }
    let data_dir = encryption.convert(data_dir, me)?;
    info!(volume = %data_dir.path().display(), "empty volume encrypted");
    [chunks, trash, incoming].iter().filter(|dir| dir.exists()).try_for_each(fs::remove_dir_all)?;
    Ok(data_dir)
}

pub(super) fn has_files(dir: &Path) -> io::Result<bool> {
    if !dir.try_exists()? {
        return Ok(false);
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() || has_files(&entry.path())? {
            return Ok(true);
        }
    }
    Ok(false)
}
