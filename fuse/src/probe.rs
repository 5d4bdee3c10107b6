//! Tests the kernel for a fault that no FUSE capability shows, on a file system of one file that is attached to no directory.
//!
//! Without commit 484ce65715b0 of Linux 5.16, a short read lowers the kernel's size of a file only if no other inode has changed
//! since this one did. Some distributions have that commit in older kernels, and others have newer capabilities without it.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, Generation, INodeNo, LockOwner, OpenFlags, ReplyAttr,
    ReplyData, ReplyEmpty, ReplyEntry, ReplyXattr, Request, Session, SessionACL,
};
use rustix::fs::{Mode, OFlags, fstat, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen};
use rustix::process::{getegid, geteuid};

use crate::adapter::convert::bare_attr;

/// Whether a short read is known to lower the kernel's size always. Blocks.
pub fn short_reads_lower_size() -> bool {
    test_short_read().unwrap_or_else(|error| {
        tracing::info!(%error, "cannot test how the kernel handles short reads, so its release decides");
        has_upstream_fix(&rustix::system::uname().release().to_string_lossy())
    })
}

/// An older release may have the commit too, but only the test can show that.
fn has_upstream_fix(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse::<u32>().ok());
    numbers.next().flatten().zip(numbers.next().flatten()) >= Some((5, 16))
}

/// Fails without `CAP_SYS_ADMIN`.
fn test_short_read() -> io::Result<bool> {
    let top = mount()?;
    let file = openat(&top, "file", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    // The reply changes another inode.
    fstat(&top)?;
    Ok(rustix::io::pread(&file, &mut [0u8], 0)? == 0)
}

/// The file system and its thread end when the last descriptor is closed.
fn mount() -> io::Result<OwnedFd> {
    let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    fsconfig_set_string(&context, "fd", device.as_raw_fd().to_string())?;
    fsconfig_set_string(&context, "rootmode", format!("{:o}", libc::S_IFDIR))?;
    fsconfig_set_string(&context, "user_id", geteuid().as_raw().to_string())?;
    fsconfig_set_string(&context, "group_id", getegid().as_raw().to_string())?;
    fsconfig_create(&context)?;
    let session = Session::from_fd(Truncated, device.into(), SessionACL::Owner, Config::default())?;
    std::thread::Builder::new().name("kernel-probe".to_owned()).spawn(move || session.run())?;
    Ok(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_RDONLY)?)
}

/// Its file has a size, but no bytes.
struct Truncated;

fn attr(ino: INodeNo) -> FileAttr {
    let kind = if ino == INodeNo::ROOT { FileType::Directory } else { FileType::RegularFile };
    let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
    FileAttr { size: 2, perm: 0o500, uid, gid, blksize: 0, ..bare_attr(ino, kind) }
}

impl Filesystem for Truncated {
    fn lookup(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.entry(&Duration::ZERO, &attr(INodeNo(2)), Generation(0));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::ZERO, &attr(ino));
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        reply.data(&[]);
    }

    // fuser would log a warning for these two.

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn getxattr(&self, _: &Request, _: INodeNo, _: &OsStr, _: u32, reply: ReplyXattr) {
        reply.error(Errno::ENOSYS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_that_cannot_test_the_kernel_trusts_releases_from_5_16_on() {
        assert_eq!(["5.16-rc1", "6.1.0-61-amd64", "6.8.0-45-generic"].map(has_upstream_fix), [true; 3]);
        assert_eq!(
            ["4.18.0-553.el8_10", "5.14.0-503.el9_5", "5.15.0-91-generic", "7", ""].map(has_upstream_fix),
            [false; 5]
        );
    }
}
