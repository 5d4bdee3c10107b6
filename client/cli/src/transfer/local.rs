//! The local file system as one side of a copy. A copy holds an `flock` on each temporary file that it writes.

mod file;
mod long_path;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use dfs_client::internal::files::keep;
use dfs_proto::limits::{READDIR_PAGE_MAX, XATTR_LIST_MAX, XATTR_VALUE_MAX};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, FileKind, Timestamp};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, RenameFlags, StatxAttributes, StatxFlags, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;

use self::file::{LocalReader, LocalWriter};
use self::long_path::{reach, reach_both};
use super::engine::Bridge;
use super::temporary::{self, RESUME_XATTR};
use super::tree::{
    Access, Change, Entries, FileId, Fingerprint, Meta, NewFile, Node, Reader, Readers, Tree, Writer, timestamp,
};
use crate::error::{Failure, Result};
use crate::operands::mounts::Devices;

pub struct LocalTree {
    bridge: Bridge,
    devices: Arc<Devices>,
}

impl LocalTree {
    pub fn new(devices: &Arc<Devices>, bridge: &Bridge) -> LocalTree {
        LocalTree { bridge: bridge.clone(), devices: Arc::clone(devices) }
    }
}

pub fn stat(path: &Path, follow: bool) -> io::Result<Node> {
    let meta = reach(path, |path| if follow { fs::metadata(path) } else { fs::symlink_metadata(path) })?;
    let access = if follow { Access::Followed } else { Access::Direct };
    Ok(Node { path: path.to_owned(), meta: Meta { access, ..meta_of(&meta) } })
}

fn meta_of(meta: &fs::Metadata) -> Meta {
    Meta {
        id: (meta.dev(), meta.ino()),
        kind: match meta.file_type() {
            kind if kind.is_file() => FileKind::File,
            kind if kind.is_dir() => FileKind::Directory,
            kind if kind.is_symlink() => FileKind::Symlink,
            kind if kind.is_fifo() => FileKind::Fifo,
            kind if kind.is_socket() => FileKind::Socket,
            kind if kind.is_char_device() => FileKind::CharDevice,
            _ => FileKind::BlockDevice,
        },
        mode: (meta.mode() & 0o7777) as u16,
        uid: meta.uid(),
        gid: meta.gid(),
        nlink: meta.nlink() as u32,
        // The kernel's 32-bit encoding is the lower half of the C library's.
        rdev: meta.rdev() as u32,
        size_bytes: meta.size(),
        data_bytes: meta.size().min(meta.blocks().saturating_mul(512)),
        atime: Timestamp { secs: meta.atime(), nanos: meta.atime_nsec() as u32 },
        mtime: Timestamp { secs: meta.mtime(), nanos: meta.mtime_nsec() as u32 },
        born: meta.created().ok().and_then(timestamp),
        replication: None,
        may_have_xattrs: true,
        may_have_acl: true,
        access: Access::Direct,
    }
}

fn failure(path: &Path, error: impl Into<io::Error>) -> Failure {
    let error = error.into();
    match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::of(ErrorKind::Exists, "already exists").at(temporary::shown(path)),
        _ => Failure::io(temporary::shown(path), &error),
    }
}

fn find(path: &Path, follow: bool) -> Result<Option<Node>> {
    match stat(path, follow) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some).map_err(|error| failure(path, error)),
    }
}

/// Standard output, if it is this file.
fn stdout_if(id: FileId) -> Option<fs::File> {
    let stdout = fs::File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    stdout.metadata().is_ok_and(|meta| meta_of(&meta).id == id).then_some(stdout)
}

/// The value of `RESUME_XATTR`. It includes the boot ID, because unsynced data may not survive a restart.
fn resume_mark(fingerprint: Fingerprint) -> Option<Vec<u8>> {
    Some([&fingerprint[..], &fs::read("/proc/sys/kernel/random/boot_id").ok()?].concat())
}

impl Tree for LocalTree {
    fn is_cluster(&self) -> bool {
        false
    }

    fn resolve(&self, path: &Path) -> Result<Option<Node>> {
        find(path, true)
    }

    fn child(&self, dir: &Node, name: &OsStr) -> Result<Option<Node>> {
        find(&dir.path.join(name), false)
    }

    fn list<'a>(&'a self, dir: &Node, wanted: &'a dyn Fn(&OsStr) -> bool) -> Entries<'a> {
        let path = dir.path.clone();
        let entries = match reach(&path, |path| fs::read_dir(path)) {
            Ok(entries) => entries,
            Err(error) => return Box::new(std::iter::once(Err(failure(&path, error)))),
        };
        Box::new(entries.filter_map(move |entry| {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => return Some(Err(failure(&path, error))),
            };
            let name = Some(entry.file_name()).filter(|name| wanted(name))?;
            match entry.metadata() {
                Ok(meta) => Some(Ok((name, meta_of(&meta)))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) => Some(Err(failure(&entry.path(), error))),
            }
        }))
    }

    fn first_names(&self, dir: &Node) -> Vec<OsString> {
        let entries = reach(&dir.path, |path| fs::read_dir(path)).into_iter().flatten().take(READDIR_PAGE_MAX as usize);
        entries.flatten().map(|entry| entry.file_name()).collect()
    }

    fn is_mount_point(&self, dir: &Node, node: &Node) -> bool {
        match reach(&node.path, |path| rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())) {
            Ok(stat) if stat.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) => {
                stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
            }
            // Linux before 5.8.
            _ => dir.meta.id.0 != node.meta.id.0,
        }
    }

    fn read_link(&self, node: &Node) -> Result<Vec<u8>> {
        let target = reach(&node.path, |path| fs::read_link(path)).map_err(|error| failure(&node.path, error))?;
        Ok(target.into_os_string().into_vec())
    }

    fn xattr_names(&self, node: &Node) -> Result<Vec<Vec<u8>>> {
        let list = |buffer: &mut [u8]| match node.meta.access {
            Access::Direct => reach(&node.path, |path| rustix::fs::llistxattr(path, buffer)),
            Access::Followed => reach(&node.path, |path| rustix::fs::listxattr(path, buffer)),
            Access::Stream | Access::Stdin => Ok(0),
        };
        match read_sized(XATTR_LIST_MAX, list) {
            Ok(names) => Ok(names.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(Vec::from).collect()),
            Err(Errno::NOTSUP | Errno::NOSYS) => Ok(Vec::new()),
            Err(error) => Err(failure(&node.path, error)),
        }
    }

    fn xattr(&self, node: &Node, name: &[u8]) -> Result<Vec<u8>> {
        let get = |buffer: &mut [u8]| match node.meta.access {
            Access::Direct => reach(&node.path, |path| rustix::fs::lgetxattr(path, name, buffer)),
            _ => reach(&node.path, |path| rustix::fs::getxattr(path, name, buffer)),
        };
        read_sized(XATTR_VALUE_MAX, get).map_err(|error| failure(&node.path, error))
    }

    fn hash(&self, node: &Node) -> Result<[u8; 32]> {
        let mut reader = LocalReader::open(node, &self.bridge)?;
        let mut hasher = blake3::Hasher::new();
        loop {
            self.bridge.check()?;
            match reader.read(hasher.count()..u64::MAX)? {
                bytes if bytes.is_empty() => return Ok(hasher.finalize().into()),
                bytes => hasher.update(&bytes),
            };
        }
    }

    fn open<'a>(&'a self, nodes: &'a [Node]) -> Readers<'a> {
        Box::new(nodes.iter().map(|node| Ok(Box::new(LocalReader::open(node, &self.bridge)?) as Box<dyn Reader>)))
    }

    fn make(&self, dir: &Node, name: &OsStr, node: NewNode, mode: u16) -> Result<Node> {
        let path = dir.path.join(name);
        let special = |kind, rdev: u32| {
            reach(&path, |path| rustix::fs::mknodat(CWD, path, kind, Mode::from_raw_mode(mode.into()), rdev.into()))
                .map_err(io::Error::from)
        };
        let made = match node {
            NewNode::Directory => reach(&path, |path| fs::DirBuilder::new().mode(mode.into()).create(path)),
            NewNode::Symlink(target) => {
                reach(&path, |path| std::os::unix::fs::symlink(OsStr::from_bytes(&target), path))
            }
            NewNode::Special(FileKind::Fifo, _) => special(FileType::Fifo, 0),
            NewNode::Special(FileKind::Socket, _) => special(FileType::Socket, 0),
            NewNode::Special(FileKind::CharDevice, rdev) => special(FileType::CharacterDevice, rdev),
            NewNode::Special(FileKind::BlockDevice, rdev) => special(FileType::BlockDevice, rdev),
            NewNode::Special(..) | NewNode::File => special(FileType::RegularFile, 0),
        };
        made.and_then(|()| stat(&path, false)).map_err(|error| failure(&path, error))
    }

    fn link(&self, (existing, _): (&Path, FileId), dir: &Node, name: &OsStr) -> Result {
        let path = dir.path.join(name);
        reach_both(existing, &path, |from, to| fs::hard_link(from, to)).map_err(|error| failure(&path, error))
    }

    fn rename(&self, dir: &Node, from: &OsStr, to: &OsStr) -> Result {
        let (from, to) = (dir.path.join(from), dir.path.join(to));
        let renamed = reach_both(&from, &to, |from, to| {
            match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
                // The file system lacks the flag, so the check before the copy has to suffice.
                Err(Errno::INVAL | Errno::NOSYS) => rustix::fs::rename(from, to),
                renamed => renamed,
            }
        });
        renamed.map_err(|error| failure(&to, error))
    }

    /// Linux has no rename with a condition, so the caller has read the permissions just before.
    fn replace(&self, dir: &Node, from: &OsStr, to: &OsStr, _: Option<&keep::Access>) -> Result {
        let to = dir.path.join(to);
        reach_both(&dir.path.join(from), &to, |from, to| fs::rename(from, to)).map_err(|error| failure(&to, error))
    }

    fn remove(&self, dir: &Node, entries: &[(OsString, FileKind)]) -> Vec<Result> {
        let remove = |(name, kind): &(OsString, FileKind)| {
            let path = dir.path.join(name);
            let is_dir = *kind == FileKind::Directory;
            match reach(&path, |path| if is_dir { fs::remove_dir(path) } else { fs::remove_file(path) }) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failure(&path, error)),
                _ => Ok(()),
            }
        };
        entries.iter().map(remove).collect()
    }

    fn store(&self, dir: &Node) -> Result {
        // A dfs mount stores all of its pending changes when its top directory is synced.
        match self.devices.mountpoint(dir.meta.id.0).map(fs::File::open) {
            Some(Ok(top)) => top.sync_all().map_err(|error| failure(&dir.path, error)),
            // A user who may not read that directory gets the guarantees of `close`.
            Some(Err(_)) | None => Ok(()),
        }
    }

    fn change(&self, node: &Node, change: Change) -> Result {
        let (path, direct) = (&node.path, node.meta.access == Access::Direct);
        let apply = |path: &Path| -> io::Result<()> {
            match (change.uid, change.gid) {
                (None, None) => {}
                (uid, gid) if direct => std::os::unix::fs::lchown(path, uid, gid)?,
                (uid, gid) => std::os::unix::fs::chown(path, uid, gid)?,
            }
            if let Some(mode) = change.mode {
                fs::set_permissions(path, fs::Permissions::from_mode(mode.into()))?;
            }
            if let Some((atime, mtime)) = change.times {
                let time = |at: Timestamp| Timespec { tv_sec: at.secs, tv_nsec: at.nanos.into() };
                let times = Timestamps { last_access: time(atime), last_modification: time(mtime) };
                let flags = if direct { AtFlags::SYMLINK_NOFOLLOW } else { AtFlags::empty() };
                rustix::fs::utimensat(CWD, path, &times, flags)?;
            }
            Ok(())
        };
        reach(path, apply).map_err(|error| failure(path, error))
    }

    fn set_xattr(&self, node: &Node, name: &[u8], value: Option<&[u8]>) -> Result {
        let path = &node.path;
        let set = |path: &Path| match (value, node.meta.access) {
            (Some(value), Access::Direct) => rustix::fs::lsetxattr(path, name, value, XattrFlags::empty()),
            (Some(value), _) => rustix::fs::setxattr(path, name, value, XattrFlags::empty()),
            (None, Access::Direct) => rustix::fs::lremovexattr(path, name),
            (None, _) => rustix::fs::removexattr(path, name),
        };
        match reach(path, set) {
            Err(Errno::NODATA | Errno::NOTSUP | Errno::NOSYS) if value.is_none() => Ok(()),
            set => set.map_err(|error| failure(path, error)),
        }
    }

    fn token(&self, preferred: u32) -> Result<u32> {
        Ok(preferred)
    }

    fn create(&self, new: NewFile<'_>) -> Result<Box<dyn Writer>> {
        let path = new.dir.path.join(new.name);
        let create = || -> io::Result<(fs::File, Meta)> {
            let file = reach(&path, |path| {
                fs::OpenOptions::new().write(true).create_new(true).mode(new.mode.into()).open(path)
            })?;
            let contested = matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
            let meta = meta_of(&file.metadata()?);
            // Another copy found the file before it was locked, and removes it as abandoned.
            if contested || meta.nlink == 0 {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            Ok((file, meta))
        };
        let (file, meta) = create().map_err(|error| failure(&path, error))?;
        if let Some(mark) = new.resume.and_then(resume_mark) {
            // Without extended attributes, an interrupted copy starts this file again.
            let _ = rustix::fs::fsetxattr(&file, RESUME_XATTR, &mark, XattrFlags::empty());
        }
        Ok(Box::new(LocalWriter::new(file, Node { path, meta }, false)))
    }

    fn reclaim(&self, dir: &Node, name: &OsStr, successor: Option<NewFile<'_>>) -> Result<Option<Box<dyn Writer>>> {
        let Some(found) = self.child(dir, name)?.filter(|found| !found.meta.is_dir()) else { return Ok(None) };
        let is_own = found.meta.uid == rustix::process::geteuid().as_raw();
        let remove = || self.remove(dir, &[(name.to_owned(), found.meta.kind)]).remove(0).map(|()| None);
        if found.meta.kind != FileKind::File {
            return remove();
        }
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let file = match reach(&found.path, |path| {
            fs::OpenOptions::new().read(true).write(true).custom_flags(flags).open(path)
        }) {
            Ok(file) => file,
            // The copy was killed after it had set the final mode.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && is_own => return remove(),
            Err(_) => return Ok(None),
        };
        if file.try_lock().is_err() {
            return Ok(None);
        }
        // The writer may have renamed the file and released it since the lookup.
        let meta = meta_of(&file.metadata().map_err(|error| failure(&found.path, error))?);
        if self.child(dir, name)?.is_none_or(|now| now.meta.id != meta.id) {
            return Ok(None);
        }
        let mark = successor.and_then(|new| new.resume).and_then(resume_mark);
        let fits = mark.is_some() && is_own && meta.nlink == 1 && self.xattr(&found, RESUME_XATTR).ok() == mark;
        let Some(new) = successor.filter(|_| fits) else { return remove() };
        if new.name != name && self.rename(dir, name, new.name).is_err() {
            return remove();
        }
        Ok(Some(Box::new(LocalWriter::new(file, Node { path: dir.path.join(new.name), meta }, false))))
    }

    fn is_stream(&self, meta: &Meta) -> bool {
        meta.is_special() || meta.access == Access::Followed && stdout_if(meta.id).is_some()
    }

    fn open_stream(&self, node: &Node) -> Result<Box<dyn Writer>> {
        let file = match stdout_if(node.meta.id) {
            Some(stdout) => Ok(stdout),
            None => {
                reach(&node.path, |path| fs::OpenOptions::new().write(true).custom_flags(libc::O_NOCTTY).open(path))
            }
        };
        Ok(Box::new(LocalWriter::new(file.map_err(|error| failure(&node.path, error))?, node.clone(), true)))
    }
}

/// Calls `read` with a small buffer, and with one of `max` bytes if that is too small.
fn read_sized(max: usize, read: impl Fn(&mut [u8]) -> rustix::io::Result<usize>) -> rustix::io::Result<Vec<u8>> {
    let mut small = [0; 256];
    match read(&mut small) {
        Err(Errno::RANGE) => {
            let mut large = vec![0; max];
            let len = read(&mut large)?;
            large.truncate(len);
            Ok(large)
        }
        len => Ok(small[..len?].to_vec()),
    }
}
