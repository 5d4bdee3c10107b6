//! One volume: its directories, its free space, its trash, and the failure flag that a disk error sets.

mod space;

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirEntryExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use dfs_proto::msg::node::VolumeStatus;
use dfs_proto::{ChunkId, Epoch};
use dfs_rpc::{DataDir, encryption};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatVfsMountFlags, Timespec, Timestamps, UTIME_NOW, openat, renameat};
use tokio::time::Instant;
use tracing::{error, warn};

use super::bulk::Bulk;
use super::error::StoreError;
use super::index::{self, Index};
use super::trash::Trash;
use super::watch::Watchdog;
use space::Space;

/// The number of directories under `chunks/`. It keeps each one small enough for any file system.
const FANOUT: u64 = 256;

/// What space is reserved for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// New data, which may not use the reserve.
    Data,
    /// The live data of mostly dead chunks. It may use the reserve, because compaction frees more space than it takes.
    /// Otherwise a full disk would stay full of dead data.
    Compaction,
}

/// A directory that holds chunks.
pub struct Volume {
    /// The volume's index in the datanode's list.
    pub number: usize,
    path: PathBuf,
    /// Holds `chunks`, `incoming` and `trash`. It differs from `path` if the volume is encrypted.
    contents: PathBuf,
    /// Why the last attempt to unlock an absent volume failed.
    locked: Mutex<Option<String>>,
    /// Holds the directory's lock. It is `None` if the directory could not be opened, or is no longer in use.
    data_dir: Mutex<Option<DataDir>>,
    /// The device and inode of the directory's `IDENTITY` when the volume was opened, or `None` if it was not opened.
    identity: Option<(u64, u64)>,
    /// It was missing or locked when the node started.
    is_absent: bool,
    /// All its replicas have been entered into the table.
    scanned: AtomicBool,
    /// The volume has been drained, or replaced by another disk. It keeps its number.
    retired: AtomicBool,
    failed: OnceLock<String>,
    pub bulk: Arc<Bulk>,
    /// When a writer last appended to a chunk here. Initially it is the time at which the volume was opened.
    last_append: Mutex<Instant>,
    /// The volume accepts no new replicas, and its replicas are being moved away.
    draining: AtomicBool,
    /// See `file_system_of`.
    pub file_system: Option<String>,
    space: Space,
    pub watch: Arc<Watchdog>,
    pub trash: Trash,
    pub index: Index,
}

impl Volume {
    /// Opens a volume whose identity has been checked. It creates missing subdirectories and removes unfinished copies.
    pub fn open(number: usize, data_dir: DataDir, reserve_bytes: u64) -> io::Result<Volume> {
        let (path, contents) = (data_dir.path().to_owned(), data_dir.contents());
        for folder in ["chunks", "incoming", "trash"] {
            let folder = contents.join(folder);
            fs::create_dir_all(&folder)?;
            // The chunks hold the files of all users, and the root directory of a disk is usually world-readable.
            fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
        }
        for number in 0..FANOUT {
            fs::create_dir_all(contents.join("chunks").join(format!("{number:02x}")))?;
        }
        sync_dir(&contents.join("chunks"))?;
        sync_dir(&contents)?;
        for entry in fs::read_dir(contents.join("incoming"))? {
            let entry = entry?;
            if entry.file_name() != index::NAME {
                fs::remove_file(entry.path())?;
            }
        }
        let identity = Some(identity_of(&path)?);
        let data_dir = Mutex::new(Some(data_dir));
        let file_system = file_system_of(&path).ok();
        let space = Space::of(&path, reserve_bytes)?;
        let volume = Volume { data_dir, identity, file_system, space, ..Volume::unopened(number, path, contents) };
        volume.index.open();
        volume.refresh_space()?;
        Ok(volume)
    }

    /// A volume whose directory is missing or empty. Its disk may be mounted later.
    pub fn absent(number: usize, path: PathBuf, reason: String) -> Volume {
        Volume { is_absent: true, ..Volume::failed(number, path, reason) }
    }

    /// Whether the directory of an absent volume now has an identity and is unlocked.
    pub fn has_come(&self) -> bool {
        self.is_awaited() && identity_of(&self.path).is_ok() && !self.lacks_key() && self.locked().is_none()
    }

    pub fn is_awaited(&self) -> bool {
        self.is_absent && self.is_in_use()
    }

    /// Records why an absent volume cannot be unlocked, and returns the previous reason.
    pub fn set_locked(&self, reason: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.locked.lock(), reason)
    }

    pub fn locked(&self) -> Option<String> {
        self.locked.lock().clone()
    }

    fn lacks_key(&self) -> bool {
        encryption::is_locked(&self.path).unwrap_or(false)
    }

    /// An unusable volume, which is kept so that it can be reported.
    pub fn failed(number: usize, path: PathBuf, reason: String) -> Volume {
        let volume = Volume::unopened(number, path.clone(), path);
        let _ = volume.failed.set(reason);
        volume
    }

    /// A volume whose disk did not respond at the start. `watch` shows whether that access still hangs.
    pub fn hanging(number: usize, path: PathBuf, watch: Arc<Watchdog>) -> Volume {
        Volume {
            watch,
            ..Volume::failed(number, path, "its disk did not respond when the datanode started".to_owned())
        }
    }

    fn unopened(number: usize, path: PathBuf, contents: PathBuf) -> Volume {
        Volume {
            number,
            trash: Trash::in_directory(contents.join("trash")),
            index: Index::in_directory(contents.join("incoming")),
            path,
            contents,
            locked: Mutex::new(None),
            data_dir: Mutex::new(None),
            identity: None,
            is_absent: false,
            scanned: AtomicBool::new(false),
            retired: AtomicBool::new(false),
            failed: OnceLock::new(),
            bulk: Arc::default(),
            last_append: Mutex::new(Instant::now()),
            draining: AtomicBool::new(false),
            file_system: None,
            space: Space::default(),
            watch: Arc::default(),
        }
    }

    pub fn note_append(&self, now: Instant) {
        *self.last_append.lock() = now;
    }

    pub fn last_append(&self) -> Instant {
        *self.last_append.lock()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn chunk_dir(&self, chunk: ChunkId) -> PathBuf {
        self.contents.join("chunks").join(format!("{:02x}", chunk.0 % FANOUT))
    }

    pub fn chunk_path(&self, chunk: ChunkId) -> PathBuf {
        self.chunk_dir(chunk).join(format!("{:016x}.chunk", chunk.0))
    }

    pub fn incoming_dir(&self) -> PathBuf {
        self.contents.join("incoming")
    }

    pub fn incoming_path(&self, chunk: ChunkId) -> PathBuf {
        self.incoming_dir().join(format!("{:016x}.copy", chunk.0))
    }

    /// Every chunk file with its inode number, from the directory entries alone. Other files are left alone.
    pub fn chunk_files(&self) -> io::Result<Vec<(ChunkId, u64)>> {
        let mut chunks = Vec::new();
        for number in 0..FANOUT {
            for entry in fs::read_dir(self.contents.join("chunks").join(format!("{number:02x}")))? {
                let entry = entry?;
                let name = entry.file_name();
                let is_its_path = |chunk: &ChunkId| {
                    chunk.0 % FANOUT == number && name.to_str() == Some(format!("{:016x}.chunk", chunk.0).as_str())
                };
                match chunk_of(Path::new(&name)).filter(is_its_path) {
                    Some(chunk) => chunks.push((chunk, entry.ino())),
                    None => warn!(path = %entry.path().display(), "ignoring a file that is not a chunk file"),
                }
            }
        }
        Ok(chunks)
    }

    pub fn is_scanned(&self) -> bool {
        self.scanned.load(Ordering::Acquire)
    }

    pub fn set_scanned(&self) {
        self.scanned.store(true, Ordering::Release);
    }

    /// Whether it accepts new chunks.
    pub fn is_writable(&self) -> bool {
        self.is_in_service() && !self.watch.is_stalled()
    }

    /// Whether it accepts new chunks, apart from a stall of its disk.
    pub fn is_in_service(&self) -> bool {
        !self.is_draining() && self.check().is_ok()
    }

    /// Fails if the volume has failed or is retired. The store calls this before every write and every acknowledgement.
    pub fn check(&self) -> Result<(), StoreError> {
        let retired = (!self.is_in_use()).then(|| "it has been retired".to_owned());
        match self.failed.get().cloned().or(retired) {
            None => Ok(()),
            Some(reason) => Err(StoreError::VolumeFailed { path: self.path.clone(), reason }),
        }
    }

    /// Atomically and durably replaces a small file at the top of the volume. If the disk has gone, this writes nothing into
    /// its mount point, which must be empty for the next disk.
    pub fn replace_file(&self, name: &str, text: &str) -> io::Result<()> {
        let _pending = self.watch.begin();
        let (dir, new) = (File::open(&self.path)?, format!("{name}.new"));
        let identity =
            File::from(openat(&dir, "IDENTITY", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?).metadata()?;
        if Some((identity.dev(), identity.ino())) != self.identity {
            return Err(io::Error::other("another disk is mounted at the volume's directory"));
        }
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC;
        let mut file = File::from(openat(&dir, &new, flags, Mode::from_raw_mode(0o666))?);
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        renameat(&dir, &new, &dir, name)?;
        dir.sync_all()
    }

    /// Whether the volume still belongs to the datanode, even if it has failed.
    pub fn is_in_use(&self) -> bool {
        !self.retired.load(Ordering::Acquire)
    }

    /// Retires the volume and unlocks its directory, so that another volume can take its path.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::Release);
        self.release();
    }

    /// Unlocks a failed volume's directory, so that it can be opened again.
    pub fn release(&self) {
        self.data_dir.lock().take();
    }

    /// Checks that the directory is still the one that was opened, and is writable. A disk that was pulled or unmounted
    /// leaves an empty or missing directory. The kernel may remount a disk read-only after an error.
    ///
    /// # Errors
    /// Returns the reason why the volume can no longer be trusted.
    pub fn probe(&self) -> Result<(), String> {
        if let Some(reason) = self.space.sync_error.get() {
            return Err(reason.clone());
        }
        let _pending = self.watch.begin();
        match identity_of(&self.path) {
            Ok(found) if Some(found) == self.identity => {}
            Ok(_) => return Err("a different file system is now mounted at its directory".to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err("its directory is missing, or its disk is no longer mounted".to_owned());
            }
            Err(error) => return Err(format!("cannot stat its directory: {error}")),
        }
        if self.contents != self.path && self.lacks_key() {
            return Err(format!("it is {}: its key was removed from the kernel", encryption::LOCKED));
        }
        let stat = rustix::fs::statvfs(&self.path).map_err(|error| format!("cannot query its file system: {error}"))?;
        if stat.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Err("its file system is mounted read-only".to_owned());
        }
        // A file system that has shut down after an error does not report that, but any write reveals it.
        match touch(&self.path) {
            Err(error) if !super::error::is_full(&error) && !super::error::is_shortage(&error) => {
                Err(format!("its file system is not writable: {error}"))
            }
            _ => Ok(()),
        }
    }

    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    pub fn set_draining(&self, draining: bool) {
        self.draining.store(draining, Ordering::Release);
    }

    /// Marks the volume as failed, after which this process acknowledges nothing on it. Returns whether this was the
    /// first such call.
    pub fn latch(&self, reason: String) -> bool {
        let first = self.failed.set(reason.clone()).is_ok();
        if first {
            error!(volume = %self.path.display(), reason, "volume has failed");
        }
        first
    }

    pub fn status(&self, chunks: u64) -> VolumeStatus {
        VolumeStatus {
            path: self.path.display().to_string(),
            total_bytes: self.total_bytes(),
            free_bytes: self.free_bytes(),
            chunks,
            failed: self.locked().or_else(|| self.failed.get().cloned()),
            draining: self.is_draining(),
        }
    }

    /// Moves a chunk file into the trash. Not synced: if a crash undoes it, the replica is reported
    /// again and deleted again.
    pub fn move_to_trash(&self, chunk: ChunkId, epoch: Epoch, now_s: u64) -> io::Result<()> {
        self.trash.put(&self.chunk_path(chunk), format!("{now_s}-{:016x}-{epoch}.chunk", chunk.0), now_s)
    }
}

/// A name that two directories have in common only if they share their space. It consists of the kernel's boot ID, the
/// device, and the highest ancestor with the same device and size. That distinguishes the project quotas of one file
/// system.
fn file_system_of(path: &Path) -> io::Result<String> {
    let space = |path: &Path| -> io::Result<(u64, u64)> {
        Ok((fs::metadata(path)?.dev(), rustix::fs::statvfs(path)?.f_blocks))
    };
    let (path, boot) = (fs::canonicalize(path)?, fs::read_to_string("/proc/sys/kernel/random/boot_id")?);
    let own = space(&path)?;
    let top = path.ancestors().take_while(|&above| space(above).is_ok_and(|other| other == own)).last();
    Ok(format!("{}-{:016x}-{:016x}", boot.trim(), own.0, fs::metadata(top.unwrap_or(&path))?.ino()))
}

/// Updates the timestamp of the directory's lock file.
fn touch(dir: &Path) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    Ok(rustix::fs::utimensat(CWD, dir.join("LOCK"), &times, AtFlags::empty())?)
}

/// Distinguishes the directory that was opened from one that has replaced it.
fn identity_of(path: &Path) -> io::Result<(u64, u64)> {
    let found = fs::metadata(path.join("IDENTITY"))?;
    Ok((found.dev(), found.ino()))
}

/// Makes the entries that were created in a directory, or moved into it, durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// The chunk that a path names: `<16 hexadecimal digits>.chunk`.
pub fn chunk_of(path: &Path) -> Option<ChunkId> {
    let digits = path.file_name()?.to_str()?.strip_suffix(".chunk")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok().map(ChunkId))?
}
