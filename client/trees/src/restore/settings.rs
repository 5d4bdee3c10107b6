//! Gives the directories that a restore creates their quotas, policies, schedules and subtree keys.

use dfs_client::boxed::Boxed;
use dfs_client::error::unexpected_answer;
use dfs_client::{Dfs, Result};
use dfs_meta::machine::migration::survey::TOO_LARGE;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::msg::migration::{MigrationRequest, Survey};
use dfs_proto::msg::quotas::{QUOTA_DIRECTORIES_MAX, QuotaReply, QuotaRequest};
use dfs_proto::{Caller, FileKind, InodeId};

use crate::migration;
use crate::pairing::Side;

/// A policy returns as soon as its directory exists, so that it applies to the files. A quota returns last, because the
/// tree may have been over its limit.
pub(super) struct Settings<'a> {
    dfs: &'a Dfs,
    caller: &'a Caller,
    /// The directories of the snapshot that no other inode stands for yet, each after its identity.
    waiting: Vec<(InodeId, &'a TreeEntry)>,
    /// Each after the inode that stands for it.
    lack_quota: Vec<(InodeId, &'a TreeEntry)>,
    /// The directories from another group's snapshot that have only their policy so far, with their encoded settings.
    foreign: Vec<(InodeId, &'a TreeEntry, Vec<u8>)>,
    /// Whether a leader has failed to report such settings. It reports them only to an administrator's key.
    is_refused: bool,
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
        Settings {
            dfs,
            caller,
            waiting,
            lack_quota: Vec::new(),
            foreign: Vec::new(),
            is_refused: false,
            incomplete: Vec::new(),
        }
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
        for (target, entry, settings) in std::mem::take(&mut self.foreign) {
            if configure(self.dfs, target, settings, false).await.is_err() {
                self.incomplete.push(entry.path.clone());
            }
        }
        self.incomplete.sort_unstable();
        self.incomplete.dedup();
        Ok(self.incomplete)
    }

    async fn send(&mut self, directories: &[(InodeId, &'a TreeEntry)], with_quota: bool) -> Result<()> {
        for (dfs, mut own) in self.dfs.by_group(directories.to_vec(), |(target, _)| *target).await? {
            // A leader cannot read the settings in another group's snapshot.
            let foreign: Vec<_> = own
                .extract_if(.., |(_, entry)| self.dfs.local(entry.attr.inode).group_id() != dfs.group_id())
                .collect();
            for (target, entry) in foreign {
                let copied = if self.is_refused { Ok(false) } else { self.copy_foreign(target, entry).await };
                self.is_refused |= copied.is_err();
                if !copied.unwrap_or(false) {
                    self.incomplete.push(entry.path.clone());
                }
            }
            self.send_to(dfs, &own, with_quota).await?;
        }
        Ok(())
    }

    /// Copies the policy from another group's snapshot, and leaves the rest to `finish`. A target with settings of its own
    /// keeps them. Returns `false` if the target will lack something.
    async fn copy_foreign(&mut self, target: InodeId, entry: &'a TreeEntry) -> Result<bool> {
        let mut saved = survey(self.dfs, entry.attr.inode).await?;
        let Some(wanted) = saved.bindings.pop() else { return Ok(false) };
        let has_no_keys = saved.uses.is_empty();
        if wanted.settings.is_empty() {
            return Ok(has_no_keys);
        }
        let current = survey(self.dfs, target).await?;
        if let Some(own) = current.bindings.iter().find(|binding| binding.directory == target) {
            return Ok(has_no_keys && own.settings == wanted.settings);
        }
        let is_unknown = current.obstacles.iter().any(|obstacle| obstacle.ends_with(TOO_LARGE));
        if is_unknown || configure(self.dfs, target, wanted.settings.clone(), true).await.is_err() {
            return Ok(false);
        }
        self.foreign.push((target, entry, wanted.settings));
        Ok(has_no_keys)
    }

    async fn send_to(&mut self, dfs: &Dfs, directories: &[(InodeId, &'a TreeEntry)], with_quota: bool) -> Result<()> {
        for page in directories.chunks(QUOTA_DIRECTORIES_MAX) {
            let pairs = page.iter().map(|(target, entry)| (entry.attr.inode, *target)).collect();
            let request = QuotaRequest::RestoreSettings { pairs, with_quota };
            let (lack_quota, incomplete) = match dfs.ask_about_quotas(self.caller, request).await {
                Ok(QuotaReply::Restored { lack_quota, incomplete }) => (lack_quota, incomplete),
                Ok(_) => return Err(unexpected_answer("RestoreSettings")),
                Err(error) => return Err(error.context("cannot restore the settings of directories")),
            };
            self.lack_quota.extend(page.iter().filter(|(target, _)| lack_quota.contains(target)));
            let incomplete = page.iter().filter(|(target, _)| incomplete.contains(target));
            self.incomplete.extend(incomplete.map(|(_, entry)| entry.path.clone()));
        }
        Ok(())
    }
}

fn survey(dfs: &Dfs, directory: InodeId) -> Boxed<'_, Result<Survey>> {
    Box::pin(migration::survey(dfs, directory))
}

fn configure(dfs: &Dfs, directory: InodeId, settings: Vec<u8>, only_policy: bool) -> Boxed<'_, Result<()>> {
    Box::pin(async move {
        let group = dfs.at(directory).await?;
        group.ask_about_migration(MigrationRequest::Configure { directory, settings, only_policy }).await.map(drop)
    })
}
