//! Carries what the leader records about S3 versions: their times, and the protections that have ended. Each cluster also
//! writes these attributes by itself, so comparisons ignore them.

use dfs_client::api::history::protection::VersionStamp;
use dfs_client::files::reserved::{S3_EXPIRED, S3_HISTORY, S3_RELEASED, S3_TIME};
use dfs_client::{Result, Tolerate};
use dfs_proto::msg::history::TreeEntry;
use dfs_proto::{ErrorKind, FileKind, InodeId, XattrMode, XattrName};

use super::{Carrier, is};
use crate::diff::xattrs_where;

pub(crate) fn is_recorded(name: &XattrName) -> bool {
    [S3_EXPIRED, S3_RELEASED, S3_TIME].iter().any(|text| is(name, text))
}

impl Carrier<'_> {
    /// Whether the entry is in a versioned bucket that is carried with its history.
    pub async fn is_versioned(&self, want: &TreeEntry) -> Result<bool> {
        Ok(Box::pin(self.bucket_of(want)).await?.is_some())
    }

    /// Call it when `copy` has the data and the names of `want`, because a write or a rename gives it a new time.
    pub async fn carry_past(&self, want: &TreeEntry, copy: InodeId) -> Result<()> {
        if !self.is_versioned(want).await? {
            return Ok(());
        }
        // The copy may have a lock of its own, or may have been replaced.
        Box::pin(self.write_past(want, copy)).await.tolerate(&[ErrorKind::NotPermitted, ErrorKind::Stale]).map(drop)
    }

    async fn write_past(&self, want: &TreeEntry, copy: InodeId) -> Result<()> {
        let (dfs, caller, time) = (self.target, self.caller, XattrName::new(S3_TIME)?);
        let mut wanted = xattrs_where(self.source, caller, &want.attr, is_recorded).await?;
        let mut stamp = wanted.remove(&time).as_ref().and_then(VersionStamp::decode);
        let is_old = want.path.split(|byte| *byte == b'/').any(|name| name == S3_HISTORY);
        if is_old && wanted.is_empty() {
            return Ok(());
        }
        let current = dfs.getattr(caller, copy).await?;
        let have = xattrs_where(dfs, caller, &current, is_recorded).await?;
        // A restore must not replace a later lock's record with that of an earlier one.
        if std::ptr::eq(self.source, dfs) {
            wanted.retain(|name, _| !have.contains_key(name));
        }
        if want.attr.kind == FileKind::File {
            stamp = Some(VersionStamp { version: current.version, ..VersionStamp::of_file(&want.attr, stamp) });
        } else if want.attr.kind == FileKind::Directory && want.attr.crtime.secs != current.crtime.secs {
            stamp = stamp.or(Some(VersionStamp::of_creation(&want.attr)));
        }
        match stamp.filter(|_| !is_old) {
            Some(stamp) => _ = wanted.insert(time, VersionStamp { inode: copy, ..stamp }.encode()),
            None if have.contains_key(&time) => _ = dfs.remove_xattr(caller, copy, &time).await?,
            None => {}
        }
        for (name, value) in wanted {
            if have.get(&name) != Some(&value) {
                dfs.set_xattr(caller, copy, &name, value, XattrMode::Set).await?;
            }
        }
        Ok(())
    }
}
