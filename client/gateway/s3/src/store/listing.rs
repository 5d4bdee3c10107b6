//! Lists the entries of a directory, and the keys of a bucket.

use dfs_client::proto::msg::listing::{KeyListing, KeyRange};
use dfs_client::{Caller, Dfs, FileKind, InodeId, NamedEntry};

use super::directories::RECORD_START;
use super::{Place, Store};
use crate::error::{Result, is_gone};
use crate::object_key::ObjectKey;
use crate::record::{Object, XATTR};
use crate::versions::Versioning;

const PAGE: u32 = 1000;

/// Iterates over the entries of a directory by name, each with its S3 attribute.
pub struct Entries<'a> {
    dfs: &'a Dfs,
    caller: &'a Caller,
    /// `None` after the last page.
    directory: Option<InodeId>,
    prefix: String,
    after: Vec<u8>,
    page: std::vec::IntoIter<NamedEntry>,
}

impl Entries<'_> {
    pub async fn next(&mut self) -> dfs_client::Result<Option<NamedEntry>> {
        if self.page.as_slice().is_empty()
            && let Some(directory) = self.directory
        {
            let prefix = self.prefix.as_bytes();
            let page = self.dfs.list_by_name(self.caller, directory, &self.after, prefix, PAGE, Some(&XATTR)).await?;
            self.directory = self.directory.filter(|_| !page.end);
            self.after = page.entries.last().map(|entry| entry.name.as_bytes().to_vec()).unwrap_or_default();
            self.page = page.entries.into_iter();
        }
        Ok(self.page.next())
    }

    /// The next entry that is a bucket, with its name.
    pub async fn next_bucket(&mut self) -> Result<Option<(String, dfs_client::Attr)>> {
        while let Some(entry) = self.next().await? {
            let name = String::from_utf8_lossy(entry.name.as_bytes()).into_owned();
            if entry.attr.kind == FileKind::Directory && s3s::path::check_bucket_name(&name) {
                return Ok(Some((name, entry.attr)));
            }
        }
        Ok(None)
    }
}

#[derive(Default)]
pub struct Page {
    /// Keys with their objects, and common prefixes without.
    pub items: Vec<(String, Option<Object>)>,
    /// The last key or common prefix, if more follow.
    pub next: Option<String>,
}

impl Store {
    pub fn entries<'a>(
        &'a self,
        caller: &'a Caller,
        directory: Option<InodeId>,
        prefix: &str,
        after: &str,
    ) -> Entries<'a> {
        Entries {
            dfs: &self.dfs,
            caller,
            directory,
            prefix: prefix.into(),
            after: after.into(),
            page: Vec::new().into_iter(),
        }
    }

    /// The first `max` keys and common prefixes of a range.
    pub async fn list(&self, caller: &Caller, bucket: &str, range: &KeyRange, max: usize) -> Result<Page> {
        let (place, versioning, mut page) = self.list_with_place(caller, bucket, range, max).await?;
        if versioning.is_some() {
            Box::pin(self.add_directory_times(place.bucket(), &mut page.items)).await?;
        }
        Ok(page)
    }

    /// Also returns the place of the range's directory, and the bucket's versioning.
    pub async fn list_with_place(
        &self,
        caller: &Caller,
        bucket: &str,
        range: &KeyRange,
        max: usize,
    ) -> Result<(Place, Option<Versioning>, Page)> {
        let (place, mut page) = self.list_entries(caller, bucket, range, max).await?;
        let versioning = self.versioning(&place).await?;
        if versioning.is_some() {
            let mut objects = Vec::from_iter(page.items.iter_mut().filter_map(|(_, object)| object.as_mut()));
            self.add_times(&mut objects).await?;
        }
        Ok((place, versioning, page))
    }

    /// The objects lack the times of their versions.
    pub async fn list_entries(
        &self,
        caller: &Caller,
        bucket: &str,
        range: &KeyRange,
        max: usize,
    ) -> Result<(Place, Page)> {
        let mut page = Page::default();
        // No key begins with a directory that is not a valid key.
        let names = ObjectKey::parse(range.directory()).map(|key| key.names).unwrap_or_default();
        let place = self.locate(caller, bucket, &names).await?;
        let exists = place.complete && place.last().kind == FileKind::Directory;
        if max == 0 || !exists || names.is_empty() != range.directory().is_empty() {
            return Ok((place, page));
        }
        let (start, mut next) = ((place.last().clone(), place.xattr.clone()), Some(Vec::new()));
        while let Some(cursor) = next.filter(|_| page.items.len() <= max) {
            let listing = KeyListing {
                range: range.clone(),
                cursor,
                limit: (max + 1 - page.items.len()) as u32,
                xattr: XATTR.clone(),
                listed_mark: RECORD_START.into(),
                // This stands for all other marks.
                unlisted_mark: Vec::new(),
            };
            let part = match self.dfs.list_object_keys(caller, &start, &listing).await {
                Err(error) if is_gone(&error) => break,
                part => part?,
            };
            next = part.next;
            for (key, node) in part.items {
                page.items.push((key, node.map(|(attr, xattr)| Object::new(attr, xattr.as_ref()))));
            }
        }
        page.next = (page.items.len() > max).then(|| page.items[max - 1].0.clone());
        page.items.truncate(max);
        Ok((place, page))
    }
}
