//! Refuses a pass or a rollback before its first change if a lock or a hold at the target would stop it half way.
//!
//! A mirror cannot leave a locked file in place, because each delta needs a copy that equals the source's snapshot.

use dfs_proto::msg::history::present;
use dfs_proto::{ErrorKind, FileKind, InodeId};

use super::delta::{Change, Delta, NEW, OLD};
use super::fingerprint::is_rewritten;
use super::paths::Paths;
use super::records::Record;
use super::site::Site;
use super::{Mirror, ROOT};
use crate::api::dfs::Dfs;
use crate::api::history::{protection, shown};
use crate::error::{Error, Result};

impl Mirror<'_> {
    /// Checks the pass that takes the target from its snapshot `base` to the source's tree `to`.
    pub(super) async fn require_unlocked_pass(&self, base: Option<&Record>, to: InodeId) -> Result<()> {
        let Some(base) = base else { return Ok(()) };
        let from = self.source.records().await?.require(base.pass)?.root();
        Box::pin(self.target.require_unlocked(base.root(), &self.source.dfs, from, Some(to))).await
    }
}

impl Site {
    pub(super) async fn require_unlocked_rollback(&self, to: Option<&Record>) -> Result<()> {
        Box::pin(self.require_unlocked(self.directory, &self.dfs, self.directory, to.map(Record::root))).await
    }

    /// `from` and `to` are trees of `dfs`, and `base` is this site's tree that equals `from`.
    async fn require_unlocked(&self, base: InodeId, dfs: &Dfs, from: InodeId, to: Option<InodeId>) -> Result<()> {
        if !self.is_protected(self.directory).await? {
            return Ok(());
        }
        dfs.flush_for(&ROOT, to, from).await?;
        let (delta, base) = (Delta::load(dfs, Some(from), to).await?, Paths::new(&self.dfs, base));
        let check = async |change: &Change| {
            let Some(old) = change.first(OLD).filter(|old| !old.path.is_empty()) else { return Ok(()) };
            if !self.is_protected(base.attr(&old.path).await?.inode).await? || is_permitted(&delta, change).await? {
                return Ok(());
            }
            Err(Error::new(ErrorKind::NotPermitted, "the mirror would change or remove locked data at the target").with_hint(
                "`dfs retain list PATH` shows the locks; lift them, wait until they end, or mirror into another directory",
            ))
        };
        for change in delta.directories() {
            check(change).await.map_err(|error| error.context(shown(&change.entry().path)))?;
        }
        Box::pin(delta.for_each_file(&[OLD], check)).await
    }

    async fn is_protected(&self, inode: InodeId) -> Result<bool> {
        Ok(!protection::of_files(&self.dfs, &ROOT, &[present(inode)]).await?.is_empty())
    }
}

/// Whether the leader accepts this change for a locked file, or for a directory above one.
async fn is_permitted(delta: &Delta<'_>, change: &Change) -> Result<bool> {
    let (Some(old), Some(new)) = (change.first(OLD), change.first(NEW)) else { return Ok(false) };
    let (dfs, old, new) = (delta.dfs, &old.attr, &new.attr);
    if is_rewritten(change) || [OLD, NEW].iter().any(|side| !change.only(*side).is_empty()) {
        return Ok(false);
    }
    if old.kind == FileKind::Directory || (old.mtime == new.mtime && dfs.is_same_lockable(&ROOT, old, new).await?) {
        return Ok(true);
    }
    Ok(!delta.differs(change).await?
        && dfs.comparable_settings(&ROOT, old).await? == dfs.comparable_settings(&ROOT, new).await?)
}
