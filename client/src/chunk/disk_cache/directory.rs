//! The directory of the cache: its files, the lock and the usage counter that all processes share, and eviction.

use std::fs::{self, DirBuilder, File, Metadata, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

use super::WAIT;

/// A hit updates the time by which a file is evicted at most this often.
const TOUCH_INTERVAL: Duration = Duration::from_secs(1);

/// Between two attempts to get the lock. Another process usually holds it for one write to the page cache.
const LOCK_POLL: Duration = Duration::from_micros(500);

pub(super) struct Directory {
    pub path: PathBuf,
    size_bytes: u64,
    owner: u32,
    /// The threads of this process queue here, so that only one polls the lock.
    turn: Mutex<()>,
    /// The latest use of any segment that this process has evicted.
    pub evicted_up_to: Mutex<SystemTime>,
}

impl Directory {
    pub fn new(parent: &Path, size_bytes: u64) -> Directory {
        let owner = rustix::process::geteuid().as_raw();
        Directory {
            path: parent.join(format!("dfs-v1-{owner}")),
            size_bytes,
            owner,
            turn: Mutex::default(),
            evicted_up_to: Mutex::new(SystemTime::UNIX_EPOCH),
        }
    }

    pub fn kept_bytes(&self) -> u64 {
        after_eviction(self.size_bytes)
    }

    /// Opens a segment for reading, and marks it as used.
    pub fn open(&self, name: u128) -> io::Result<File> {
        let file = open(&self.path_of(name), false)?;
        let metadata = self.require_private(file.metadata()?)?;
        if !metadata.modified()?.elapsed().is_ok_and(|age| age < TOUCH_INTERVAL) {
            // A read-only disk still serves hits.
            let _ = file.set_modified(SystemTime::now());
        }
        Ok(file)
    }

    /// Makes room for `len` bytes, and runs `write` on a segment while no other thread or process writes.
    pub fn change(&self, name: u128, len: u64, write: impl Fn(&File) -> io::Result<()>) -> io::Result<()> {
        let _turn = self.turn.lock();
        let counter = self.lock()?;
        let mut used = match read_counter(&counter).filter(|used| used.saturating_add(len) <= self.size_bytes) {
            Some(used) => used,
            None => self.evict(self.kept_bytes())?,
        };
        let attempt = |used: u64| {
            // Counted first, in case the process dies.
            write_counter(&counter, used + len)?;
            let path = self.path_of(name);
            let file = open(&path, true).or_else(|_| create_parent(&path).and_then(|()| open(&path, true)))?;
            let before = disk_bytes(&self.require_private(file.metadata()?)?);
            write(&file)?;
            // Some file systems count the blocks only later. The next eviction corrects any excess.
            write_counter(&counter, used + disk_bytes(&file.metadata()?).saturating_sub(before).max(len))
        };
        match attempt(used) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) && used > 0 =>
            {
                used = self.evict(after_eviction(used).saturating_sub(len))?;
                attempt(used)
            }
            outcome => outcome,
        }
    }

    /// Returns the locked file of the counter. It is opened each time, because an administrator may delete the cache.
    fn lock(&self) -> io::Result<File> {
        let path = self.path.join("usage");
        let directory = || fs::symlink_metadata(&self.path);
        self.require_private(directory().or_else(|_| create_parent(&path).and_then(|()| directory()))?)?;
        let (file, started) = (open(&path, true)?, Instant::now());
        self.require_private(file.metadata()?)?;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) if started.elapsed() < WAIT => std::thread::sleep(LOCK_POLL),
                Err(TryLockError::WouldBlock) => return Err(io::ErrorKind::TimedOut.into()),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }

    /// Removes the least recently used segments until at most `kept_bytes` are left, and returns what is left.
    fn evict(&self, kept_bytes: u64) -> io::Result<u64> {
        let describe = |entry: fs::DirEntry| {
            let name = u128::from_str_radix(entry.file_name().to_str()?, 16).ok()?;
            let metadata = entry.metadata().ok()?;
            Some((metadata.modified().ok()?, name, disk_bytes(&metadata)))
        };
        let groups = fs::read_dir(&self.path)?.filter_map(|group| fs::read_dir(group.ok()?.path()).ok());
        let mut segments: Vec<_> = groups.flatten().filter_map(|entry| describe(entry.ok()?)).collect();
        segments.sort_unstable();
        let mut used: u64 = segments.iter().map(|(_, _, bytes)| bytes).sum();
        for (last_use, name, bytes) in segments {
            if used <= kept_bytes {
                break;
            }
            if fs::remove_file(self.path_of(name)).is_ok() {
                used -= bytes;
                let mut latest = self.evicted_up_to.lock();
                *latest = last_use.max(*latest);
            }
        }
        Ok(used)
    }

    fn path_of(&self, name: u128) -> PathBuf {
        self.path.join(format!("{:x}/{name:032x}", name >> 124))
    }

    /// Another user could otherwise read the cached data, or plant data with matching digests.
    fn require_private(&self, metadata: Metadata) -> io::Result<Metadata> {
        match metadata.uid() == self.owner && metadata.mode() & 0o077 == 0 {
            true => Ok(metadata),
            false => Err(io::Error::other("other users have access to it")),
        }
    }
}

/// An eviction lists the whole cache, so it frees a tenth at once.
fn after_eviction(bytes: u64) -> u64 {
    bytes - bytes / 10
}

fn open(path: &Path, write: bool) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    File::options().read(true).write(write).create(write).truncate(false).mode(0o600).custom_flags(flags).open(path)
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| DirBuilder::new().recursive(true).mode(0o700).create(parent))
}

fn disk_bytes(metadata: &Metadata) -> u64 {
    metadata.blocks() * 512
}

/// `None` if the counter is new or damaged.
fn read_counter(file: &File) -> Option<u64> {
    let mut fields = [[0; 8]; 2];
    file.read_exact_at(fields.as_flattened_mut(), 0).ok()?;
    let [used, complement] = fields.map(u64::from_le_bytes);
    (used == !complement).then_some(used)
}

fn write_counter(file: &File, used: u64) -> io::Result<()> {
    file.write_all_at([used, !used].map(u64::to_le_bytes).as_flattened(), 0)
}
