//! Carries the S3 gateway's attributes to the inodes that a restore, a clone or a mirror writes: the records of objects,
//! the entries of old versions, and the settings of buckets. Some of them name inodes, so `binding` rewrites them.

mod binding;
pub(crate) mod ended;
pub mod grants;
pub mod lockable;
mod past;
pub mod trash;

use std::collections::{BTreeMap, HashMap};

use dfs_client::files::reserved::{
    Purpose, S3_ACL, S3_ARRIVAL, S3_LIFECYCLE, S3_MIRRORED, S3_RECORD, S3_VERSION, S3_VERSIONING, is_bucket_xattr,
    is_secret_xattr,
};
use dfs_client::{Dfs, Result, Tolerate};
use dfs_proto::limits::RESOLVE_NAMES_MAX;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{
    Attr, Caller, ErrorKind, FileKind, InodeId, Name, Timestamp, XattrKinds, XattrMode, XattrName, XattrValue,
};
use parking_lot::Mutex;

use crate::diff::xattrs_where;
use crate::walk::split_names;

/// The cache of directories starts again at this size.
const CACHED_MAX: usize = 32_768;

pub(crate) type Xattrs = BTreeMap<XattrName, XattrValue>;

fn is(name: &XattrName, text: &str) -> bool {
    name.as_bytes() == text.as_bytes()
}

/// On a directory, the same attribute names no inode, and is copied like any other.
pub(crate) fn is_record(attr: &Attr, name: &XattrName) -> bool {
    attr.kind == FileKind::File && is(name, S3_RECORD)
}

/// Neither a mirror's own attributes nor those that the leader maintains are settings.
fn is_setting(name: &XattrName) -> bool {
    is_bucket_xattr(name.as_bytes()) && !name.as_bytes().starts_with(S3_MIRRORED.as_bytes()) && !past::is_recorded(name)
}

/// Whether a difference in this attribute changes who can read the inode.
pub(crate) fn grants_access(name: &XattrName) -> bool {
    name.kind() == XattrKinds::ACCESS_ACL || is(name, S3_ACL)
}

/// The attributes that an inode has in common with an exact copy that was made for this purpose.
pub(crate) async fn comparable_xattrs(dfs: &Dfs, caller: &Caller, attr: &Attr, purpose: Purpose) -> Result<Xattrs> {
    let is_restored = |name: &XattrName| purpose == Purpose::RestoreAsRoot && is_rolled_back(attr, name);
    let mut all =
        xattrs_where(dfs, caller, attr, |name| !is_secret_xattr(name.as_bytes()) || is_restored(name)).await?;
    let restores = matches!(purpose, Purpose::Change | Purpose::RestoreAsRoot);
    for (name, value) in &mut all {
        if is_record(attr, name) {
            *value = binding::unbound_record(value, restores.then_some(attr));
        } else if is(name, S3_VERSION) {
            *value = binding::unbound_entry(value);
        }
    }
    Ok(all)
}

/// The settings that an inode has in common with its mirrored copy. Each cluster records its own arrivals.
pub(crate) async fn comparable_settings(dfs: &Dfs, caller: &Caller, attr: &Attr) -> Result<Xattrs> {
    let mut all = xattrs_where(dfs, caller, attr, |name| is_setting(name) && !is(name, S3_ARRIVAL)).await?;
    for (name, value) in &mut all {
        if is(name, S3_VERSION) {
            *value = binding::unbound_entry(&binding::remote_entry(value));
        } else if is(name, S3_LIFECYCLE) {
            *value = binding::lifecycle(value, attr, InodeId::ROOT);
        }
    }
    Ok(all)
}

/// Whether a restore must turn versioning on, without which S3 would not show the history.
pub(crate) async fn lacks_versioning(dfs: &Dfs, caller: &Caller, have: &Attr, want: &Attr) -> Result<bool> {
    Ok(versioned_since(dfs, caller, want).await?.is_some() && versioned_since(dfs, caller, have).await?.is_none())
}

async fn versioned_since(dfs: &Dfs, caller: &Caller, attr: &Attr) -> Result<Option<Timestamp>> {
    if attr.kind != FileKind::Directory || !attr.xattrs.contains(XattrKinds::OTHER) {
        return Ok(None);
    }
    let value = dfs.get_xattr(caller, attr.inode, &XattrName::new(S3_VERSIONING)?).await;
    Ok(value.tolerate(&[ErrorKind::NoAttribute])?.as_ref().and_then(binding::since))
}

/// A restore leaves the settings of an existing bucket, so that a policy which was deleted stays deleted.
fn is_rolled_back(attr: &Attr, name: &XattrName) -> bool {
    attr.kind == FileKind::File && is_setting(name)
}

/// A restore keeps or removes the S3 ACL of an object, but never sets one: its owner may have withdrawn it since.
pub(crate) fn is_withheld(purpose: Purpose, attr: &Attr, name: &XattrName) -> bool {
    purpose == Purpose::RestoreAsRoot && attr.kind == FileKind::File && is(name, S3_ACL)
}

/// A versioned bucket within the tree that is copied.
#[derive(Clone)]
struct Bucket {
    /// From the top of the tree.
    names: Vec<Name>,
    since: Timestamp,
    has_locks: bool,
}

pub(crate) struct Carrier<'a> {
    source: &'a Dfs,
    target: &'a Dfs,
    caller: &'a Caller,
    /// The top of the source's tree.
    top: InodeId,
    /// `RestoreAsRoot` and `Mirror` carry all attributes. The others carry only records, without their version IDs.
    purpose: Purpose,
    /// By the directories in them.
    buckets: Mutex<HashMap<InodeId, Option<Bucket>>>,
    /// The copied entries of changes that were unfinished in the snapshot, each with the path of its key.
    pending: Mutex<Vec<(InodeId, Vec<Name>)>>,
    /// The copied objects of buckets with object lock, each with the depth of its bucket.
    lockable: Mutex<Vec<(TreeEntry, usize)>>,
}

impl<'a> Carrier<'a> {
    pub fn new(source: &'a Dfs, target: &'a Dfs, caller: &'a Caller, top: InodeId, purpose: Purpose) -> Carrier<'a> {
        let (buckets, pending, lockable) = Default::default();
        Carrier { source, target, caller, top, purpose, buckets, pending, lockable }
    }

    pub fn carries_settings(&self) -> bool {
        matches!(self.purpose, Purpose::RestoreAsRoot | Purpose::Mirror)
    }

    /// The settings of an inode of the source, if they are carried.
    pub async fn settings(&self, attr: &Attr) -> Result<Xattrs> {
        xattrs_where(self.source, self.caller, attr, |name| self.carries_settings() && is_setting(name)).await
    }

    /// Gives `current`, which has the data of `want`, its attributes. `is_new` says that the caller has just created it.
    pub async fn carry(&self, want: &TreeEntry, current: &Attr, is_new: bool) -> Result<()> {
        let (caller, attr) = (self.caller, &want.attr);
        if [attr, current].iter().all(|it| !it.xattrs.contains(XattrKinds::OTHER)) {
            return Ok(());
        }
        let takes_all = is_new || self.purpose == Purpose::Mirror;
        let needs_versioning = self.purpose == Purpose::RestoreAsRoot
            && versioned_since(self.source, caller, attr).await?.is_some()
            && versioned_since(self.target, caller, current).await?.is_none();
        let is_carried = |name: &XattrName| {
            let is_wanted = takes_all || is_rolled_back(attr, name) || (needs_versioning && is(name, S3_VERSIONING));
            is_record(attr, name) || (self.carries_settings() && is_setting(name) && is_wanted)
        };
        let mut old = xattrs_where(self.target, caller, current, is_carried).await?;
        for (name, value) in xattrs_where(self.source, caller, attr, is_carried).await? {
            if is_withheld(self.purpose, attr, &name) && old.get(&name) != Some(&value) {
                continue;
            }
            let value = self.bind(&name, value, want, current).await?;
            let entry = old.get(&name).filter(|_| is(&name, S3_VERSION));
            let value = entry.and_then(|have| binding::updated_entry(have, &value)).unwrap_or(value);
            if old.remove(&name).as_ref() != Some(&value) {
                self.target.set_xattr(caller, current.inode, &name, value, XattrMode::Set).await?;
            }
        }
        for name in old.into_keys() {
            self.target.remove_xattr(caller, current.inode, &name).await?;
        }
        Ok(())
    }

    /// Whether `current`, which has the data and the headers of `want`, is another version in a bucket that is carried.
    pub async fn is_other_version(&self, want: &TreeEntry, current: &Attr) -> Result<bool> {
        let Some(bucket) = self.bucket_of(want).await? else { return Ok(false) };
        let mut ids = Vec::new();
        for (dfs, file) in [(self.source, &want.attr), (self.target, current)] {
            let record = xattrs_where(dfs, self.caller, file, |name| is_record(file, name)).await?.pop_first();
            ids.push(record.and_then(|(_, record)| binding::version_id(&record, file, bucket.since)));
        }
        Ok(ids[0] != ids[1])
    }

    /// Ties the entries of unfinished changes and of lockable versions to their keys' files, once the tree at `top` has all its files.
    pub async fn finish(&self, top: InodeId) -> Result<()> {
        let pending = std::mem::take(&mut *self.pending.lock());
        for (entry, key) in pending {
            self.tie(top, entry, &key).await?;
        }
        Box::pin(self.tie_lockable(top)).await
    }

    async fn tie(&self, top: InodeId, entry: InodeId, key: &[Name]) -> Result<()> {
        let (dfs, name) = (self.target, XattrName::new(S3_VERSION)?);
        let found = dfs.resolve_from(self.caller, top, key, None).await?;
        let Some(file) = found.target().filter(|it| it.kind == FileKind::File) else { return Ok(()) };
        let stored = dfs.get_xattr(self.caller, entry, &name).await?;
        let tied = binding::pending_on(&stored, file);
        if tied != stored {
            dfs.set_xattr(self.caller, entry, &name, tied, XattrMode::Set).await?;
        }
        Ok(())
    }

    async fn bind(&self, name: &XattrName, value: XattrValue, want: &TreeEntry, current: &Attr) -> Result<XattrValue> {
        let is_local = std::ptr::eq(self.source, self.target);
        if is_record(&want.attr, name) {
            if is_local && (present(want.attr.inode), want.attr.version) == (current.inode, current.version) {
                return Ok(value);
            }
            let bucket = self.bucket_of(want).await?;
            if let Some(bucket) = bucket.as_ref().filter(|bucket| bucket.has_locks) {
                self.lockable.lock().push((want.clone(), bucket.names.len()));
            }
            let since = bucket.map(|bucket| bucket.since);
            return Ok(binding::record(&value, &want.attr, current, since));
        }
        if is(name, S3_LIFECYCLE) {
            return Ok(binding::lifecycle(&value, &want.attr, current.inode));
        }
        if !is(name, S3_VERSION) {
            return Ok(value);
        }
        let value = if is_local { value } else { binding::remote_entry(&value) };
        if let Some(key) = binding::pending_key(&value)
            && let Ok(key) = key.split('/').map(Name::new).collect::<std::result::Result<Vec<_>, _>>()
            && let Some(bucket) = self.bucket_of(want).await?
        {
            let key = [bucket.names, key].concat();
            let found = self.source.resolve_from(self.caller, self.top, &key, None).await?;
            if found.target().is_some_and(|file| binding::is_pending_on(&value, file)) {
                self.pending.lock().push((current.inode, key));
            }
        }
        Ok(value)
    }

    /// A restored bucket keeps a versioning that began after the snapshot, whose objects are then its versions `null`.
    async fn versioned_since(&self, directory: &Attr) -> Result<Option<Timestamp>> {
        let since = versioned_since(self.source, self.caller, directory).await?;
        if since.is_some() || self.purpose != Purpose::RestoreAsRoot {
            return Ok(since);
        }
        let now = self.target.getattr(self.caller, present(directory.inode)).await;
        let Some(now) = now.tolerate(&[ErrorKind::Stale, ErrorKind::NotFound, ErrorKind::AccessDenied])? else {
            return Ok(None);
        };
        versioned_since(self.target, self.caller, &now).await
    }

    /// The top of the source's tree and the directories of a path in it, as far as they exist and can be buckets.
    async fn directories(&self, names: &[Name]) -> Result<Vec<Attr>> {
        let names = &names[..names.len().min(RESOLVE_NAMES_MAX)];
        Ok(self.source.resolve_from(self.caller, self.top, names, None).await?.attrs)
    }

    async fn bucket_of(&self, entry: &TreeEntry) -> Result<Option<Bucket>> {
        if !self.carries_settings() || entry.path.is_empty() {
            return Ok(None);
        }
        let known = self.buckets.lock().get(&entry.parent).cloned();
        if let Some(known) = known {
            return Ok(known);
        }
        let names =
            entry.path.split(|byte| *byte == b'/').map(Name::new).collect::<std::result::Result<Vec<_>, _>>()?;
        let mut found = None;
        for (depth, at) in self.directories(&names[..names.len() - 1]).await?.iter().enumerate() {
            found = self.bucket_at(at, &names[..depth]).await?.or(found);
        }
        self.cache(entry.parent, found.clone());
        Ok(found)
    }

    /// Derives a directory's bucket from its parent's, so that its entries need no walk from the top.
    pub async fn enter(&self, directory: &TreeEntry) -> Result<()> {
        let names = split_names(&directory.path)?;
        let above = self.bucket_of(directory).await?;
        let own = if names.len() <= RESOLVE_NAMES_MAX { self.bucket_at(&directory.attr, &names).await? } else { None };
        self.cache(present(directory.attr.inode), own.or(above));
        Ok(())
    }

    async fn bucket_at(&self, directory: &Attr, names: &[Name]) -> Result<Option<Bucket>> {
        let Some(since) = self.versioned_since(directory).await? else { return Ok(None) };
        let versioning = xattrs_where(self.source, self.caller, directory, |name| is(name, S3_VERSIONING)).await?;
        Ok(Some(Bucket { names: names.to_vec(), since, has_locks: versioning.values().any(binding::has_locks) }))
    }

    fn cache(&self, directory: InodeId, bucket: Option<Bucket>) {
        let mut buckets = self.buckets.lock();
        if buckets.len() >= CACHED_MAX {
            buckets.clear();
        }
        buckets.insert(directory, bucket);
    }
}
