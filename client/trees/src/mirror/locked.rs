//! Refuses a pass or a rollback before its first change if a lock, a hold or a junction at the target would stop it half way.
//!
//! A mirror can leave only S3 versions in place, because their names are unique. The source may reuse any other name.

use dfs_client::files::reserved::{S3_HISTORY, S3_VERSIONING};
use dfs_client::{Dfs, Error, Result};
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{ErrorKind, FileKind, InodeId, Name, XattrName};

use super::delta::{Change, Delta, NEW, OLD};
use super::fingerprint::is_rewritten;
use super::kept::{bucket_of, is_kept};
use super::paths::Paths;
use super::records::Record;
use super::site::Site;
use super::{Mirror, ROOT};
use crate::buckets::comparable_settings;
use crate::buckets::lockable::is_same_lockable;
use crate::diff::xattrs_where;
use crate::walk::{path_below, shown};

impl Mirror<'_> {
    /// Checks the pass that takes the target from its snapshot `base` to the source's tree `to`.
    pub(super) async fn require_possible_pass(&self, base: Option<&Record>, to: InodeId) -> Result<()> {
        let (base, from) = match base {
            Some(base) => (base.root(), Some(self.source.records().await?.require(base.pass)?.root())),
            None => (self.target.directory, None),
        };
        Box::pin(self.target.require_possible(base, &self.source.dfs, from, Some(to))).await
    }
}

impl Site {
    pub(super) async fn require_possible_rollback(&self, to: Option<&Record>) -> Result<()> {
        Box::pin(self.require_possible(self.directory, &self.dfs, Some(self.directory), to.map(Record::root))).await
    }

    /// `from` and `to` are trees of `dfs`, and `base` is this site's tree that equals `from`.
    async fn require_possible(
        &self,
        base: InodeId,
        dfs: &Dfs,
        from: Option<InodeId>,
        to: Option<InodeId>,
    ) -> Result<()> {
        // A rollback to `base` restores a removed junction as an ordinary directory.
        let existing = self.junctions(self.directory).await?;
        let mut junctions = if existing.is_empty() { Vec::new() } else { self.junctions(base).await? };
        junctions.retain(|old| existing.iter().any(|it| it.target == present(old.target)));
        let has_locks = from.is_some() && self.is_protected(self.directory).await?;
        if junctions.is_empty() && !has_locks {
            return Ok(());
        }
        if let Some(from) = from {
            dfs.flush_mounts_for(&ROOT, to, from).await?;
        }
        let mut delta = Delta::load(dfs, from, to).await?;
        Box::pin(delta.fit(junctions)).await?;
        if !has_locks {
            return Ok(());
        }
        let (base, live) = (Paths::new(&self.dfs, base), Paths::new(&self.dfs, self.directory));
        let check = async |change: &Change| {
            let is_possible = match change.first(OLD) {
                None => self.can_create(dfs, (&base, &live), change.entry()).await?,
                Some(old) if !self.is_protected(base.attr(&old.path).await?.inode).await? => true,
                // Without a common snapshot, the mirror would have to create the same versions again.
                Some(old) if change.first(NEW).is_none() => {
                    old.path.is_empty() || (to.is_some() && can_keep(dfs, old).await?)
                }
                Some(_) => is_permitted(&delta, change).await? && !self.changes_versioning(dfs, &live, change).await?,
            };
            if is_possible {
                return Ok(());
            }
            Err(Error::new(ErrorKind::NotPermitted, "the mirror would change or remove locked data at the target").with_hint(
                "`dfs retain list PATH` shows the locks; lift them, wait until they end, or mirror into another directory",
            ))
        };
        for change in delta.directories() {
            check(change).await.map_err(|error| error.context(shown(&change.entry().path)))?;
        }
        Box::pin(delta.for_each_file(&[OLD, NEW], check)).await
    }

    /// Whether the name of a new entry of `dfs` is free, or belongs to a kept entry that can stand for it.
    async fn can_create(&self, dfs: &Dfs, (base, live): (&Paths<'_>, &Paths<'_>), new: &TreeEntry) -> Result<bool> {
        if bucket_of(&new.path).is_none() {
            return Ok(true);
        }
        let Some(found) = live.find(&new.path).await? else { return Ok(true) };
        if !self.is_protected(found.inode).await? {
            return Ok(true);
        }
        if [found.kind, new.attr.kind] != [FileKind::Directory; 2] {
            return Ok(std::ptr::eq(dfs, &self.dfs) && present(new.attr.inode) == found.inode);
        }
        let Some(before) = base.find(&new.path).await? else { return Ok(true) };
        is_kept(&self.dfs, &new.path, &before).await
    }

    /// Whether the change gives another versioning to a bucket with locked versions.
    async fn changes_versioning(&self, dfs: &Dfs, live: &Paths<'_>, change: &Change) -> Result<bool> {
        let (Some(old), Some(new)) = (change.first(OLD), change.first(NEW)) else { return Ok(false) };
        let is_wanted = |name: &XattrName| name.as_bytes() == S3_VERSIONING.as_bytes();
        if old.attr.kind != FileKind::Directory
            || xattrs_where(dfs, &ROOT, &old.attr, is_wanted).await?
                == xattrs_where(dfs, &ROOT, &new.attr, is_wanted).await?
        {
            return Ok(false);
        }
        let Some(history) = live.find(&path_below(&old.path, &Name::new(S3_HISTORY)?)).await? else { return Ok(false) };
        self.is_protected(history.inode).await
    }

    pub(super) async fn is_protected(&self, inode: InodeId) -> Result<bool> {
        let (dfs, inode) = (&self.dfs, present(inode));
        Ok(!dfs.file_protections(&ROOT, &[inode]).await?.is_empty()
            || (dfs.knows_groups() && Box::pin(dfs.has_locked_junction(&ROOT, inode)).await?))
    }
}

/// Whether the leader accepts the mark of a kept entry.
async fn can_keep(dfs: &Dfs, TreeEntry { path, attr, .. }: &TreeEntry) -> Result<bool> {
    Ok(bucket_of(path).is_some()
        && (attr.kind == FileKind::Directory || is_same_lockable(dfs, &ROOT, attr, attr).await?))
}

/// Whether the leader accepts this change for a locked file, or for a directory above one.
async fn is_permitted(delta: &Delta<'_>, change: &Change) -> Result<bool> {
    let (Some(old), Some(new)) = (change.first(OLD), change.first(NEW)) else { return Ok(false) };
    if old.path.is_empty() {
        return Ok(true);
    }
    let (dfs, old, new) = (delta.dfs, &old.attr, &new.attr);
    if is_rewritten(change) || [OLD, NEW].iter().any(|side| !change.only(*side).is_empty()) {
        return Ok(false);
    }
    if old.kind == FileKind::Directory || (old.mtime == new.mtime && is_same_lockable(dfs, &ROOT, old, new).await?) {
        return Ok(true);
    }
    Ok(!delta.differs(change).await?
        && comparable_settings(dfs, &ROOT, old).await? == comparable_settings(dfs, &ROOT, new).await?)
}
