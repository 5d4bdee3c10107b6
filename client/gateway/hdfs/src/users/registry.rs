//! IDs for the names that the user database lacks, shared by all gateways.
//!
//! `/.hdfs-names/ID` is a symlink whose target is the name. The first four bytes of a name's SHA-256, as a big-endian
//! number modulo the size of the range, give its first candidate; it takes the next free ID from there. Entries never
//! change, and a user and a group of the same name have the same ID.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use dfs_client::{Caller, Dfs, Error, ErrorKind, FileKind, InodeId, Name, NewNode, Result};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use super::CACHE_ENTRIES_MAX;
use crate::fs::own::ensure;

pub const DIRECTORY: &str = dfs_client::files::reserved::HDFS_NAMES;
/// Bounds the queries for one name. A range that is half full almost never needs as many.
const CANDIDATES_MAX: usize = 128;

pub struct Registry {
    dfs: Dfs,
    range: RangeInclusive<u32>,
    cache: Mutex<HashMap<u32, String>>,
}

impl Registry {
    pub fn new(dfs: Dfs, range: RangeInclusive<u32>) -> Registry {
        Registry { dfs, range, cache: Mutex::default() }
    }

    /// Registers the name if it is new.
    pub async fn id(&self, name: &str) -> Result<u32> {
        for id in candidates(name, &self.range) {
            let mut owner = self.name(id).await?;
            if owner.is_none() {
                Box::pin(self.register(id, name)).await?;
                owner = self.name(id).await?;
            }
            if owner.as_deref() == Some(name) {
                return Ok(id);
            }
        }
        Err(Error::new(ErrorKind::NoSpace, format!("--hdfs-id-range has no free ID for {name}")))
    }

    pub async fn name(&self, id: u32) -> Result<Option<String>> {
        let cached = self.cache.lock().get(&id).cloned();
        if cached.is_some() || !self.range.contains(&id) {
            return Ok(cached);
        }
        let Some(name) = Box::pin(self.read(id)).await? else { return Ok(None) };
        let mut cache = self.cache.lock();
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.clear();
        }
        cache.insert(id, name.clone());
        Ok(Some(name))
    }

    async fn read(&self, id: u32) -> Result<Option<String>> {
        let path = [Name::new(DIRECTORY)?, Name::new(id.to_string())?];
        let resolved = self.dfs.resolve_from(&Caller::ROOT, InodeId::ROOT, &path, None).await?;
        if resolved.attrs.get(1).is_some_and(|dir| dir.kind != FileKind::Directory || dir.uid != 0) {
            return Err(Error::new(ErrorKind::Internal, format!("/{DIRECTORY} must be a directory that root owns")));
        }
        let Some(link) = resolved.target() else { return Ok(None) };
        Ok(Some(String::from_utf8_lossy(&self.dfs.readlink(&Caller::ROOT, link.inode).await?).into_owned()))
    }

    /// Another gateway may take the ID first.
    async fn register(&self, id: u32, name: &str) -> Result<()> {
        let directory = ensure(&self.dfs, InodeId::ROOT, DIRECTORY, NewNode::Directory, 0o755).await?.inode;
        ensure(&self.dfs, directory, &id.to_string(), NewNode::Symlink(name.into()), 0o755).await.map(drop)
    }
}

fn candidates(name: &str, range: &RangeInclusive<u32>) -> impl Iterator<Item = u32> + use<> {
    let (first, last) = (*range.start(), *range.end());
    let hash = *digest(&SHA256, name.as_bytes()).as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    let start = first + u32::from_be_bytes(hash) % last.saturating_sub(first).saturating_add(1);
    (start..=last).chain(first..start).take(CANDIDATES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_begin_at_the_hash_and_wrap_around() {
        // The SHA-256 of "abc" begins with 0xba7816bf.
        assert_eq!(candidates("abc", &(100..=103)).collect::<Vec<_>>(), [103, 100, 101, 102]);
        assert_eq!(candidates("abc", &(0x1_0000..=0x1_ffff)).next(), Some(0x1_16bf));
    }
}
