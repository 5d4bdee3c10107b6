//! The local file system as one side of a copy. A copy holds an `flock` on each temporary file that it writes.

mod direct;
mod file;
mod long_path;
mod status;

use std::ffi::{OsStr, OsString};
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use dfs_client::files::keep;
use dfs_proto::limits::{READDIR_PAGE_MAX, XATTR_LIST_MAX, XATTR_VALUE_MAX};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, FileKind, Timestamp};
use parking_lot::Mutex;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, RenameFlags, StatxAttributes, StatxFlags, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;

use self::file::{LocalReader, LocalWriter};
use self::long_path::{reach, reach_both};
pub use self::status::stat;
use self::status::{Names, meta_of};
use super::engine::Bridge;
use super::temporary::{self, RESUME_XATTR};
use super::tree::{Access, Change, Entries, FileId, Fingerprint, Meta, NewFile, Node, Reader, Readers, Tree, Writer};
use super::{aliases, space};
use crate::error::{Failure, Result};
use crate::operands::mounts::Devices;

pub struct LocalTree {
    bridge: Bridge,
    devices: Arc<Devices>,
    /// Make a lookup and a rename one step for this copy's threads. A directory's inode number selects its lock.
    renaming: [Mutex<()>; 32],
}

impl LocalTree {
    pub fn new(devices: &Arc<Devices>, bridge: &Bridge) -> LocalTree {
        LocalTree { bridge: bridge.clone(), devices: Arc::clone(devices), renaming: Default::default() }
    }
}

fn failure(path: &Path, error: impl Into<io::Error>) -> Failure {
    let error = error.into();
    match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::of(ErrorKind::Exists, "already exists").at(temporary::shown(path)),
        io::ErrorKind::StorageFull => space::full(temporary::shown(path)),
        _ => Failure::io(temporary::shown(path), &error),
    }
}

/// The failure to create `name`. If the name is taken although the directory does not list it, the entry has another name
/// that the file system treats as equal. That is not reported as `Exists`, after which callers replace the entry.
fn creation_failure(dir: &Node, name: &OsStr, error: impl Into<io::Error>) -> Failure {
    let (error, path) = (error.into(), dir.path.join(name));
    let is_unlisted = || Names::of(dir).is_ok_and(|mut names| names.all(|it| it.is_ok_and(|it| it != name)));
    if error.kind() == io::ErrorKind::AlreadyExists && is_unlisted() && stat(&path, false).is_ok() {
        return aliases::collision(&path);
    }
    failure(&path, error)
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
    meta_of(&stdout).is_ok_and(|meta| meta.id == id).then_some(stdout)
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
        let mut names = match Names::of(dir) {
            Ok(names) => names,
            Err(error) => return Box::new(std::iter::once(Err(failure(&path, error)))),
        };
        Box::new(std::iter::from_fn(move || {
            loop {
                let name = match names.find(|name| name.as_ref().map_or(true, |name| wanted(name)))? {
                    Ok(name) => name,
                    Err(error) => return Some(Err(failure(&path, error))),
                };
                match names.meta(&name) {
                    Ok(meta) => return Some(Ok((name, meta))),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Some(Err(failure(&path.join(name), error))),
                }
            }
        }))
    }

    fn first_names(&self, dir: &Node) -> Vec<OsString> {
        Names::of(dir).into_iter().flatten().take(READDIR_PAGE_MAX as usize).flatten().collect()
    }

    fn has_even_seconds(&self, dir: &Node) -> bool {
        let found = nix::sys::statfs::statfs(&dir.path);
        found.is_ok_and(|found| found.filesystem_type() == nix::sys::statfs::MSDOS_SUPER_MAGIC)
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
        made.and_then(|()| stat(&path, false)).map_err(|error| creation_failure(dir, name, error))
    }

    fn link(&self, (existing, _): (&Path, FileId), dir: &Node, name: &OsStr) -> Result {
        let path = dir.path.join(name);
        reach_both(existing, &path, |from, to| fs::hard_link(from, to))
            .map_err(|error| creation_failure(dir, name, error))
    }

    fn rename(&self, dir: &Node, from: &OsStr, to: &OsStr) -> Result {
        let renamed = reach_both(&dir.path.join(from), &dir.path.join(to), |from, to| {
            match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
                // The file system lacks the flag, so another program can still take the name after the lookup.
                Err(Errno::INVAL | Errno::NOSYS) => {
                    let _alone = self.renaming[dir.meta.id.1 as usize % self.renaming.len()].lock();
                    if rustix::fs::lstat(to).is_ok() { Err(Errno::EXIST) } else { rustix::fs::rename(from, to) }
                }
                renamed => renamed,
            }
        });
        renamed.map_err(|error| creation_failure(dir, to, error))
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
            let meta = meta_of(&file)?;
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
        let meta = meta_of(&file).map_err(|error| failure(&found.path, error))?;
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
