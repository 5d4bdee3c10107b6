//! Gives the directories that a restore creates their quotas, policies, schedules and subtree keys.

use dfs_proto::internal::{QUOTA_DIRECTORIES_MAX, QuotaReply, QuotaRequest};
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId};

use crate::api::dfs::Dfs;
use crate::api::history::pairing::Side;
use crate::error::{Result, unexpected_answer};

/// A policy returns as soon as its directory exists, so that it applies to the files. A quota returns last, because the
/// tree may have been over its limit.
pub(super) struct Settings<'a> {
    dfs: &'a Dfs,
    caller: &'a Caller,
    /// The directories of the snapshot that no other inode stands for yet, each after its identity.
    waiting: Vec<(InodeId, &'a TreeEntry)>,
    /// Each after the inode that stands for it.
    lack_quota: Vec<(InodeId, &'a TreeEntry)>,
    incomplete: Vec<Vec<u8>>,
}

impl<'a> Settings<'a> {
    /// `wanted` is `None` for a clone, which gets no settings.
    pub fn new(dfs: &'a Dfs, caller: &'a Caller, wanted: Option<&'a Side>) -> Settings<'a> {
        let mut waiting = Vec::new();
        if let Some(wanted) = wanted {
            let directories = wanted.entries.values().filter(|entry| entry.attr.kind == FileKind::Directory);
            waiting.extend(directories.map(|entry| (wanted.identity(entry), entry)));
        }
        Settings { dfs, caller, waiting, lack_quota: Vec::new(), incomplete: Vec::new() }
    }

    /// `inode_of` returns the present inode for an identity, and the identity itself until that exists.
    pub async fn restore_policies(&mut self, inode_of: impl Fn(InodeId) -> InodeId) -> Result<()> {
        let mut new = Vec::new();
        self.waiting.retain(|&(identity, entry)| {
            let inode = inode_of(identity);
            let is_new = inode != present(entry.attr.inode);
            new.extend(is_new.then_some((inode, entry)));
            !is_new
        });
        Box::pin(self.send(&new, false)).await
    }

    /// Returns the relative paths of the directories whose settings the caller may not restore in full.
    pub async fn finish(mut self, inode_of: impl Fn(InodeId) -> InodeId) -> Result<Vec<Vec<u8>>> {
        self.restore_policies(inode_of).await?;
        let lack_quota = std::mem::take(&mut self.lack_quota);
        Box::pin(self.send(&lack_quota, true)).await?;
        self.incomplete.sort_unstable();
        self.incomplete.dedup();
        Ok(self.incomplete)
    }

    async fn send(&mut self, directories: &[(InodeId, &'a TreeEntry)], with_quota: bool) -> Result<()> {
        for (dfs, mut own) in self.dfs.by_group(directories.to_vec(), |(target, _)| *target).await? {
            // A leader cannot read the settings in another group's snapshot.
            let foreign =
                own.extract_if(.., |(_, entry)| self.dfs.local(entry.attr.inode).group_id() != dfs.group_id());
            self.incomplete.extend(foreign.map(|(_, entry)| entry.path.clone()));
            self.send_to(dfs, &own, with_quota).await?;
        }
        Ok(())
    }

    async fn send_to(&mut self, dfs: &Dfs, directories: &[(InodeId, &'a TreeEntry)], with_quota: bool) -> Result<()> {
        for page in directories.chunks(QUOTA_DIRECTORIES_MAX) {
            let pairs = page.iter().map(|(target, entry)| (entry.attr.inode, *target)).collect();
            let request = QuotaRequest::RestoreSettings { pairs, with_quota };
            let (lack_quota, incomplete) = match dfs.client.ask_about_quotas(self.caller, request).await {
                Ok(QuotaReply::Restored { lack_quota, incomplete }) => (lack_quota, incomplete),
                Ok(_) => return Err(unexpected_answer("RestoreSettings")),
                // Snapshots record no settings until the upgrade is finalized.
                Err(error) if error.kind == ErrorKind::NotSupported => return Ok(()),
                Err(error) => return Err(error.context("cannot restore the settings of directories")),
            };
            self.lack_quota.extend(page.iter().filter(|(target, _)| lack_quota.contains(target)));
            let incomplete = page.iter().filter(|(target, _)| incomplete.contains(target));
            self.incomplete.extend(incomplete.map(|(_, entry)| entry.path.clone()));
        }
        Ok(())
    }
}
