//! Conversions between the types of fuser and those of dfs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dfs_client::Space;
use dfs_proto::limits::{FRAME_MAX, NAME_MAX};
use dfs_proto::msg::locks::{self, LockClaim, LockMode, LockRange, LockSpace};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{Attr, FileKind, InodeId, SetTime, Timestamp};
use fuser::{
    FileAttr, FileHandle, FileType, Generation, INodeNo, LockOwner, LockType, ReplyLock, ReplyStatfs, TimeOrNow,
};

use crate::fs::errno::Errno;
use crate::fs::handles::HandleId;
use crate::fs::locks::LockRequest;

/// The block size that `statfs` reports. Programs multiply by it, so any usual value works.
const STATFS_BLOCK_BYTES: u32 = 4096;

/// The number of free inodes that `statfs` reports. Only the namenodes' disks limit the real number.
const FREE_FILES: u64 = 1 << 40;

pub fn node(inode: InodeId) -> INodeNo {
    INodeNo(inode.0)
}

/// Lets the kernel distinguish two lives of one inode number. Numbers are never reused, but a removed directory can
/// return from the trash. A kernel in which a process still uses the directory considers it dead. The restored
/// directory has a new birth time, which serves as its generation.
pub fn generation(attr: &FileAttr) -> Generation {
    let since_1970 = attr.crtime.duration_since(UNIX_EPOCH).unwrap_or_default();
    match attr.kind {
        FileType::Directory if attr.ino != INodeNo::ROOT => Generation(since_1970.as_nanos() as u64),
        _ => Generation(0),
    }
}

pub fn handle_in(handle: FileHandle) -> HandleId {
    HandleId(handle.0)
}

pub fn handle_out(handle: HandleId) -> FileHandle {
    FileHandle(handle.0)
}

/// The kernel's value for the last lockable byte. The mount treats it as including all later bytes.
const LOCK_END: u64 = i64::MAX as u64;

pub fn lock_request(
    space: LockSpace,
    owner: LockOwner,
    start: u64,
    end: u64,
    kind: LockType,
    process: u32,
) -> LockRequest {
    let mode = match kind {
        LockType::Read => Some(LockMode::Shared),
        LockType::Write => Some(LockMode::Exclusive),
        LockType::Unlock => None,
    };
    let last = if end >= LOCK_END { u64::MAX } else { end };
    LockRequest {
        owner: locks::LockOwner { space, number: owner.0 },
        range: LockRange { first: start, last },
        mode,
        process,
    }
}

pub fn found_lock(reply: ReplyLock, found: Option<LockClaim>) {
    match found {
        None => reply.locked(0, 0, LockType::Unlock, 0),
        Some(claim) => {
            let kind = match claim.mode {
                LockMode::Shared => LockType::Read,
                LockMode::Exclusive => LockType::Write,
            };
            reply.locked(claim.range.first, claim.range.last.min(LOCK_END), kind, claim.process);
        }
    }
}

/// What `mknod` creates. Fails with EINVAL for a type that has its own system call.
pub fn new_node(kind: FileType, device: u32) -> Result<NewNode, Errno> {
    match kind {
        FileType::RegularFile => Ok(NewNode::File),
        FileType::NamedPipe => Ok(NewNode::Special(FileKind::Fifo, 0)),
        FileType::Socket => Ok(NewNode::Special(FileKind::Socket, 0)),
        FileType::CharDevice => Ok(NewNode::Special(FileKind::CharDevice, device)),
        FileType::BlockDevice => Ok(NewNode::Special(FileKind::BlockDevice, device)),
        FileType::Directory | FileType::Symlink => Err(Errno::INVALID),
    }
}

pub fn file_type(kind: FileKind) -> FileType {
    match kind {
        FileKind::File => FileType::RegularFile,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Fifo => FileType::NamedPipe,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

pub fn file_attr(attr: &Attr) -> FileAttr {
    FileAttr {
        ino: node(attr.inode),
        size: attr.size_bytes,
        blocks: attr.mapped_bytes.div_ceil(512),
        atime: system_time(attr.atime),
        mtime: system_time(attr.mtime),
        ctime: system_time(attr.ctime),
        crtime: system_time(attr.crtime),
        kind: file_type(attr.kind),
        perm: attr.mode,
        nlink: attr.nlink,
        uid: attr.uid,
        gid: attr.gid,
        rdev: attr.rdev,
        // Programs size their buffers by this, and a read has to fetch and verify a whole frame anyway.
        blksize: FRAME_MAX,
        flags: 0,
    }
}

/// The inode number that `stat` shows for a file in a snapshot. It is the same in all snapshots in which the file is
/// unchanged, so that backup programs skip the file. It differs otherwise, and from the present file's, because `diff` and
/// `cp` take equal numbers for one file. Backup programs store it, so the formula must not change.
pub fn stable_number(attr: &Attr) -> Option<INodeNo> {
    let (_, own) = attr.inode.snapshot().filter(|_| attr.kind != FileKind::Directory)?;
    let fields = [own.0, attr.version, attr.ctime.secs as u64, attr.ctime.nanos.into()].map(u64::to_be_bytes);
    let digest = u64::from_be_bytes(*blake3::hash(fields.as_flattened()).as_bytes().first_chunk()?);
    Some(INodeNo((digest >> 2) | (1 << 62)))
}

/// The attributes of an inode of which only the number and the type matter.
pub fn bare_attr(ino: INodeNo, kind: FileType) -> FileAttr {
    FileAttr {
        ino,
        size: 0,
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind,
        perm: 0,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: FRAME_MAX,
        flags: 0,
    }
}

pub fn statfs(reply: ReplyStatfs, stat: Space) {
    let block = u64::from(STATFS_BLOCK_BYTES);
    let free = stat.free_bytes / block;
    let total = stat.total_bytes / block;
    let free_files = stat.free_files.unwrap_or(FREE_FILES);
    let files = stat.files.saturating_add(free_files);
    reply.statfs(total, free, free, files, free_files, STATFS_BLOCK_BYTES, NAME_MAX as u32, STATFS_BLOCK_BYTES);
}

/// A time that `SystemTime` cannot hold becomes 1970.
fn system_time(time: Timestamp) -> SystemTime {
    let whole = Duration::from_secs(time.secs.unsigned_abs());
    let seconds = if time.secs < 0 { UNIX_EPOCH.checked_sub(whole) } else { UNIX_EPOCH.checked_add(whole) };
    seconds.and_then(|time_| time_.checked_add(Duration::from_nanos(time.nanos.into()))).unwrap_or(UNIX_EPOCH)
}

pub fn set_time(time: TimeOrNow) -> SetTime {
    match time {
        TimeOrNow::Now => SetTime::Now,
        TimeOrNow::SpecificTime(time) => SetTime::At(requested_time(time)),
    }
}

/// The nanoseconds count forward, also before 1970.
fn requested_time(time: SystemTime) -> Timestamp {
    const SECOND: i128 = 1_000_000_000;
    let nanos = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos() as i128,
        Err(before) => -(before.duration().as_nanos() as i128),
    };
    Timestamp { secs: nanos.div_euclid(SECOND) as i64, nanos: nanos.rem_euclid(SECOND) as u32 }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn time_before_1970_counts_its_nanoseconds_forward() {
        let time = system_time(Timestamp { secs: -2, nanos: 800_000_000 });
        assert_eq!(UNIX_EPOCH.duration_since(time).unwrap(), Duration::from_millis(1200));
    }

    #[test]
    fn a_requested_time_before_1970_is_what_the_kernel_sent() {
        // What fuser makes of (-2 s, 800 ms).
        let time = UNIX_EPOCH - Duration::from_millis(1200);
        assert_eq!(requested_time(time), Timestamp { secs: -2, nanos: 800_000_000 });
    }

    #[test]
    fn half_a_block_is_shown_as_a_block() {
        let zero = Timestamp::default();
        let attr = Attr {
            inode: InodeId(3),
            kind: FileKind::File,
            mode: 0o4755,
            nlink: 1,
            uid: 7,
            gid: 8,
            rdev: 0,
            size_bytes: 1 << 40,
            mapped_bytes: 513,
            atime: zero,
            mtime: zero,
            ctime: zero,
            crtime: zero,
            version: 1,
            replication: 3,
            xattrs: dfs_proto::XattrKinds::NONE,
        };
        let shown = file_attr(&attr);
        assert_eq!((shown.size, shown.blocks, shown.perm), (1 << 40, 2, 0o4755));
    }

    proptest! {
        #[test]
        fn no_stored_time_stops_the_mount(secs in any::<i64>(), nanos in 0..1_000_000_000u32) {
            system_time(Timestamp { secs, nanos });
        }

        #[test]
        fn a_time_comes_back_as_it_was_set(secs in -i64::MAX..i64::MAX, nanos in 0..1_000_000_000u32) {
            let time = Timestamp { secs, nanos };
            assert_eq!(requested_time(system_time(time)), time);
        }
    }
}
