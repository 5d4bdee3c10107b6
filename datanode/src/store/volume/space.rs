//! A volume's free space. The file system can run out of bytes or of inodes, and it can refuse a write although it shows
//! both as free. In each case the volume first purges its trash, and then counts as full.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dfs_proto::limits::{CHUNK_MAX, RESERVE_SHARE};
use dfs_proto::msg::node::VolumeProblem;
use parking_lot::Mutex;
use rustix::fs::StatVfs;
use tracing::{info, warn};

use super::{Purpose, Volume};
use crate::store::error::{StoreError, is_full};

/// New data leaves this many inodes free, for compaction, the replica index and the volume's small files.
const RESERVE_INODES: u64 = 16;

/// A volume that has refused a write takes new data again when a file of this size fits.
const TEST_BYTES: u64 = 4 << 20;

/// The most files that the volume purges between two test writes, because a few are enough if inodes are what it lacks.
const PURGED_PER_TEST_MAX: usize = 64;

/// On Btrfs, each purge for space costs a sync of the file system, so it frees at least this much.
const BTRFS_PURGE_BYTES_MIN: u64 = 16 << 20;

const BTRFS_MAGIC: u32 = 0x9123_683e;

#[derive(Default)]
pub(super) struct Space {
    reserve_bytes: u64,
    is_btrfs: bool,
    total_bytes: AtomicU64,
    /// The file system's free bytes and inodes at the last query, minus those taken since.
    bytes: AtomicU64,
    inodes: AtomicU64,
    /// The error with which the file system has refused a write, until a test write succeeds.
    refusal: Mutex<Option<String>>,
    /// The problem that the log named last.
    logged: Mutex<Option<VolumeProblem>>,
    /// Held while a thread purges for space, so that other threads wait for that space and do not purge more.
    purging: Mutex<()>,
    /// Btrfs shows the space of a purged file only after its next commit, which can be 30 s away.
    has_hidden_space: AtomicBool,
    /// The error of a failed sync of the file system. The next probe fails the volume with it.
    pub(super) sync_error: OnceLock<String>,
}

impl Space {
    pub(super) fn of(path: &Path, reserve_bytes: u64) -> io::Result<Space> {
        let is_btrfs = rustix::fs::statfs(path)?.f_type as u32 == BTRFS_MAGIC;
        Ok(Space { reserve_bytes, is_btrfs, ..Space::default() })
    }

    fn update(&self, stat: &StatVfs) {
        // Blocks that only root may use are neither used nor free, so they are not part of the size. On Btrfs, the same
        // difference is space for metadata, and it varies. The leader needs a constant size to recognise a shared disk.
        let for_root = if self.is_btrfs { 0 } else { stat.f_bfree.saturating_sub(stat.f_bavail) };
        self.total_bytes.store(stat.f_blocks.saturating_sub(for_root) * stat.f_frsize, Ordering::Relaxed);
        self.bytes.store(stat.f_bavail * stat.f_frsize, Ordering::Relaxed);
        // A file system without a limit on inodes reports that it has none.
        self.inodes.store(if stat.f_files == 0 { u64::MAX } else { stat.f_favail }, Ordering::Relaxed);
    }

    /// The bytes to leave free: the configured reserve, capped so that a small volume stays usable.
    fn reserve(&self) -> u64 {
        self.reserve_bytes.min(self.total_bytes.load(Ordering::Relaxed) / RESERVE_SHARE)
    }
}

impl Volume {
    pub fn total_bytes(&self) -> u64 {
        self.space.total_bytes.load(Ordering::Relaxed)
    }

    /// The bytes available for new chunks. This includes the trash, which is purged when space is needed.
    pub fn free_bytes(&self) -> u64 {
        if self.failed.get().is_some() || self.space_problem().is_some() { 0 } else { self.apparent_free_bytes() }
    }

    fn apparent_free_bytes(&self) -> u64 {
        (self.space.bytes.load(Ordering::Relaxed) + self.trash.bytes()).saturating_sub(self.space.reserve())
    }

    /// Why the volume counts as full, unless it simply lacks bytes.
    pub fn space_problem(&self) -> Option<VolumeProblem> {
        if self.space.inodes.load(Ordering::Relaxed).saturating_add(self.trash.files()) <= RESERVE_INODES {
            return Some(VolumeProblem::NoInodes);
        }
        self.space.refusal.lock().clone().map(|error| VolumeProblem::RefusesWrites { error })
    }

    /// Whether less than a tenth is free, or too little for two more chunks.
    pub fn is_short_of_space(&self) -> bool {
        self.free_bytes() < (self.total_bytes() / 10).max(2 * u64::from(CHUNK_MAX))
    }

    /// Whether truncating a file frees the unused part of a preallocation. Btrfs keeps an extent until all of it is unused.
    pub fn frees_preallocations(&self) -> bool {
        !self.space.is_btrfs
    }

    /// Reserves `bytes` of free space, and purges the trash if necessary.
    pub fn take_space(&self, bytes: u64, purpose: Purpose) -> Result<(), StoreError> {
        let reserve = if purpose == Purpose::Data { self.space.reserve() } else { 0 };
        take(&self.space.bytes, bytes, reserve, || self.make_space(reserve + bytes, 0))
    }

    /// Reserves the inode of a new file, and purges the trash if necessary.
    pub fn take_inode(&self, purpose: Purpose) -> Result<(), StoreError> {
        let reserve = if purpose == Purpose::Data { RESERVE_INODES } else { 0 };
        take(&self.space.inodes, 1, reserve, || self.make_space(0, reserve + 1))
    }

    /// Records that a write has failed for lack of space. The volume counts as full until `maintain_space` can write.
    pub fn note_refusal(&self, error: &io::Error) {
        *self.space.refusal.lock() = Some(error.to_string());
    }

    /// Refreshes the free space, purges the files that were moved to the trash before `trash_before_s`, and tests whether
    /// a refusal has ended.
    pub fn maintain_space(&self, trash_before_s: u64) -> io::Result<()> {
        self.refresh_space()?;
        self.empty_trash(trash_before_s)?;
        let is_refusing = self.space.refusal.lock().is_some();
        if is_refusing && !self.refuses_unexpectedly()? {
            *self.space.refusal.lock() = None;
        }
        let problem = self.space_problem();
        let logged = std::mem::replace(&mut *self.space.logged.lock(), problem.clone());
        match problem {
            _ if problem == logged => {}
            Some(problem) => warn!(volume = %self.path.display(), "volume {problem}"),
            None => info!(volume = %self.path.display(), "volume no longer refuses new files"),
        }
        Ok(())
    }

    /// Queries the file system's free space.
    pub fn refresh_space(&self) -> io::Result<()> {
        self.space.update(&rustix::fs::statvfs(&self.path)?);
        Ok(())
    }

    /// Purges the files that were moved to the trash before `before_s`. Returns the bytes freed.
    pub fn empty_trash(&self, before_s: u64) -> io::Result<u64> {
        let mut freed = 0;
        while let Some(bytes) = self.purge_oldest(before_s)? {
            freed += bytes;
        }
        if freed > 0 {
            // `free_bytes` counted these bytes as trash, and must now count them as free on the file system.
            self.refresh_space()?;
            if self.is_short_of_space() && self.reveal_space()? {
                self.refresh_space()?;
            }
        }
        Ok(freed)
    }

    /// Purges the trash, oldest first, until the file system has this many bytes and inodes free.
    fn make_space(&self, bytes: u64, inodes: u64) -> io::Result<()> {
        let _purging = self.space.purging.lock();
        loop {
            self.refresh_space()?;
            let missing_bytes = bytes.saturating_sub(self.space.bytes.load(Ordering::Relaxed));
            if missing_bytes == 0 && self.space.inodes.load(Ordering::Relaxed) >= inodes {
                return Ok(());
            }
            let least_bytes = if self.space.is_btrfs { BTRFS_PURGE_BYTES_MIN } else { 1 };
            if !self.reveal_space()? && !self.purge(missing_bytes.max(least_bytes), usize::MAX)? {
                // Another thread may have purged the last file meanwhile.
                return self.refresh_space();
            }
        }
    }

    /// Whether a test write fails although the file system shows space for it, even after purging the whole trash.
    fn refuses_unexpectedly(&self) -> io::Result<bool> {
        let path = self.incoming_dir().join("space-test");
        while self.apparent_free_bytes() >= TEST_BYTES {
            let pending = self.watch.begin();
            let written = fs::write(&path, vec![1u8; TEST_BYTES as usize]);
            // If the removal fails, the next test or the next start removes the file.
            let _ = fs::remove_file(&path);
            drop(pending);
            match written {
                Err(error) if is_full(&error) => {}
                other => return other.map(|()| false),
            }
            if !self.reveal_space()? && !self.purge(CHUNK_MAX.into(), PURGED_PER_TEST_MAX)? {
                return Ok(true);
            }
            self.refresh_space()?;
        }
        Ok(false)
    }

    /// Purges the oldest files until their sizes add up to `bytes`, but at most `files_max`. Returns whether it purged any.
    fn purge(&self, bytes: u64, files_max: usize) -> io::Result<bool> {
        let (mut freed, mut files) = (0, 0);
        while freed < bytes
            && files < files_max
            && let Some(size) = self.purge_oldest(u64::MAX)?
        {
            freed += size;
            files += 1;
        }
        Ok(files > 0)
    }

    fn purge_oldest(&self, before_s: u64) -> io::Result<Option<u64>> {
        let purged = self.trash.purge_oldest(before_s, &self.watch)?;
        if purged.is_some() && self.space.is_btrfs {
            self.space.has_hidden_space.store(true, Ordering::Relaxed);
        }
        Ok(purged)
    }

    /// Syncs the file system if it may be hiding the space of purged files. Returns whether it did.
    fn reveal_space(&self) -> io::Result<bool> {
        if !self.space.has_hidden_space.swap(false, Ordering::Relaxed) {
            return Ok(false);
        }
        let _pending = self.watch.begin();
        if let Err(errno) = rustix::fs::syncfs(File::open(&self.path)?) {
            let _ = self.space.sync_error.set(format!("sync: {errno}"));
            return Err(errno.into());
        }
        Ok(true)
    }
}

/// Subtracts `amount` from `free` if that leaves `reserve`. Otherwise it calls `make_space`, and tries once more.
fn take(
    free: &AtomicU64,
    amount: u64,
    reserve: u64,
    make_space: impl FnOnce() -> io::Result<()>,
) -> Result<(), StoreError> {
    let rest = |free: u64| (free >= reserve + amount).then(|| free - amount);
    let subtract = || free.try_update(Ordering::Relaxed, Ordering::Relaxed, rest).is_ok();
    if subtract() {
        return Ok(());
    }
    make_space().map_err(|source| StoreError::Io { what: "freeing disk space", source })?;
    subtract().then_some(()).ok_or(StoreError::NoSpace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_that_only_root_may_use_are_not_part_of_the_size() {
        let real = rustix::fs::statvfs("/").unwrap();
        let stat = StatVfs { f_frsize: 10, f_blocks: 100, f_bfree: 70, f_bavail: 65, f_files: 0, f_favail: 0, ..real };
        let space = Space::default();
        space.update(&stat);
        let figures = [&space.total_bytes, &space.bytes, &space.inodes].map(|figure| figure.load(Ordering::Relaxed));
        assert_eq!(figures, [950, 650, u64::MAX]);
    }
}
