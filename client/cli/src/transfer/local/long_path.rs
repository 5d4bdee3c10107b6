//! Reaches files whose paths are too long for one system call.

use std::ffi::OsStr;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

/// With the final zero byte.
const PATH_MAX: usize = libc::PATH_MAX as usize;

/// Gives `call` a path to the same entry that the kernel accepts. A long one is continued from an open directory, through
/// `/proc`, because the calls for extended attributes take no descriptor of a directory.
pub fn reach<T, E: From<Errno>>(path: &Path, call: impl FnOnce(&Path) -> Result<T, E>) -> Result<T, E> {
    if path.as_os_str().len() < PATH_MAX {
        return call(path);
    }
    let (mut rest, mut open) = (path.as_os_str().as_bytes().to_vec(), None);
    while rest.len() >= PATH_MAX {
        // A slash that is further back precedes a name that is too long.
        let slash = rest[..PATH_MAX].iter().rposition(|byte| *byte == b'/').filter(|at| *at > PATH_MAX / 2);
        let (above, below) = rest.split_at(slash.ok_or(Errno::NAMETOOLONG)?);
        let dir = rustix::fs::open(above, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let link = format!("/proc/self/fd/{}", open.insert(dir).as_raw_fd());
        // Without `/proc`, the entry must not appear to be missing.
        rustix::fs::stat(link.as_str()).map_err(|_| Errno::NAMETOOLONG)?;
        rest = [link.as_bytes(), below].concat();
    }
    call(Path::new(OsStr::from_bytes(&rest)))
}

/// As [`reach`], for a call with two paths.
pub fn reach_both<T, E: From<Errno>>(
    from: &Path,
    to: &Path,
    call: impl FnOnce(&Path, &Path) -> Result<T, E>,
) -> Result<T, E> {
    reach(from, |from| reach(to, |to| call(from, to)))
}
