//! Reads the attributes of local files and the entries of directories, and leaves their access times alone.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use dfs_proto::{FileKind, Timestamp};
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, StatxFlags, StatxTimestamp, makedev, statx};
use rustix::io::Errno;

use super::reach;
use crate::transfer::tree::{Access, Meta, Node};

pub fn stat(path: &Path, follow: bool) -> io::Result<Node> {
    let (flags, access) =
        if follow { (AtFlags::empty(), Access::Followed) } else { (AtFlags::SYMLINK_NOFOLLOW, Access::Direct) };
    let meta = reach(path, |path| meta_at(CWD, path, flags))?;
    Ok(Node { path: path.to_owned(), meta: Meta { access, ..meta } })
}

pub fn meta_of(file: impl AsFd) -> io::Result<Meta> {
    meta_at(file, Path::new(""), AtFlags::EMPTY_PATH)
}

/// As `meta_of`, but a network file system asks its server instead of its cache.
pub fn current_meta_of(file: impl AsFd) -> io::Result<Meta> {
    meta_at(file, Path::new(""), AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC)
}

fn meta_at(dir: impl AsFd, path: &Path, flags: AtFlags) -> io::Result<Meta> {
    let stat = statx(dir, path, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME)?;
    let time = |at: StatxTimestamp| Timestamp { secs: at.tv_sec, nanos: at.tv_nsec };
    Ok(Meta {
        id: (makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino),
        kind: match FileType::from_raw_mode(stat.stx_mode.into()) {
            FileType::RegularFile => FileKind::File,
            FileType::Directory => FileKind::Directory,
            FileType::Symlink => FileKind::Symlink,
            FileType::Fifo => FileKind::Fifo,
            FileType::Socket => FileKind::Socket,
            FileType::CharacterDevice => FileKind::CharDevice,
            FileType::BlockDevice | FileType::Unknown => FileKind::BlockDevice,
        },
        mode: stat.stx_mode & 0o7777,
        uid: stat.stx_uid,
        gid: stat.stx_gid,
        nlink: stat.stx_nlink,
        // The kernel's 32-bit encoding is the lower half of the C library's.
        rdev: makedev(stat.stx_rdev_major, stat.stx_rdev_minor) as u32,
        size_bytes: stat.stx_size,
        data_bytes: stat.stx_size.min(stat.stx_blocks.saturating_mul(512)),
        atime: time(stat.stx_atime),
        mtime: time(stat.stx_mtime),
        ctime: time(stat.stx_ctime),
        born: (stat.stx_mask & StatxFlags::BTIME.bits() != 0).then(|| time(stat.stx_btime)),
        replication: None,
        may_have_xattrs: true,
        may_have_acl: true,
        access: Access::Direct,
    })
}

/// Opens a file or directory so that reading it keeps its access time. Linux allows that only to its owner and to root.
pub fn open_to_read(node: &Node, flags: OFlags) -> io::Result<OwnedFd> {
    let flags = flags | OFlags::RDONLY | OFlags::NOCTTY | OFlags::CLOEXEC;
    let open = |flags| reach(&node.path, |path| rustix::fs::open(path, flags, Mode::empty()));
    let user = rustix::process::geteuid();
    if user.is_root() || user.as_raw() == node.meta.uid {
        match open(flags | OFlags::NOATIME) {
            // Root of a user namespace lacks the right for the files of other users.
            Err(Errno::PERM) => {}
            opened => return Ok(opened?),
        }
    }
    Ok(open(flags)?)
}

/// The names in a directory, without `.` and `..`.
pub struct Names(Dir);

impl Names {
    pub fn of(dir: &Node) -> io::Result<Names> {
        Ok(Names(Dir::new(open_to_read(dir, OFlags::DIRECTORY)?)?))
    }

    pub fn meta(&self, name: &OsStr) -> io::Result<Meta> {
        meta_at(self.0.fd()?, Path::new(name), AtFlags::SYMLINK_NOFOLLOW)
    }
}

impl Iterator for Names {
    type Item = io::Result<OsString>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.find_map(|entry| match entry {
            Ok(entry) if matches!(entry.file_name().to_bytes(), b"." | b"..") => None,
            Ok(entry) => Some(Ok(OsStr::from_bytes(entry.file_name().to_bytes()).to_owned())),
            Err(error) => Some(Err(error.into())),
        })
    }
}
