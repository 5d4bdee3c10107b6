//! The versions of a key that ends in a slash. A directory can be neither cloned nor locked, so all these versions are empty
//! files in the history. The newest is current while the key's directory is an object.

use dfs_client::api::history::protection::{FileChange, LEGAL_HOLD, ProtectionChange};
use dfs_client::{Attr, Caller, ErrorKind, FileKind, InodeId, Result, SetTime};
use futures::future::try_join_all;

use super::change::{Change, is_refusal};
use super::entry::{SEARCH, WRITE};
use super::history::{Archived, History};
use super::id::VersionId;
use super::removal::Selected;
use super::{ROOT, Versioning};
use crate::error::{self, Error, is_gone};
use crate::object_key::ObjectKey;
use crate::object_lock::{self, Terms};
use crate::record::{DIRECTORY_TYPE, Object, Record, XATTR, encode};
use crate::store::removal::Rank;
use crate::store::{Place, Store};

/// A listing needs one lookup in the history for each such key.
const LOOKUPS_AT_ONCE: usize = 32;

/// The current version of a key whose directory is an object.
pub enum Current {
    /// The directory is older than the bucket's versioning, or another protocol has made it.
    Directory(Box<Object>),
    Entry(Box<Archived>),
}

impl History<'_> {
    pub async fn current_of(self, key: &str, mut directory: Object) -> Result<Current> {
        directory.record.version_id = Some(match self.newest(key, None, |_| true).await? {
            Some(newest) if !newest.entry.marker => return Ok(Current::Entry(Box::new(newest))),
            // It must not hide that version. The content version of a directory follows its entries.
            Some(_) if self.find(key, None, VersionId::Null).await?.is_some() => {
                VersionId::of_file(&Attr { version: 0, ..directory.attr.clone() }, 0)
            }
            _ => VersionId::Null,
        });
        Ok(Current::Directory(Box::new(directory)))
    }

    async fn add_time(self, key: &str, directory: &mut Object) -> Result<()> {
        if let Current::Entry(newest) = self.current_of(key, directory.clone()).await? {
            directory.record.time_s = Some(newest.time_s());
        }
        Ok(())
    }
}

impl Store {
    /// Gives the directories in a page of keys the times of their current versions.
    pub async fn add_directory_times(&self, bucket: InodeId, items: &mut [(String, Option<Object>)]) -> error::Result {
        if !items.iter().any(|(_, object)| object.as_ref().is_some_and(Object::is_directory)) {
            return Ok(());
        }
        let (history, mut lookups) = (self.history(bucket).await?, Vec::new());
        for (key, object) in items {
            if let Some(directory) = object.as_mut().filter(|object| object.is_directory()) {
                lookups.push(history.add_time(key, directory));
            }
            if lookups.len() == LOOKUPS_AT_ONCE {
                try_join_all(std::mem::take(&mut lookups)).await?;
            }
        }
        Ok(try_join_all(lookups).await.map(drop)?)
    }

    pub async fn put_directory_version(
        &self,
        caller: &Caller,
        (bucket, key): (&str, &ObjectKey),
        (place, versioning): (&Place, Versioning),
        record: &Record,
        terms: Terms,
    ) -> error::Result<Object> {
        // Check before taking the lock, so that a user who may not write cannot delay those who may.
        self.dfs.access(caller, place.last().inode, WRITE).await?;
        let terms = if versioning.locks { self.with_default_retention(place, terms).await? } else { terms };
        let mut change = Box::pin(self.begin_change(caller, (bucket, place.bucket()), key, versioning)).await?;
        change.terms = terms;
        let added = Box::pin(change.add_directory(caller, key, record)).await;
        added.map_err(|error| if is_gone(&error) { Error::contended() } else { object_lock::refusal(error) })
    }
}

impl Change<'_> {
    /// Also returns `None` if the key does not end in a slash.
    pub(super) async fn current_directory(&self, caller: &Caller, key: &ObjectKey) -> Result<Option<Current>> {
        match self.store.object_at(caller, &self.place, key).await {
            Ok(Some(object)) if key.is_directory => self.history().current_of(&self.key, object).await.map(Some),
            Err(error) if !is_gone(&error) => Err(error),
            _ => Ok(None),
        }
    }

    /// Gives a [`Current::Directory`] its entry, which S3 shows as the same version.
    pub async fn archive_directory(&mut self, mut directory: Object) -> Result<()> {
        self.store.add_times(&mut [&mut directory]).await?;
        let record = Record { time_s: Some(directory.modified_s()), ..directory.record };
        self.add_empty(&directory.attr, record, false).await.map(drop)
    }

    /// Adds an entry with the permissions of `directory`. A record without an ID gets a new one.
    async fn add_empty(&mut self, directory: &Attr, mut record: Record, is_lockable: bool) -> Result<Archived> {
        let file = self.new_file(None).await?;
        record.version_id.get_or_insert(self.new_id(&file.attr()));
        record.headers.entry("content-type".into()).or_insert_with(|| DIRECTORY_TYPE.into());
        let entry = self.entry(record, self.latest_position(), self.store.permissions(directory).await?).await?;
        let entry = if is_lockable { entry.into_lockable()? } else { entry };
        Box::pin(self.add(&file, entry, SetTime::Now, Vec::new())).await?;
        Ok(self.newest.insert(self.prepared[self.prepared.len() - 1].clone()).clone())
    }

    /// Keeps the version that a new one is about to replace.
    async fn keep_directory(&mut self, caller: &Caller, current: Option<Current>) -> Result<()> {
        self.require_may_replace_null(caller).await?;
        match current {
            Some(Current::Directory(object)) => Box::pin(self.archive_directory(*object)).await,
            _ => Ok(()),
        }
    }

    async fn add_directory(&mut self, caller: &Caller, key: &ObjectKey, record: &Record) -> Result<Object> {
        let current = self.current_directory(caller, key).await?;
        let (is_new, terms) = (current.is_none(), self.terms);
        self.keep_directory(caller, current).await?;
        // That entry must outlast a refusal, because the directory loses its record.
        self.prepared.clear();
        self.mark(caller, key, record).await?;
        let added = async {
            let directory = self.place.last().clone();
            let new = self.add_empty(&directory, record.clone(), !terms.is_empty()).await?;
            let lock = terms.lock.map(|(mode, end)| FileChange::Lock(mode, end));
            let hold = terms.has_legal_hold.then(|| FileChange::Hold(LEGAL_HOLD.into()));
            for change in lock.into_iter().chain(hold) {
                self.store
                    .dfs
                    .change_protection(&ROOT, ProtectionChange::File { file: new.attr.inode, change })
                    .await?;
            }
            Result::Ok(new.object_for(&ROOT))
        };
        let added = Box::pin(added).await;
        let added = self.undo_if_refused(added).await;
        if is_new && added.as_ref().is_err_and(is_refusal) {
            self.unmark(caller, key).await?;
        }
        self.committed(None).await;
        added
    }

    /// Makes a delete marker the latest version, and returns its ID.
    pub(super) async fn hide_directory(
        &mut self,
        caller: &Caller,
        key: &ObjectKey,
        current: Option<Current>,
    ) -> Result<VersionId> {
        let hidden = async {
            self.keep_directory(caller, current).await?;
            let id = self.prepare_marker(caller).await?;
            self.unmark(caller, key).await.map(|()| id)
        };
        let hidden = Box::pin(hidden).await;
        let id = self.undo_if_refused(hidden).await?;
        self.committed(None).await;
        Ok(id)
    }

    /// The entry goes last, because the leader can refuse the change of the directory.
    pub(super) async fn remove_directory_version(
        &mut self,
        caller: &Caller,
        key: &ObjectKey,
        selected: Selected,
    ) -> Result<()> {
        let has_place = self.place.last().kind == FileKind::Directory;
        match selected.previous.filter(|old| has_place && !old.entry.marker && old.entry.parents_permit(caller, SEARCH))
        {
            // The entry keeps the headers and the tags, which the new directory could show to more users.
            Some(_) => self.mark(caller, key, &Record::of_directory(Default::default())).await?,
            None if selected.rank != Rank::Noncurrent => self.unmark(caller, key).await?,
            None => {}
        }
        if let Some(old) = &selected.old {
            self.remove_old(old).await?;
        }
        self.history().prune(&self.key).await
    }

    /// Makes the key's directory an object, and updates [`Change::place`].
    async fn mark(&mut self, caller: &Caller, key: &ObjectKey, record: &Record) -> Result<()> {
        let directory = self.store.make_directories(caller, &mut self.place.directories(), &key.names).await?;
        self.set_xattr(caller, directory, XATTR.clone(), encode(record)?).await?;
        // A directory that was pruned meanwhile is in the trash, where it still accepts attributes.
        let found = self.store.dfs.resolve_from(caller, self.place.bucket(), &key.names, Some(&XATTR)).await?;
        if found.last().inode != directory {
            return Err(dfs_client::Error::new(ErrorKind::Stale, "the directory was removed"));
        }
        (self.place.attrs, self.place.complete, self.place.xattr) = (found.attrs, found.complete, found.xattr);
        Ok(())
    }

    /// Afterwards the key's directory is no object, or is gone.
    async fn unmark(&self, caller: &Caller, key: &ObjectKey) -> Result<()> {
        let (store, place, depth) = (self.store, &self.place, key.parents().len());
        if store.object_at(caller, place, key).await?.is_some() {
            self.lock.require_held().await?;
            store.before_removal(caller, place.bucket(), &place.attrs[depth]).await?;
            let is_gone = store.remove_directory_object(caller, &place.attrs[depth], key.name(), place.last()).await?;
            store.prune(caller, &place.directories()[..=depth + usize::from(!is_gone)], &key.names).await;
        }
        Ok(())
    }
}
