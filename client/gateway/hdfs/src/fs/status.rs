//! File statuses, listings and totals.

use dfs_client::files::reserved::Purpose;
use dfs_client::proto::msg::history::listed_directory;
use dfs_client::{Attr, Caller, FileKind, Summary, XattrKinds};

use super::snapshots::is_listing;
use super::{Fs, Limits, READ};
use crate::exception::{At, Class, Exception, Result};
use crate::path::Path;

/// As in HDFS.
pub(super) const PAGE_ENTRIES: u32 = 1000;
/// Bounds the work that one call can give the leader.
const SUMMARY_ENTRIES_MAX: u64 = 50_000_000;

/// An inode as HDFS describes it. A special file appears as an empty regular one.
pub struct Status {
    /// The name in a listed directory, and otherwise empty.
    pub name: String,
    pub attr: Attr,
    pub owner: String,
    pub group: String,
    pub symlink: Option<String>,
    pub len: u64,
    pub block_bytes: u64,
    pub replication: u8,
    /// With the sticky bit. HDFS has no set-ID bits.
    pub permission: u16,
    pub mtime_ms: u64,
    pub atime_ms: u64,
    pub has_acl: bool,
    pub is_snapshottable: bool,
}

pub struct Page {
    /// Not empty if `more` is set.
    pub entries: Vec<Status>,
    pub more: bool,
}

impl Fs {
    pub async fn describe(&self, caller: &Caller, attr: Attr, name: String) -> Status {
        let symlink = match attr.kind {
            // The link may have been removed since it was listed. Java refuses an empty target.
            FileKind::Symlink => Some(self.dfs.readlink(caller, attr.inode).await.unwrap_or_else(|_| b".".to_vec())),
            _ => None,
        };
        let is_file = attr.kind == FileKind::File;
        Status {
            name,
            owner: self.users.user_name(attr.uid).await,
            group: self.users.group_name(attr.gid).await,
            symlink: symlink.map(|target| String::from_utf8_lossy(&target).into_owned()),
            len: if is_file { attr.size_bytes } else { 0 },
            block_bytes: if attr.kind == FileKind::Directory { 0 } else { self.config.block_bytes },
            replication: if is_file { attr.replication } else { 0 },
            permission: attr.mode & 0o1777,
            mtime_ms: attr.mtime.as_millis().max(0) as u64,
            atime_ms: if is_file { attr.atime.as_millis().max(0) as u64 } else { 0 },
            has_acl: attr.xattrs.contains(XattrKinds::ACCESS_ACL) || attr.xattrs.contains(XattrKinds::DEFAULT_ACL),
            is_snapshottable: self.is_snapshottable(&attr).await.unwrap_or(false),
            attr,
        }
    }

    pub async fn status(&self, caller: &Caller, path: &Path, follow: bool) -> Result<Option<Status>> {
        let attr = if follow { self.lookup(caller, path).await? } else { self.lookup_link(caller, path).await? };
        let Some(attr) = attr else { return Ok(None) };
        Ok(Some(self.describe(caller, attr, String::new()).await))
    }

    pub async fn link_target(&self, caller: &Caller, path: &Path) -> Result<String> {
        let status = self.status(caller, path, false).await?.ok_or_else(|| Exception::not_found(path))?;
        status.symlink.ok_or_else(|| Class::Io.with(format!("Path {path} is not a symbolic link")))
    }

    /// The entries after the name `after`, without those whose names are not UTF-8. A file lists as itself.
    pub async fn list(&self, caller: &Caller, path: &Path, after: &[u8]) -> Result<Option<Page>> {
        let Some(dir) = self.lookup(caller, path).await? else { return Ok(None) };
        if dir.kind != FileKind::Directory {
            return Ok(Some(Page { entries: vec![self.describe(caller, dir, String::new()).await], more: false }));
        }
        if let Some(directory) = listed_directory(dir.inode) {
            self.dfs.access(caller, directory, READ).await.at(path)?;
            return Box::pin(self.snapshot_page(caller, directory, after)).await.map(Some);
        }
        let (mut after, mut entries) = (after.to_vec(), Vec::new());
        loop {
            let page = self.dfs.list_by_name(caller, dir.inode, &after, &[], PAGE_ENTRIES, None).await.at(path)?;
            for entry in page.entries {
                let is_hidden = is_listing(&entry.name) && self.is_snapshottable(&dir).await?;
                after = entry.name.into();
                let (Ok(name), false) = (str::from_utf8(&after), is_hidden) else { continue };
                // Hide the trash and the gateways' own directories, so that `distcp /` and `rm -r '/*'` skip them.
                if Purpose::Change.classify(dir.inode, name.as_bytes(), &entry.attr).is_none() {
                    entries.push(self.describe(caller, entry.attr, name.to_owned()).await);
                }
            }
            if page.end || !entries.is_empty() {
                return Ok(Some(Page { entries, more: !page.end }));
            }
        }
    }

    pub async fn summary(&self, caller: &Caller, path: &Path) -> Result<(Summary, Limits)> {
        let attr = self.existing(caller, path).await?;
        let summary = self.dfs.summarize(caller, attr.inode, SUMMARY_ENTRIES_MAX).await.at(path)?;
        Ok((summary, self.limits(attr.inode).await?))
    }
}
