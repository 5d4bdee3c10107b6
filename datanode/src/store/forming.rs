//! `VOLUME/FORMING`: which forming of the cluster a volume's chunks belong to. A cluster that was formed again has the
//! same ID and keys, and would delete them. `namenode/CONSISTENCY.md`, section 11.7.

use std::path::{Path, PathBuf};
use std::{fs, io};

use dfs_proto::Timestamp;
use dfs_proto::msg::node::Forming;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::volume::{Volume, sync_dir};
use super::{Store, VolumeError};

const NAME: &str = "FORMING";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct Record {
    is_finalized: bool,
    at: Timestamp,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{} holds the data of a cluster that was formed before this one, with the same keys; to get the data back, empty \
     the namenodes' directories and run `dfs backup restore`; to give it up, empty this datanode's directories",
    .0.display()
)]
pub struct ForeignVolume(PathBuf);

/// Whether the chunks of a volume with this record belong to the cluster.
fn belongs(record: Option<Record>, cluster: Forming) -> bool {
    match record {
        Some(record) if record.at == cluster.at => true,
        Some(Record { is_finalized: true, .. }) => false,
        // A version before 0.4.0 may have stored chunks since the record was written, and keeps no record itself.
        _ => cluster.is_upgraded,
    }
}

impl Store {
    /// Checks every usable volume against a namenode's cluster, and then records the forming on each. Returns whether all
    /// have recorded it.
    pub fn join(&self, cluster: Forming) -> Result<bool, ForeignVolume> {
        // Heartbeats wait for this call, so it does not repeat a check while that could hang.
        let is_checked = self.forming.lock().is_some_and(|known| known.at == cluster.at);
        if is_checked && self.working_volumes().any(|volume| volume.watch.is_stalled()) {
            return Ok(false);
        }
        // No volume is added meanwhile.
        let _register = self.register.lock();
        let volumes: Vec<_> = self.working_volumes().collect();
        volumes.iter().try_for_each(|volume| require_belonging(volume, cluster))?;
        *self.forming.lock() = Some(cluster);
        Ok(volumes.iter().filter(|volume| !record(volume, cluster)).count() == 0)
    }

    /// As `join`, for a volume that is added while the datanode runs. The caller holds the register's lock.
    pub(super) fn join_volume(&self, volume: &Volume) -> Result<(), ForeignVolume> {
        let Some(cluster) = *self.forming.lock() else { return Ok(()) };
        require_belonging(volume, cluster)?;
        record(volume, cluster);
        Ok(())
    }

    /// Checks the volume of another datanode, before anything on it is changed.
    pub(super) fn require_same_forming(&self, dir: &Path) -> Result<(), VolumeError> {
        let cluster = self.forming.lock().ok_or(VolumeError::NotJoined)?;
        belongs(read(dir), cluster).then_some(()).ok_or_else(|| VolumeError::OtherForming(dir.to_owned()))
    }

    /// Removes the records, before a full backup is restored onto the volumes.
    pub fn forget_forming(&self) -> io::Result<()> {
        self.volumes().iter().try_for_each(|volume| match fs::remove_file(volume.path().join(NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_dir(volume.path())),
        })
    }
}

fn require_belonging(volume: &Volume, cluster: Forming) -> Result<(), ForeignVolume> {
    match belongs(read(volume.path()), cluster) || volume.chunk_files().is_ok_and(|chunks| chunks.is_empty()) {
        true => Ok(()),
        false => Err(ForeignVolume(volume.path().to_owned())),
    }
}

/// An unreadable record counts as missing.
fn read(dir: &Path) -> Option<Record> {
    toml::from_str(&fs::read_to_string(dir.join(NAME)).ok()?).ok()
}

/// Returns whether the volume has the record afterwards.
fn record(volume: &Volume, cluster: Forming) -> bool {
    // A follower may lag behind the entry that finalized the upgrade, and a restore may take it back.
    let known = read(volume.path()).filter(|known| known.at == cluster.at);
    let is_finalized = cluster.is_finalized || known.is_some_and(|known| known.is_finalized);
    let record = Record { is_finalized, at: cluster.at };
    let write = || volume.replace_file(NAME, &toml::to_string(&record).map_err(io::Error::other)?);
    let path = volume.path().display();
    known == Some(record) || write().inspect_err(|error| warn!(volume = %path, %error, "cannot write {NAME}")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_belong_to_the_recorded_forming_or_to_a_cluster_that_is_older_than_the_records() {
        let [first, second] = [1, 2].map(|secs| Timestamp { secs, nanos: 0 });
        let record = |is_finalized| Some(Record { is_finalized, at: first });
        let cluster = |at, is_upgraded| Forming { at, is_upgraded, is_finalized: true };
        let clusters = [cluster(first, false), cluster(first, true), cluster(second, false), cluster(second, true)];
        for (record, expected) in [
            (None, [false, true, false, true]),
            (record(false), [true, true, false, true]),
            (record(true), [true, true, false, false]),
        ] {
            assert_eq!(clusters.map(|cluster| belongs(record, cluster)), expected, "{record:?}");
        }
    }
}
