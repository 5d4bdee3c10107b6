//! The chunk store: the files on this datanode's disks, their crash recovery and the table of replicas.
//!
//! Everything here blocks, so async callers go through `Store::blocking`. The decision logic (`format`, `chunks`,
//! `recover`) is separate from the code that changes files. Appending, sealing, reading, copying and the scan at the
//! start each have their own module.
//!
//! Locks are taken in this order: a chunk's gate, an open chunk's sync or staging lock, its tail, the register, the
//! list of volumes, a volume's index, a shard of the table.

mod adopt;
mod ahead;
mod append;
mod backup_number;
mod balance;
mod bulk;
mod choice;
mod chunk_file;
mod chunks;
mod compress;
mod copy;
mod descriptors;
mod duplicates;
mod encrypted;
mod error;
mod format;
mod forming;
mod frame_cache;
mod frame_search;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod gates;
mod index;
mod journal;
mod labels;
mod lazy_sync;
mod local;
mod mounts;
mod packed;
mod put_back;
mod read;
mod recover;
mod register;
mod scan;
mod seal;
mod start_check;
mod sync_latency;
mod trash;
mod verify;
mod volume;
mod volumes;
mod watch;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, bail};
use dfs_proto::msg::data::ReplicaStatus;
use dfs_proto::msg::node::{ScrubStatus, SyncLatency, VolumeStatus};
use dfs_proto::{ChunkId, ClusterId, Epoch};
use dfs_rpc::encryption::Encryption;
use dfs_rpc::{DataDir, DataDirError};
use futures::TryFutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use tracing::{error, warn};

use crate::config::Config;
use crate::monitoring::events::TOTALS;
use choice::Rotation;
use chunk_file::ChunkFile;
use chunks::{Chunks, Form};
use copy::Copying;
use descriptors::Descriptors;
use frame_cache::FrameCache;
use gates::{Gate, Gates};
use labels::Labels;
use put_back::Rejected;
use register::{Found, Known, Register};
use sync_latency::SyncLatencyMeter;
pub use volume::Purpose;
use volume::{Volume, sync_dir};

pub use append::{OpenChunk, SyncPace};
pub use choice::Target;
pub use chunk_file::Batch;
pub use chunks::Replica;
pub use copy::Incoming;
pub use error::StoreError;
pub use format::State;
pub use journal::RecoveredRecords;
pub use mounts::{is_on_system_disk, missing_mount};
pub use read::Reader;
pub use seal::Deleted;
pub use verify::{FileReport, Verdict, VerifyError, verify_file};
pub use volumes::{Moved, VolumeError};
pub use watch::{HUNG_S, ROUND};

pub struct Store {
    cluster: ClusterId,
    /// Indexed by volume number. The list only grows: a retired volume keeps its slot.
    volumes: RwLock<Vec<Arc<Volume>>>,
    /// The table of replicas. Other modules can read it, and only the store changes it.
    pub chunks: Chunks,
    frame_cache: FrameCache,
    descriptors: Descriptors,
    /// Chunks whose files are held open for appending and syncing.
    open: Mutex<HashMap<ChunkId, Arc<OpenChunk>>>,
    copying: Copying,
    /// A thread holds a chunk's gate while it creates, seals, replaces or deletes the chunk's file, or marks it as
    /// damaged.
    gates: Gates,
    register: Mutex<Register>,
    labels: RwLock<Labels>,
    /// The forming of the cluster that the volumes were last checked against.
    forming: Mutex<Option<dfs_proto::msg::node::Forming>>,
    rotation: Mutex<Rotation>,
    scanned: AtomicBool,
    /// Replicas found damaged since the start.
    damaged: AtomicU64,
    rejected: Rejected,
    sync_latency: SyncLatencyMeter,
    encryption: Encryption,
    _data_dir: DataDir,
    #[cfg(test)]
    faults: faults::Faults,
}

/// The kind of disk operation that failed, which determines how the store treats the error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Access {
    Write,
    Sync,
}

impl Store {
    /// Opens the node's folder and its volumes. Chunks are known after `scan`.
    ///
    /// Fails if a directory belongs to another node or is in use. A known volume that is missing or empty is kept as
    /// failed and is not created again. The store opens even if all volumes have failed, so that they can be replaced.
    /// It fails, however, if a volume is locked and no other one is usable, or if all disks hang.
    pub fn open(config: &Config) -> anyhow::Result<Store> {
        Store::open_waiting(config, HUNG_S)
    }

    /// As `open`. A volume whose disk does not respond for `wait_s` is kept as failed until the next start.
    fn open_waiting(config: &Config, wait_s: u64) -> anyhow::Result<Store> {
        let encryption = config.encryption.clone();
        // The node's own directory holds no data of users, so it is not encrypted.
        let data_dir = open_data_dir(config, &Encryption::default(), &config.data_dir)?;
        let mut register = Register::load(&config.data_dir)?;
        for dir in config.volumes.iter().filter(|dir| register.known(dir).is_some_and(|known| known.retired)) {
            warn!(volume = %dir.display(), "this entry of `volumes` has no effect, because the volume was drained");
        }
        let dirs = volume_dirs(config, &register);
        let has_failed = |dir: &PathBuf| register.known(dir).is_some_and(|known| known.failed.is_some());
        let to_open: Vec<PathBuf> = dirs.iter().filter(|dir| !has_failed(dir)).cloned().collect();
        let mut hanging = start_check::find_hanging(&to_open, wait_s)?;
        let mut volumes = Vec::new();
        for (number, dir) in dirs.iter().enumerate() {
            let volume = match hanging.remove(dir) {
                Some(watch) => Volume::hanging(number, dir.clone(), watch),
                None => open_volume(config, &encryption, &mut register, number, dir.clone())?,
            };
            volume.set_draining(register.known(dir).is_some_and(|known| known.draining));
            volumes.push(Arc::new(volume));
        }
        let dropped = register.volumes().iter().filter(|known| !dirs.contains(&known.path) && !known.retired);
        let dropped: Vec<PathBuf> = dropped.map(|known| known.path.clone()).collect();
        for path in dropped {
            let reason = "it is a registered volume of this datanode but is missing from the configuration".to_owned();
            volumes.push(Arc::new(Volume::failed(volumes.len(), path, reason)));
        }
        for volume in &volumes {
            if let Err(failed) = volume.check() {
                error!(error = %failed, "volume cannot be used");
            }
        }
        if volumes.iter().all(|volume| volume.check().is_err()) {
            // An outage of the key service hits all datanodes at once. If they ran, the leader would consider every
            // replica lost, and drop the intact ones as soon as the first volume is unlocked.
            if let Some(reason) = volumes.iter().find_map(|volume| volume.locked()) {
                bail!(reason);
            }
            error!("no volume is usable; waiting for `dfs volume add` or `dfs volume replace`");
        }
        Ok(Store {
            cluster: config.cluster,
            volumes: RwLock::new(volumes),
            chunks: Chunks::default(),
            frame_cache: FrameCache::default(),
            descriptors: Descriptors::default(),
            open: Mutex::default(),
            copying: Copying::default(),
            gates: Gates::default(),
            register: Mutex::new(register),
            labels: RwLock::new(Labels::load(&config.data_dir)?),
            forming: Mutex::default(),
            rotation: Mutex::default(),
            scanned: AtomicBool::new(false),
            damaged: AtomicU64::new(0),
            rejected: Rejected::default(),
            sync_latency: SyncLatencyMeter::default(),
            encryption,
            _data_dir: data_dir,
            #[cfg(test)]
            faults: faults::Faults::default(),
        })
    }

    /// Runs blocking work on a thread that may block.
    pub async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        self.start_blocking(work).await
    }

    /// As `blocking`, but the work starts before the result is polled.
    pub(crate) fn start_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T, StoreError>> {
        let store = self.clone();
        let task = dfs_rpc::inline::blocking(move || work(&store));
        Box::pin(task.map_err(|source| StoreError::Io { what: "disk thread", source }))
    }

    /// Whether every volume has been scanned. Until then, a chunk that is not in the table may still exist.
    pub fn is_scanned(&self) -> bool {
        self.scanned.load(Ordering::Acquire)
    }

    pub fn get(&self, chunk: ChunkId) -> Option<Replica> {
        self.chunks.get(chunk)
    }

    /// Whether a volume that has not failed has the sealed replica with this epoch and length. Its bytes are not
    /// verified.
    pub fn has_sealed(&self, chunk: ChunkId, epoch: Epoch, len: u32) -> bool {
        let wanted = (State::Sealed, epoch, len, false);
        self.get(chunk).is_some_and(|replica| (replica.state, replica.epoch, replica.len, replica.lost) == wanted)
    }

    /// Numbers of the volumes that can be used.
    pub fn usable_volumes(&self) -> Vec<usize> {
        self.working_volumes().map(|volume| volume.number).collect()
    }

    /// Whether every volume that takes new replicas is short of space.
    pub fn is_nearly_full(&self) -> bool {
        self.volumes().iter().filter(|volume| volume.is_writable()).all(|volume| volume.is_short_of_space())
    }

    /// Makes the replicas due whose last verification is later than `time_s`, because the clock was set back.
    pub(crate) fn distrust_after(&self, time_s: u64) {
        self.chunks.distrust(|replica| replica.verified_s > time_s);
    }

    /// The status of these replicas. Chunks without a replica here are omitted.
    pub fn describe(&self, chunks: &[ChunkId]) -> Vec<ReplicaStatus> {
        let one = |chunk: &ChunkId| {
            let replica = self.get(*chunk)?;
            Some(ReplicaStatus {
                chunk: *chunk,
                epoch: replica.epoch,
                state: replica.state,
                len: replica.len,
                whole: replica.whole,
                verified_s: replica.verified_s,
                volume: self.volume_of(&replica).path().display().to_string(),
                lost: replica.lost,
            })
        };
        chunks.iter().filter_map(one).collect()
    }

    /// The progress of verification since `asked_s`.
    pub fn scrub_status(&self, period_s: u64, asked_s: u64) -> ScrubStatus {
        ScrubStatus { damaged: self.damaged.load(Ordering::Relaxed), ..self.chunks.scrubbed(period_s, asked_s) }
    }

    /// The status of the volumes, as of their last maintenance.
    pub fn volume_status(&self) -> Vec<VolumeStatus> {
        let volumes = self.volumes();
        let counts = self.chunks.counts(volumes.len());
        let in_use = volumes.iter().zip(counts).filter(|(volume, _)| volume.is_in_use());
        in_use.map(|(volume, chunks)| volume.status(chunks)).collect()
    }

    /// The path of each volume in use, with the name of its file system.
    pub(crate) fn file_systems(&self) -> Vec<(String, String)> {
        let in_use = self.volumes().into_iter().filter(|volume| volume.is_in_use());
        in_use.filter_map(|volume| Some((volume.path().display().to_string(), volume.file_system.clone()?))).collect()
    }

    /// Checks that a volume is still present and writable, refreshes its free space, and purges the replicas that were
    /// moved to its trash before `trash_before_s`.
    pub fn maintain_volume(&self, number: usize, trash_before_s: u64) {
        let Some(volume) = self.working_volumes().find(|volume| volume.number == number) else { return };
        if let Err(reason) = volume.probe() {
            self.fail_volume(&volume, reason);
        } else if let Err(error) = volume.maintain_space(trash_before_s).and_then(|()| self.compact_index(&volume)) {
            warn!(volume = %volume.path().display(), %error, "volume maintenance failed");
        }
    }

    /// Closes the cached files that no reader has used recently.
    pub fn close_unused_files(&self) {
        self.descriptors.sweep(|chunk| self.chunks.get(chunk));
    }

    /// Blocks while another thread changes the register of volumes.
    pub fn await_register(&self) {
        drop(self.register.lock());
    }

    fn gate(&self, chunk: ChunkId) -> Gate<'_> {
        self.gates.lock(chunk)
    }

    /// Panics unless the chunk's gate is locked. It cannot tell which thread holds the lock.
    #[track_caller]
    fn assert_gated(&self, chunk: ChunkId) {
        assert!(self.gates.held_for(chunk).is_some(), "chunk {chunk} must change only under its gate");
    }

    /// All volumes by number, including the retired ones.
    fn volumes(&self) -> Vec<Arc<Volume>> {
        self.volumes.read().clone()
    }

    /// The volumes that have neither failed nor been retired.
    fn working_volumes(&self) -> impl Iterator<Item = Arc<Volume>> {
        self.volumes().into_iter().filter(|volume| volume.check().is_ok())
    }

    fn volume_of(&self, replica: &Replica) -> Arc<Volume> {
        self.volumes.read()[replica.volume].clone()
    }

    /// Syncs a file. An error marks its volume as failed.
    fn sync(&self, volume: &Volume, file: &ChunkFile) -> Result<(), StoreError> {
        volume.check()?;
        #[cfg(test)]
        self.faults.take(Access::Sync).map_or(Ok(()), Err).map_err(|e| self.fault(volume, Access::Sync, e))?;
        let started = Instant::now();
        let pending = volume.watch.begin();
        let synced = file.sync();
        drop(pending);
        let ended = Instant::now();
        self.sync_latency.note(ended - started, ended);
        TOTALS.sync.record(ended - started);
        synced.map_err(|e| self.fault(volume, Access::Sync, e))?;
        // The volume may have failed while the sync was hanging.
        volume.check()
    }

    /// Makes the entries of the chunk's directory durable.
    fn sync_folder(&self, volume: &Volume, chunk: ChunkId) -> Result<(), StoreError> {
        #[cfg(test)]
        self.faults.take(Access::Sync).map_or(Ok(()), Err).map_err(|e| self.fault(volume, Access::Sync, e))?;
        let _pending = volume.watch.begin();
        sync_dir(&volume.chunk_dir(chunk)).map_err(|e| self.fault(volume, Access::Sync, e))?;
        volume.check()
    }

    /// The recent sync latency of the disks.
    pub fn sync_latency(&self) -> SyncLatency {
        self.sync_latency.sync_latency(Instant::now())
    }

    /// Runs a write. An error marks the volume as failed, unless the disk is only full.
    fn write<T>(&self, volume: &Volume, write: impl FnOnce() -> io::Result<T>) -> Result<T, StoreError> {
        volume.check()?;
        #[cfg(test)]
        self.faults.take(Access::Write).map_or(Ok(()), Err).map_err(|e| self.fault(volume, Access::Write, e))?;
        let _pending = volume.watch.begin();
        write().map_err(|e| self.fault(volume, Access::Write, e))
    }

    /// Classifies a disk error, and decides whether it fails the volume.
    fn fault(&self, volume: &Volume, access: Access, source: io::Error) -> StoreError {
        if error::is_shortage(&source) {
            return StoreError::opening(source);
        }
        // After a failed sync, the kernel may drop the dirty pages and report success for the next attempt. A failed
        // sync therefore fails the volume even if the disk is only full.
        if access == Access::Write && error::is_full(&source) {
            volume.note_refusal(&source);
            return StoreError::NoSpace;
        }
        let what = if access == Access::Write { "write" } else { "sync" };
        self.fail_volume(volume, format!("{what}: {source}"))
    }

    fn fail_volume(&self, volume: &Volume, reason: String) -> StoreError {
        if volume.latch(reason.clone()) {
            self.chunks.lose_volume(volume.number);
            if let Err(error) = self.register.lock().set_failed(volume.path(), &reason) {
                error!(volume = %volume.path().display(), %error, "cannot record the volume failure on disk");
            }
        }
        StoreError::VolumeFailed { path: volume.path().to_owned(), reason }
    }
}

/// Every directory that the datanode uses, including the volumes that were added while it ran.
pub fn directories(config: &Config) -> anyhow::Result<Vec<PathBuf>> {
    let register = Register::load(&config.data_dir)?;
    let added = register.volumes().iter().filter(|known| known.added).map(|known| known.path.clone());
    Ok(config.volume_dirs().into_iter().chain(added).chain([config.data_dir.clone()]).collect())
}

/// The volumes that the datanode opens at its start.
pub fn volumes_in_use(config: &Config) -> anyhow::Result<Vec<PathBuf>> {
    Ok(volume_dirs(config, &Register::load(&config.data_dir)?))
}

/// Unregisters the default volume if the configuration has other volumes in its place and it has no chunk files.
/// `dfs cluster new` registers that volume before the machine's disks are known. The directory itself stays.
pub fn forget_unused_default_volume(config: &Config) -> anyhow::Result<()> {
    let dir = config.default_volume();
    if config.volume_dirs().contains(&dir) {
        return Ok(());
    }
    // A volume that is unmounted, locked or in use could hold data.
    let open = |dir: &Path| DataDir::open(dir, config.identity());
    let (Ok(_lock), Ok(data_dir)) = (open(&config.data_dir), open(&dir)) else { return Ok(()) };
    for name in ["chunks", "trash"] {
        if encrypted::has_files(&data_dir.contents().join(name))? {
            return Ok(());
        }
    }
    // The registered path can be one on the administrator's machine, so only the disk ID identifies the volume.
    let (mut register, disk) = (Register::load(&config.data_dir)?, format!("{:016x}", data_dir.disk()));
    let unused = register.volumes().iter().find(|known| known.disk == disk && !known.added && !known.retired);
    if let Some(path) = unused.map(|known| known.path.clone()) {
        register.forget(&path)?;
    }
    Ok(())
}

fn volume_dirs(config: &Config, register: &Register) -> Vec<PathBuf> {
    let configured = config.volume_dirs();
    let added = register.volumes().iter().filter(|known| known.added && !configured.contains(&known.path));
    let all = configured.iter().chain(added.map(|known| &known.path));
    all.filter(|dir| !register.known(dir).is_some_and(|known| known.retired)).cloned().collect()
}

/// Opens one volume, according to the register and the state of its directory.
fn open_volume(
    config: &Config,
    encryption: &Encryption,
    register: &mut Register,
    number: usize,
    dir: PathBuf,
) -> anyhow::Result<Volume> {
    let known = register.known(&dir);
    if let Some(Known { failed: Some(reason), .. }) = known {
        return Ok(Volume::failed(number, dir, reason.clone()));
    }
    if let Some(reason) = adopt::departure(config.identity(), register, &dir) {
        return Ok(Volume::failed(number, dir, reason));
    }
    if known.is_some()
        && let Err(error) = encryption.unlock(&dir)
    {
        let volume = Volume::absent(number, dir, error.to_string());
        volume.set_locked(Some(error.to_string()));
        return Ok(volume);
    }
    let data_dir = match known {
        Some(_) => match DataDir::open(&dir, config.identity()) {
            Err(error @ DataDirError::Empty(_)) => {
                let reason = format!("{error}; the volume will be used again once it is mounted");
                return Ok(Volume::absent(number, dir, reason));
            }
            Err(error @ (DataDirError::Io { .. } | DataDirError::Damaged { .. })) => {
                return Ok(Volume::failed(number, dir, error.to_string()));
            }
            other => other?,
        },
        None => open_data_dir(config, encryption, &dir)?,
    };
    match register.found(&dir, data_dir.disk()).context("cannot register the volume")? {
        Found::Known(None) => {}
        Found::Known(Some(reason)) => return Ok(Volume::failed(number, dir, reason)),
        Found::Stranger => bail!("{} contains a different volume than the one registered for this path", dir.display()),
    }
    let mounted = !is_on_system_disk(&dir);
    if register.known(&dir).is_some_and(|known| known.mounted != mounted) {
        register.change(&dir, |known| known.mounted = mounted).context("cannot register the volume")?;
    }
    Ok(encrypted::encrypt_if_empty(encryption, data_dir, config.identity())
        .and_then(|data_dir| Volume::open(number, data_dir, config.reserve_bytes))
        .unwrap_or_else(|error| Volume::failed(number, dir, format!("initialization failed: {error}"))))
}

/// Opens a directory of this datanode, or creates it if that is allowed.
fn open_data_dir(config: &Config, encryption: &Encryption, dir: &Path) -> anyhow::Result<DataDir> {
    if config.must_exist {
        encryption.unlock(dir)?;
        return Ok(DataDir::open(dir, config.identity())?);
    }
    Ok(encryption.prepare(dir)?.create_or_open(dir, config.identity())?)
}

#[cfg(test)]
mod faults {
    //! Injects disk errors for tests.

    use std::io;

    use parking_lot::Mutex;

    use super::Access;

    /// The planned errors, each with the number of accesses of its kind that succeed before it.
    #[derive(Default)]
    pub struct Faults {
        planned: Mutex<Vec<(Access, usize, i32)>>,
        /// The chunk files that were opened to find out what they hold.
        pub examined: std::sync::atomic::AtomicUsize,
    }

    impl Faults {
        /// The next access of this kind fails with this errno.
        pub fn plan(&self, access: Access, errno: rustix::io::Errno) {
            self.plan_after(access, 0, errno);
        }

        /// After `passed` more accesses of this kind, the next one fails with this errno.
        pub fn plan_after(&self, access: Access, passed: usize, errno: rustix::io::Errno) {
            self.planned.lock().push((access, passed, errno.raw_os_error()));
        }

        pub fn take(&self, access: Access) -> Option<io::Error> {
            let mut planned = self.planned.lock();
            let at = planned.iter().position(|(kind, ..)| *kind == access)?;
            if planned[at].1 > 0 {
                planned[at].1 -= 1;
                return None;
            }
            Some(io::Error::from_raw_os_error(planned.remove(at).2))
        }
    }
}

#[cfg(test)]
mod tests;
