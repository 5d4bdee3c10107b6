//! Keeps a lockable version and its key's file one version when that file is copied. The entry in the history names the
//! file's inode, and need not be among the changes that a restore or a mirror carries.

use dfs_client::files::reserved::{S3_HISTORY, S3_VERSION};
use dfs_client::files::version_names;
use dfs_client::{Dfs, Result};
use dfs_proto::msg::history::TreeEntry;
use dfs_proto::{Attr, Caller, InodeId, Name, XattrName};

use super::{Carrier, binding, is};
use crate::diff::xattrs_where;
use crate::parallel::for_each;

const PARALLEL: usize = 32;
const PAGE_ENTRIES: u32 = 64;

/// Whether both files have entries of one lockable version, which differ only in what a lock lets change.
pub(crate) async fn is_same_lockable(dfs: &Dfs, caller: &Caller, old: &Attr, new: &Attr) -> Result<bool> {
    let mut entries = Vec::new();
    for file in [old, new] {
        entries.extend(xattrs_where(dfs, caller, file, |name| is(name, S3_VERSION)).await?.into_values());
    }
    Ok(matches!(&entries[..], [old, new] if binding::updated_entry(old, new).is_some()))
}

impl Carrier<'_> {
    pub(super) async fn tie_lockable(&self, top: InodeId) -> Result<()> {
        let objects = &std::mem::take(&mut *self.lockable.lock());
        let tie = |at: usize| async move { self.tie_object(top, &objects[at].0, objects[at].1).await };
        for_each(0..objects.len(), PARALLEL, tie).await
    }

    async fn tie_object(&self, top: InodeId, object: &TreeEntry, bucket_depth: usize) -> Result<()> {
        let parts = Vec::from_iter(object.path.split(|byte| *byte == b'/'));
        let Ok(key) = String::from_utf8(parts[bucket_depth..].join(&b'/')) else { return Ok(()) };
        let names = parts.into_iter().map(Name::new).collect::<std::result::Result<Vec<_>, _>>()?;
        let (directories, prefix) = version_names::path(&version_names::of_key(&key))?;
        let mut path = [&names[..bucket_depth], &[Name::new(S3_HISTORY)?], &directories].concat();
        let mut name = self.entry_of(self.top, &path, &prefix, &object.attr).await?;
        // The version may have been locked after the snapshot.
        if name.is_none() && std::ptr::eq(self.source, self.target) {
            name = self.entry_of(top, &path, &prefix, &object.attr).await?;
        }
        let Some(name) = name else { return Ok(()) };
        path.push(name);
        match self.target.resolve_from(self.caller, top, &path, None).await?.target() {
            Some(entry) => self.tie(top, entry.inode, &names).await,
            None => Ok(()),
        }
    }

    /// The name of the lockable entry that belongs to `file`, in a directory of the source's cluster.
    async fn entry_of(&self, top: InodeId, path: &[Name], prefix: &Name, file: &Attr) -> Result<Option<Name>> {
        let (dfs, xattr, mut after) = (self.source, XattrName::new(S3_VERSION)?, Vec::new());
        let found = dfs.resolve_from(self.caller, top, path, None).await?;
        let Some(directory) = found.target().map(|attr| attr.inode) else { return Ok(None) };
        loop {
            let page =
                dfs.list_by_name(self.caller, directory, &after, prefix.as_bytes(), PAGE_ENTRIES, Some(&xattr)).await?;
            for entry in page.entries {
                if entry.xattr.is_some_and(|it| binding::is_lockable(&it) && binding::is_pending_on(&it, file)) {
                    return Ok(Some(entry.name));
                }
                after = entry.name.as_bytes().to_vec();
            }
            if page.end {
                return Ok(None);
            }
        }
    }
}
