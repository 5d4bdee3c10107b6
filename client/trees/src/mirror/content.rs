//! Creates and updates single inodes of the target, and refuses those that another client has written.

use std::sync::atomic::{AtomicU64, Ordering};

use dfs_client::{Dfs, File, MakeOptions, OpenMode, Result, Tolerate};
use dfs_meta::machine::reserved::{
    MIRROR_CLAIMED as CLAIMED, MIRROR_HOLDER, MIRROR_UNFINISHED as UNFINISHED, is_marked_by_mirror,
};
use dfs_proto::attr::mode_bits::SET_ID_BITS;
use dfs_proto::msg::gateway::NewFile;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{Attr, ErrorKind, FileKind, InodeId, Name, SetAttr, SetTime, XattrKinds};

use super::ROOT;
use super::delta::{Change, OLD};
use super::fingerprint::{content_id, is_rewritten};
use super::paths::Paths;
use super::records::written_to;
use super::transfer::{Transfer, has_same_data};
use crate::restore::attributes;

/// Where file data comes from.
pub(super) enum Origin<'a> {
    /// A snapshot of the target.
    Local,
    /// The other cluster, unless this tree of the target has the same content at the same path.
    Remote(Transfer<'a>, Option<Paths<'a>>),
}

pub(super) struct Content<'a> {
    pub source: &'a Dfs,
    pub target: &'a Dfs,
    pub origin: Origin<'a>,
    /// The sum of [`content_id`] over the files whose data the mirror has written or verified.
    pub written: AtomicU64,
}

impl Content<'_> {
    /// A directory stays unfinished.
    pub async fn create(&self, (parent, name): (InodeId, Name), new: &TreeEntry) -> Result<InodeId> {
        let (dfs, want, is_file) = (self.target, &new.attr, new.attr.kind == FileKind::File);
        let node = match want.kind {
            FileKind::File => NewNode::File,
            FileKind::Directory => NewNode::Directory,
            FileKind::Symlink => NewNode::Symlink(self.source.readlink(&ROOT, want.inode).await?),
            special => NewNode::Special(special, want.rdev),
        };
        let made = if is_file {
            let file = NewFile { mode: UNFINISHED, umask: 0, replication: None };
            dfs.create_leased(&ROOT, parent, &name, file, false, MIRROR_HOLDER).await.map(|leased| leased.attr)
        } else {
            let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
            dfs.make(&ROOT, parent, &name, node, UNFINISHED, options).await.map(|made| made.attr)
        };
        let (attr, is_new) = match made {
            Err(error) if matches!(error.kind, ErrorKind::Exists | ErrorKind::IsADirectory) => {
                (dfs.lookup(&ROOT, parent, &name).await?, false)
            }
            made => (made?, true),
        };
        if attr.kind != want.kind || (is_file && !is_unfinished(&attr) && !self.adopt(&attr, want).await?) {
            return Err(written_to("another client has created or changed this entry"));
        }
        if is_file && is_unfinished(&attr) {
            if !is_new {
                self.lease(attr.inode).await?;
            }
            let file = dfs.open(&ROOT, attr.inode, OpenMode::READ_WRITE).await?;
            Box::pin(self.write(&file, new, None)).await?;
        } else if want.kind != FileKind::Directory {
            self.set_attributes(want, &attr).await?;
        }
        Ok(attr.inode)
    }

    /// `base` is the inode in the target's snapshot.
    pub async fn update(&self, change: &Change, base: &Attr) -> Result<()> {
        self.end_update(change, base, self.begin_update(change, base).await?).await
    }

    /// Returns whether the data has yet to be written. The file is then unfinished.
    pub async fn begin_update(&self, change: &Change, base: &Attr) -> Result<bool> {
        let current = self.target.getattr(&ROOT, present(base.inode)).await?;
        let is_untouched = current.kind != FileKind::File || current.version == base.version;
        match is_rewritten(change) {
            // A killed pass may have left its lease.
            false
                if is_untouched && current.kind == FileKind::File && is_marked_by_mirror(current.uid, current.mode) =>
            {
                self.release(current.inode).await.map(|()| false)
            }
            false if is_untouched => Ok(false),
            // If the copy has this mode too, the claim is the change that makes a rollback release the lease.
            true if is_unfinished(&current) && !is_untouched => self.lease(current.inode).await.map(|_| true),
            true if is_untouched => self.claim(&current).await.map(|()| true),
            true if self.adopt(&current, &change.entry().attr).await? => Ok(false),
            _ => Err(written_to("another client has changed this file")),
        }
    }

    /// Marks a file as unfinished, unless another client has written it since it had these attributes.
    async fn claim(&self, checked: &Attr) -> Result<()> {
        let (inode, version) = (checked.inode, checked.version);
        // A pass that follows a kill overwrites an unfinished file, but checks a claimed one again.
        self.mark(inode, CLAIMED).await?;
        if self.lease(inode).await?.version == version && self.mark_unfinished(inode).await?.version == version {
            return Ok(());
        }
        self.release(inode).await?;
        // A write can have removed the set-ID bits, so the mirror does not give them back to a file that another client
        // has written.
        let set = SetAttr { mode: Some(checked.mode & !SET_ID_BITS), uid: Some(checked.uid), ..SetAttr::default() };
        self.target.setattr(&ROOT, checked.inode, set, None).await?;
        Err(written_to("another client has changed this file"))
    }

    /// Makes the leader refuse other writers while the file is claimed or unfinished. It replaces any earlier lease.
    async fn lease(&self, inode: InodeId) -> Result<Attr> {
        Ok(Box::pin(self.target.acquire_lease(&ROOT, inode, MIRROR_HOLDER)).await?.attr)
    }

    /// It succeeds also if the mirror has no lease on the file.
    async fn release(&self, inode: InodeId) -> Result<()> {
        let released = Box::pin(self.target.release_lease(&ROOT, inode, MIRROR_HOLDER)).await;
        released.tolerate(&[ErrorKind::NotPermitted]).map(drop)
    }

    pub async fn end_update(&self, change: &Change, base: &Attr, is_pending: bool) -> Result<()> {
        let (inode, new) = (present(base.inode), change.entry());
        if !is_pending {
            return self.set_attributes(&new.attr, &self.target.getattr(&ROOT, inode).await?).await;
        }
        let file = self.target.open(&ROOT, inode, OpenMode::READ_WRITE).await?;
        Box::pin(self.write(&file, new, change.first(OLD).map(|old| (&old.attr, base)))).await
    }

    /// `before` has the old version in the source and in the target.
    async fn write(&self, file: &File, new: &TreeEntry, before: Option<(&Attr, &Attr)>) -> Result<()> {
        let (dfs, want) = (self.target, &new.attr);
        match &self.origin {
            Origin::Local => dfs.share_content(&ROOT, file, want).await?,
            Origin::Remote(transfer, seed) => match self.equal_file(seed.as_ref(), new).await? {
                Some(equal) => dfs.share_content(&ROOT, file, &equal).await?,
                None => transfer.send(file, want, before).await?,
            },
        }
        // The fingerprints need a new version on both sides, also if the source's writes have cancelled each other.
        if before.is_some_and(|(_, base)| base.version == file.attr().version) {
            file.set_size(want.size_bytes + 1).await?;
            file.set_size(want.size_bytes).await?;
        }
        let (version, mtime) = (file.attr().version, Some(SetTime::At(want.mtime)));
        let current = dfs.setattr(&ROOT, file.inode(), SetAttr { mtime, ..SetAttr::default() }, None).await?;
        if current.version == version {
            self.set_attributes(want, &current).await?;
        }
        self.release(file.inode()).await?;
        // Setting the time has hidden any other write from the fingerprint.
        if file.attr().version != version {
            self.mark(file.inode(), CLAIMED).await?;
            return Err(written_to("another client has changed this file"));
        }
        self.written.fetch_add(content_id(&current), Ordering::Relaxed);
        Ok(())
    }

    /// Accepts a file that an interrupted pass has finished, unless another client has changed it since.
    async fn adopt(&self, current: &Attr, want: &Attr) -> Result<bool> {
        let is_equal = (current.size_bytes, current.mtime) == (want.size_bytes, want.mtime)
            && Box::pin(has_same_data((self.source, want), (self.target, current))).await?;
        if is_equal {
            self.release(current.inode).await?;
            self.written.fetch_add(content_id(current), Ordering::Relaxed);
        }
        Ok(is_equal)
    }

    async fn equal_file(&self, seed: Option<&Paths<'_>>, new: &TreeEntry) -> Result<Option<Attr>> {
        let Some(seed) = seed else { return Ok(None) };
        let found = match seed.attr(&new.path).await {
            Err(error) if !error.kind.retryable() => return Ok(None),
            found => found?,
        };
        let shape = |attr: &Attr| (attr.kind, attr.size_bytes, attr.mapped_bytes);
        // A hash covers the holes too, which can be far larger than the data.
        let is_equal = shape(&found) == shape(&new.attr)
            && found.mapped_bytes > found.size_bytes / 2
            && self.target.content_hash(&ROOT, found.inode).await.ok()
                == Some(self.source.content_hash(&ROOT, new.attr.inode).await?);
        Ok(is_equal.then_some(found))
    }

    pub async fn mark_unfinished(&self, inode: InodeId) -> Result<Attr> {
        self.mark(inode, UNFINISHED).await
    }

    async fn mark(&self, inode: InodeId, mode: u16) -> Result<Attr> {
        let set = SetAttr { mode: Some(mode), uid: Some(0), ..SetAttr::default() };
        self.target.setattr(&ROOT, inode, set, None).await
    }

    /// The fingerprints reveal an inexact result.
    pub async fn set_attributes(&self, want: &Attr, current: &Attr) -> Result<()> {
        Box::pin(attributes::copy(self.source, self.target, &ROOT, (want, None), current)).await?;
        // The mark has closed the directory, and the leader does not let the first change reopen it for S3's guest.
        if want.kind == FileKind::Directory && want.xattrs.contains(XattrKinds::ACCESS_ACL) && is_unfinished(current) {
            let reopened = self.target.getattr(&ROOT, current.inode).await?;
            Box::pin(attributes::copy(self.source, self.target, &ROOT, (want, None), &reopened)).await?;
        }
        Ok(())
    }
}

fn is_unfinished(attr: &Attr) -> bool {
    (attr.uid, attr.mode) == (0, UNFINISHED)
}
