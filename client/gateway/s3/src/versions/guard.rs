//! Protects old versions from other users. A key's file, or else its newest version, is their *guard*: only a user who may
//! read it can read them. If another protocol removes, moves or replaces the file, the guard is *lost*. Its last
//! permissions are unknown, so each old version is then private to its owner.

use dfs_client::files::keep::{self, Access};
use dfs_client::proto::msg::meta::Op;
use dfs_client::{Caller, Error, ErrorKind, FileKind, InodeId, Result, SetAttr};

use super::change::Change;
use super::entry::{Entry, READ};
use super::history::Archived;
use super::id::{VersionId, position_at};
use super::removal::{deepest_directory, is_sticky_for};
use super::{ROOT, names};
use crate::record::{Object, Record, XATTR, encode, key_hash, own_number};
use crate::settings::Kind;
use crate::store::Store;

/// Whether the record is that of the upload which replaced `old`. Such an upload began before `old` became noncurrent.
fn has_replaced(record: &Record, old: &Archived) -> bool {
    let entry = &old.entry;
    let is_next = match record.version_id {
        None => false,
        Some(id) if id == entry.id() => entry.is_copy,
        Some(VersionId::Null) => true,
        Some(VersionId::Numbered { position, .. }) => {
            position > entry.position && position <= position_at(old.replaced_at()).max(entry.position + 1)
        }
    };
    is_next && record.key_hash.is_none_or(|hash| hash == key_hash(&entry.key))
}

impl Store {
    /// Whether another protocol has taken away the file that followed the newest entry of a key's history.
    pub async fn has_lost_guard(&self, current: Option<&Object>, newest: Option<&Archived>) -> Result<bool> {
        // The versions of a directory have no content, and no file follows them.
        let Some(newest) = newest.filter(|old| !old.entry.key.ends_with('/')) else { return Ok(false) };
        let entry = &newest.entry;
        if entry.marker && !entry.has_successor {
            return Ok(false);
        }
        let Some(Object { attr, .. }) = current else { return Ok(true) };
        let Some(mark) = self.xattr(attr, &Kind::Guard.xattr()).await? else {
            if entry.has_successor {
                return Ok(true);
            }
            // Version 0.4.0 marked no files, but gave each a record. That counts here even after a write to the file.
            let stored = self.xattr(attr, &XATTR).await?;
            let record = stored.and_then(|json| serde_json::from_slice::<Record>(json.as_bytes()).ok());
            return Ok(!record.is_some_and(|record| record.inode == own_number(attr) && has_replaced(&record, newest)));
        };
        let Ok((hash, position)) = serde_json::from_slice::<(u64, u64)>(mark.as_bytes()) else {
            return Ok(mark != encode(&key_hash(&entry.key))?);
        };
        // A former file is no guard, even if its version has been deleted.
        let is_successor = entry.successor.map_or(position > entry.position, |successor| position == successor);
        // A file's own copy counts once another protocol writes to the file.
        let follows = is_successor || (position == entry.position && entry.is_copy);
        Ok(hash != key_hash(&entry.key) || !follows)
    }
}

impl Change<'_> {
    pub(super) async fn has_lost_guard(&self) -> Result<bool> {
        Box::pin(self.store.has_lost_guard(self.current.as_ref(), self.newest.as_ref())).await
    }

    /// Marks the file that is about to become the key's file. Its record cannot serve as the mark, because users can
    /// write to the record.
    pub(super) async fn mark_as_guard(&mut self, inode: InodeId, position: u64) -> Result<()> {
        let mark = encode(&(key_hash(&self.key), position))?;
        self.set_xattr(&ROOT, inode, Kind::Guard.xattr(), mark).await
    }

    /// Like `mark_as_guard`, for a new version. It sets [`Change::successor`].
    pub(super) async fn mark_upload(&mut self, inode: InodeId, id: VersionId) -> Result<()> {
        let mut position = id.position_above(self.latest_position());
        if !self.is_enabled && self.current_to_keep().is_none() {
            // The commit adds no entry, so the file needs the mark that the newest remaining entry expects.
            let last =
                self.history().newest(&self.key, self.current.as_ref(), |entry| entry.id() != VersionId::Null).await?;
            position = last.and_then(|old| old.entry.successor).unwrap_or(position);
        }
        self.successor = Some(position);
        self.mark_as_guard(inode, position).await
    }

    /// Records which file follows `old`.
    pub(super) async fn record_successor(&mut self, old: Option<Archived>, successor: Option<u64>) -> Result<()> {
        let Some(Archived { entry, .. }) = old else { return Ok(()) };
        let has_successor = if entry.marker { successor.is_some() } else { entry.has_successor };
        if (entry.has_successor, entry.successor) == (has_successor, successor) {
            return Ok(());
        }
        self.edit(entry.position, |entry| Entry { has_successor, successor, ..entry }).await
    }

    /// Like `record_successor`, for the entry below `position`, which becomes the newest with the next commit.
    pub(super) async fn record_successor_below(&mut self, position: u64, successor: Option<u64>) -> Result<()> {
        let below = self.history().newest(&self.key, self.current.as_ref(), |entry| entry.position < position).await?;
        self.record_successor(below, successor).await
    }

    /// Keeps the key's file as the guard when the old version at `position` is deleted.
    pub(super) async fn keep_guard(&mut self, position: u64) -> Result<()> {
        let is_newest = self.newest.as_ref().is_some_and(|newest| newest.entry.position == position);
        let Some(current) = self.current.as_ref().filter(|_| is_newest) else { return Ok(()) };
        let Some(mark) = self.store.xattr(&current.attr, &Kind::Guard.xattr()).await? else {
            // The file's record would not tie it to the entry below.
            let (inode, successor) = (current.attr.inode, self.latest_position());
            self.mark_as_guard(inode, successor).await?;
            return self.record_successor_below(position, Some(successor)).await;
        };
        let mark = serde_json::from_slice::<(u64, u64)>(mark.as_bytes()).ok();
        self.record_successor_below(position, mark.map(|(_, successor)| successor)).await
    }

    /// While versioning is suspended, a change destroys the old version `null`. The sticky bit protects that like a file.
    pub(super) async fn require_may_replace_null(&self, caller: &Caller) -> Result<()> {
        if !self.is_enabled
            && is_sticky_for(caller, deepest_directory(&self.place, &self.key))
            && let Some(old) = self.history().find(&self.key, self.current.as_ref(), VersionId::Null).await?
            && !old.entry.marker
            && old.attr.uid != caller.uid
        {
            let message = "the directory is sticky and the key's version `null` belongs to another user";
            return Err(Error::new(ErrorKind::NotPermitted, message));
        }
        Ok(())
    }

    /// Removes from the key's old versions the permissions that their guard does not grant. Call it before the guard
    /// changes.
    pub(super) async fn narrow_old_versions(&mut self) -> Result<()> {
        let guard = match &self.current {
            _ if self.newest.is_none() => None,
            Some(current) => Some(current.attr.clone()),
            None => {
                self.history().newest(&self.key, None, |entry| !entry.marker).await?.map(|last| last.effective_attr())
            }
        };
        let Some(guard) = guard else { return Ok(()) };
        let guard = if self.has_lost_guard().await? { keep::private_to_owner(&guard) } else { guard };
        let (store, guard) = (self.store, Access::read(&self.store.dfs, &ROOT, &guard).await?);
        if guard.acl.permits_all(READ) {
            return Ok(());
        }
        let mut scan = self.history().scan(names::of_key(&self.key));
        while let Some(Archived { entry, attr, .. }) = scan.next_if(|_| true).await? {
            let old =
                Access { acl: entry.permissions.acl()?, ..Access::of_mode(FileKind::File, (attr.uid, attr.gid), 0) };
            let excess = keep::excess(&guard, &old);
            if entry.marker || excess & 0o044 == 0 {
                continue;
            }
            // The entry changes last, so that a repeated request finishes the work.
            let set = SetAttr { mode: Some(attr.mode & !excess), ..SetAttr::default() };
            self.lock.mutate(&ROOT, Op::SetAttr { inode: attr.inode, set, grant: None }).await?;
            let permissions = store.permissions(&store.dfs.getattr(&ROOT, attr.inode).await?).await?;
            self.rewrite(attr.inode, &Entry { permissions, ..entry }).await?;
        }
        Ok(())
    }
}
