//! Keeps a namenode running on a nearly full disk.
//!
//! A namenode that cannot write its log stops, and users can delete files only while it runs. So it refuses changes
//! that grow the state while RocksDB still has space for a flush and a compaction, and accepts all others. It also
//! holds a reserve file, which it releases when the disk is almost full and creates again when there is space.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dfs_proto::msg::admin::NamenodeDisk;
use dfs_proto::{ErrorKind, NodeId, WireError};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;
use tracing::{error, info};

use super::StoreError;

/// Enough for a few minutes of deletions, while Raft snapshots are postponed.
const RESERVE_BYTES: u64 = 32 << 20;
/// On a small disk the reserve is at most this fraction.
const PART_OF_DISK: u64 = 16;
/// Free space for flushing the memtables of the state (128 MiB) and of the log (64 MiB): a failed flush ends the
/// process. It is less than what a datanode on the same disk leaves free.
const HEADROOM_BYTES: u64 = 192 << 20;
/// On a small disk the headroom is at most this fraction.
const HEADROOM_PART_OF_DISK: u64 = 5;
/// Stepwise compactions leave this fraction of the headroom to the writes that continue meanwhile.
const MARGIN_PART_OF_HEADROOM: u64 = 12;

/// The size of a namenode's disk and its free space, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub free: u64,
    pub total: u64,
}

impl DiskSpace {
    pub(super) fn of(dir: &Path) -> io::Result<DiskSpace> {
        let stat = statvfs(dir)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(DiskSpace { free: bytes(stat.f_bavail), total: bytes(stat.f_blocks) })
    }

    pub(super) fn headroom(self) -> u64 {
        HEADROOM_BYTES.min(self.total / HEADROOM_PART_OF_DISK)
    }

    pub(super) fn margin(self) -> u64 {
        self.headroom() / MARGIN_PART_OF_HEADROOM
    }
}

#[derive(Debug)]
pub struct Reserve {
    dir: PathBuf,
    short: AtomicBool,
    last_seen: Mutex<Option<DiskSpace>>,
    /// The free space that the next stepwise compaction needs. It replaces the headroom if it is larger.
    compaction_bytes: AtomicU64,
    /// The name of another namenode whose disk is nearly full, and without which no majority has space.
    short_peer: Mutex<Option<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Nothing,
    GiveUp,
    Take,
}

/// Decides whether to take or release a reserve of `size` bytes. It is released when less than a quarter of its size is
/// free, and taken when twice its size is free. The gap prevents flapping.
fn decide(free: u64, held: bool, size: u64) -> Step {
    match held {
        true if free < size / 4 => Step::GiveUp,
        false if free >= 2 * size => Step::Take,
        _ => Step::Nothing,
    }
}

/// Whether growth is refused. A shortage ends only with an eighth of the headroom to spare, so that it does not flap.
fn lacks_headroom(space: DiskSpace, compaction_bytes: u64, was_short: bool) -> bool {
    let headroom = space.headroom().max(compaction_bytes);
    space.free < headroom + if was_short { headroom / 8 } else { 0 }
}

impl Reserve {
    /// The reserve in a namenode's data directory. `look` creates its file.
    pub fn of(dir: &Path) -> Reserve {
        let (short, last_seen, compaction_bytes, short_peer) = Default::default();
        Reserve { dir: dir.to_owned(), short, last_seen, compaction_bytes, short_peer }
    }

    /// Measures the disk.
    pub fn space(&self) -> Result<DiskSpace, StoreError> {
        DiskSpace::of(&self.dir).map_err(super::io(&self.dir))
    }

    /// What `look` measured last.
    pub fn last_seen(&self) -> Option<DiskSpace> {
        *self.last_seen.lock()
    }

    /// Makes the shortage begin while the next compaction, which needs `bytes` of free space, still fits.
    pub fn keep_free(&self, bytes: u64) {
        self.compaction_bytes.store(bytes, Ordering::Relaxed);
    }

    pub fn set_short_peer(&self, name: Option<String>) {
        *self.short_peer.lock() = name;
    }

    /// Refuses to add metadata while the disk of a namenode that must store it is nearly full.
    pub fn admit_growth(&self) -> Result<(), WireError> {
        let message = match &*self.short_peer.lock() {
            _ if self.is_short() => "the leader namenode's disk is nearly full".to_owned(),
            Some(name) => format!("the disk of namenode {name} is nearly full"),
            None => return Ok(()),
        };
        Err(WireError::new(ErrorKind::NoSpace, message))
    }

    /// Whether this namenode's own disk is nearly full.
    pub fn is_short(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// The disk's status for administrators.
    pub fn disk(&self, node: NodeId) -> io::Result<NamenodeDisk> {
        let space = DiskSpace::of(&self.dir)?;
        Ok(NamenodeDisk {
            node,
            path: self.dir.display().to_string(),
            total_bytes: space.total,
            free_bytes: space.free,
            full: self.is_short(),
        })
    }

    /// Checks the free space, and takes or releases the reserve. Call it more often than the disk can fill.
    pub fn look(&self) -> io::Result<()> {
        let space = DiskSpace::of(&self.dir)?;
        *self.last_seen.lock() = Some(space);
        self.adjust(space.free, space.total, allocate)
    }

    fn adjust(&self, free: u64, total: u64, allocate: impl Fn(&File, u64) -> io::Result<()>) -> io::Result<()> {
        // First, so that it does not depend on whether the reserve can be taken.
        let compaction_bytes = self.compaction_bytes.load(Ordering::Relaxed);
        let short = lacks_headroom(DiskSpace { free, total }, compaction_bytes, self.is_short());
        match (self.short.swap(short, Ordering::Relaxed), short) {
            (false, true) => {
                error!(
                    free_bytes = free,
                    "this namenode's disk is nearly full; it stores no additional metadata until space is freed"
                )
            }
            (true, false) => info!(free_bytes = free, "this namenode's disk has enough free space again"),
            _ => {}
        }
        let (path, size) = (self.dir.join("reserve"), RESERVE_BYTES.min(total / PART_OF_DISK));
        match decide(free, path.exists(), size) {
            Step::GiveUp => fs::remove_file(&path),
            // A partial file would count as the whole reserve.
            Step::Take => {
                File::create(&path).and_then(|file| allocate(&file, size)).inspect_err(|_| _ = fs::remove_file(&path))
            }
            Step::Nothing => Ok(()),
        }
    }
}

fn allocate(mut file: &File, size: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, size) {
        // ext3, NFSv3 and older ZFS.
        Err(Errno::OPNOTSUPP) => io::copy(&mut io::repeat(0).take(size), &mut file).and_then(|_| file.sync_all()),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 400;

    #[test]
    fn the_reserve_is_given_up_late_and_taken_back_with_space_to_spare() {
        assert_eq!(decide(100, true, SIZE), Step::Nothing);
        assert_eq!(decide(99, true, SIZE), Step::GiveUp);
        // After the release, the reserve's own bytes count as free.
        assert_eq!(decide(99 + SIZE, false, SIZE), Step::Nothing);
        assert_eq!(decide(2 * SIZE, false, SIZE), Step::Take);
        assert_eq!(decide(SIZE, true, SIZE), Step::Nothing);
    }

    #[test]
    fn it_is_taken_where_there_is_space() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::of(dir.path());
        reserve.look().unwrap();
        assert!(dir.path().join("reserve").metadata().unwrap().len() >= 1 << 20);
        assert!(!reserve.is_short());
    }

    #[test]
    fn a_shortage_ends_even_if_the_reserve_cannot_be_allocated() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::of(dir.path());
        let unsupported = |_: &File, _: u64| Err(io::Error::from(Errno::OPNOTSUPP));
        reserve.adjust(40 << 20, 10 << 30, unsupported).unwrap();
        assert!(reserve.is_short());
        assert!(reserve.adjust(5 << 30, 10 << 30, unsupported).is_err());
        assert!(!reserve.is_short() && !dir.path().join("reserve").exists());
    }

    #[test]
    fn growth_is_refused_while_a_flush_still_fits() {
        let lacks_headroom = |free, total, was_short| lacks_headroom(DiskSpace { free, total }, 0, was_short);
        assert!(lacks_headroom(150 << 20, 1 << 30, false));
        assert!(!lacks_headroom(200 << 20, 1 << 40, false) && lacks_headroom(200 << 20, 1 << 40, true));
        assert!(!lacks_headroom(256 << 20, 1 << 40, true), "what a full datanode leaves");
        assert!(!lacks_headroom(100 << 20, 400 << 20, true), "a small disk");
    }

    #[test]
    fn growth_is_refused_while_the_next_compaction_still_fits() {
        let space = DiskSpace { free: 300 << 20, total: 1 << 40 };
        assert!(!lacks_headroom(space, 299 << 20, false) && lacks_headroom(space, 301 << 20, false));
    }
}
