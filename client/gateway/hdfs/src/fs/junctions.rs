//! The calls that differ at the boundary between metadata groups.

use std::time::Duration;

use dfs_client::files::entries::keep_in_trash;
use dfs_client::proto::msg::groups::GroupId;
use dfs_client::proto::msg::hadoop::CallAttempt;
use dfs_client::proto::msg::meta::OpReply;
use dfs_client::{Attr, Caller, FileKind, InodeId, Name};

use super::{Found, Fs};
use crate::exception::{At, Class, Result};
use crate::path::Path;

/// How long a retry waits for a group in which its path does not lie.
const OTHER_GROUP_DEADLINE: Duration = Duration::from_secs(2);

impl Fs {
    /// The group of the path, or of the part that exists.
    async fn group_at(&self, caller: &Caller, path: &Path) -> Result<GroupId> {
        let inode = match self.find(caller, path).await? {
            Found::Exists { attr, .. } | Found::Missing { dir: attr, .. } => attr.inode,
            Found::Blocked { .. } => InodeId::ROOT,
        };
        Ok(self.dfs.group_of_inode(inode).await?)
    }

    /// The group that executed an earlier attempt has its reply. That is group 0 or the group of the call's first path,
    /// unless a junction has been renamed since.
    pub async fn resume(&self, attempt: CallAttempt, path: &str) -> Result<Option<OpReply>> {
        if let Some(reply) = self.dfs.resume_hadoop_call(attempt).await? {
            return Ok(Some(reply));
        }
        for (group, dfs) in self.dfs.group_handles().await?.into_iter().skip(1) {
            let resumed = match tokio::time::timeout(OTHER_GROUP_DEADLINE, dfs.resume_hadoop_call(attempt)).await {
                Ok(Ok(reply)) => reply,
                _ if self.group_at(&Caller::ROOT, &Path::parse(path)?).await? != group => None,
                _ => dfs.resume_hadoop_call(attempt).await?,
            };
            if resumed.is_some() {
                return Ok(resumed);
            }
        }
        Ok(None)
    }

    /// Refuses a tree with a junction. Hadoop's deletion is atomic, and a deletion across metadata groups cannot be.
    pub(super) async fn require_no_junction(&self, attr: &Attr, path: &Path) -> Result<()> {
        let has_subdirectories = attr.kind == FileKind::Directory && attr.nlink != 2;
        if self.dfs.is_junction(attr.inode)
            || (has_subdirectories
                && !Box::pin(self.dfs.list_junctions_below(&Caller::ROOT, attr.inode)).await.at(path)?.is_empty())
        {
            return Err(Class::Io.with(format!(
                "{path} is or contains a junction to another metadata group; remove it with `dfs rm -r`"
            )));
        }
        Ok(())
    }

    /// Turns a move to Hadoop's trash in another group into a removal, which the cluster's trash keeps. Returns whether it did.
    pub(super) async fn remove_instead(
        &self,
        caller: &Caller,
        (parent, name): (InodeId, &Name),
        from: &Path,
        to: &Path,
    ) -> Result<bool> {
        // Hadoop's clients append the source's path to `.Trash/Current`.
        let is_current = |pair: &[Name]| pair[0].as_bytes() == b".Trash" && pair[1].as_bytes() == b"Current";
        if !to.names().windows(2).any(is_current)
            || self.dfs.group_of_inode(parent).await? == self.group_at(caller, to).await?
        {
            return Ok(false);
        }
        if self.dfs.admin().status_any().await?.trash.is_none_or(|trash| trash.keep_s == 0) {
            return Err(Class::Io.with(format!(
                "{to} is in another metadata group than {from}, and the cluster's own trash is off; use -skipTrash"
            )));
        }
        keep_in_trash(&self.dfs, parent, name);
        self.delete(caller, from, true).await
    }
}
