//! Operations on `/dev/fuse` that fuser does not offer. The numbers and layouts are those of `linux/fuse.h`.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// `FUSE_NOTIFY_INVAL_INODE` for attributes and ACLs, which takes no lock; pages stay. Returns whether the kernel knows the
/// inode, which `Notifier::inval_inode` does not.
pub(super) fn forget_attributes(device: &OwnedFd, node: u64) -> bool {
    const INVAL_INODE: i32 = 2;
    const NO_PAGES: i64 = -1;
    notify(device, INVAL_INODE, [node.to_ne_bytes(), NO_PAGES.to_ne_bytes(), [0; 8]].as_flattened()).is_ok()
}

/// Makes the kernel queue all requests again that were read and not answered.
pub fn resend(device: &OwnedFd) -> io::Result<()> {
    const RESEND: i32 = 7;
    notify(device, RESEND, &[]).or_else(|error| if is_disconnected(device) { Ok(()) } else { Err(error) })
}

/// `FUSE_NOTIFY_STORE` of the last byte of `size`, which is not 0. The kernel raises its size first, and then fails to copy
/// the byte. A real byte could replace that of a concurrent write, and an empty store changes no size.
#[expect(unsafe_code, reason = "a slice cannot be unreadable")]
pub(super) fn raise_size(device: &OwnedFd, node: u64, size: u64) {
    const STORE: i32 = 4;
    let body = [&node.to_ne_bytes()[..], &(size - 1).to_ne_bytes(), &1u32.to_ne_bytes(), &[0; 4]].concat();
    let mut head = notification(STORE, &body, 1);
    let parts = [
        libc::iovec { iov_base: head.as_mut_ptr().cast(), iov_len: head.len() },
        libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 1 },
    ];
    // SAFETY: the kernel only reads the parts, and answers the null pointer with `EFAULT`.
    unsafe { libc::writev(device.as_raw_fd(), parts.as_ptr(), 2) };
}

fn notify(device: &OwnedFd, code: i32, body: &[u8]) -> io::Result<()> {
    rustix::io::write(device, &notification(code, body, 0))?;
    Ok(())
}

/// A message that `data_len` more bytes follow.
fn notification(code: i32, body: &[u8], data_len: u32) -> Vec<u8> {
    let (len, unique) = (16 + body.len() as u32 + data_len, 0u64);
    [&len.to_ne_bytes()[..], &code.to_ne_bytes(), &unique.to_ne_bytes(), body].concat()
}

/// Whether the file system was unmounted or its connection aborted.
pub fn is_disconnected(device: &OwnedFd) -> bool {
    events(device).contains(PollFlags::ERR)
}

pub fn has_unread_requests(device: &OwnedFd) -> bool {
    events(device).contains(PollFlags::IN)
}

fn events(device: &OwnedFd) -> PollFlags {
    let mut polled = [PollFd::new(device, PollFlags::IN)];
    let _ = poll(&mut polled, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
    polled[0].revents()
}

/// A `FUSE_INIT` request.
pub(super) fn init_request((major, minor): (u32, u32), flags: u64) -> Vec<u8> {
    const INIT: u32 = 26;
    let mut words = [0u32; 26];
    let len = size_of_val(&words) as u32;
    words[..2].copy_from_slice(&[len, INIT]);
    words[10..15].copy_from_slice(&[major, minor, 0, flags as u32, (flags >> 32) as u32]);
    words.map(u32::to_ne_bytes).concat()
}

/// Another descriptor of the connection. When it is closed, the kernel fails the requests that were read from it.
#[expect(unsafe_code, reason = "fuser does not export this request")]
pub(super) fn clone(device: &OwnedFd) -> io::Result<OwnedFd> {
    let (clone, mut source) = (File::options().read(true).write(true).open("/dev/fuse")?, device.as_raw_fd());
    // SAFETY: `FUSE_DEV_IOC_CLONE` reads one 32-bit number from the pointer.
    let result = unsafe { libc::ioctl(clone.as_raw_fd(), libc::_IOR::<u32>(229, 0), &raw mut source) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(clone.into()) }
}

/// Makes the descriptor `target` refer to `device`.
#[expect(unsafe_code, reason = "fuser gives out only a borrowed descriptor")]
pub(super) fn redirect(target: BorrowedFd<'_>, device: &OwnedFd) -> io::Result<()> {
    // SAFETY: both descriptors are open, and `target` stays open for its owner.
    let result = unsafe { libc::dup3(device.as_raw_fd(), target.as_raw_fd(), libc::O_CLOEXEC) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
