//! Lets a mount's kernel cache attributes and names, and invalidates them again.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::meta::Query;
use dfs_proto::{Attr, InodeId, Name};

use crate::api::dfs::Dfs;
use crate::engine::kernel_cache::{Invalidator, Mark};

impl Dfs {
    /// Registers the callback that invalidates the kernel's cached attributes. Until then every TTL is zero. Only the
    /// first call has an effect.
    pub fn set_invalidator(&self, invalidate: Invalidator) {
        let invalidate = Arc::new(invalidate);
        self.set_up("invalidations", move |client| {
            let invalidate = invalidate.clone();
            client.cache.kernel_leases.invalidate.get_or_init(|| Box::new(move |inode| invalidate(inode)));
        });
    }

    /// Invalidates the kernel's cached attributes of an inode, and waits until they are gone. Call it when they have
    /// changed without a request from the kernel.
    pub async fn invalidate(&self, inode: InodeId) {
        self.local(inode).client.cache.kernel_leases.invalidate(&[inode]).await;
    }

    /// Returns the current cache generation. Take it before a request and pass it to [`Dfs::is_latest`] afterwards.
    pub fn mark(&self) -> Mark {
        let mut mark = Mark(Default::default());
        for client in self.group_clients() {
            mark.0[client.group_id().index()] = Some(client.cache.asked());
        }
        mark
    }

    /// Whether attributes that were requested after `since` are still current, as far as this client knows.
    pub fn is_latest(&self, attr: &Attr, since: Mark) -> bool {
        let dfs = self.local(attr.inode);
        since.0[dfs.group_id().index()].is_some_and(|since| dfs.client.is_latest(attr, since))
    }

    /// Returns the TTL, up to `at_most`, for which the kernel may cache attributes that this client has just returned.
    /// It is zero if they are out of date, or if the client receives no invalidations.
    pub fn lease_attr(&self, attr: &Attr, at_most: Duration) -> Duration {
        self.local(attr.inode).client.lease(attr, at_most)
    }

    /// Like [`Dfs::lease_attr`], for a name that was just looked up. Only names in delegated directories and names of
    /// frequently used directories get a TTL. It is at most `usual`, or up to 500 ms in a busy delegated directory.
    pub fn lease_name(&self, parent: InodeId, name: &Name, attr: &Attr, usual: Duration) -> Duration {
        self.local(parent).client.lease_name(parent, name, &self.as_entry(attr), usual)
    }

    /// Like [`Dfs::lease_attr`], for a name in a directory listing. It gets a TTL in a delegated directory, or while programs
    /// look up the entries that they list.
    pub fn lease_listed_name(&self, parent: InodeId, name: &Name, attr: &Attr, at_most: Duration) -> Duration {
        self.local(parent).client.lease_listed_name(parent, name, &self.as_entry(attr), at_most)
    }

    /// The owner, the mode and the kinds of extended attributes of a busy directory, if the cache has these but [`Dfs::getattr`]
    /// would need a request. The other fields may be outdated, so the result is only good for a permission check.
    pub fn cached_permissions(&self, directory: InodeId) -> Option<Attr> {
        let client = &self.local(directory).client;
        client
            .cache
            .only_permissions(directory)
            .filter(|_| client.delegated.leaves_to_leader(&Query::GetAttr { inode: directory }))
    }

    /// As [`Dfs::cached_permissions`], instead of [`Dfs::lookup`].
    pub fn cached_subdirectory(&self, parent: InodeId, name: &Name) -> Option<Attr> {
        let client = &self.local(parent).client;
        let attr = client.cache.only_subdirectory(parent, name).filter(|attr| !self.may_be_stub(attr.inode))?;
        let queries = [Query::Lookup { parent, name: name.clone() }, Query::GetAttr { inode: attr.inode }];
        if !queries.iter().all(|query| client.delegated.leaves_to_leader(query)) {
            return None;
        }
        client.record_name(parent, name, &attr);
        Some(attr)
    }
}
