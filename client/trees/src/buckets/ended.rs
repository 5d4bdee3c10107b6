//! Keeps root's restore from erasing a lock or a legal hold that began and ended after the snapshot. S3 reports those only
//! for a version with a lockable entry, which the snapshot may lack.

use std::collections::{HashMap, HashSet};

use dfs_client::Result;
use dfs_client::files::reserved::{S3_EXPIRED, S3_HISTORY, S3_RELEASED, S3_VERSION};
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{Attr, FileKind, InodeId, Name, XattrMode, XattrName, XattrValue};
use parking_lot::Mutex;

use super::{Carrier, Xattrs, binding, is, is_record};
use crate::diff::{Difference, xattrs_where};
use crate::parallel::for_each;
use crate::walk::split_names;

const PARALLEL: usize = 32;

/// A version of the snapshot whose protection has ended. The paths are those in the snapshot.
pub(crate) enum Ended {
    /// It is a key's file there. Its present entry stays, and becomes that file's lockable copy.
    Current { entry: TreeEntry, key: Vec<Name> },
    /// It is an old version there. The restored entry becomes lockable, and gets these records.
    Old { path: Vec<Name>, records: Xattrs },
}

/// The present directories that differ, each with its path in the snapshot if it has one.
type Directories<'a> = HashMap<&'a [u8], Option<&'a [u8]>>;

impl Carrier<'_> {
    /// Also drops the differences that would remove the entries which stay.
    pub async fn plan_ended(&self, differences: &mut Vec<Difference>) -> Result<Vec<Ended>> {
        let (mut directories, mut files, found) = (Directories::new(), Vec::new(), Mutex::new(Vec::new()));
        for Difference { before, after, .. } in &*differences {
            let Some(have) = before else { continue };
            match have.attr.kind {
                FileKind::Directory => _ = directories.insert(&have.path, after.as_ref().map(|want| &want.path[..])),
                _ => files.extend(history_start(&have.path).map(|start| (have, start))),
            }
        }
        let (directories, files, all) = (&directories, &files, &found);
        let find = |at: usize| async move {
            let (have, start) = files[at];
            if let Some(bucket) = path_in_snapshot(directories, &have.path[..start.saturating_sub(1)]) {
                let ended = self.find_ended(have, &bucket, &have.path[start..]).await?;
                all.lock().extend(ended);
            }
            Result::Ok(())
        };
        for_each(0..files.len(), PARALLEL, find).await?;
        let (found, mut spared) = (found.into_inner(), HashSet::new());
        for ended in &found {
            if let Ended::Current { entry: TreeEntry { path, .. }, .. } = ended {
                let start = history_start(path).unwrap_or(0);
                spared.extend(ancestors(path).take_while(|above| above.len() > start).map(<[u8]>::to_vec));
            }
        }
        differences.retain(|it| it.after.is_some() || !spared.contains(&it.entry().path));
        Ok(found)
    }

    /// Call it once the tree at `top` has all its files.
    pub async fn keep_ended(&self, top: InodeId, all: &[Ended]) -> Result<()> {
        let keep = |at: usize| async move {
            match &all[at] {
                Ended::Current { entry, key } => self.tie(top, present(entry.attr.inode), key).await,
                Ended::Old { path, records } => self.record_ended(top, path, records).await,
            }
        };
        for_each(0..all.len(), PARALLEL, keep).await
    }

    async fn find_ended(&self, have: &TreeEntry, bucket: &[u8], below: &[u8]) -> Result<Option<Ended>> {
        let (dfs, caller, name) = (self.source, self.caller, XattrName::new(S3_VERSION)?);
        let records =
            xattrs_where(dfs, caller, &have.attr, |name| is(name, S3_EXPIRED) || is(name, S3_RELEASED)).await?;
        if records.is_empty() {
            return Ok(None);
        }
        let (entry, path) = (dfs.get_xattr(caller, have.attr.inode, &name).await?, names(bucket, below)?);
        if let Some(old) = dfs.resolve_from(caller, self.top, &path, None).await?.target() {
            let old = dfs.get_xattr(caller, old.inode, &name).await?;
            return Ok((binding::entry_id(&old) == binding::entry_id(&entry)).then_some(Ended::Old { path, records }));
        }
        let Some(key) = binding::pending_key(&entry) else { return Ok(None) };
        let (is_directory, key) = (key.ends_with('/'), names(bucket, key.as_bytes())?);
        let found = dfs.resolve_from(caller, self.top, &key, None).await?;
        let is_same = match found.target() {
            None => false,
            // A directory without an entry is the version `null`.
            Some(old) if is_directory => {
                old.kind == FileKind::Directory && binding::entry_id(&entry).is_some_and(|id| id == "null")
            }
            Some(old) => self.is_version(old, &entry).await?,
        };
        Ok(is_same.then(|| Ended::Current { entry: have.clone(), key }))
    }

    /// An earlier restore may have given the version another inode, so its ID counts too.
    async fn is_version(&self, file: &Attr, entry: &XattrValue) -> Result<bool> {
        let record = xattrs_where(self.source, self.caller, file, |name| is_record(file, name)).await?.pop_first();
        let id = record.and_then(|(_, record)| binding::version_id(&record, file, file.crtime));
        Ok(binding::is_pending_on(entry, file)
            || id.is_some_and(|id| id != "null" && Some(id) == binding::entry_id(entry)))
    }

    async fn record_ended(&self, top: InodeId, path: &[Name], records: &Xattrs) -> Result<()> {
        let (dfs, caller, name) = (self.target, self.caller, XattrName::new(S3_VERSION)?);
        let found = dfs.resolve_from(caller, top, path, None).await?;
        let Some(file) = found.target() else { return Ok(()) };
        let (entry, mut wanted) = (dfs.get_xattr(caller, file.inode, &name).await?, records.clone());
        wanted.extend(binding::made_lockable(&entry).map(|entry| (name, entry)));
        for (name, value) in wanted {
            dfs.set_xattr(caller, file.inode, &name, value, XattrMode::Set).await?;
        }
        Ok(())
    }
}

/// The path, and then those of its directories.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (1..=path.len())
        .rev()
        .filter(move |end| path.get(*end).is_none_or(|byte| *byte == b'/'))
        .map(move |end| &path[..end])
}

/// The offset of the name of a bucket's history in a path.
fn history_start(path: &[u8]) -> Option<usize> {
    let history = ancestors(path).find(|above| above.rsplit(|byte| *byte == b'/').next() == Some(S3_HISTORY))?;
    Some(history.len() - S3_HISTORY.len())
}

fn path_in_snapshot(directories: &Directories<'_>, path: &[u8]) -> Option<Vec<u8>> {
    match ancestors(path).find_map(|above| Some((above.len(), *directories.get(above)?))) {
        Some((len, then)) => Some([then?, &path[len..]].concat()),
        None => Some(path.to_vec()),
    }
}

fn names(bucket: &[u8], below: &[u8]) -> Result<Vec<Name>> {
    split_names(&[bucket, b"/", below].concat())
}
