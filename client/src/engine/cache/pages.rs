//! Reads the pages of directories through the cached listings. Samba lists a directory for each name that it does not find.

use std::sync::Arc;

use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::meta::{Answer, DirPage, Query};
use dfs_proto::{Attr, Caller, InodeId};
use dfs_rpc::Moment;

use crate::engine::client::Client;
use crate::error::{Result, expect_reply};

impl Client {
    pub async fn read_page(
        self: &Arc<Self>,
        caller: &Caller,
        inode: InodeId,
        after: u64,
        limit: u32,
        attrs: bool,
    ) -> Result<DirPage> {
        let query = Query::ReadDir { inode, after, limit, attrs };
        // With write-behind, a version can be that of a queued change which the leader never applies.
        let has_cache = self.options.cache_metadata && !self.delegated.is_wanted();
        if !has_cache || limit < READDIR_PAGE_MAX || inode.snapshot().is_some() {
            return page_in(self.query_and_cache(caller, query).await?);
        }
        if let Some(directory) = Box::pin(self.refresh_listing(caller, inode)).await?
            && let Some(page) = self.cached_page(caller, &directory, after, attrs)
        {
            return Ok(page);
        }
        let asked = self.cache.asked();
        let before = self.cache.memory.lock().last_attr(inode).cloned();
        let page = page_in(self.query_and_cache(caller, query).await?)?;
        let mut memory = self.cache.memory.lock();
        if let Some(directory) = before.filter(|_| memory.may_learn(asked, &[inode])) {
            memory.listings.learn(&directory, caller, after, &page);
        }
        Ok(page)
    }

    /// Brings a cached listing up to date, and returns the directory's attributes. `None` if the leader has to list it.
    async fn refresh_listing(self: &Arc<Self>, caller: &Caller, inode: InodeId) -> Result<Option<Attr>> {
        if self.cache.memory.lock().listings.complete(inode).is_none() {
            return Ok(None);
        }
        let (asked, directory) = (self.cache.asked(), self.getattr(caller, inode).await?);
        let (version, after) = match self.cache.memory.lock().listings.complete(inode) {
            Some(listing) if listing.serves(&directory, caller) => return Ok(Some(directory)),
            Some(listing) if !listing.fits_one_page() => (listing.version, listing.last_cookie()),
            _ => return Ok(None),
        };
        // This also makes the leader check the caller's permission.
        let tail =
            page_in(self.query(caller, Query::ReadDir { inode, after, limit: READDIR_PAGE_MAX, attrs: false }).await?)?;
        let is_unchanged = self.getattr(caller, inode).await? == directory;
        let mut memory = self.cache.memory.lock();
        match is_unchanged && memory.may_learn(asked, &[]) {
            true => memory.listings.catch_up(version, &directory, caller, &tail),
            false => memory.listings.forget(inode),
        }
        Ok(Some(directory))
    }

    fn cached_page(&self, caller: &Caller, directory: &Attr, after: u64, attrs: bool) -> Option<DirPage> {
        let (mut memory, now) = (self.cache.memory.lock(), Moment::now());
        let listing = memory.listings.complete(directory.inode).filter(|listing| listing.serves(directory, caller))?;
        let mut page = listing.page(after);
        for entry in page.entries.iter_mut().filter(|_| attrs) {
            entry.attr = Some(memory.attr(entry.inode, now)?.clone());
        }
        Some(page)
    }
}

fn page_in(answer: Answer) -> Result<DirPage> {
    expect_reply!(answer, Answer::Page(page) => page, "ReadDir")
}
