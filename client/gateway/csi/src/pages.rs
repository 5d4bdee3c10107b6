//! Lists directories that other clients may remove meanwhile.

use dfs_client::proto::limits::READDIR_PAGE_MAX;
use dfs_client::proto::msg::meta::DirEntry;
use dfs_client::{Caller, Dfs, InodeId};

use crate::status::{Result, of_cluster, unless_missing};

/// Requests in progress for the entries of a page. The leader commits them together.
pub const PARALLEL: usize = 32;

/// The directories that remain to be listed, each with the cookie after which its listing continues.
pub struct Pages(Vec<(InodeId, u64)>);

impl Pages {
    pub fn of(directory: InodeId) -> Pages {
        Pages(vec![(directory, 0)])
    }

    pub fn add(&mut self, directory: InodeId) {
        self.0.push((directory, 0));
    }

    /// A directory and its next entries, or `None` at the end.
    pub async fn next(&mut self, dfs: &Dfs) -> Result<Option<(InodeId, Vec<DirEntry>)>> {
        while let Some((directory, after)) = self.0.pop() {
            let page = dfs.read_dir(&Caller::ROOT, directory, after, READDIR_PAGE_MAX, true).await;
            if let Some(page) = unless_missing(page.map_err(of_cluster))? {
                self.0.extend(page.entries.last().filter(|_| !page.end).map(|last| (directory, last.cookie)));
                return Ok(Some((directory, page.entries)));
            }
        }
        Ok(None)
    }
}
