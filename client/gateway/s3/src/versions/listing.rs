//! Lists versions, by merging the bucket's files with its history.
//!
//! The files are listed first and as the caller. So the leader checks the present directories of all keys in the page,
//! and a version that is replaced meanwhile is found in the history. A key's entries can be interpreted only with the file
//! that the key had when they were read. So the files are listed again afterwards, and each changed key is read on its own.

use std::collections::BTreeSet;

use dfs_client::proto::msg::listing::KeyRange;
use dfs_client::{Caller, InodeId};

use super::directory::Current;
use super::entry::{Entry, Filter, READ, SEARCH};
use super::history::{History, Scan};
use super::id::VersionId;
use super::{Versioning, names};
use crate::error::{Error, Result, is_gone};
use crate::record::Object;
use crate::store::Store;
use crate::store::listing::Page;

/// A page cannot end at a version that the caller may not see, so this bounds its work.
const HIDDEN_MAX: usize = 100_000;
/// Replacing a key's file takes several times as long as one attempt to read the key.
const KEY_TRIES: usize = 32;

pub struct Version {
    pub object: Object,
    pub is_marker: bool,
    pub is_latest: bool,
    /// The earliest time at which the version can have got its current rank.
    pub ranked_s: i64,
    /// Continues a listing after this version.
    cursor: VersionId,
}

pub struct VersionPage {
    /// Keys with a version each, and common prefixes without.
    pub items: Vec<(String, Option<Version>)>,
    /// The markers for the next page, if more follow.
    pub next: Option<(String, Option<VersionId>)>,
}

struct Merge<'a> {
    store: &'a Store,
    caller: &'a Caller,
    bucket: &'a str,
    versioning: Option<Versioning>,
    history: History<'a>,
    scan: Scan<'a>,
    items: Vec<(String, Option<Version>)>,
    max: usize,
    hidden: usize,
    owns_bucket: bool,
}

impl Store {
    /// The first `max` versions and common prefixes of a range. With `after`, it begins within the marker's key.
    pub async fn list_versions(
        &self,
        caller: &Caller,
        bucket: &str,
        (range, after): (&KeyRange, Option<VersionId>),
        max: usize,
    ) -> Result<VersionPage> {
        let (place, versioning, page) = self.list_with_place(caller, bucket, range, max).await?;
        let versioning = versioning.filter(|_| max > 0);
        let history = match versioning {
            Some(_) => self.history(place.bucket()).await?,
            None => History::new(&self.dfs, None),
        };
        let scan = history.scan(names::of_prefix(&range.prefix));
        let owns_bucket = place.attrs[0].uid == caller.uid;
        let mut merge = Merge {
            store: self,
            caller,
            bucket,
            versioning,
            history,
            scan,
            items: Vec::new(),
            max,
            hidden: 0,
            owns_bucket,
        };
        let key = &range.marker;
        if let Some(after) = after.filter(|_| versioning.is_some())
            && key.starts_with(&range.prefix)
            && range.common_prefix(key).is_none()
        {
            Box::pin(merge.read_key(key, Some(after))).await?;
            merge.scan = history.scan(names::of_prefix(&range.prefix));
        }
        merge.scan.skip(names::beyond(names::of_key(key)));
        let before = inodes(&page);
        let (mut files, has_more_files) = (page.items.into_iter().peekable(), page.next.is_some());
        while merge.items.len() <= max && (files.peek().is_some() || !has_more_files) {
            let old = merge.scan.peek().await?.map(|entry| range.common_prefix(&entry.key).unwrap_or(&entry.key));
            let name = old.into_iter().chain(files.peek().map(|(name, _)| name.as_str())).min().map(str::to_owned);
            let Some(name) = name else { break };
            let file = files.next_if(|(other, _)| *other == name);
            if range.common_prefix(&name).is_none() {
                let current = merge.with_id(file.and_then(|(_, object)| object)).await?;
                merge.add_key(&name, current, None).await?;
                continue;
            }
            let is_listed = file.is_some() || (name > range.marker && merge.has_visible(&name).await?);
            merge.scan.skip(names::beyond(names::of_prefix(&name)));
            merge.items.extend(is_listed.then_some((name, None)));
        }
        // The last name that the merge has reached, if more follow.
        let mut end = merge.items.get(max..).and_then(<[_]>::last).map(|(name, _)| name.clone()).or(page.next);
        if versioning.is_some() && end.as_ref() != Some(key) {
            let (_, again) = Box::pin(self.list_entries(caller, bucket, range, max)).await?;
            let now = inodes(&again);
            end = end.into_iter().chain(again.next).min();
            let changed = BTreeSet::from_iter(before.symmetric_difference(&now).map(|(name, _)| name.clone()));
            Box::pin(merge.read_again(range, changed, end.as_deref())).await?;
        }
        let (has_more, mut items) = (merge.items.len() > max || end.is_some(), merge.items);
        items.truncate(max);
        let last = items.last().map(|(key, version)| (key.clone(), version.as_ref().map(|version| version.cursor)));
        Ok(VersionPage { items, next: last.or(end.map(|key| (key, None))).filter(|_| has_more) })
    }
}

fn inodes(page: &Page) -> BTreeSet<(String, Option<InodeId>)> {
    page.items.iter().map(|(name, object)| (name.clone(), object.as_ref().map(|object| object.attr.inode))).collect()
}

fn object_of(key: &str, mut page: Page) -> Option<Object> {
    page.items.pop().filter(|(name, _)| name == key)?.1
}

impl Merge<'_> {
    /// Replaces the items of the `changed` keys and common prefixes, and drops all items beyond `end`.
    async fn read_again(&mut self, range: &KeyRange, mut changed: BTreeSet<String>, end: Option<&str>) -> Result {
        changed.retain(|name| end.is_none_or(|end| name.as_str() <= end));
        let mut kept = std::mem::take(&mut self.items);
        kept.retain(|(name, _)| end.is_none_or(|end| name.as_str() <= end) && !changed.contains(name));
        for name in changed {
            let earlier = kept.partition_point(|(other, _)| *other < name);
            self.items.extend(kept.drain(..earlier));
            if self.items.len() > self.max {
                break;
            }
            if range.common_prefix(&name).is_some() {
                self.items.push((name, None));
            } else {
                self.read_key(&name, None).await?;
            }
        }
        self.items.append(&mut kept);
        Ok(())
    }

    /// Like [`Merge::add_key`], with a new scan whose first batch was read while the key kept its file.
    async fn read_key(&mut self, key: &str, after: Option<VersionId>) -> Result {
        let range = KeyRange { prefix: key.to_owned(), delimiter: "/".to_owned(), marker: String::new() };
        for _ in 0..KEY_TRIES {
            let (_, _, page) = self.store.list_with_place(self.caller, self.bucket, &range, 1).await?;
            let current = self.with_id(object_of(key, page)).await?;
            self.scan = self.history.scan(names::of_key(key));
            self.scan.peek().await?;
            let (_, again) = self.store.list_entries(self.caller, self.bucket, &range, 1).await?;
            if object_of(key, again).map(|now| now.attr.inode) == current.as_ref().map(|then| then.attr.inode) {
                return self.add_key(key, current, after).await;
            }
        }
        Err(Error::contended())
    }

    async fn with_id(&self, file: Option<Object>) -> Result<Option<Object>> {
        let Some(mut object) = file else { return Ok(None) };
        object.record.version_id = match self.versioning.filter(|_| !object.is_directory()) {
            None => None,
            Some(versioning) => match self.store.identify(versioning, &object).await {
                Err(error) if is_gone(&error) => return Ok(None),
                whole => {
                    let record = whole?.record;
                    (object.record.key_hash, object.record.follows) = (record.key_hash, record.follows);
                    record.version_id
                }
            },
        };
        Ok(Some(object))
    }

    /// Adds the versions of a key that are older than `after`.
    async fn add_key(&mut self, key: &str, mut current: Option<Object>, after: Option<VersionId>) -> Result {
        if let Some(versioning) = self.versioning
            && let Some(file) = &mut current
            && !file.is_directory()
            && let Some(newest) = self.scan.peek().await?.filter(|entry| entry.key == key)
        {
            let (position, is_own_copy) = (newest.position, newest.is_copy && newest.id() == file.version_id());
            if file.may_hide_null() {
                Box::pin(self.history.keep_old_null(versioning, key, file)).await?;
            }
            // The filter below must know whether the file has returned to its key.
            if !is_own_copy && versioning.may_share_id(file) && position >= file.version_id().position_above(0) {
                Box::pin(self.history.copy_of(key, file)).await?;
            }
        }
        let mut below = match after {
            None => u64::MAX,
            Some(VersionId::Numbered { position, .. }) => position,
            Some(VersionId::Null) => {
                let file = current.as_ref().filter(|object| !object.is_directory());
                let old = Box::pin(self.history.find(key, file, VersionId::Null)).await?;
                old.map_or(u64::MAX, |old| old.entry.position)
            }
        };
        let has_object = current.is_some();
        if key.ends_with('/')
            && self.scan.peek().await?.is_some_and(|entry| entry.key == key)
            && let Some(directory) = current.take()
            && let Current::Directory(object) = Box::pin(self.history.current_of(key, directory)).await?
        {
            current = Some(*object);
        }
        let (mut filter, mut is_first) = (Filter::new(current.as_ref()), current.is_none());
        while self.items.len() <= self.max {
            let old = self.scan.next_if(|entry| entry.key == key).await?;
            if let Some(old) = old.as_ref().filter(|old| !filter.counts(&old.entry)) {
                // As in `History::keep_time`.
                if let Some(object) = current.as_mut().filter(|_| old.entry.is_lockable()) {
                    object.record.time_s = Some(old.time_s());
                }
                continue;
            }
            if let Some(mut object) = current.take() {
                // Only then can an old version have the file's ID.
                if self.versioning.is_some_and(|versioning| versioning.may_share_id(&object))
                    && old.as_ref().is_some_and(|old| old.entry.position >= object.version_id().position_above(0))
                {
                    Box::pin(self.history.copy_of(key, &mut object)).await?;
                }
                let position = object.version_id().position_above(old.as_ref().map_or(0, |old| old.entry.position));
                // A client can send the ID in place of the cursor. Deleting older versions can lower the file's position.
                if after == Some(object.version_id()) {
                    below = position;
                } else if after == Some(object.version_id().at(below)) {
                    below = below.min(position);
                }
                let cursor = object.record.version_id.map_or(VersionId::Null, |id| id.at(position));
                let version =
                    Version { ranked_s: object.attr.crtime.secs, object, is_marker: false, is_latest: true, cursor };
                self.items.extend((position < below).then(|| (key.to_owned(), Some(version))));
            }
            let Some(old) = old else { break };
            let (is_marker, is_latest) =
                (old.entry.marker, std::mem::take(&mut is_first) && (old.entry.marker || has_object));
            if old.entry.position >= below {
                self.scan.skip(names::of_version(key, below));
            } else if self.is_visible(&old.entry)? {
                let (object, cursor) = (old.object_for(self.caller), old.entry.id().at(old.entry.position));
                let ranked_s = old.replaced_at().secs;
                self.items.push((key.to_owned(), Some(Version { object, ranked_s, is_marker, is_latest, cursor })));
            }
        }
        Ok(())
    }

    async fn has_visible(&mut self, prefix: &str) -> Result<bool> {
        while let Some(old) = self.scan.next_if(|entry| entry.key.starts_with(prefix)).await? {
            if self.is_visible(&old.entry)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_visible(&mut self, entry: &Entry) -> Result<bool> {
        let may_have_been_closed = entry.is_withheld_from(self.caller) && entry.key.contains('/') && !self.owns_bucket;
        let is_visible = !may_have_been_closed && entry.parents_permit(self.caller, READ | SEARCH);
        self.hidden += usize::from(!is_visible);
        if self.hidden > HIDDEN_MAX {
            return Err(refuse!(AccessDenied, "The range has over {HIDDEN_MAX} versions that the user may not list."));
        }
        Ok(is_visible)
    }
}
