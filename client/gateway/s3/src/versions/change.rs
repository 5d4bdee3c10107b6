//! The steps that add a version to a key. Each leaves a valid history, so a gateway can stop after any of them.

use dfs_client::proto::msg::gateway::FilePermissions;
use dfs_client::proto::msg::meta::Op;
use dfs_client::proto::xattr::ACCESS_ACL;
use dfs_client::{
    Attr, Caller, Condition, ErrorKind, File, FileKind, InodeId, Name, NewFile, OpenMode, QuotaRedirect, SetAttr,
    SetTime, XattrMode, XattrName, XattrValue,
};
use tracing::debug;

use super::entry::{Content, Entry, Filter, Permissions, READ, SEARCH};
use super::history::{Archived, History};
use super::id::VersionId;
use super::lock::KeyLock;
use super::{ROOT, Versioning, names};
use crate::error::{Error, Result, is_outdated};
use crate::object_key::ObjectKey;
use crate::object_lock::Terms;
use crate::record::{Object, Record};
use crate::settings::Kind;
use crate::store::{Place, Store, TRIES};

/// One change of a key, with the key's lock.
pub struct Change<'a> {
    pub(super) store: &'a Store,
    pub(super) lock: KeyLock<'a>,
    pub(super) key: String,
    /// The key's place, as the caller saw it after taking the lock.
    pub place: Place,
    pub(super) current: Option<Object>,
    /// An old version reserves the ID that the key's file has by its record.
    pub(super) has_corrected_id: bool,
    /// The newest entry of the history.
    pub(super) newest: Option<Archived>,
    /// The lockable entry with the content of the key's file.
    pub(super) copy: Option<Archived>,
    /// The protection of the version that this change publishes.
    pub terms: Terms,
    pub(super) is_enabled: bool,
    /// The position in the guard mark of the file that this change publishes.
    pub(super) successor: Option<u64>,
    /// The entries that this change has added.
    pub(super) prepared: Vec<Archived>,
    /// The lockable version that the next [`Change::commit`] deletes, and whether that overrides a governance lock.
    pub(super) deleted: Option<(Archived, bool)>,
}

impl Store {
    /// Locks a key, and removes what an unfinished change has left of it.
    pub async fn begin_change(
        &self,
        caller: &Caller,
        (bucket, inode): (&str, InodeId),
        key: &ObjectKey,
        versioning: Versioning,
    ) -> Result<Change<'_>> {
        let lock = KeyLock::take(self, self.ensure_history(inode).await?, &key.text).await?;
        let history = History::new(&self.dfs, Some(lock.history));
        for _ in 0..TRIES {
            let place = self.locate(caller, bucket, &key.names).await?;
            if place.bucket() != inode {
                break;
            }
            let mut current = match place.file().filter(|_| !key.is_directory) {
                None => None,
                Some(seen) => match self.identify(versioning, &seen).await {
                    Err(error) if is_outdated(&error) => continue,
                    object => Some(object?),
                },
            };
            let recorded_id = current.as_ref().map(Object::version_id);
            if let Some(file) = &mut current
                && file.may_hide_null()
            {
                Box::pin(history.keep_old_null(versioning, &key.text, file)).await?;
            }
            let copy = match current.as_mut().filter(|_| versioning.locks) {
                Some(current) => Box::pin(history.copy_of(&key.text, current)).await?,
                None => None,
            };
            let (key, is_enabled) = (key.text.clone(), versioning.enabled);
            let mut change = Change {
                store: self,
                lock,
                key,
                place,
                has_corrected_id: false,
                current,
                newest: None,
                copy,
                terms: Terms::default(),
                is_enabled,
                successor: None,
                prepared: Vec::new(),
                deleted: None,
            };
            change.clean_up().await?;
            Box::pin(change.correct_id(recorded_id)).await?;
            return Ok(change);
        }
        Err(Error::contended())
    }

    pub(super) async fn permissions(&self, attr: &Attr) -> dfs_client::Result<Permissions> {
        Ok(Permissions::new(attr, self.xattr(attr, &XattrName::new(ACCESS_ACL)?).await?))
    }

    /// The directories below the bucket, of a path with `depth` of them, that some user may not list or search.
    pub(super) async fn closed_parents(
        &self,
        path: &[Attr],
        depth: usize,
    ) -> dfs_client::Result<Vec<(usize, Permissions)>> {
        let mut closed = Vec::new();
        for (at, attr) in path.iter().enumerate().skip(1).take(depth) {
            let permissions = self.permissions(attr).await?;
            if attr.kind == FileKind::Directory && !permissions.acl()?.permits_all(READ | SEARCH) {
                closed.push((at, permissions));
            }
        }
        Ok(closed)
    }
}

pub(super) fn unchanged(attr: &Attr) -> Condition {
    Condition::Is { inode: attr.inode, version: attr.version }
}

/// Whether the error proves that the failed change did not take effect.
pub(super) fn is_refusal(error: &dfs_client::Error) -> bool {
    use ErrorKind::{
        AccessDenied, Exists, InvalidArgument, IsADirectory, NotFound, NotPermitted, QuotaExceeded, Stale,
    };
    [AccessDenied, Exists, InvalidArgument, IsADirectory, NotFound, NotPermitted, QuotaExceeded, Stale]
        .contains(&error.kind)
}

pub(super) fn changed() -> dfs_client::Error {
    dfs_client::Error::new(ErrorKind::Exists, "another client has changed the file")
}

impl<'a> Change<'a> {
    /// The ID for a new version of the key.
    pub fn new_id(&self, file: &Attr) -> VersionId {
        if self.is_enabled { VersionId::of_file(file, self.latest_position()) } else { VersionId::Null }
    }

    /// [`Record::follows`] for a new version of the key.
    pub async fn version_below_null(&self) -> dfs_client::Result<Option<(VersionId, u64)>> {
        if self.is_enabled {
            return Ok(None);
        }
        if let Some(current) = self.current_to_keep() {
            return Ok(Some(current.record.identity()));
        }
        // The upload removes a marker `null`, and readers would then search the whole history for it.
        let is_wanted = |entry: &Entry| !entry.marker || entry.id() != VersionId::Null;
        let below = self.history().newest(&self.key, self.current.as_ref(), is_wanted).await?;
        Ok(below.map(|old| old.entry.record.identity()))
    }

    /// Like `publish_qualified`, but keeps the file that it replaces. `record` is that of the new file.
    pub async fn publish(
        &mut self,
        caller: &Caller,
        (file, record): (&File, &Record),
        (parent, name): (InodeId, &Name),
        (condition, expected): (Condition, Option<FilePermissions>),
        xattrs: Vec<(XattrName, XattrValue)>,
    ) -> dfs_client::Result<Attr> {
        let actual = self.current.as_ref().map_or(Condition::Absent, |current| unchanged(&current.attr));
        if ![Condition::Any, actual].contains(&condition) {
            return Err(changed());
        }
        Box::pin(self.require_may_replace_null(caller)).await?;
        // Only the owner's upload is certain to have the same readers as the file that it replaces.
        if self.current.as_ref().is_none_or(|current| current.attr.uid != caller.uid) || self.has_lost_guard().await? {
            Box::pin(self.narrow_old_versions()).await?;
        }
        let adds_entry = self.current_to_keep().is_some();
        if self.current.is_some() || self.newest.is_some() {
            Box::pin(self.mark_upload(file.inode(), record.version_id.unwrap_or(VersionId::Null))).await?;
        }
        self.keep_current().await?;
        let (place, condition) = ((parent, name), (actual, expected));
        let published = match self.terms.is_empty() {
            true => self.store.dfs.publish_qualified(caller, file, place, condition, xattrs, None).await,
            false => Box::pin(self.publish_locked(caller, (file, record), place, condition, xattrs)).await,
        };
        let attr = self.undo_if_refused(published).await?;
        self.committed(Some(Object { attr: attr.clone(), record: record.clone() })).await;
        if !adds_entry && let Err(error) = Box::pin(self.record_successor(self.newest.clone(), self.successor)).await {
            debug!(%error, "cannot record which file follows a key's old versions");
        }
        Ok(attr)
    }

    /// Makes a delete marker the latest version, and returns its ID.
    pub(super) async fn add_marker(&mut self, caller: &Caller, key: &ObjectKey) -> dfs_client::Result<VersionId> {
        Box::pin(self.require_may_replace_null(caller)).await?;
        Box::pin(self.narrow_old_versions()).await?;
        self.keep_current().await?;
        let marked = async {
            let id = self.prepare_marker(caller).await?;
            self.remove_current(caller, key).await.map(|()| id)
        };
        let marked = marked.await;
        let id = self.undo_if_refused(marked).await?;
        self.committed(None).await;
        Ok(id)
    }

    pub(super) async fn prepare_marker(&mut self, caller: &Caller) -> dfs_client::Result<VersionId> {
        let file = self.new_file(None).await?;
        let id = self.new_id(&file.attr());
        let record = Record { version_id: Some(id), ..Record::default() };
        let entry = self.entry(record, self.latest_position(), Permissions::of_marker(caller)).await?;
        self.add(&file, Entry { marker: true, has_successor: false, ..entry }, SetTime::Now, Vec::new())
            .await
            .map(|()| id)
    }

    /// Sets an attribute of one of the key's versions.
    pub async fn set_xattr(
        &mut self,
        caller: &Caller,
        inode: InodeId,
        name: XattrName,
        value: XattrValue,
    ) -> dfs_client::Result<()> {
        self.lock.mutate(caller, Op::SetXattr { inode, name, value, mode: XattrMode::Set }).await
    }

    pub async fn rewrite(&mut self, inode: InodeId, entry: &Entry) -> dfs_client::Result<()> {
        self.set_xattr(&ROOT, inode, Kind::Version.xattr(), entry.encode()?).await
    }

    /// Reads an entry again before it rewrites it, because earlier steps of this change may have altered it.
    pub(super) async fn edit(&mut self, position: u64, edit: impl FnOnce(Entry) -> Entry) -> dfs_client::Result<()> {
        let mut scan = self.history().scan(names::of_version(&self.key, position));
        let Some(old) = scan.next_if(|_| true).await? else { return Ok(()) };
        self.rewrite(old.attr.inode, &edit(old.entry)).await
    }

    pub(super) fn history(&self) -> History<'a> {
        History::new(&self.store.dfs, Some(self.lock.history))
    }

    pub(super) async fn remove_current(&mut self, caller: &Caller, key: &ObjectKey) -> dfs_client::Result<()> {
        let Some(current) = &self.current else { return Ok(()) };
        let (parent, condition) = (self.place.attrs[key.parents().len()].inode, unchanged(&current.attr));
        self.store.before_removal(caller, self.place.bucket(), &self.place.attrs[key.parents().len()]).await?;
        self.commit(caller, Op::UnlinkIf { parent, name: key.name().clone(), condition, skip_trash: true }).await?;
        self.store.prune(caller, &self.place.directories(), &key.names).await;
        Ok(())
    }

    /// Removes an old version without using the trash, where the file's owner could read it regardless of the
    /// permissions of its directories.
    pub(super) async fn remove_old(&mut self, old: &Archived) -> dfs_client::Result<()> {
        let (parent, name, condition) = (old.directory, old.name.clone(), unchanged(&old.attr));
        self.commit(&ROOT, Op::UnlinkIf { parent, name, condition, skip_trash: true }).await
    }

    /// Removes the entries that do not count, and finds the newest that does.
    pub(super) async fn clean_up(&mut self) -> dfs_client::Result<()> {
        let mut hidden = self.hidden_entries().await?;
        if !hidden.is_empty() && Box::pin(self.settle_if_returned(&hidden)).await? {
            hidden = self.hidden_entries().await?;
        }
        for old in hidden {
            if old.entry.is_lockable() {
                self.copy = Some(old);
            } else {
                self.remove_old(&old).await?;
            }
        }
        Ok(())
    }

    /// Returns the entries that do not count, newest first, and sets [`Change::newest`].
    async fn hidden_entries(&mut self) -> dfs_client::Result<Vec<Archived>> {
        let mut hidden = Vec::new();
        let (mut scan, mut filter) =
            (self.history().scan(names::of_key(&self.key)), Filter::new(self.current.as_ref()));
        self.newest = None;
        // Pending entries are the newest, but a replaced version `null` can be anywhere.
        while (self.newest.is_none() || filter.has_null || self.may_have_returned())
            && let Some(old) = scan.next_if(|_| true).await?
        {
            if filter.counts(&old.entry) {
                self.newest.get_or_insert(old);
            } else {
                hidden.push(old);
            }
        }
        Ok(hidden)
    }

    /// Whether the key's file is older than the history, which can then have an entry that is pending on it anywhere.
    pub(super) fn may_have_returned(&self) -> bool {
        let id = self.current.as_ref().map(Object::version_id);
        matches!(id, Some(VersionId::Numbered { position, .. }) if position <= self.newest_position())
    }

    fn newest_position(&self) -> u64 {
        self.newest.as_ref().map_or(0, |old| old.entry.position)
    }

    pub(super) fn latest_position(&self) -> u64 {
        let newest = self.newest_position();
        if let Some(copy) = &self.copy {
            return newest.max(copy.entry.position);
        }
        self.current.as_ref().map_or(newest, |current| current.version_id().position_above(newest))
    }

    /// Clones the key's file into the history, unless it is a version `null` that the new one replaces.
    async fn keep_current(&mut self) -> dfs_client::Result<()> {
        if self.copy.is_some() {
            return Box::pin(self.write_copy(false)).await;
        }
        self.archive_current().await.map(drop)
    }

    pub(super) fn current_to_keep(&self) -> Option<&Object> {
        self.current.as_ref().filter(|current| self.is_enabled || current.version_id() != VersionId::Null)
    }

    /// Returns the new entry.
    pub(super) async fn archive_current(&mut self) -> dfs_client::Result<Option<Archived>> {
        let Some(mut current) = self.current_to_keep().cloned() else { return Ok(None) };
        self.store.add_times(&mut [&mut current]).await?;
        let Object { attr, record } = current;
        let (store, acl_name) = (self.store, Kind::Acl.xattr());
        let source = store.dfs.open(&ROOT, attr.inode, OpenMode::READ).await?;
        let (file, now) = self.clone_file(&source, &attr).await?;
        let entry = self.entry(record, self.newest_position(), store.permissions(&now).await?).await?;
        let acl = store.xattr(&now, &acl_name).await?.map(|acl| (acl_name, acl));
        self.add(&file, entry, SetTime::At(attr.mtime), Vec::from_iter(acl)).await?;
        Ok(self.prepared.last().cloned())
    }

    /// Returns a nameless clone and the source's present attributes. Fails if its content is no longer that of `attr`.
    pub(super) async fn clone_file(&self, source: &File, attr: &Attr) -> dfs_client::Result<(File, Attr)> {
        let file = self.new_file(Some(attr.replication)).await?;
        let copied = file.copy_all_from(&ROOT, source, 0, 0, attr.size_bytes).await?;
        file.flush().await?;
        let now = self.store.dfs.getattr(&ROOT, attr.inode).await?;
        if copied != attr.size_bytes || now.version != attr.version {
            return Err(changed());
        }
        Ok((file, now))
    }

    pub(super) async fn new_file(&self, replication: Option<u8>) -> dfs_client::Result<File> {
        let new = NewFile { mode: 0o600, umask: 0, replication };
        let file = self.store.dfs.create_nameless(&ROOT, self.lock.history, new).await?;
        self.lock.require_held().await.map(|()| file)
    }

    pub(super) async fn entry(
        &self,
        record: Record,
        above: u64,
        permissions: Permissions,
    ) -> dfs_client::Result<Entry> {
        Ok(Entry {
            key: self.key.clone(),
            position: record.version_id.unwrap_or(VersionId::Null).position_above(above),
            time_s: record.time_s,
            record,
            marker: false,
            has_successor: true,
            successor: self.successor,
            fixed: None,
            promoted: None,
            is_copy: false,
            pending: self.current.as_ref().map(|current| Content::of(&current.attr)),
            permissions,
            parents: self
                .store
                .closed_parents(&self.place.attrs, self.key.trim_end_matches('/').matches('/').count())
                .await?,
        })
    }

    pub(super) async fn add(
        &mut self,
        file: &File,
        entry: Entry,
        mtime: SetTime,
        mut xattrs: Vec<(XattrName, XattrValue)>,
    ) -> dfs_client::Result<()> {
        let (directory, name) = self.stage(file, &entry, mtime, &mut xattrs).await?;
        let attr = self
            .lock
            .observe(self.store.dfs.publish(&ROOT, file, directory, &name, Condition::Absent, xattrs).await)?;
        self.prepared.push(Archived { entry, attr, directory, name });
        Ok(())
    }

    /// Prepares a nameless file for the history. Completes its attributes, and returns its place.
    pub(super) async fn stage(
        &self,
        file: &File,
        entry: &Entry,
        mtime: SetTime,
        xattrs: &mut Vec<(XattrName, XattrValue)>,
    ) -> dfs_client::Result<(InodeId, Name)> {
        let (store, Permissions { uid, gid, .. }) = (self.store, &entry.permissions);
        let set = SetAttr { uid: Some(*uid), gid: Some(*gid), mtime: Some(mtime), ..SetAttr::default() };
        store.dfs.setattr(&ROOT, file.inode(), set, None).await?;
        xattrs.push((XattrName::new(ACCESS_ACL)?, entry.permissions.acl()?.encode()?));
        xattrs.push((Kind::Version.xattr(), entry.encode()?));
        let ((path, name), mut directory) =
            (names::path(&names::of_version(&self.key, entry.position))?, self.lock.history);
        for name in &path {
            directory = store.ensure_directory(&ROOT, directory, name, 0o700, 0).await?.0.inode;
        }
        // The history lies in the bucket, so only the quotas of subdirectories miss it.
        if let Some(quota) = Box::pin(store.quota_directory(&self.place.directories()[1..])).await? {
            let redirect = QuotaRedirect { inode: file.inode(), parent: directory, directory: quota };
            xattrs.push((QuotaRedirect::name(), redirect.value()));
        }
        Ok((directory, name))
    }

    /// Removes the prepared entries if the commit has certainly not happened. Otherwise the key's file decides about them.
    pub(super) async fn undo_if_refused<T>(&mut self, commit: dfs_client::Result<T>) -> dfs_client::Result<T> {
        let commit = self.lock.observe(commit);
        if commit.as_ref().is_err_and(is_refusal) {
            if let Some(copy) = self.copy.clone() {
                Box::pin(self.rewrite(copy.attr.inode, &Entry { is_copy: true, ..copy.entry })).await?;
            }
            while let Some(old) = self.prepared.pop() {
                self.remove_old(&old).await?;
            }
        }
        commit
    }
}
