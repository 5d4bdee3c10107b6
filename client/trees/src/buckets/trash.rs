//! Keeps the times of the S3 versions that root restores from the trash. The leader gives each a new time, as after any
//! rename, because it cannot tell whether the key has had a later version.

use std::collections::{HashMap, HashSet};

use dfs_client::api::history::protection::VersionStamp;
use dfs_client::files::reserved::{Purpose, S3_HISTORY, S3_TIME, S3_VERSION};
use dfs_client::files::version_names;
use dfs_client::{Dfs, Result, Tolerate};
use dfs_proto::msg::history::TreeEntry;
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, Timestamp, XattrMode, XattrName};
use parking_lot::Mutex;

use super::{Carrier, binding, is};
use crate::diff::xattrs_where;
use crate::parallel::for_each;
use crate::versions::{descend, names_of};

const PARALLEL: usize = 32;
static ROOT: Caller = Caller::ROOT;

/// The times that one restore from the trash has saved.
#[derive(Default)]
pub struct TrashTimes {
    stamps: Mutex<HashMap<InodeId, VersionStamp>>,
    /// Each with the time of its removal. The paths begin at the key's root.
    entries: Mutex<Vec<(TreeEntry, Timestamp)>>,
}

impl TrashTimes {
    /// Call it before an inode returns to the directory and the name that it had. `path` is absolute.
    pub async fn save(
        &self,
        dfs: &Dfs,
        attr: &Attr,
        (parent, path): (InodeId, &[u8]),
        removed: Timestamp,
    ) -> Result<()> {
        let stamp = unless_unreachable(stamp_of(dfs, attr).await)?;
        let mut stamps = self.stamps.lock();
        stamps.extend(stamp.map(|stamp| (attr.inode, stamp)));
        if attr.kind == FileKind::Directory || stamps.contains_key(&attr.inode) {
            let path = path.strip_prefix(b"/").unwrap_or(path).to_vec();
            self.entries.lock().push((TreeEntry { path, parent, attr: attr.clone() }, removed));
        }
        Ok(())
    }

    /// Writes the saved times. Call it last, when the buckets have their histories again.
    pub async fn restore(self, dfs: &Dfs) -> Result<()> {
        let (stamps, entries) = (&self.stamps.into_inner(), &self.entries.into_inner());
        let carrier = &Carrier::new(dfs, dfs, &ROOT, dfs.root().await?, Purpose::RestoreAsRoot);
        let filled = &entries.iter().map(|(entry, _)| entry.parent).collect::<HashSet<_>>();
        let skipped = &Mutex::new(HashSet::new());
        let check = |at: usize| async move {
            let (entry, removed) = &entries[at];
            let is_filled = filled.contains(&entry.attr.inode);
            let is_older = stamps.get(&entry.attr.inode).is_none_or(|stamp| stamp.time_s <= removed.secs);
            if !(is_older && unless_unreachable(carrier.is_still_latest(entry, *removed, is_filled).await)?) {
                skipped.lock().insert(entry.attr.inode);
            }
            Result::Ok(())
        };
        for_each(0..entries.len(), PARALLEL, check).await?;
        // All names of a file have one time, so each must have passed the check.
        let write = |at: usize| async move {
            let (inode, name) = (entries[at].0.attr.inode, XattrName::new(S3_TIME)?);
            let is_due = skipped.lock().insert(inode);
            unless_unreachable(match stamps.get(&inode) {
                _ if !is_due => Ok(()),
                Some(stamp) => dfs.set_xattr(&ROOT, inode, &name, stamp.encode(), XattrMode::Set).await.map(drop),
                None => dfs.remove_xattr(&ROOT, inode, &name).await.map(drop),
            })
        };
        for_each(0..entries.len(), PARALLEL, write).await
    }
}

impl Carrier<'_> {
    /// Whether the entry has returned into a versioned bucket, where its key has had no later version.
    async fn is_still_latest(&self, entry: &TreeEntry, removed: Timestamp, is_filled: bool) -> Result<bool> {
        let (dfs, is_directory) = (self.target, entry.attr.kind == FileKind::Directory);
        // This spares the directories outside buckets a walk from the root.
        if is_directory && stamp_of(dfs, &dfs.getattr(&ROOT, entry.attr.inode).await?).await?.is_none() {
            return Ok(false);
        }
        let Some(bucket) = self.bucket_of(entry).await? else { return Ok(false) };
        let names = names_of(&[b"/", &entry.path[..]].concat())?;
        let key = Vec::from_iter(names[bucket.names.len()..].iter().map(Name::as_bytes)).join(&b'/');
        let Ok(key) = String::from_utf8(key) else { return Ok(false) };
        if descend(dfs, &ROOT, self.top, &names).await?.inode != entry.attr.inode {
            return Ok(false);
        }
        let key = if is_directory { key + "/" } else { key };
        let (directories, prefix) = version_names::path(&version_names::of_key(&key))?;
        let path = [bucket.names, vec![Name::new(S3_HISTORY)?], directories].concat();
        let found = dfs.resolve_from(&ROOT, self.top, &path, None).await?;
        let Some(history) = found.target() else { return Ok(true) };
        let xattr = XattrName::new(S3_VERSION)?;
        let page = dfs.list_by_name(&ROOT, history.inode, &[], prefix.as_bytes(), 1, Some(&xattr)).await?;
        Ok(page.entries.first().is_none_or(|newest| match is_directory {
            // A directory shows the time of its newest entry, unless that is a delete marker.
            true => is_filled || !newest.xattr.as_ref().is_some_and(binding::is_marker),
            false => newest.attr.crtime < removed,
        }))
    }
}

async fn stamp_of(dfs: &Dfs, attr: &Attr) -> Result<Option<VersionStamp>> {
    Ok(xattrs_where(dfs, &ROOT, attr, |name| is(name, S3_TIME)).await?.values().find_map(VersionStamp::decode))
}

/// An entry keeps its new time if another client has moved or locked it, or if the key does not let root set stamps.
fn unless_unreachable<T: Default>(result: Result<T>) -> Result<T> {
    use ErrorKind::{AccessDenied, NoAttribute, NotADirectory, NotFound, NotPermitted, Stale};
    Ok(result.tolerate(&[AccessDenied, NoAttribute, NotADirectory, NotFound, NotPermitted, Stale])?.unwrap_or_default())
}
