//! Quotas of users and groups.

pub use dfs_proto::msg::owners::{Owner, OwnerChange, OwnerReport, OwnerUsage, Subject, UNLIMITED};
use dfs_proto::msg::owners::{OwnerReply, OwnerRequest};
use dfs_proto::msg::policy::{Policy, QuotaDomain, Usage};
use dfs_proto::{Caller, InodeId};

use crate::api::admin::Admin;
use crate::api::dfs::Dfs;
use crate::error::{Result, next_cursor, unexpected_answer};

impl Admin<'_> {
    /// Changes the limits of owners in a directory. Needs an administrator's certificate.
    ///
    /// # Errors
    /// Those of [`Admin::set_quota`], and `InvalidArgument` if a directory above or below this one counts by owner.
    pub async fn change_owner_limits(self, directory: InodeId, change: OwnerChange) -> Result<()> {
        let dfs = self.dfs.at(directory).await?;
        let session = dfs.client.session(dfs.client.deadline()).await?;
        dfs.client.send_queued().await?;
        dfs.client.ask_about_owners(&Caller::ROOT, OwnerRequest::Change { directory, change }).await?;
        session.set_has_domains();
        Ok(())
    }
}

impl Dfs {
    /// Lists all owners for an administrator, and otherwise the caller's user and groups. `None` if no directory at or above
    /// the inode counts by owner.
    pub async fn owner_report(&self, caller: &Caller, inode: InodeId) -> Result<Option<OwnerReport>> {
        let dfs = self.at(inode).await?;
        let (mut owners, mut from) = (Vec::new(), Owner::FIRST);
        loop {
            let mut page = match dfs.client.ask_about_owners(caller, OwnerRequest::Report { inode, from }).await? {
                OwnerReply::Report(Some(page)) => page,
                OwnerReply::Report(None) => return Ok(None),
                _ => return Err(unexpected_answer("the report of owners")),
            };
            owners.append(&mut page.owners);
            let Some(next) = next_cursor(from, page.next, "the report of owners")? else {
                return Ok(Some(OwnerReport { owners, ..page }));
            };
            from = next;
        }
    }

    /// As [`Dfs::owner_report`], for the user and then the group of a file that the caller would create in `directory`.
    pub async fn owner_limits(&self, caller: &Caller, directory: InodeId) -> Result<Option<OwnerReport>> {
        self.at(directory).await?.client.limits_of(caller, directory).await
    }

    /// Whether this very directory counts by owner.
    pub async fn counts_owners(&self, directory: InodeId) -> Result<bool> {
        Ok(self.owner_limits(&Caller::ROOT, directory).await?.is_some_and(|report| report.directory == directory))
    }

    /// How much all limits let a file grow, up to one allowance.
    pub async fn allowed_bytes(&self, file: InodeId) -> Result<Option<u64>> {
        Ok(self.at(file).await?.client.ask_allowance(file, None).await?.all.bytes.map(|(_, free)| free))
    }
}

/// Describes each owner's limit like the quota of a directory.
pub fn as_quotas(report: &OwnerReport) -> Vec<QuotaDomain> {
    let one = |&OwnerUsage { bytes, files, quota, .. }: &OwnerUsage| {
        let usage = Usage { bytes, files, ..Usage::default() };
        QuotaDomain { directory: report.directory, quota, policy: Policy::default(), usage, counting: report.counting }
    };
    report.owners.iter().map(one).collect()
}
