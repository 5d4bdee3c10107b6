//! Adds, drains and replaces volumes while the datanode runs. Each decision is written to the register before it takes
//! effect, so that a restart finds the same volumes.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfs_proto::ChunkId;
use dfs_proto::class::Class;
use dfs_rpc::encryption::EncryptionError;
use dfs_rpc::{DataDir, DataDirError};
use tracing::{info, warn};

use super::choice::Target;
use super::chunk_file::ChunkFile;
use super::format::State;
use super::mounts::{self, is_on_system_disk};
use super::register::Register;
use super::volume::{Purpose, Volume};
use super::{Replica, Store, StoreError, open_volume};
use crate::config::Config;

/// Why a volume could not be added, drained or replaced.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("{} is not an absolute path", .0.display())]
    Relative(PathBuf),
    #[error("{} does not exist on this datanode's machine", .0.display())]
    Missing(PathBuf),
    #[error("{} is not a volume of this datanode", .0.display())]
    Unknown(PathBuf),
    #[error("{} is already a volume of this datanode", .0.display())]
    InUse(PathBuf),
    #[error("{} has not failed and still holds valid replicas", .0.display())]
    Working(PathBuf),
    #[error("{} is the only volume that accepts new chunks", .0.display())]
    Only(PathBuf),
    #[error("{} contains a different volume than the one that failed", .0.display())]
    OtherDisk(PathBuf),
    #[error("{} still contains the failed volume, not a new one", .0.display())]
    SameDisk(PathBuf),
    #[error("no disk is mounted at {}, which was on a separate disk before", .0.display())]
    NotMounted(PathBuf),
    #[error("the disk of {} is still not responding; make it respond, or restart the machine", .0.display())]
    Unresponsive(PathBuf),
    #[error("the datanode's configuration file gives {} the class {}; change it there", .0.display(), .1)]
    ClassConfigured(PathBuf, Class),
    #[error("{} is the directory of a datanode, not one of its volumes", .0.display())]
    NoChunks(PathBuf),
    #[error("{} is a volume of another cluster that was formed with the same keys", .0.display())]
    OtherForming(PathBuf),
    #[error("this datanode cannot adopt a volume before it has reached a namenode")]
    NotJoined,
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    #[error("cannot open the volume: {0}")]
    Open(String),
    #[error("cannot register the volume: {0}")]
    Register(#[from] io::Error),
}

/// A volume that appeared after the start.
#[derive(Clone, Copy, Debug)]
pub struct Late {
    number: usize,
    /// It was being drained.
    draining: bool,
}

/// The result of moving a replica to another volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Moved {
    Yes,
    /// No other volume has enough space.
    NoSpace,
    /// It was found damaged.
    Damaged(String),
    /// It is not sealed, or was changed or deleted meanwhile.
    NotNow,
    /// It already is on a suitable volume.
    Needless,
}

impl Store {
    /// Starts to use a directory: a new one, a failed volume that works again, one that is being drained, or one of another
    /// datanode. Returns the number of a volume that the caller must pass to `scan_added`.
    pub fn add_volume(&self, config: &Config, dir: &Path) -> Result<Option<usize>, VolumeError> {
        self.take_volume(config, dir, true)
    }

    fn take_volume(&self, config: &Config, dir: &Path, may_adopt: bool) -> Result<Option<usize>, VolumeError> {
        require_absolute(dir)?;
        self.require_responsive(dir)?;
        // Outside the lock, because a key command can hang.
        let prepared = self.encryption.prepare(dir)?;
        let mut register = self.register.lock();
        let old = self.volume_at(dir);
        if let Some(old) = &old
            && old.check().is_ok()
        {
            if !old.is_draining() {
                return Err(VolumeError::InUse(dir.to_owned()));
            }
            register.change(dir, |known| known.draining = false)?;
            old.set_draining(false);
            info!(volume = %dir.display(), "volume drain cancelled");
            return Ok(None);
        }
        if let Some(old) = &old {
            old.release();
        }
        if may_adopt {
            self.adopt(config.identity(), &register, dir)?;
        }
        if let Some(known) = register.known(dir).filter(|known| !known.retired).cloned() {
            // The volume has failed before. The same disk may return, but another disk must not be mistaken for it.
            let data_dir = DataDir::open(dir, config.identity())?;
            if format!("{:016x}", data_dir.disk()) != known.disk {
                return Err(VolumeError::OtherDisk(dir.to_owned()));
            }
            drop(data_dir);
            register.change(dir, |known| (known.failed, known.draining) = (None, false))?;
        } else if matches!(dir.try_exists(), Ok(false)) {
            // Creating it would put the volume on whichever disk holds its parent.
            return Err(VolumeError::Missing(dir.to_owned()));
        } else {
            // The volume is created before it is registered. A directory that was drained earlier may also be used
            // again.
            drop(prepared.create_or_open(dir, config.identity())?);
            register.forget(dir)?;
        }
        let number = self.volumes.read().len();
        let volume = open_volume(config, &self.encryption, &mut register, number, dir.to_owned())
            .map_err(|error| VolumeError::Open(format!("{error:#}")))?;
        if let Err(error) = volume.check() {
            return Err(VolumeError::Open(error.to_string()));
        }
        self.join_volume(&volume).map_err(|error| VolumeError::Open(error.to_string()))?;
        register.change(dir, |known| known.added = true)?;
        if let Some(old) = &old {
            old.retire();
            self.chunks.forget_volume(old.number);
        }
        // Volumes are added only under the register's lock, so the number is still the next one.
        self.volumes.write().push(Arc::new(volume));
        info!(volume = %dir.display(), number, "volume added");
        Ok(Some(number))
    }

    /// The other usable volumes on the file system that holds `dir`. The answer is `/` if a new volume in `dir` would
    /// start to use the system disk, or if the disk that `/etc/fstab` lists for it is not mounted.
    pub fn on_same_file_system(&self, dir: &Path) -> Vec<String> {
        if self.seems_unmounted(dir) {
            return vec!["/".to_owned()];
        }
        let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
        let Some(own) = device(dir) else { return Vec::new() };
        let others = self.responsive_volumes().filter(|volume| volume.path() != dir);
        let same = others.filter(|volume| device(volume.path()) == Some(own));
        same.map(|volume| volume.path().display().to_string()).collect()
    }

    /// Whether `dir` is empty, and probably belongs on a disk that is not mounted.
    fn seems_unmounted(&self, dir: &Path) -> bool {
        let is_empty = std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none());
        if is_empty && mounts::missing_mount(dir).is_some() {
            return true;
        }
        if !is_empty || !is_on_system_disk(dir) {
            return false;
        }
        // `take_volume` and `replace_volume` check the path of a failed volume themselves.
        let register = self.register.lock();
        register.volumes().iter().all(|known| known.retired || (known.mounted && known.path != dir))
    }

    /// Opens the volumes that were absent at the start and whose disks have been mounted since. Returns those that the
    /// caller must scan.
    pub fn take_late(&self, config: &Config) -> Vec<Late> {
        let take = |volume: Arc<Volume>| {
            let dir = volume.path();
            let draining = self.register.lock().known(dir).is_some_and(|known| known.draining);
            let taken = self.take_volume(config, dir, false);
            let number = taken
                .inspect_err(|error| warn!(volume = %dir.display(), %error, "cannot use a newly mounted volume"))
                .ok()?;
            // The flag must persist even if the datanode stops before `scan_late`.
            if draining && let Err(error) = self.register.lock().change(dir, |known| known.draining = true) {
                warn!(
                    volume = %dir.display(),
                    %error,
                    "cannot record that the volume is draining; the drain will not resume after a restart"
                );
            }
            number.map(|number| Late { number, draining })
        };
        self.volumes().into_iter().filter(|volume| volume.has_come()).filter_map(take).collect()
    }

    /// Scans a volume that appeared after the start, and then resumes its drain if there was one. The drain must wait,
    /// because an unscanned volume looks empty.
    pub fn scan_late(&self, late: Late) {
        self.scan_added(late.number);
        let volume = self.volumes.read().get(late.number).cloned();
        if let Some(volume) = volume.filter(|volume| late.draining && volume.check().is_ok())
            && let Err(error) = self.drain_volume(volume.path())
        {
            warn!(volume = %volume.path().display(), %error, "cannot resume draining a newly mounted volume");
        }
    }

    /// Scans an added volume. If it has failed before, its headers may not match its frames, so all its replicas become
    /// due for verification.
    pub fn scan_added(&self, number: usize) {
        let volume = self.volumes.read().get(number).cloned();
        if let Some(volume) = volume {
            self.scan_volume(&volume);
            self.chunks.distrust(|replica| replica.volume == number);
        }
    }

    /// Whether the chunk may be on a volume that has failed, is not mounted or has not been scanned yet.
    pub fn may_be_offline(&self, chunk: ChunkId) -> bool {
        // `add_volume` holds this lock while it exchanges a failed volume for its successor.
        let register = self.register.lock();
        let Some(replica) = self.chunks.get(chunk) else {
            return self.volumes().iter().any(|volume| volume.is_in_use() && !volume.is_scanned());
        };
        drop(register);
        let volume = self.volume_of(&replica);
        volume.check().is_err() || volume.watch.is_stalled() || volume.probe().is_err()
    }

    /// Starts to drain a volume. It then accepts no new replicas, and `drain` moves its replicas elsewhere. A failed
    /// volume has nothing to move, and is retired at once.
    pub fn drain_volume(&self, dir: &Path) -> Result<(), VolumeError> {
        require_absolute(dir)?;
        let mut register = self.register.lock();
        let volume = self.volume_at(dir).ok_or_else(|| VolumeError::Unknown(dir.to_owned()))?;
        let takes = |other: &Arc<Volume>| other.number != volume.number && other.is_writable();
        if !self.volumes().iter().any(takes) {
            return Err(VolumeError::Only(dir.to_owned()));
        }
        if volume.check().is_err() {
            return self.retire(&mut register, &volume);
        }
        register.change(dir, |known| known.draining = true)?;
        volume.set_draining(true);
        info!(volume = %dir.display(), "volume drain started");
        Ok(())
    }

    /// Replaces a failed volume with a new, empty disk at the same path. The datanode forgets the old volume's
    /// replicas, which left the digests when it failed.
    pub fn replace_volume(&self, config: &Config, dir: &Path) -> Result<Option<usize>, VolumeError> {
        require_absolute(dir)?;
        self.require_responsive(dir)?;
        let prepared = self.encryption.prepare(dir)?;
        {
            let mut register = self.register.lock();
            let old = self.volume_at(dir);
            if old.as_ref().is_some_and(|old| old.check().is_ok()) {
                return Err(VolumeError::Working(dir.to_owned()));
            }
            let known = register.known(dir).ok_or_else(|| VolumeError::Unknown(dir.to_owned()))?;
            // The file system below the mount point may have space too, but the volume must not use it.
            if known.mounted && (is_on_system_disk(dir) || mounts::lost_mount(register.dir(), dir).is_some()) {
                return Err(VolumeError::NotMounted(dir.to_owned()));
            }
            let known_disk = known.disk.clone();
            // This creates the volume if the directory is empty, and refuses a directory with other content.
            let data_dir = match prepared.create_or_open(dir, config.identity()) {
                // This process holds the lock, so the failed disk is still there.
                Err(DataDirError::InUse(dir)) => return Err(VolumeError::SameDisk(dir)),
                other => other?,
            };
            if format!("{:016x}", data_dir.disk()) == known_disk {
                return Err(VolumeError::SameDisk(dir.to_owned()));
            }
            register.forget(dir)?;
        }
        match self.add_volume(config, dir) {
            // `take_late` has found the new disk first, and its caller scans it.
            Err(VolumeError::InUse(_)) => Ok(None),
            added => added,
        }
    }

    /// The volumes that are being drained, with their replicas.
    pub fn draining(&self) -> Vec<(usize, Vec<ChunkId>)> {
        let chunks_on = |number| self.chunks.on_volume(number).into_iter().map(|(chunk, _)| chunk).collect();
        let draining = self.working_volumes().filter(|volume| volume.is_draining());
        draining.map(|volume| (volume.number, chunks_on(volume.number))).collect()
    }

    /// Retires a drained volume if it is empty, and returns whether it was.
    pub fn retire_volume(&self, number: usize) -> Result<bool, VolumeError> {
        let mut register = self.register.lock();
        let Some(volume) = self.volumes.read().get(number).cloned() else { return Ok(false) };
        // A volume that is still being scanned only looks empty, and so does one that is receiving a copy.
        let may_get_replicas = !volume.is_scanned() || self.copying.writes_to(number);
        if !volume.is_draining() || may_get_replicas || !self.chunks.on_volume(number).is_empty() {
            return Ok(false);
        }
        self.retire(&mut register, &volume).map(|()| true)
    }

    fn retire(&self, register: &mut Register, volume: &Volume) -> Result<(), VolumeError> {
        register.change(volume.path(), |known| (known.draining, known.retired) = (false, true))?;
        volume.retire();
        self.chunks.forget_volume(volume.number);
        self.labels.write().store(volume.path(), None)?;
        info!(volume = %volume.path().display(), "volume drained and retired");
        Ok(())
    }

    /// Moves a sealed replica to another volume of this datanode, and verifies every frame. The new file is durable and
    /// in the table before the old one goes to the trash, so a crash leaves at least one of them.
    pub fn move_replica(&self, chunk: ChunkId) -> Result<Moved, StoreError> {
        let Some(replica) = self.movable(chunk)? else { return Ok(Moved::NotNow) };
        let class = self.class_of(&self.volume_of(&replica));
        self.move_to(chunk, replica, Target { class: class.as_ref(), strict: false, from: Some(replica.volume) })
    }

    /// As `move_replica`, to a volume of this class. Returns `Needless` if the replica is on one.
    pub fn move_to_class(&self, chunk: ChunkId, class: &Class) -> Result<Moved, StoreError> {
        let Some(replica) = self.movable(chunk)? else { return Ok(Moved::NotNow) };
        if self.class_of(&self.volume_of(&replica)).as_ref() == Some(class) {
            return Ok(Moved::Needless);
        }
        self.move_to(chunk, replica, Target { class: Some(class), strict: true, from: Some(replica.volume) })
    }

    pub(super) fn movable(&self, chunk: ChunkId) -> Result<Option<Replica>, StoreError> {
        if self.would_stall(chunk) {
            return Ok(None);
        }
        Ok(self.check(chunk)?.filter(|replica| replica.state == State::Sealed && !replica.lost))
    }

    fn move_to(&self, chunk: ChunkId, replica: Replica, target: Target<'_>) -> Result<Moved, StoreError> {
        match self.choose_volume(u64::from(replica.len), target) {
            Err(StoreError::NoSpace) => Ok(Moved::NoSpace),
            volume => self.move_onto(chunk, replica, &volume?),
        }
    }

    pub(super) fn move_onto(
        &self,
        chunk: ChunkId,
        replica: Replica,
        volume: &Arc<Volume>,
    ) -> Result<Moved, StoreError> {
        let mut incoming = match self.begin_on(volume, chunk, replica.epoch, replica.len, Some(Purpose::Data)) {
            Err(StoreError::NoSpace) => return Ok(Moved::NoSpace),
            other => other?,
        };
        let file = ChunkFile::open_read_only(&self.volume_of(&replica).chunk_path(chunk), chunk)
            .map_err(StoreError::opening)?;
        let mut left = 0..replica.frames;
        while !left.is_empty() {
            let reason = match self.copy_batch(&mut incoming, &file, &mut left, u32::MAX) {
                Ok(()) => continue,
                Err(StoreError::Damaged { reason, .. }) => reason,
                Err(error @ (StoreError::WrongDigest { .. } | StoreError::NotContiguous { .. })) => error.to_string(),
                Err(StoreError::NoSpace) => return Ok(Moved::NoSpace),
                Err(error) => return Err(error),
            };
            let is_marked = self.found_damaged(chunk, &replica, incoming.have(), &reason);
            return Ok(if is_marked { Moved::Damaged(reason) } else { Moved::NotNow });
        }
        self.publish_moved(incoming, &replica)
    }

    /// Refuses a directory on which threads are blocked. Opening it would block too, and those threads could later change
    /// the files of the next volume at that path.
    fn require_responsive(&self, dir: &Path) -> Result<(), VolumeError> {
        let is_blocked = self.volumes().iter().any(|volume| volume.path() == dir && volume.watch.is_stalled());
        if is_blocked { Err(VolumeError::Unresponsive(dir.to_owned())) } else { Ok(()) }
    }

    /// Records where the volume's disk is mounted, for `replace_volume`.
    pub(super) fn record_mount_point(&self, volume: &Volume) {
        let register = self.register.lock();
        if let Err(error) = mounts::record(register.dir(), volume.path()) {
            warn!(volume = %volume.path().display(), %error, "cannot record the volume's mount point");
        }
    }

    /// The volume in use at a path.
    pub(super) fn volume_at(&self, dir: &Path) -> Option<Arc<Volume>> {
        self.volumes().into_iter().find(|volume| volume.is_in_use() && volume.path() == dir)
    }

    /// Moves the old file of a moved replica to the trash. The caller holds the gate, and the table refers to the new
    /// file.
    pub(super) fn leave_behind(&self, chunk: ChunkId, old: &Replica, now_s: u64) {
        let volume = self.volume_of(old);
        // If this fails, the next start finds both files and chooses between them.
        let trashed = self.write(&volume, || volume.move_to_trash(chunk, old.epoch, now_s));
        if let Err(error) = trashed.and_then(|()| self.sync_folder(&volume, chunk)) {
            warn!(%chunk, %error, "cannot delete the old file of a moved replica");
        }
    }
}

fn require_absolute(dir: &Path) -> Result<(), VolumeError> {
    dir.is_absolute().then_some(()).ok_or_else(|| VolumeError::Relative(dir.to_owned()))
}
