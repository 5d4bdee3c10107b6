//! Deletion in a versioned bucket. Deleting a key adds a delete marker, and deleting a version removes it permanently.

use dfs_client::proto::attr::mode_bits::STICKY;
use dfs_client::proto::msg::meta::{Hold, Op};
use dfs_client::{Attr, Caller, ErrorKind, File, FileKind, RenameMode, SetAttr};
use tracing::debug;

use super::change::{Change, is_refusal};
use super::directory::Current;
use super::entry::{Content, Entry, SEARCH, WRITE};
use super::history::Archived;
use super::id::VersionId;
use super::{ROOT, Versioning};
use crate::error::{Error, Result, is_outdated};
use crate::object_key::ObjectKey;
use crate::record::{Object, XATTR, encode};
use crate::settings::{Kind, require_owner};
use crate::store::removal::{Check, Rank, Removed};
use crate::store::{Place, Store, TRIES, Target};
use crate::{conditions, object_lock};

/// The version that a request is about.
pub(super) struct Selected {
    /// As the caller may see it.
    pub object: Object,
    pub rank: Rank,
    /// `None` for the key's file.
    pub old: Option<Archived>,
    /// The version below it, if it is the latest.
    pub previous: Option<Archived>,
}

impl Store {
    /// With `bypass`, a governance lock does not keep the version.
    pub async fn remove_versioned(
        &self,
        caller: &Caller,
        target: Target<'_>,
        (place, versioning): (&Place, Versioning),
        check: Option<Check<'_>>,
        bypass: bool,
    ) -> Result<Removed> {
        let key = ObjectKey::parse(target.key)?;
        for _ in 0..TRIES {
            // Check before taking the lock, so that a user who may not delete cannot delay those who may.
            match self.require_may_delete(caller, &self.locate(caller, target.bucket, &key.names).await?, &key).await {
                Err(error) if is_outdated(&error) => continue,
                allowed => allowed?,
            }
            let mut change = self.begin_change(caller, (target.bucket, place.bucket()), &key, versioning).await?;
            let directory = Box::pin(change.current_directory(caller, &key)).await?;
            let mut selected = change.select(caller, target.version, directory.as_ref()).await?;
            if let Some(Selected { object, old: None, .. }) = selected.as_mut().filter(|_| check.is_some()) {
                self.add_times(&mut [object]).await?;
            }
            if check.zip(selected.as_ref()).is_some_and(|(check, selected)| !check(&selected.object, selected.rank)) {
                return Err(conditions::failed());
            }
            let removed = match (target.version, selected) {
                (None, _) if check.is_some() && change.current.is_none() && directory.is_none() => {
                    Ok(Removed::default())
                }
                (None, _) if key.is_directory => Box::pin(change.hide_directory(caller, &key, directory))
                    .await
                    .map(|id| Removed { version: Some(id), is_marker: true }),
                (None, _) => {
                    change.add_marker(caller, &key).await.map(|id| Removed { version: Some(id), is_marker: true })
                }
                (version, None) => Ok(Removed { version, is_marker: false }),
                (version, Some(selected)) => {
                    require_owner(caller, &selected.object.attr).or(require_owner(caller, &place.attrs[0])).map_err(
                        |_| {
                            refuse!(
                                AccessDenied,
                                "Only root and the owner of a version or of its bucket can delete it by its ID."
                            )
                        },
                    )?;
                    let is_marker = selected.old.as_ref().is_some_and(|old| old.entry.marker);
                    let lockable =
                        selected.old.as_ref().or(change.copy.as_ref()).filter(|old| old.entry.is_lockable()).cloned();
                    // The leader decides, but the steps before its refusal could narrow the permissions of other versions.
                    if Box::pin(self.lock_state(lockable.as_ref().map(|old| old.attr.inode))).await?.keeps(bypass) {
                        return Err(object_lock::protected());
                    }
                    let is_lockable = lockable.is_some();
                    change.deleted = lockable.map(|old| (old, bypass));
                    let removed = match key.is_directory {
                        true => Box::pin(change.remove_directory_version(caller, &key, selected)).await,
                        false => Box::pin(change.remove_version(caller, &key, selected)).await,
                    };
                    match removed {
                        Err(error) if is_lockable && error.kind == ErrorKind::NotPermitted => {
                            return Err(object_lock::protected());
                        }
                        removed => removed.map(|()| Removed { version, is_marker }),
                    }
                }
            };
            match removed {
                Err(error) if is_outdated(&error) || error.kind == ErrorKind::Exists => {}
                removed => return Ok(removed?),
            }
        }
        Err(Error::contended())
    }

    /// The leader's checks for an unlink, in the deepest directory of the key that exists.
    async fn require_may_delete(&self, caller: &Caller, place: &Place, key: &ObjectKey) -> dfs_client::Result<()> {
        let directory = deepest_directory(place, &key.text);
        if is_sticky_for(caller, directory) && place.complete && require_owner(caller, place.last()).is_err() {
            let message = "the directory is sticky and the file belongs to another user";
            return Err(dfs_client::Error::new(ErrorKind::NotPermitted, message));
        }
        self.dfs.access(caller, directory.inode, WRITE | SEARCH).await
    }
}

pub(super) fn deepest_directory<'a>(place: &'a Place, key: &str) -> &'a Attr {
    &place.attrs[(place.directories().len() - 1).min(key.trim_end_matches('/').matches('/').count())]
}

/// Whether the caller may remove only its own entries from the directory.
pub(super) fn is_sticky_for(caller: &Caller, directory: &Attr) -> bool {
    directory.mode & STICKY != 0 && require_owner(caller, directory).is_err()
}

impl Change<'_> {
    /// The version with this ID, or else the latest.
    async fn select(
        &self,
        caller: &Caller,
        id: Option<VersionId>,
        directory: Option<&Current>,
    ) -> dfs_client::Result<Option<Selected>> {
        let (current, history) = (self.current.as_ref(), self.history());
        let latest = |object, old, previous: Option<Archived>| Selected {
            object,
            rank: if previous.is_some() { Rank::Latest } else { Rank::Only },
            old,
            previous,
        };
        if current.is_some_and(|current| id.is_none_or(|id| id == current.version_id())) {
            return Ok(self.place.file().map(|seen| latest(seen, None, self.newest.clone())));
        }
        let newest = match directory {
            Some(Current::Directory(object)) if id.is_none_or(|id| id == object.version_id()) => {
                return Ok(Some(latest(Object::clone(object), None, self.newest.clone())));
            }
            Some(Current::Directory(_)) => None,
            Some(Current::Entry(newest)) => Some(&**newest),
            None => self.newest.as_ref().filter(|old| old.entry.marker && current.is_none()),
        };
        if let Some(newest) = newest.filter(|newest| id.is_none_or(|id| id == newest.entry.id())) {
            let previous = history.newest(&self.key, None, |entry| entry.position < newest.entry.position).await?;
            return Ok(Some(latest(newest.object_for(caller), Some(newest.clone()), previous)));
        }
        let Some(id) = id else { return Ok(None) };
        let old = history.find(&self.key, current, id).await?;
        Ok(old.map(|old| Selected {
            object: old.object_for(caller),
            rank: Rank::Noncurrent,
            old: Some(old),
            previous: None,
        }))
    }

    async fn remove_version(&mut self, caller: &Caller, key: &ObjectKey, selected: Selected) -> dfs_client::Result<()> {
        if selected.old.is_none() || self.current.is_none() || self.has_lost_guard().await? {
            Box::pin(self.narrow_old_versions()).await?;
        } else if let Some(old) = &selected.old {
            Box::pin(self.keep_guard(old.entry.position)).await?;
        }
        if self.has_corrected_id && selected.old.is_some() {
            Box::pin(self.record_id()).await?;
        }
        Box::pin(self.record_successor(selected.previous.clone().filter(|old| old.entry.marker), None)).await?;
        let previous = selected.previous.filter(|old| !old.entry.marker && old.entry.parents_permit(caller, SEARCH));
        if previous.is_some()
            && self.place.is_directory()
            && Box::pin(self.store.make_room(caller, &self.place, key.name())).await?
        {
            return Err(dfs_client::Error::new(ErrorKind::Stale, "a directory had the name of the key"));
        }
        let restored = previous.filter(|_| self.place.directory_for_file().is_ok());
        if let Some(mut restored) = restored.clone() {
            let (mut clone, archived) = (None, restored.attr.inode);
            let position = restored.entry.position;
            Box::pin(self.record_successor_below(position, Some(position))).await?;
            if restored.entry.is_lockable() {
                let (file, attr) = Box::pin(self.clone_to_promote(&restored)).await?;
                (clone, restored.attr) = (Some(file), attr);
            }
            if let Some(marker) = &selected.old {
                let pending = Some(Content::of(&restored.attr));
                self.rewrite(marker.attr.inode, &Entry { pending, ..marker.entry.clone() }).await?;
            }
            let commit = self.restore(caller, key, &restored, clone.as_ref()).await;
            if clone.is_some() && commit.as_ref().is_err_and(is_refusal) {
                self.rewrite(archived, &restored.entry).await?;
            }
            commit?;
            if clone.is_some() {
                // Before the commit, the entry counts, and this would withhold the key's versions from other users.
                let as_copy = |entry: Entry| Entry { is_copy: true, successor: Some(position), ..entry };
                Box::pin(self.edit(position, as_copy)).await?;
            }
        }
        match &selected.old {
            Some(old) => self.remove_old(old).await?,
            None if restored.is_none() => self.remove_current(caller, key).await?,
            None => {}
        }
        let tidied = async {
            if let Some(restored) = restored.filter(|old| !old.entry.is_lockable()) {
                self.lock
                    .mutate(&ROOT, Op::RemoveXattr { inode: restored.attr.inode, name: Kind::Version.xattr() })
                    .await?;
            }
            self.history().prune(&self.key).await
        };
        if let Err(error) = tidied.await {
            debug!(%error, "cannot remove an unused attribute or directory of a bucket's history");
        }
        Ok(())
    }

    /// Makes an old version the key's file. For a lockable one, `old` has the attributes of its clone.
    async fn restore(
        &mut self,
        caller: &Caller,
        key: &ObjectKey,
        old: &Archived,
        clone: Option<&File>,
    ) -> dfs_client::Result<()> {
        let (store, inode, mut directories) = (self.store, old.attr.inode, self.place.directories());
        self.set_xattr(&ROOT, inode, XATTR.clone(), encode(&old.entry.record.clone().for_file(&old.attr))?).await?;
        Box::pin(self.mark_as_guard(inode, old.entry.position)).await?;
        self.stamp(&old.attr, old.time_s()).await?;
        let moved = async {
            store.make_directories(caller, &mut directories, key.parents()).await?;
            let path = store.dfs.resolve_from(caller, directories[0], key.parents(), None).await?;
            let parent = path.target().filter(|attr| attr.kind == FileKind::Directory);
            let to_parent =
                parent.ok_or_else(|| dfs_client::Error::new(ErrorKind::Stale, "the directory was removed"))?.inode;
            store.dfs.access(caller, to_parent, WRITE | SEARCH).await?;
            if old.entry.is_copy
                || !old.entry.is_protected_by(
                    &store.closed_parents(&path.attrs, key.parents().len()).await?,
                    &path.attrs,
                    caller,
                )
            {
                let set = SetAttr { mode: Some(old.attr.mode & 0o700), ..SetAttr::default() };
                self.lock.mutate(&ROOT, Op::SetAttr { inode, set, grant: None }).await?;
            }
            if let Some(file) = clone {
                return self.commit_clone(file, (to_parent, key.name())).await;
            }
            let mode = if self.current.is_some() { RenameMode::Replace } else { RenameMode::NoReplace };
            let (from_parent, from_name, to_name) = (old.directory, old.name.clone(), key.name().clone());
            // The replaced file is the version that the request deletes permanently.
            let hold = Some(Hold::SkipTrash);
            self.commit(&ROOT, Op::Rename { from_parent, from_name, to_parent, to_name, mode, hold }).await
        };
        let moved = moved.await;
        if moved.is_err() {
            store.prune(caller, &directories, &key.names).await;
        }
        moved
    }
}
