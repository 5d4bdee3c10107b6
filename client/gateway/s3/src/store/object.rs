//! Finds an existing object, or one of its versions, to read it or to change its attributes.

use dfs_client::files::keep::private_to_owner;
use dfs_client::{Attr, Caller, File, InodeId, OpenMode, XattrMode};
use http::HeaderMap;
use s3s::S3ErrorCode;

use super::{Store, TRIES, Target};
use crate::error::{Error, Result, is_outdated};
use crate::object_key::ObjectKey;
use crate::query::set;
use crate::record::{Object, Record, XATTR, to_xattr};
use crate::tags::Tags;
use crate::versions::Versioning;
use crate::versions::change::Change;
use crate::versions::directory::Current;
use crate::versions::entry::{Entry, READ, SEARCH, WRITE};
use crate::versions::history::{Archived, History};
use crate::versions::id::VersionId;

pub struct Found {
    /// Its record has a version ID if and only if the key is versioned.
    pub object: Object,
    pub file: Option<File>,
    /// The newer file that a reader of an old version must be allowed to read too.
    pub guard: Option<Attr>,
    /// The file of the history that has the version's lock and legal hold, if it can have any.
    pub lockable: Option<InodeId>,
    /// The history entry, if this is an old version.
    pub entry: Option<Entry>,
    bucket: InodeId,
    versioning: Option<Versioning>,
}

impl Store {
    /// With `open`, it also opens the object if that is a file.
    pub async fn read(&self, caller: &Caller, target: Target<'_>, open: bool) -> Result<Found> {
        let (key, mut missed, mut denied) = (ObjectKey::parse(target.key)?, None, None);
        for _ in 0..TRIES {
            let place = self.locate(caller, target.bucket, &key.names).await?;
            let (bucket, versioning) = (place.bucket(), self.versioning(&place).await?);
            let opened = async {
                let Some(object) = self.object_at(caller, &place, &key).await? else { return Ok((None, None)) };
                if open && !key.is_directory {
                    let file = self.dfs.open(caller, object.attr.inode, OpenMode::READ).await?;
                    let mut attr = file.attr();
                    // If a request has just replaced the file, its new change time would look like a return to the key.
                    if attr.version == object.attr.version {
                        attr.ctime = object.attr.ctime;
                    }
                    return Ok((Some(Object::new(attr, place.xattr.as_ref())), Some(file)));
                }
                // The leader returns the record only to a caller who may read the file.
                if place.xattr.is_none() {
                    self.dfs.access(caller, object.attr.inode, READ).await?;
                }
                Ok::<_, dfs_client::Error>((Some(object), None))
            };
            let (mut current, file) = match opened.await {
                Err(error) if is_outdated(&error) => continue,
                opened => opened?,
            };
            let (mut copy, mut target) = (None, target);
            if let Some(object) = current.as_mut().filter(|_| versioning.is_some()) {
                self.add_times(&mut [object]).await?;
            }
            if let Some(directory) = current.take_if(|_| key.is_directory && versioning.is_some()) {
                match Box::pin(Box::pin(self.history(bucket)).await?.current_of(target.key, directory)).await? {
                    Current::Directory(object) => current = Some(*object),
                    Current::Entry(newest) => target.version = target.version.or(Some(newest.entry.id())),
                }
            } else if let Some(object) = &mut current {
                object.record.version_id = versioning.map(|versioning| versioning.id_of(object));
                let may_hide_null = object.may_hide_null();
                if let Some(versioning) = versioning.filter(|it| may_hide_null || it.may_share_id(object)) {
                    let history = match Box::pin(self.history(bucket)).await {
                        // A damaged history must not make the current objects unreadable.
                        Err(_) if !versioning.locks && target.version.is_none() => History::new(&self.dfs, None),
                        history => history?,
                    };
                    if may_hide_null {
                        Box::pin(history.keep_old_null(versioning, target.key, object)).await?;
                    }
                    if versioning.may_share_id(object) {
                        copy = Box::pin(history.copy_of(target.key, object)).await?;
                    }
                    if let Some(copy) = &copy {
                        Box::pin(history.keep_time(copy, object)).await?;
                    }
                }
            }
            if let Some(object) = current.take_if(|object| target.version.is_none_or(|id| id == object.version_id())) {
                let lockable = copy.as_ref().map(|copy| copy.attr.inode);
                let found = Found { object, file, guard: None, lockable, entry: None, bucket, versioning };
                let Some(copy) = copy.filter(|_| target.version.is_some()) else { return Ok(found) };
                match Box::pin(self.read_copy(found, copy)).await {
                    Err(error) if is_outdated(&error) => continue,
                    found => return Ok(found?),
                }
            }
            if versioning.is_none() {
                return Err(missing(target.version.filter(|id| *id != VersionId::Null)));
            }
            let old = Box::pin(self.read_old(caller, bucket, target, current.as_ref(), open)).await;
            if old.as_ref().is_err_and(|error| *error.0.code() == S3ErrorCode::AccessDenied) {
                // The history may be newer than the file. A key can even gain and lose a file meanwhile, so a refusal
                // stands only if it occurs twice with the same file.
                let now = Box::pin(self.locate(caller, target.bucket, &key.names)).await?;
                let [before, after] = [&place, &now].map(|place| place.file().map(|file| file.attr.inode));
                if before != after || denied.replace(before) != Some(before) {
                    continue;
                }
            }
            match old? {
                Ok(found) => return Ok(Found { versioning, ..found }),
                // The version may have left the history to become the file, unless the key is as it was at the last miss.
                Err(state) if missed.replace(state) == Some(state) => break,
                Err(_) => {}
            }
        }
        Err(if missed.is_some() { missing(target.version) } else { Error::contended() })
    }

    /// A read by ID gets the content and the headers that no protocol can change.
    async fn read_copy(&self, mut found: Found, copy: Archived) -> dfs_client::Result<Found> {
        let Record { tags, tagged_s, time_s, .. } = found.object.record;
        found.object.record = Record { tags, tagged_s, time_s, ..copy.entry.record };
        if found.file.is_some() {
            found.file = Some(self.dfs.open(&Caller::ROOT, copy.attr.inode, OpenMode::READ).await?);
            found.guard = Some(std::mem::replace(&mut found.object.attr, copy.attr));
        }
        Ok(found)
    }

    /// If the history lacks the version, returns the inodes of the key's file and of its newest entry.
    async fn read_old(
        &self,
        caller: &Caller,
        bucket: InodeId,
        target: Target<'_>,
        current: Option<&Object>,
        open: bool,
    ) -> Result<std::result::Result<Found, [Option<InodeId>; 2]>> {
        let history = self.history(bucket).await?;
        let newest = history.newest(target.key, current, |_| true).await?;
        let Some(id) = target.version else {
            return Err(match newest.filter(|old| old.entry.marker && old.entry.parents_permit(caller, SEARCH)) {
                Some(marker) => about_marker(Error::no_such_key(), marker.entry.id()),
                None => Error::no_such_key(),
            });
        };
        let state = [current.map(|object| object.attr.inode), newest.as_ref().map(|old| old.attr.inode)];
        let Some(old) = history.find(target.key, current, id).await? else { return Ok(Err(state)) };
        if !old.entry.parents_permit(caller, SEARCH) {
            return Err(refuse!(AccessDenied, "The version was in a directory that the user could not search."));
        }
        if old.entry.is_withheld_from(caller) {
            return Err(refuse!(
                AccessDenied,
                "Another protocol changed or removed the version's file, so only its owner and root can read it."
            ));
        }
        if old.entry.marker {
            return Err(about_marker(refuse!(MethodNotAllowed, "The version is a delete marker."), id));
        }
        if target.key.ends_with('/') && ![0, old.attr.uid].contains(&caller.uid) {
            // The version's directory may have been closed before its removal. A mirror's copy has another inode.
            let place = self.locate(caller, target.bucket, &ObjectKey::parse(target.key)?.names).await?;
            let is_current = state[1] == Some(old.attr.inode) && place.xattr.is_some();
            if !place.complete || (!is_current && old.entry.permissions.inode != place.last().inode.0) {
                return Err(refuse!(
                    AccessDenied,
                    "The version's directory is gone, so only its owner and root can read it."
                ));
            }
        }
        let mut guard = current.map(|object| object.attr.clone());
        // A delete marker must not expose the versions that the key's file kept private.
        if current.is_none()
            && let Some(last) = history.newest(target.key, None, |entry| !entry.marker).await?
        {
            if !last.entry.is_readable_by(caller) {
                return Err(refuse!(AccessDenied, "The user may not read the key's newest version."));
            }
            guard = Some(last.effective_attr());
        }
        let has_lost_guard = match self.has_lost_guard(current, newest.as_ref()).await {
            Err(error) if is_outdated(&error) => return Ok(Err(state)),
            lost => lost?,
        };
        if has_lost_guard {
            // An upload may have come between the reads of the file and of the history.
            let place = self.locate(caller, target.bucket, &ObjectKey::parse(target.key)?.names).await?;
            if place.file().map(|file| file.attr.inode) != state[0] {
                return Ok(Err(state));
            }
            if ![0, old.attr.uid].contains(&caller.uid) {
                return Err(refuse!(
                    AccessDenied,
                    "Another protocol removed or replaced the key's file, so only the version's owner and root can read it."
                ));
            }
            guard = Some(private_to_owner(&old.attr));
        }
        let file = match open {
            true => self.dfs.open(caller, old.attr.inode, OpenMode::READ).await.map(Some),
            false => self.dfs.access(caller, old.attr.inode, READ).await.map(|()| None),
        };
        match file {
            Err(error) if is_outdated(&error) => Ok(Err(state)),
            file => Ok(Ok(Found {
                file: file?,
                guard,
                object: old.object_for(caller),
                lockable: old.entry.is_lockable().then_some(old.attr.inode),
                entry: Some(old.entry),
                bucket,
                versioning: None,
            })),
        }
    }

    /// Finds an object whose attributes are to change. In a versioned bucket it also locks the key, because a clone that
    /// another request is making would lack the change.
    pub async fn read_to_edit(&self, caller: &Caller, target: Target<'_>) -> Result<(Found, Option<Change<'_>>)> {
        let found = self.read(caller, target, false).await?;
        let Some(versioning) = found.versioning else { return Ok((found, None)) };
        if found.object.attr.uid != caller.uid {
            self.dfs.access(caller, found.object.attr.inode, WRITE).await?;
        }
        let change = self
            .begin_change(caller, (target.bucket, found.bucket), &ObjectKey::parse(target.key)?, versioning)
            .await?;
        Ok((self.read(caller, target, false).await?, Some(change)))
    }

    /// Tags are part of the record, so changing them needs the permission to write to the file.
    pub async fn set_tags(&self, caller: &Caller, target: Target<'_>, tags: Tags) -> Result<Object> {
        let (Found { object: Object { attr, record }, entry, .. }, change) = self.read_to_edit(caller, target).await?;
        let record = Record { tags, tagged_s: Some(jiff::Timestamp::now().as_second()), ..record }.for_file(&attr);
        match (change, entry) {
            (Some(mut change), Some(entry)) => {
                self.dfs.access(caller, attr.inode, WRITE).await?;
                change.rewrite(attr.inode, &Entry { record: record.clone(), ..entry }).await?;
            }
            (Some(mut change), None) => {
                change.set_xattr(caller, attr.inode, XATTR.clone(), to_xattr(&record)?).await?;
                Box::pin(change.update_copy()).await?;
            }
            (None, _) => {
                self.dfs.set_xattr(caller, attr.inode, &XATTR, to_xattr(&record)?, XattrMode::Set).await.map(drop)?
            }
        }
        Ok(Object { attr, record })
    }
}

fn missing(version: Option<VersionId>) -> Error {
    version.map_or_else(Error::no_such_key, |id| refuse!(NoSuchVersion, "The key has no version {id}."))
}

fn about_marker(mut error: Error, id: VersionId) -> Error {
    let mut headers = HeaderMap::new();
    set(&mut headers, "content-type", "application/xml");
    set(&mut headers, "x-amz-delete-marker", "true");
    set(&mut headers, "x-amz-version-id", id.to_string());
    error.0.set_headers(headers);
    error
}
