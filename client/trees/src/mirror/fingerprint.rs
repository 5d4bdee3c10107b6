//! Summarises a delta without its inode numbers, so that the deltas of two clusters can be compared.

use std::hash::{DefaultHasher, Hash, Hasher};

use dfs_client::Result;
use dfs_client::files::reserved::Purpose;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{Attr, FileKind};
use parking_lot::Mutex;

use super::delta::{Change, Delta, NEW, OLD};
use super::{ROOT, STEPS};
use crate::buckets::{Xattrs, comparable_settings, comparable_xattrs};
use crate::parallel::for_each;

/// It is compared only within one process.
#[derive(PartialEq, Default, Debug)]
pub(super) struct Fingerprint {
    /// The number of inodes that differ.
    pub changes: u64,
    /// The last of their paths, which is an entry rather than its directory.
    pub example: Option<Vec<u8>>,
    /// It covers the settings of buckets, the S3 ACLs of objects and the entries of old versions.
    pub has_settings: bool,
    sum: u64,
    /// The sum of [`content_id`] over the new and the rewritten files. Only this field depends on the cluster.
    contents: u64,
}

impl Fingerprint {
    /// What the target's delta must be after `apply` has returned `contents`.
    pub fn written_as(self, contents: u64) -> Fingerprint {
        Fingerprint { contents, ..self }
    }
}

/// Any write to the file changes it.
pub(crate) fn content_id(file: &Attr) -> u64 {
    let mut hasher = DefaultHasher::new();
    (present(file.inode), file.version).hash(&mut hasher);
    hasher.finish()
}

impl Delta<'_> {
    pub async fn fingerprint(&self, has_settings: bool) -> Result<Fingerprint> {
        let total = Mutex::new(Fingerprint { has_settings, ..Fingerprint::default() });
        let include = async |change: &Change| {
            let mut settings = <[Xattrs; 2]>::default();
            for side in [OLD, NEW] {
                if let Some(entry) = change.first(side).filter(|_| has_settings && change.first(NEW).is_some()) {
                    settings[side] = comparable_settings(self.dfs, &ROOT, &entry.attr).await?;
                }
            }
            if settings[OLD] != settings[NEW] || self.differs(change).await? {
                let (hash, mut total) = (self.hash(change, &settings[NEW]).await?, total.lock());
                total.changes += 1;
                total.sum = total.sum.wrapping_add(hash);
                let attr = &change.entry().attr;
                if attr.kind == FileKind::File && (change.first(OLD).is_none() || is_rewritten(change)) {
                    total.contents = total.contents.wrapping_add(content_id(attr));
                }
                total.example = total.example.take().max(Some(change.entry().path.clone()));
            }
            Ok(())
        };
        for_each(self.directories(), STEPS, |change| Box::pin(include(change))).await?;
        Box::pin(self.for_each_file(&[OLD, NEW], include)).await?;
        Ok(total.into_inner())
    }

    /// The leader also reports inodes that differ in what a mirror does not copy, such as the replication.
    pub async fn differs(&self, change: &Change) -> Result<bool> {
        let (Some(old), Some(new)) = (change.first(OLD), change.first(NEW)) else { return Ok(true) };
        Ok(is_rewritten(change)
            || attributes(old) != attributes(new)
            || [OLD, NEW].iter().any(|side| !change.only(*side).is_empty())
            || self.xattrs(old).await? != self.xattrs(new).await?)
    }

    async fn xattrs(&self, entry: &TreeEntry) -> Result<Xattrs> {
        comparable_xattrs(self.dfs, &ROOT, &entry.attr, Purpose::Mirror).await
    }

    async fn hash(&self, change: &Change, settings: &Xattrs) -> Result<u64> {
        let mut hasher = DefaultHasher::new();
        change.0.each_ref().map(|names| Vec::from_iter(names.iter().map(|name| &name.path))).hash(&mut hasher);
        if let Some(new) = change.first(NEW) {
            (attributes(new), is_rewritten(change)).hash(&mut hasher);
            for (name, value) in self.xattrs(new).await?.iter().chain(settings) {
                (name.as_bytes(), value.as_bytes()).hash(&mut hasher);
            }
            if new.attr.kind == FileKind::Symlink {
                self.dfs.readlink(&ROOT, new.attr.inode).await?.hash(&mut hasher);
            }
        }
        Ok(hasher.finish())
    }
}

pub(crate) fn is_rewritten(change: &Change) -> bool {
    let both = change.first(OLD).zip(change.first(NEW));
    both.is_some_and(|(old, new)| new.attr.kind == FileKind::File && old.attr.version != new.attr.version)
}

/// Leaves out the time of the top. Every pass sets it, and the cluster changes that of its root when it creates the trash.
fn attributes(entry: &TreeEntry) -> impl Hash + PartialEq + use<> {
    let Attr { kind, mode, uid, gid, rdev, size_bytes, mtime, .. } = entry.attr;
    let time = (!entry.path.is_empty()).then_some((mtime.secs, mtime.nanos));
    (kind as u8, mode, uid, gid, rdev, (kind == FileKind::File).then_some(size_bytes), time)
}
