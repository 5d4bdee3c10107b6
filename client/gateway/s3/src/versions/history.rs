//! Reads the history of a bucket. Only root may enter it, so the gateway checks the permissions of users itself.

use std::collections::VecDeque;
use std::sync::LazyLock;

use dfs_client::files::keep::private_to_owner;
use dfs_client::files::reserved::S3_HISTORY;
use dfs_client::{Attr, Caller, Dfs, ErrorKind, FileKind, InodeId, Name, NamedEntry, Timestamp};

use super::entry::{Content, Entry, Filter};
use super::id::VersionId;
use super::settle::is_unsettled_version_of;
use super::{ROOT, Versioning, names};
use crate::error::{Result, is_gone};
use crate::record::Object;
use crate::settings::Kind;
use crate::store::Store;
use crate::store::permissions::is_private_to_root;

/// Not UTF-8, so no key reaches it and listings skip it.
pub static DIRECTORY: LazyLock<Name> = LazyLock::new(|| Name::new(S3_HISTORY).expect("the name is valid"));

/// Most scans need only the newest entries of one key. Each further request asks for this many times more.
const FIRST_BATCH: u32 = 6;
const BATCH_MAX: u32 = 1024;

/// A file of the history.
#[derive(Clone)]
pub struct Archived {
    pub entry: Entry,
    pub attr: Attr,
    pub directory: InodeId,
    pub name: Name,
}

#[derive(Clone, Copy)]
pub struct History<'a> {
    dfs: &'a Dfs,
    /// A missing directory is an empty history.
    top: Option<InodeId>,
}

/// Iterates over the entries whose flat names begin with a prefix.
pub struct Scan<'a> {
    history: History<'a>,
    prefix: Vec<u8>,
    /// The flat names up to this one have been read or skipped.
    after: Vec<u8>,
    /// The directories that are being read, from the top down.
    levels: Vec<Level>,
    peeked: Option<Archived>,
    batch: u32,
}

struct Level {
    directory: InodeId,
    /// The part of the flat names that the directory's path holds.
    base: Vec<u8>,
    page: VecDeque<NamedEntry>,
    last_name: Vec<u8>,
    end: bool,
}

impl Archived {
    pub fn time_s(&self) -> i64 {
        self.entry.time_s.unwrap_or(self.attr.mtime.secs)
    }

    /// When a change prepared to replace this version, at the latest. A lockable copy is as old as its version, and
    /// changes when that is replaced.
    pub fn replaced_at(&self) -> Timestamp {
        if self.entry.is_lockable() { self.attr.ctime } else { self.attr.crtime }
    }

    /// The attributes with the permissions that apply to it as an old version.
    pub fn effective_attr(&self) -> Attr {
        if self.entry.is_copy { private_to_owner(&self.attr) } else { self.attr.clone() }
    }

    /// As for a current version, only a user who may read it sees its record.
    pub fn object_for(&self, caller: &Caller) -> Object {
        let mut object = Object::new(self.effective_attr(), None);
        if self.entry.is_readable_by(caller) {
            object.record = self.entry.record.clone();
        }
        object.record.version_id = Some(self.entry.id());
        object.record.time_s = Some(self.time_s());
        object
    }
}

impl Store {
    pub async fn history(&self, bucket: InodeId) -> Result<History<'_>> {
        let found = self.dfs.resolve_from(&ROOT, bucket, std::slice::from_ref(&*DIRECTORY), None).await?;
        Ok(History::new(&self.dfs, found.target().map(require_private).transpose()?))
    }

    pub(super) async fn ensure_history(&self, bucket: InodeId) -> Result<InodeId> {
        match self.history(bucket).await?.top {
            Some(top) => Ok(top),
            None => require_private(&self.ensure_directory(&ROOT, bucket, &DIRECTORY, 0o700, 0).await?.0),
        }
    }
}

fn require_private(attr: &Attr) -> Result<InodeId> {
    is_private_to_root(attr).then_some(attr.inode).ok_or_else(|| {
        refuse!(
            InvalidBucketState,
            "The bucket's history, .s3-versions\\xff, must be a directory of root with mode 700."
        )
    })
}

impl<'a> History<'a> {
    pub fn new(dfs: &'a Dfs, top: Option<InodeId>) -> History<'a> {
        History { dfs, top }
    }

    pub(super) fn scan(self, prefix: Vec<u8>) -> Scan<'a> {
        let levels = self.top.map(|top| Level::new(top, Vec::new())).into_iter().collect();
        Scan { history: self, prefix, after: Vec::new(), levels, peeked: None, batch: FIRST_BATCH }
    }

    /// The newest entry of a key that counts and that `is_wanted` accepts.
    pub async fn newest(
        self,
        key: &str,
        current: Option<&Object>,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> dfs_client::Result<Option<Archived>> {
        let (mut scan, mut filter) = (self.scan(names::of_key(key)), Filter::new(current));
        while let Some(old) = scan.next_if(|_| true).await? {
            if filter.counts(&old.entry) && is_wanted(&old.entry) {
                return Ok(Some(old));
            }
        }
        Ok(None)
    }

    pub async fn find(
        self,
        key: &str,
        current: Option<&Object>,
        id: VersionId,
    ) -> dfs_client::Result<Option<Archived>> {
        if let VersionId::Numbered { position, .. } = id
            && let Some(old) = self.scan(names::of_version(key, position)).next_if(|entry| entry.id() == id).await?
        {
            return Ok(Filter::new(current).counts(&old.entry).then_some(old));
        }
        self.newest(key, current, |entry| entry.id() == id).await
    }

    /// Gives a file with the ID `null` another ID if its key has an old version `null`, which the file would replace.
    pub async fn keep_old_null(
        self,
        versioning: Versioning,
        key: &str,
        current: &mut Object,
    ) -> dfs_client::Result<()> {
        let is_upload = versioning.may_have_replaced_null(key, current);
        let (content, mut scan) = (Some(Content::of(&current.attr)), self.scan(names::of_key(key)));
        while let Some(old) = scan.next_if(|_| true).await? {
            if is_upload && current.record.follows == Some(old.entry.record.identity()) {
                break;
            }
            // An upload replaces any marker `null`, which has no data to lose.
            if is_upload && old.entry.marker {
                continue;
            }
            // `copy_of` handles the lockable entries.
            if old.entry.id() != VersionId::Null || old.entry.is_lockable() {
                continue;
            }
            current.record.has_returned = is_unsettled_version_of(&old, current);
            if current.record.has_returned || old.entry.pending != content {
                current.record.version_id = Some(VersionId::of_file(&current.attr, old.entry.position));
                break;
            }
        }
        Ok(())
    }

    /// The lockable copy of a key's file. It corrects the file's ID if that belongs to an old version.
    pub async fn copy_of(self, key: &str, current: &mut Object) -> dfs_client::Result<Option<Archived>> {
        let (mut lowest, mut scan) = (current.version_id().position_above(0), self.scan(names::of_key(key)));
        while let Some(old) = scan.next_if(move |entry| entry.position >= lowest).await? {
            let has_returned = is_unsettled_version_of(&old, current);
            if (has_returned || old.entry.reserves_id()) && old.entry.id() == current.version_id() {
                if !has_returned && !Filter::new(Some(&*current)).counts(&old.entry) {
                    return Ok(Some(old));
                }
                current.record.has_returned |= has_returned;
                current.record.version_id = Some(VersionId::of_file(&current.attr, old.entry.position));
                // If the file has returned before, a newer entry has that ID too.
                (lowest, scan) = (old.entry.position + 1, self.scan(names::of_key(key)));
            }
        }
        Ok(None)
    }

    /// Removes the directories of a long key that have become empty.
    pub(super) async fn prune(self, key: &str) -> dfs_client::Result<()> {
        let (path, _) = names::path(&names::of_key(key))?;
        let Some(top) = self.top.filter(|_| !path.is_empty()) else { return Ok(()) };
        let found = self.dfs.resolve_from(&ROOT, top, &path, None).await?;
        for (parent, name) in found.attrs.iter().zip(&path).rev() {
            match self.dfs.rmdir(&ROOT, parent.inode, name).await {
                Err(error) if error.kind == ErrorKind::NotEmpty || is_gone(&error) => break,
                removed => removed?,
            }
        }
        Ok(())
    }
}

impl Scan<'_> {
    pub async fn peek(&mut self) -> dfs_client::Result<Option<&Entry>> {
        if self.peeked.is_none() {
            self.peeked = self.read().await?;
        }
        Ok(self.peeked.as_ref().map(|old| &old.entry))
    }

    pub async fn next_if(&mut self, is_wanted: impl Fn(&Entry) -> bool) -> dfs_client::Result<Option<Archived>> {
        self.peek().await?;
        Ok(self.peeked.take_if(|old| is_wanted(&old.entry)))
    }

    /// Skips the flat names up to `last`.
    pub fn skip(&mut self, last: Vec<u8>) {
        if last >= self.after {
            (self.after, self.peeked) = (last, None);
            // A large batch would mostly be skipped again.
            self.batch = self.batch.min(FIRST_BATCH * FIRST_BATCH);
        }
    }

    async fn read(&mut self) -> dfs_client::Result<Option<Archived>> {
        while let Some(mut level) = self.levels.pop() {
            if level.base < self.after && !self.after.starts_with(&level.base) {
                continue;
            }
            if level.page.is_empty() && !level.end {
                self.fill(&mut level).await?;
            }
            let Some(NamedEntry { name, attr, xattr }) = level.page.pop_front() else { continue };
            let (directory, mut flat) = (level.directory, [&level.base, name.as_bytes()].concat());
            self.levels.push(level);
            if attr.kind == FileKind::Directory && name.as_bytes().len() == names::PIECE_LEN + 1 {
                flat.pop();
                self.levels.push(Level::new(attr.inode, flat));
            } else if flat > self.after
                && let Some(entry) = xattr.and_then(|json| Entry::decode(json.as_bytes()))
                && flat == names::of_version(&entry.key, entry.position)
            {
                self.after = flat;
                return Ok(Some(Archived { entry, attr, directory, name }));
            }
        }
        Ok(None)
    }

    async fn fill(&mut self, level: &mut Level) -> dfs_client::Result<()> {
        let [after, prefix] = [&self.after, &self.prefix].map(|flat| {
            let rest = flat.strip_prefix(&level.base[..]).unwrap_or_default();
            names::piece(rest).unwrap_or(rest)
        });
        let (after, xattr) = (after.max(&level.last_name), Kind::Version.xattr());
        let page = match self
            .history
            .dfs
            .list_by_name(&ROOT, level.directory, after, prefix, self.batch, Some(&xattr))
            .await
        {
            Err(error) if is_gone(&error) => return Ok(()),
            page => page?,
        };
        self.batch = BATCH_MAX.min(self.batch * FIRST_BATCH);
        level.last_name = page.entries.last().map(|entry| entry.name.as_bytes().to_vec()).unwrap_or_default();
        (level.page, level.end) = (page.entries.into(), page.end);
        Ok(())
    }
}

impl Level {
    fn new(directory: InodeId, base: Vec<u8>) -> Level {
        Level { directory, base, page: VecDeque::new(), last_name: Vec::new(), end: false }
    }
}
