//! Unfinished multipart uploads. Each is a directory in `.uploads` beside the buckets, with one file for each part.
//!
//! Only root may enter `.uploads`, so the gateway works there as root and checks itself who owns an upload.

use std::sync::LazyLock;
use std::time::Duration;

use dfs_client::{Attr, Caller, Condition, ErrorKind, File, InodeId, Name, NamedEntry, NewFile, SetAttr, XattrMode};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tracing::{debug, info};

use crate::checksum::{Algorithm, Digests};
use crate::error::{Error, Result, is_gone};
use crate::record::{Headers, Object, Record, XATTR, to_xattr};
use crate::store::Store;

/// Not a valid bucket name, so no request can reach it.
static DIRECTORY: LazyLock<Name> = LazyLock::new(|| Name::new(".uploads").expect("the name is valid"));
static ROOT: Caller = Caller::ROOT;

const PAGE: u32 = 1000;
const REMOVALS_AT_ONCE: usize = 16;
const SWEEP_PERIOD: Duration = Duration::from_secs(600);

/// The attribute of an upload's directory. Removing it ends the upload.
#[derive(Clone, Serialize, Deserialize)]
pub struct Description {
    pub key: String,
    pub uid: u32,
    pub headers: Headers,
    pub algorithm: Option<Algorithm>,
    /// The object's checksum is one of the parts' checksums, and not one of its bytes.
    pub composite: bool,
}

impl Description {
    pub fn read(entry: &NamedEntry) -> Option<Description> {
        serde_json::from_slice(entry.xattr.as_ref()?.as_bytes()).ok()
    }

    pub fn is_visible_to(&self, caller: &Caller) -> bool {
        caller.uid == self.uid || caller.uid == 0
    }
}

#[derive(Clone)]
pub struct Upload {
    pub description: Description,
    parent: InodeId,
    name: Name,
    directory: InodeId,
}

pub fn no_such_upload() -> Error {
    refuse!(NoSuchUpload, "The upload does not exist. It may have been completed, been aborted or have expired.")
}

/// How the directories of a bucket's uploads begin. The upload's ID follows.
pub fn name_prefix(bucket: InodeId) -> String {
    format!("{:x}-", bucket.0)
}

fn part_name(number: i32) -> String {
    format!("{number:05}")
}

/// Goes through the entries of a directory below `.uploads`.
pub struct Entries<'a> {
    store: &'a Store,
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
            let (dfs, prefix) = (&self.store.dfs, self.prefix.as_bytes());
            let page = dfs.list_by_name(&ROOT, directory, &self.after, prefix, PAGE, Some(&XATTR)).await?;
            self.directory = self.directory.filter(|_| !page.end);
            self.after = page.entries.last().map(|entry| entry.name.as_bytes().to_vec()).unwrap_or_default();
            self.page = page.entries.into_iter();
        }
        Ok(self.page.next())
    }
}

fn require_private(attr: &Attr) -> Result<InodeId> {
    if attr.uid == 0 && attr.mode & 0o077 == 0 {
        return Ok(attr.inode);
    }
    Err(refuse!(InternalError, "The directory .uploads beside the buckets must belong to root and have mode 0700."))
}

impl Store {
    fn entries(&self, directory: Option<InodeId>, prefix: String, after: String) -> Entries<'_> {
        Entries { store: self, directory, prefix, after: after.into(), page: Vec::new().into_iter() }
    }

    async fn find_uploads_directory(&self) -> Result<Option<InodeId>> {
        let path = [&self.root[..], std::slice::from_ref(&*DIRECTORY)].concat();
        self.dfs.resolve_from(&ROOT, InodeId::ROOT, &path, None).await?.target().map(require_private).transpose()
    }

    /// The directories of the uploads whose names begin with `prefix`.
    pub async fn uploads(&self, prefix: String) -> Result<Entries<'_>> {
        Ok(self.entries(self.find_uploads_directory().await?, prefix, String::new()))
    }

    /// Returns the new upload's ID. IDs sort by time.
    pub async fn create_upload(&self, bucket: InodeId, description: &Description) -> Result<String> {
        let parent = match self.find_uploads_directory().await? {
            Some(parent) => parent,
            None => {
                let root = self.find_root(&ROOT).await?.ok_or_else(Error::contended)?;
                require_private(&self.ensure_directory(&ROOT, root, &DIRECTORY, 0o700, 0).await?.0)?
            }
        };
        let id = format!("{:016x}{:016x}", jiff::Timestamp::now().as_microsecond(), rand::random::<u64>());
        let name = Name::new(name_prefix(bucket) + &id).map_err(dfs_client::Error::from)?;
        let (directory, _) = self.ensure_directory(&ROOT, parent, &name, 0o700, 0).await?;
        self.dfs.set_xattr(&ROOT, directory.inode, &XATTR, to_xattr(description)?, XattrMode::Create).await?;
        Ok(id)
    }

    pub async fn find_upload(&self, caller: &Caller, bucket: &str, key: &str, id: &str) -> Result<Upload> {
        let bucket = self.locate(caller, bucket, &[]).await?.bucket();
        let name = Name::new(name_prefix(bucket) + id).map_err(|_| no_such_upload())?;
        let path = [&self.root[..], &[DIRECTORY.clone(), name.clone()]].concat();
        let found = self.dfs.resolve_from(&ROOT, InodeId::ROOT, &path, Some(&XATTR)).await?;
        let description = found.xattr.as_ref().and_then(|xattr| serde_json::from_slice(xattr.as_bytes()).ok());
        let description: Description = description.ok_or_else(no_such_upload)?;
        if description.key != key {
            return Err(no_such_upload());
        }
        if !description.is_visible_to(caller) {
            return Err(refuse!(AccessDenied, "Another user started this upload."));
        }
        let parent = require_private(&found.attrs[self.root.len() + 1])?;
        Ok(Upload { description, parent, name, directory: found.last().inode })
    }

    pub async fn draft_part(&self, upload: &Upload) -> Result<File> {
        let new = NewFile { mode: 0o600, ..NewFile::default() };
        self.dfs.create_nameless(&ROOT, upload.directory, new).await.map_err(upload_error)
    }

    /// Adds a part, or replaces the one with this number.
    pub async fn publish_part(&self, upload: &Upload, number: i32, file: &File, digests: Digests) -> Result<Object> {
        file.flush().await?;
        let record = Record { etag: digests.etag(), checksum: digests.checksum, ..Record::default() };
        let record = record.for_file(&file.attr());
        let name = Name::new(part_name(number)).map_err(dfs_client::Error::from)?;
        let xattrs = vec![(XATTR.clone(), to_xattr(&record)?)];
        let attr = self.dfs.publish(&ROOT, file, upload.directory, &name, Condition::Any, xattrs).await;
        Ok(Object { attr: attr.map_err(upload_error)?, record })
    }

    /// At most `max` parts with numbers above `after`, in order.
    pub async fn parts(&self, upload: &Upload, after: i32, max: usize) -> Result<Vec<(i32, Object)>> {
        let mut entries = self.entries(Some(upload.directory), String::new(), part_name(after.clamp(0, 99_999)));
        let mut parts = Vec::new();
        while parts.len() < max
            && let Some(entry) = entries.next().await.map_err(upload_error)?
        {
            let number = String::from_utf8_lossy(entry.name.as_bytes()).parse::<i32>().ok();
            parts.extend(number.map(|number| (number, Object::new(entry.attr, entry.xattr.as_ref()))));
        }
        Ok(parts)
    }

    /// Ends an upload at once, and removes its parts in the background.
    pub async fn end_upload(&self, upload: Upload) -> Result {
        self.dfs.remove_xattr(&ROOT, upload.directory, &XATTR).await.map_err(upload_error)?;
        let store = self.clone();
        self.tasks.spawn(async move {
            if let Err(error) = store.purge(upload.parent, &upload.name, upload.directory).await {
                debug!(%error, "cannot remove the parts of an upload; the next sweep tries again");
            }
        });
        Ok(())
    }

    /// Removes the uploads whose names begin with `prefix` and that `is_due` selects. Returns their number.
    pub async fn purge_uploads(&self, prefix: String, is_due: impl Fn(&NamedEntry) -> bool + Send) -> Result<usize> {
        let (mut uploads, mut purged) = (self.uploads(prefix).await?, 0);
        let Some(parent) = uploads.directory else { return Ok(0) };
        while let Some(entry) = uploads.next().await? {
            if is_due(&entry) {
                purged += usize::from(self.purge(parent, &entry.name, entry.attr.inode).await.is_ok());
            }
        }
        Ok(purged)
    }

    async fn purge(&self, parent: InodeId, name: &Name, directory: InodeId) -> dfs_client::Result<()> {
        loop {
            let parts = self.dfs.list_by_name(&ROOT, directory, b"", b"", PAGE, None).await?.entries;
            if parts.is_empty() {
                return self.dfs.rmdir(&ROOT, parent, name).await;
            }
            let removals = futures::stream::iter(parts).map(|part| async move {
                // Emptied first, so that the trash does not keep the data.
                let empty = SetAttr { size_bytes: Some(0), ..SetAttr::default() };
                self.dfs.setattr(&ROOT, part.attr.inode, empty, None).await?;
                self.dfs.unlink(&ROOT, directory, &part.name).await.map(drop)
            });
            removals.buffer_unordered(REMOVALS_AT_ONCE).try_collect::<()>().await?;
        }
    }
}

pub fn upload_error(error: dfs_client::Error) -> Error {
    if is_gone(&error) || error.kind == ErrorKind::NoAttribute { no_such_upload() } else { error.into() }
}

/// Removes abandoned uploads, and what a stopped gateway left of ended ones. Every gateway does this; it never returns.
pub async fn expire(store: &Store, expiry: Duration) {
    let period = SWEEP_PERIOD.min(expiry);
    loop {
        let now_s = jiff::Timestamp::now().as_second();
        let is_due = |entry: &NamedEntry| {
            let kept = if entry.xattr.is_some() { expiry } else { period };
            u64::try_from(now_s.saturating_sub(entry.attr.mtime.secs)).is_ok_and(|idle_s| idle_s > kept.as_secs())
        };
        match store.purge_uploads(String::new(), is_due).await {
            Ok(0) => {}
            Ok(uploads) => info!(uploads, "removed abandoned multipart uploads"),
            Err(Error(error)) => debug!(%error, "cannot look for abandoned multipart uploads"),
        }
        tokio::time::sleep(period).await;
    }
}
