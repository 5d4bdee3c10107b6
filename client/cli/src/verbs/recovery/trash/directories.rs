//! Finds the paths of existing directories, which the trash knows only by their inodes.

use std::collections::{HashMap, HashSet};

use dfs_proto::{FileKind, InodeId, Name};

use crate::error::{Exit, Failure, Result};
use crate::path::DfsPath;
use crate::remote::Remote;

/// Ends a walk through directories that are being moved. A path of `PATH_MAX` bytes has half as many.
const DEPTH_MAX: usize = 4096;

pub struct Directories<'a> {
    remote: &'a Remote,
    /// `None` for a directory that is gone, or that the caller may not read.
    parents: HashMap<InodeId, Option<InodeId>>,
    /// The subdirectories of each directory that has been listed.
    listings: HashMap<InodeId, HashMap<InodeId, Name>>,
}

impl<'a> Directories<'a> {
    pub fn new(remote: &'a Remote) -> Directories<'a> {
        Directories { remote, parents: HashMap::new(), listings: HashMap::new() }
    }

    /// The path of `directory`, if it is `top` or lies below it and the caller may read the directories between them.
    pub async fn path_below(&mut self, top: (InodeId, &DfsPath), mut directory: InodeId) -> Result<Option<DfsPath>> {
        let mut steps = Vec::new();
        while directory != top.0 {
            if directory == self.remote.dfs.root().await? || steps.len() == DEPTH_MAX {
                return Ok(None);
            }
            let Some(parent) = self.parent(directory).await? else { return Ok(None) };
            steps.push((parent, directory));
            directory = parent;
        }
        let mut path = top.1.clone();
        for (parent, directory) in steps.into_iter().rev() {
            if !self.listings.contains_key(&parent) {
                let listing = visible(self.subdirectories(parent).await)?;
                self.listings.insert(parent, listing.unwrap_or_default());
            }
            let Some(name) = self.listings[&parent].get(&directory) else { return Ok(None) };
            path = path.join(name);
        }
        Ok(Some(path))
    }

    /// Whether `directory` is known to be neither one of `tops` nor below one.
    pub async fn is_outside(&mut self, tops: &HashSet<InodeId>, mut directory: InodeId) -> Result<bool> {
        let root = self.remote.dfs.root().await?;
        for _ in 0..DEPTH_MAX {
            if tops.contains(&directory) {
                break;
            }
            if directory == root {
                return Ok(true);
            }
            let Some(parent) = self.parent(directory).await? else { break };
            directory = parent;
        }
        Ok(false)
    }

    async fn parent(&mut self, directory: InodeId) -> Result<Option<InodeId>> {
        if let Some(parent) = self.parents.get(&directory) {
            return Ok(*parent);
        }
        let page = self.remote.dfs.read_dir(&self.remote.caller, directory, 0, 1, false).await;
        let parent = visible(page.map_err(Failure::from))?.map(|page| page.parent);
        self.parents.insert(directory, parent);
        Ok(parent)
    }

    async fn subdirectories(&self, directory: InodeId) -> Result<HashMap<InodeId, Name>> {
        let (mut listing, mut found) = (self.remote.list(directory, false), HashMap::new());
        while let Some(page) = listing.next().await? {
            let directories = page.into_iter().filter(|entry| entry.kind == FileKind::Directory);
            found.extend(directories.map(|entry| (entry.inode, entry.name)));
        }
        Ok(found)
    }
}

/// `None` for an inode that is gone or closed to the caller.
pub fn visible<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(failure)
            if failure.exit == Exit::Permission || failure.wire_kind() == Some(dfs_proto::ErrorKind::Stale) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}
