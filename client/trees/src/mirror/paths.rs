//! Finds the target's inodes by the source's paths. It follows no symlink.

use std::collections::HashMap;

use dfs_client::{Dfs, Result, Tolerate};
use dfs_proto::{Attr, ErrorKind, FileKind, InodeId, Name};
use parking_lot::Mutex;

use super::ROOT;

/// The cache starts again at this size, a few MiB.
const CACHED_MAX: usize = 32_768;

/// A tree in which a directory does not move once a path has passed it.
pub(super) struct Paths<'a> {
    dfs: &'a Dfs,
    top: InodeId,
    directories: Mutex<HashMap<(InodeId, Name), InodeId>>,
}

impl<'a> Paths<'a> {
    pub fn new(dfs: &'a Dfs, top: InodeId) -> Paths<'a> {
        Paths { dfs, top, directories: Mutex::default() }
    }

    pub async fn attr(&self, path: &[u8]) -> Result<Attr> {
        if path.is_empty() {
            return self.dfs.getattr(&ROOT, self.top).await;
        }
        let (parent, name) = self.place(path).await?;
        self.dfs.lookup_stored(&ROOT, parent, &name).await
    }

    pub async fn find(&self, path: &[u8]) -> Result<Option<Attr>> {
        self.attr(path).await.tolerate(&[ErrorKind::NotFound, ErrorKind::NotADirectory])
    }

    pub async fn is_directory(&self, path: &[u8]) -> Result<bool> {
        Ok(self.find(path).await?.is_some_and(|found| found.kind == FileKind::Directory))
    }

    /// The directory and the last name of a path.
    pub async fn place(&self, path: &[u8]) -> Result<(InodeId, Name)> {
        let (mut names, mut at) = (path.split(|byte| *byte == b'/'), self.top);
        let last = Name::new(names.next_back().unwrap_or_default())?;
        for name in names {
            let key = (at, Name::new(name)?);
            let known = self.directories.lock().get(&key).copied();
            at = match known {
                Some(inode) => inode,
                None => self.dfs.lookup_stored(&ROOT, at, &key.1).await?.inode,
            };
            let mut directories = self.directories.lock();
            if directories.len() >= CACHED_MAX {
                directories.clear();
            }
            directories.insert(key, at);
        }
        Ok((at, last))
    }
}

pub(crate) async fn entry(dfs: &Dfs, parent: InodeId, name: &Name) -> Result<Option<Attr>> {
    dfs.lookup_stored(&ROOT, parent, name).await.tolerate(&[ErrorKind::NotFound])
}
