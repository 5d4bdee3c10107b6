//! Keeps the locked S3 versions that a mirror would have to remove. A mark takes such an entry out of every delta, so
//! marking it equals a removal, and unmarking it a creation. See MIRROR.md, section 3.5.

use dfs_client::files::reserved::{MIRROR_KEPT, S3_HISTORY};
use dfs_client::{Dfs, NamedEntry, Result};
use dfs_proto::msg::gateway::Condition;
use dfs_proto::msg::history::present;
use dfs_proto::msg::meta::Op;
use dfs_proto::{
    Attr, ErrorKind, FileKind, InodeId, Name, SetAttr, SetTime, XattrKinds, XattrMode, XattrName, XattrValue,
};

use super::paths::{Paths, entry};
use super::retention::is_out_of_reach;
use super::{ROOT, Site};
use crate::walk::shown;

const PAGE_ENTRIES: u32 = 1000;

/// The path of the bucket, if this is the path of its history or of an entry in that.
pub(crate) fn bucket_of(path: &[u8]) -> Option<&[u8]> {
    let above = path.split(|byte| *byte == b'/').take_while(|name| *name != S3_HISTORY);
    let start: usize = above.map(|name| name.len() + 1).sum();
    (start < path.len()).then(|| &path[..start.saturating_sub(1)])
}

/// Only an entry of a history costs a request.
pub(crate) async fn is_kept(dfs: &Dfs, path: &[u8], attr: &Attr) -> Result<bool> {
    if !attr.xattrs.contains(XattrKinds::OTHER) || bucket_of(path).is_none() {
        return Ok(false);
    }
    match Box::pin(dfs.get_xattr(&ROOT, attr.inode, &XattrName::new(MIRROR_KEPT)?)).await {
        Err(error) if error.kind == ErrorKind::NoAttribute || is_out_of_reach(error.kind) => Ok(false),
        mark => mark.map(|_| true),
    }
}

impl Site {
    /// Marks the entry at this path of the snapshot `base`, if it is a locked part of a history. Returns whether it is.
    pub(super) async fn keep(&self, base: &Paths<'_>, path: &[u8]) -> Result<bool> {
        let Some(bucket) = bucket_of(path) else { return Ok(false) };
        let inode = present(base.attr(path).await?.inode);
        if !self.is_protected(inode).await? {
            return Ok(false);
        }
        self.touch(present(base.place(path).await?.0)).await?;
        let listed = format!("{MIRROR_KEPT}.{}", present(base.attr(bucket).await?.inode).0);
        for (inode, name) in [(self.directory, listed.as_str()), (inode, MIRROR_KEPT)] {
            self.dfs.set_xattr(&ROOT, inode, &XattrName::new(name)?, XattrValue::new("1")?, XattrMode::Set).await?;
        }
        tracing::info!(path = %shown(path), "kept a locked entry that the source does not have");
        Ok(true)
    }

    /// Precedes the creation of `path`. A kept entry there is removed, or unmarked if it is a directory or still locked.
    pub(super) async fn free_name(&self, (parent, name): &(InodeId, Name), path: &[u8]) -> Result<()> {
        if bucket_of(path).is_none() {
            return Ok(());
        }
        match entry(&self.dfs, *parent, name).await? {
            Some(found) if is_kept(&self.dfs, path, &found).await? => {
                match found.kind == FileKind::Directory || self.is_protected(found.inode).await? {
                    true => self.unmark(*parent, found.inode).await,
                    false => self.unlink(*parent, name.clone(), &found).await,
                }
            }
            _ => Ok(()),
        }
    }

    /// Precedes the removal of a directory whose locks have ended.
    pub(super) async fn remove_kept(&self, directory: InodeId) -> Result<()> {
        let mut after = Some(Vec::new());
        while let Some(page) = self.next_page(directory, &mut after).await? {
            for NamedEntry { name, attr, .. } in page.into_iter().filter(|entry| entry.xattr.is_some()) {
                if attr.kind == FileKind::Directory {
                    Box::pin(self.remove_kept(attr.inode)).await?;
                    self.dfs.rmdir(&ROOT, directory, &name).await?;
                } else {
                    self.unlink(directory, name, &attr).await?;
                }
            }
        }
        Ok(())
    }

    /// Makes the kept versions part of the tree again, so that a mirror of this directory sends them.
    pub(super) async fn unmark_all(&self) -> Result<()> {
        let (dfs, prefix) = (&self.dfs, format!("{MIRROR_KEPT}."));
        for listed in dfs.list_xattrs(&ROOT, self.directory).await? {
            let bucket = str::from_utf8(listed.as_bytes()).ok().and_then(|it| it.strip_prefix(&prefix)?.parse().ok());
            let Some(bucket) = bucket.map(InodeId) else { continue };
            let history = match entry(dfs, bucket, &Name::new(S3_HISTORY)?).await {
                // The bucket has been removed.
                Err(error) if error.kind == ErrorKind::Stale || is_out_of_reach(error.kind) => None,
                found => found?,
            };
            if let Some(history) = history {
                if is_kept(dfs, S3_HISTORY, &history).await? {
                    self.unmark(bucket, history.inode).await?;
                }
                self.unmark_below(history.inode).await?;
            }
            dfs.remove_xattr(&ROOT, self.directory, &listed).await?;
        }
        Ok(())
    }

    async fn unmark_below(&self, directory: InodeId) -> Result<()> {
        let mut after = Some(Vec::new());
        while let Some(page) = self.next_page(directory, &mut after).await? {
            for NamedEntry { attr, xattr: mark, .. } in page {
                if mark.is_some() {
                    self.unmark(directory, attr.inode).await?;
                }
                if attr.kind == FileKind::Directory {
                    Box::pin(self.unmark_below(attr.inode)).await?;
                }
            }
        }
        Ok(())
    }

    async fn unmark(&self, parent: InodeId, inode: InodeId) -> Result<()> {
        self.touch(parent).await?;
        self.dfs.remove_xattr(&ROOT, inode, &XattrName::new(MIRROR_KEPT)?).await.map(drop)
    }

    /// A delta must have the directory of each entry that appears or disappears.
    async fn touch(&self, directory: InodeId) -> Result<()> {
        let set = SetAttr { mtime: Some(SetTime::Now), ..SetAttr::default() };
        self.dfs.setattr(&ROOT, directory, set, None).await.map(drop)
    }

    /// Removes a file if it is unchanged. A snapshot has it, so the trash would only keep its space for longer.
    pub(super) async fn unlink(&self, parent: InodeId, name: Name, file: &Attr) -> Result<()> {
        let condition = Condition::Is { inode: present(file.inode), version: file.version };
        self.dfs
            .at(parent)
            .await?
            .mutate_at_leader(&ROOT, Op::UnlinkIf { parent, name, condition, skip_trash: true })
            .await
            .map(drop)
    }

    /// Lists entries with their marks. `after` is `None` at the end.
    async fn next_page(&self, directory: InodeId, after: &mut Option<Vec<u8>>) -> Result<Option<Vec<NamedEntry>>> {
        let (Some(last), mark) = (after.take(), XattrName::new(MIRROR_KEPT)?) else { return Ok(None) };
        let page = self.dfs.list_by_name(&ROOT, directory, &last, b"", PAGE_ENTRIES, Some(&mark)).await?;
        *after = page.entries.last().filter(|_| !page.end).map(|entry| entry.name.as_bytes().to_vec());
        Ok(Some(page.entries))
    }
}
