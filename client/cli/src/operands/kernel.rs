//! Resolves local paths as the kernel does, with symbolic links and `..`. Unlike `realpath`, it accepts names that do
//! not exist, because they may be patterns or files that the command creates.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use dfs_fuse::mountinfo::{self, Mounted};
use dfs_proto::ErrorKind;
use rustix::io::Errno;

use crate::error::{Failure, Result};
use crate::operands::mounts::FUSE_TYPE;

/// As in Linux.
const SYMLINKS_MAX: usize = 40;

/// The mounts of this machine, oldest first.
#[derive(Clone, Debug)]
pub struct Table(Arc<[Mounted]>);

impl Table {
    pub fn read() -> Table {
        Table(mountinfo::all().unwrap_or_default().into())
    }

    /// The dfs mount that holds an absolute path without symbolic links. Later mounts hide earlier ones.
    pub fn covering(&self, path: &Path) -> Option<&Mounted> {
        let top =
            self.0.iter().rfind(|mount| mount.mountpoint.parent().is_some() && path.starts_with(&mount.mountpoint));
        top.filter(|mount| mount.fs_type == FUSE_TYPE)
    }

    /// The mount points that hide parts of `mount`.
    pub fn inside<'a>(&'a self, mount: &'a Mounted) -> impl Iterator<Item = &'a Path> {
        let later =
            self.0.iter().rev().take_while(move |other| *other != mount).map(|other| other.mountpoint.as_path());
        later.filter(|point| point.starts_with(&mount.mountpoint) && *point != mount.mountpoint)
    }

    /// The dfs mounts that no later mount hides.
    pub fn dfs_mounts(&self) -> impl Iterator<Item = &Mounted> {
        self.0.iter().filter(|mount| mount.fs_type == FUSE_TYPE && self.covering(&mount.mountpoint) == Some(*mount))
    }
}

/// Runs calls that may wait for a cluster, so that the command can still be interrupted.
pub async fn blocking<T: Send + 'static>(calls: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(calls).await.map_err(|error| Failure::failed(error.to_string()))?;
    done.map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::NOENT) => Failure::of(ErrorKind::NotFound, "no such file or directory"),
        Some(Errno::NOTDIR) => Failure::of(ErrorKind::NotADirectory, "not a directory"),
        Some(Errno::ACCESS) => Failure::of(ErrorKind::AccessDenied, "permission denied"),
        Some(Errno::LOOP) => Failure::of(ErrorKind::TooManySymlinks, "too many levels of symbolic links"),
        _ => Failure::io("cannot resolve the path", &error),
    })
}

/// Where a path first enters a dfs mount.
pub struct Entrance {
    pub mount: Mounted,
    /// The part of the path that leads there.
    pub prefix: Vec<u8>,
}

/// `None` if the path leads into no dfs mount. No dfs mount is touched.
pub fn entrance(table: &Table, text: &[u8]) -> Option<Entrance> {
    table.dfs_mounts().next()?;
    let mut walk = Walk::start(text, Some(table)).ok()?;
    let (mut names, mut prefix) = (text.split(|byte| *byte == b'/'), Vec::new());
    loop {
        if let Some(mount) = table.covering(&walk.at) {
            return Some(Entrance { mount: mount.clone(), prefix });
        }
        let name = names.next()?;
        walk.step(name, true).ok()?;
        prefix.extend([name, b"/"].concat());
    }
}

/// Whether a path is absolute and resolves without passing a mount point. No dfs mount is touched.
pub fn is_absolute_outside(path: &Path, mountpoint: &Path) -> bool {
    let (table, text) = (Table::read(), path.as_os_str().as_bytes());
    let passes = |mut walk: Walk<'_>| {
        text.split(|byte| *byte == b'/').any(|name| walk.step(name, true).is_ok() && walk.at.starts_with(mountpoint))
    };
    path.is_absolute() && !path.starts_with(mountpoint) && !Walk::start(text, Some(&table)).is_ok_and(passes)
}

pub struct Resolved {
    /// Absolute, and without symbolic links except an unfollowed last name.
    pub path: PathBuf,
    pub is_missing: bool,
}

pub async fn resolve(text: Vec<u8>, follow_last: bool) -> Result<Resolved> {
    blocking(move || resolve_now(&text, follow_last)).await
}

fn resolve_now(text: &[u8], follow_last: bool) -> io::Result<Resolved> {
    if text.is_empty() {
        return Err(Errno::NOENT.into());
    }
    let mut walk = Walk::start(text, None)?;
    if !text.starts_with(b"/") {
        // The kernel does not learn the new path when another client renames the working directory.
        let identity = |path: &Path| fs::metadata(path).map(|meta| (meta.dev(), meta.ino()));
        let is_moved = match identity(&walk.at) {
            Ok(found) => found != identity(Path::new("."))?,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if is_moved {
            return Err(io::Error::other("the working directory has been moved or removed"));
        }
    }
    let mut names = text.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).peekable();
    while let Some(name) = names.next() {
        walk.step(name, follow_last || names.peek().is_some())?;
    }
    Ok(Resolved { path: walk.at, is_missing: walk.is_missing })
}

struct Walk<'a> {
    at: PathBuf,
    is_missing: bool,
    links: usize,
    /// The walk ends when it enters one of these dfs mounts.
    stop_in: Option<&'a Table>,
}

impl<'a> Walk<'a> {
    fn start(text: &[u8], stop_in: Option<&'a Table>) -> io::Result<Walk<'a>> {
        let at = if text.starts_with(b"/") { "/".into() } else { std::env::current_dir()? };
        Ok(Walk { at, is_missing: false, links: 0, stop_in })
    }

    fn has_stopped(&self) -> bool {
        self.stop_in.is_some_and(|table| table.covering(&self.at).is_some())
    }

    fn step(&mut self, name: &[u8], follow: bool) -> io::Result<()> {
        if matches!(name, b"" | b".") || self.has_stopped() {
            return Ok(());
        }
        if name == b".." {
            // Fails unless the directory exists and may be searched.
            fs::symlink_metadata(self.at.join("."))?;
            self.at.pop();
            return Ok(());
        }
        self.at.push(OsStr::from_bytes(name));
        if self.is_missing || !follow || self.has_stopped() {
            return Ok(());
        }
        let target = match fs::read_link(&self.at) {
            Ok(target) => target,
            Err(error) => {
                match Errno::from_io_error(&error) {
                    Some(Errno::INVAL) => {}
                    Some(Errno::NOENT | Errno::NOTDIR) => self.is_missing = true,
                    _ => return Err(error),
                }
                return Ok(());
            }
        };
        self.links += 1;
        if self.links > SYMLINKS_MAX {
            return Err(Errno::LOOP.into());
        }
        self.at.pop();
        if target.is_absolute() {
            self.at = "/".into();
        }
        target.as_os_str().as_bytes().split(|byte| *byte == b'/').try_for_each(|name| self.step(name, true))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_and_dots_lead_where_the_kernel_goes() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        fs::create_dir_all(top.join("a/b")).unwrap();
        fs::write(top.join("file"), "").unwrap();
        for (target, link) in [("a/b".into(), "near"), (top.join("near/.."), "far"), ("loop".into(), "loop")] {
            symlink::<PathBuf, _>(target, top.join(link)).unwrap();
        }
        let resolve = |path: &str, follow| resolve_now(top.join(path).as_os_str().as_bytes(), follow).map(|it| it.path);
        for path in ["near", "near/..", "far/b/../../file", "far/./b//", "loop", "file/..", "missing/../a"] {
            let kind = |error: io::Error| error.raw_os_error();
            assert_eq!(resolve(path, true).map_err(kind), top.join(path).canonicalize().map_err(kind), "{path}");
        }
        assert_eq!(resolve("far/../near", false).unwrap(), top.join("near"));
        assert_eq!(resolve("near/new/*", true).unwrap(), top.join("a/b/new/*"));
    }
}
