//! The TTLs for which the kernel may cache names and attributes.

use std::ffi::OsStr;
use std::time::Duration;

use dfs_client::Invalidator;
use dfs_proto::attr::mode_bits::SET_ID_BITS;
use dfs_proto::{Attr, InodeId};

use super::Fs;
use super::names::parse;

/// The longest TTL, except for names in a busy delegated directory (`Dfs::lease_name`). The kernel checks permissions in
/// each directory of a path right after looking it up, and would otherwise ask for the attributes a second time. A
/// client waits slightly longer than the TTL if it changes an inode whose invalidation may not have reached a kernel,
/// or is the first to access a delegated directory.
const TTL: Duration = Duration::from_millis(100);

impl Fs {
    /// The TTL of attributes that the kernel is about to receive. It is zero for a file that is open for writing here,
    /// whose size and times can change at any time.
    pub fn attr_ttl(&self, attr: &Attr) -> Duration {
        match self.open_inodes.is_writable(attr.inode) {
            true => Duration::ZERO,
            false => self.dfs.lease_attr(attr, TTL),
        }
    }

    /// As `attr_ttl`, for the reply to `getattr`. It also covers files that are open for writing, because databases ask for
    /// their size at every query, and the kernel drops the size and the times at each write. It does not drop the mode,
    /// which a write changes if it has set-ID bits.
    pub fn queried_attr_ttl(&self, attr: &Attr) -> Duration {
        if attr.mode & SET_ID_BITS == 0 { self.dfs.lease_attr(attr, TTL) } else { self.attr_ttl(attr) }
    }

    /// The TTL of a name that a look-up has resolved to this inode.
    pub fn name_ttl(&self, parent: InodeId, name: &OsStr, attr: &Attr) -> Duration {
        parse(name).map_or(Duration::ZERO, |name| self.dfs.lease_name(parent, &name, attr, TTL))
    }

    /// As `name_ttl`, for a name in a listing.
    pub fn listed_name_ttl(&self, parent: InodeId, name: &OsStr, attr: &Attr) -> Duration {
        parse(name).map_or(Duration::ZERO, |name| self.dfs.lease_listed_name(parent, &name, attr, TTL))
    }

    /// Sets the callback that invalidates the kernel's attributes. Until then, the kernel may cache nothing.
    pub fn set_invalidator(&self, invalidate: Invalidator) {
        self.dfs.set_invalidator(invalidate);
    }
}
