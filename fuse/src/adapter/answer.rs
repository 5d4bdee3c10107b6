//! Converts the results of [`crate::fs`] into replies to the kernel.

use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::{Attr, InodeId};
use fuser::{
    FopenFlags, INodeNo, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus,
    ReplyEmpty, ReplyEntry, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr,
    StatxAttr,
};

use super::convert::{self, file_attr, file_type, generation, handle_out, node};
use crate::fs::Fs;
use crate::fs::directory::Listed;
use crate::fs::errno::Errno;
use crate::fs::file::Opened;
use crate::fs::recalled_pages::PageLock;

/// The kernel must not cache the reply.
const TTL: Duration = Duration::ZERO;

/// Any of fuser's replies. Each has a method `error`, but no public trait unites them.
pub trait Reply {
    fn refuse(self, error: Errno);
}

macro_rules! replies {
    ($($reply:ty),*) => {$(
        impl Reply for $reply {
            fn refuse(self, error: Errno) {
                self.error(fuser::Errno::from_i32(error.0));
            }
        }
    )*};
}

replies! {
    ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr
}

/// Passes a successful result to `send`, and replies to any other with its error number.
pub fn or_error<R: Reply, T>(reply: R, send: impl FnOnce(R, T)) -> impl FnOnce(Result<T, Errno>) {
    move |result| match result {
        Ok(value) => send(reply, value),
        Err(error) => reply.refuse(error),
    }
}

/// The reply for a name that was looked up or created in `parent`.
pub fn entry(
    fs: Arc<Fs>,
    parent: InodeId,
    name: &OsStr,
    reply: ReplyEntry,
) -> impl FnOnce(Result<Attr, Errno>) + use<> {
    let name = name.to_owned();
    or_error(reply, move |reply, attr: Attr| {
        fs.told_name(parent, &name, &attr);
        let (name, attributes) = (fs.name_ttl(parent, &name, &attr), entry_attr_ttl(&fs, &attr));
        let attr = file_attr(&attr);
        reply.entry_with_ttls(&attributes, &name, &attr, generation(&attr));
    })
}

/// As `entry`, for an inode that the kernel may already know. Unlike other replies, the kernel treats this one as newer
/// than any invalidation in the meantime, so it gets no TTL.
pub fn linked(fs: Arc<Fs>, reply: ReplyEntry) -> impl FnOnce(Result<Attr, Errno>) {
    or_error(reply, move |reply, attr: Attr| {
        fs.told(&attr, 1);
        let is_top = attr.inode == fs.root.get();
        let mut attr = file_attr(&attr);
        if is_top {
            attr.ino = INodeNo::ROOT;
        }
        reply.entry(&TTL, &attr, generation(&attr));
    })
}

pub fn attr(fs: Arc<Fs>, reply: ReplyAttr) -> impl FnOnce(Result<Attr, Errno>) {
    or_error(reply, move |reply, attr: Attr| {
        fs.told(&attr, 0);
        reply.attr(&fs.attr_ttl(&attr), &file_attr(&attr));
    })
}

/// As `attr`, for `getattr`. The kernel ignores this reply if a write has overtaken it.
pub fn queried_attr(fs: Arc<Fs>, reply: ReplyAttr) -> impl FnOnce(Result<Attr, Errno>) {
    or_error(reply, move |reply, attr: Attr| {
        let (ttl, attr) = queried(&fs, &attr);
        reply.attr(&ttl, &attr);
    })
}

/// As `queried_attr`, with the birth time.
pub fn statx(fs: Arc<Fs>, reply: ReplyStatx) -> impl FnOnce(Result<Attr, Errno>) {
    or_error(reply, move |reply, attr: Attr| {
        let (ttl, attr) = queried(&fs, &attr);
        reply.statx(&ttl, &StatxAttr { btime: Some(attr.crtime), ..StatxAttr::from(attr) });
    })
}

/// Records that the kernel gets these attributes, and returns them with the time for which it may cache them.
fn queried(fs: &Fs, attr: &Attr) -> (Duration, fuser::FileAttr) {
    fs.told(attr, 0);
    match convert::stable_number(attr) {
        Some(ino) => (TTL, fuser::FileAttr { ino, ..file_attr(attr) }),
        None => (fs.queried_attr_ttl(attr), file_attr(attr)),
    }
}

pub fn data<T: AsRef<[u8]>>(reply: ReplyData) -> impl FnOnce(Result<T, Errno>) {
    or_error(reply, |reply, bytes: T| reply.data(bytes.as_ref()))
}

/// Replies with the bytes for a buffer of `size`, or with their number if `size` is 0.
pub fn sized(reply: ReplyXattr, size: u32) -> impl FnOnce(Result<Vec<u8>, Errno>) {
    or_error(reply, move |reply, bytes: Vec<u8>| match bytes.len() {
        // At most 64 KiB.
        len if size == 0 => reply.size(len as u32),
        len if len > size as usize => reply.refuse(Errno::RANGE),
        _ => reply.data(&bytes),
    })
}

pub fn empty(reply: ReplyEmpty) -> impl FnOnce(Result<(), Errno>) {
    or_error(reply, |reply, ()| reply.ok())
}

pub fn opened(fs: Arc<Fs>, reply: ReplyOpen) -> impl FnOnce(Result<Opened, Errno>) {
    or_error(reply, move |reply, opened: Opened| {
        let flags = open_flags(&opened);
        reply.opened(handle_out(fs.admit(opened)), flags);
    })
}

pub fn opened_directory(fs: Arc<Fs>, reply: ReplyOpen) -> impl FnOnce(Result<InodeId, Errno>) {
    or_error(reply, move |reply, inode| reply.opened(handle_out(fs.open_directory(inode)), FopenFlags::empty()))
}

pub fn created(
    fs: Arc<Fs>,
    parent: InodeId,
    name: Option<OsString>,
    reply: ReplyCreate,
) -> impl FnOnce(Result<(Attr, Opened), Errno>) {
    or_error(reply, move |reply, (attr, opened): (Attr, Opened)| {
        let flags = open_flags(&opened);
        // The kernel would ask for the attributes next. For an existing file, this reply could replace newer ones.
        let attributes = if opened.is_new { fs.queried_attr_ttl(&attr) } else { TTL };
        let handle = handle_out(fs.admit(opened));
        match name {
            Some(name) => fs.told_name(parent, &name, &attr),
            None => fs.told(&attr, 1),
        }
        let attr = file_attr(&attr);
        reply.created_with_ttls(&attributes, &TTL, &attr, generation(&attr), handle, flags);
    })
}

/// The kernel has `copied` the bytes into its pages, and keeps them there even if the write fails.
pub fn write(
    fs: Arc<Fs>,
    runtime: tokio::runtime::Handle,
    copied: Option<(InodeId, Range<u64>)>,
    locked: PageLock,
    reply: ReplyWrite,
) -> impl FnOnce(Result<u32, Errno>) {
    move |result| {
        let answer = move || {
            drop(locked);
            or_error(reply, ReplyWrite::written)(result);
        };
        let Some((inode, range)) = copied.filter(|_| result.is_err()) else { return answer() };
        runtime.spawn(async move {
            fs.drop_range(inode, range).await;
            answer();
        });
    }
}

/// Replies with as many entries as fit. The kernel asks again for the rest.
pub fn directory(reply: ReplyDirectory) -> impl FnOnce(Result<Vec<Listed>, Errno>) {
    or_error(reply, |mut reply, entries: Vec<Listed>| {
        for entry in entries {
            let name = OsStr::from_bytes(&entry.name);
            if reply.add(node(entry.inode), entry.position, file_type(entry.kind), name) {
                break;
            }
        }
        reply.ok();
    })
}

/// As `directory`, with attributes.
pub fn directory_plus(
    fs: Arc<Fs>,
    directory: InodeId,
    reply: ReplyDirectoryPlus,
) -> impl FnOnce(Result<Vec<Listed>, Errno>) {
    or_error(reply, move |mut reply, entries: Vec<Listed>| {
        for entry in entries {
            let name = OsStr::from_bytes(&entry.name);
            // `.` and `..` come without attributes, and the kernel uses none of them.
            let bare = || convert::bare_attr(node(entry.inode), file_type(entry.kind));
            let attr = entry.attr.as_ref().map_or_else(bare, file_attr);
            // The name and the attributes share one TTL.
            let ttl = entry
                .attr
                .as_ref()
                .map_or(TTL, |attr| fs.listed_name_ttl(directory, name, attr).min(entry_attr_ttl(&fs, attr)));
            if reply.add(entry.position, name, &ttl, &attr, generation(&attr)) {
                break;
            }
            // `.` and `..` have no attributes, and the kernel takes no reference for them.
            if let Some(attr) = &entry.attr {
                fs.told_name(directory, name, attr);
            }
        }
        reply.ok();
    })
}

/// The inode number of an entry must be its node ID, so the kernel has to ask `getattr` for a [`convert::stable_number`].
/// That call also makes it drop old ACLs.
fn entry_attr_ttl(fs: &Fs, attr: &Attr) -> Duration {
    if convert::stable_number(attr).is_some() || fs.known.has_old_acls(attr) { TTL } else { fs.attr_ttl(attr) }
}

fn open_flags(opened: &Opened) -> FopenFlags {
    let mut flags = FopenFlags::empty();
    flags.set(FopenFlags::FOPEN_KEEP_CACHE, opened.keep_cache);
    flags.set(FopenFlags::FOPEN_DIRECT_IO, opened.direct);
    flags
}
