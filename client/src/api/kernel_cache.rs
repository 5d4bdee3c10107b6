//! Lets a mount's kernel cache attributes and names, and invalidates them again.

use std::time::Duration;

use dfs_proto::{Attr, InodeId, Name};

use crate::api::dfs::Dfs;
use crate::engine::kernel_cache::{Mark, TakeBack};

impl Dfs {
    /// Registers the callback that invalidates the kernel's cached attributes. Until then every TTL is zero. Only the
    /// first call has an effect.
    pub fn set_take_back(&self, take_back: TakeBack) {
        // The first one stays.
        let _ = self.client.watch.lent.take_back.set(take_back);
    }

    /// Invalidates the kernel's cached attributes of an inode, and waits until they are gone. Call it when they have
    /// changed without a request from the kernel.
    pub async fn take_back(&self, inode: InodeId) {
        self.client.watch.lent.take_back(&[inode]).await;
    }

    /// Returns the current cache generation. Take it before a request and pass it to [`Dfs::is_latest`] afterwards.
    pub fn mark(&self) -> Mark {
        Mark(self.client.watch.asked())
    }

    /// Whether attributes that were requested after `since` are still current, as far as this client knows.
    pub fn is_latest(&self, attr: &Attr, since: Mark) -> bool {
        self.client.is_latest(attr, since)
    }

    /// Returns the TTL, up to `at_most`, for which the kernel may cache attributes that this client has just returned.
    /// It is zero if they are out of date, or if the client receives no invalidations.
    pub fn lend(&self, attr: &Attr, at_most: Duration) -> Duration {
        self.client.lend(attr, at_most)
    }

    /// Like [`Dfs::lend`], for a name that was just looked up. Only names in delegated directories and names of
    /// frequently used directories get a TTL. It is at most `usual`, or up to 500 ms in a busy delegated directory.
    pub fn lend_name(&self, parent: InodeId, name: &Name, attr: &Attr, usual: Duration) -> Duration {
        self.client.lend_name(parent, name, attr, usual)
    }

    /// Like [`Dfs::lend`], for a name in a directory listing. It gets a TTL in a delegated directory, or while programs
    /// look up the entries that they list.
    pub fn lend_listed_name(&self, parent: InodeId, name: &Name, attr: &Attr, at_most: Duration) -> Duration {
        self.client.lend_listed_name(parent, name, attr, at_most)
    }
}
