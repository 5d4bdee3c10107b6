//! Quotas and storage policies of directories.

use std::time::Duration;

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::meta::StatFs;
use dfs_proto::msg::policy::{EffectivePolicy, Policy, PolicyRequest, Quota, QuotaDomain};
use dfs_proto::msg::quotas::{QUOTA_DIRECTORIES_MAX, QuotaReply, QuotaRequest};
use dfs_proto::{Caller, InodeId};

use crate::api::admin::Admin;
use crate::api::dfs::Dfs;
use crate::api::junctions::Paths;
use crate::error::{Result, all_pages, expect_reply, unexpected_answer};

/// For one attempt. The leader may wait for other clients.
const ATTEMPT: Duration = Duration::from_secs(60);

/// The result of [`Dfs::space`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// The limit of the quota with the least free space, or else the cluster's capacity. If the cluster has less free space
    /// than that quota, it is smaller by the difference, so that total less free is the usage.
    pub total_bytes: u64,
    /// What both the quotas and the cluster leave free.
    pub free_bytes: u64,
    /// The inodes in use under the quota, or else in the metadata group.
    pub files: u64,
    /// The inodes that the quotas leave, if one limits them.
    pub free_files: Option<u64>,
}

impl Space {
    fn within(cluster: StatFs, directories: &[QuotaDomain]) -> Space {
        let StatFs { total_bytes, free_bytes, files } = cluster;
        let mut space = Space { total_bytes, free_bytes, files, free_files: None };
        if let Some(nearest) = directories.iter().find(|quota_domain| quota_domain.quota.is_set()) {
            space.files = nearest.usage.files;
        }
        let bytes =
            directories.iter().filter_map(|quota_domain| quota_domain.free_bytes().zip(quota_domain.quota.bytes));
        if let Some((free, limit)) = bytes.min() {
            space.free_bytes = free.min(free_bytes);
            space.total_bytes = limit - free + space.free_bytes;
        }
        let files =
            directories.iter().filter_map(|quota_domain| Some((quota_domain.free_files()?, quota_domain.usage.files)));
        if let Some((free, used)) = files.min() {
            (space.files, space.free_files) = (used, Some(free));
        }
        space
    }
}

impl Dfs {
    /// Returns the quotas and the policy that apply to an inode. The usage lacks what clients have only buffered.
    pub async fn effective_policy(&self, inode: InodeId) -> Result<EffectivePolicy> {
        let dfs = self.at(inode).await?;
        if !self.knows_groups() && !dfs.client.session(dfs.client.deadline()).await?.has_domains() {
            return Ok(EffectivePolicy::default());
        }
        let mut effective_policy = dfs.client.effective_policy(inode).await?;
        let has_policy = effective_policy.own(inode).is_some_and(|own| own.policy.is_set());
        if has_policy && self.is_junction(inode) {
            Box::pin(self.separate_inherited(&mut effective_policy)).await?;
        }
        Ok(effective_policy)
    }

    /// Like [`Dfs::statfs`], within the quotas that apply to an inode. [`InodeId::ROOT`] stands for [`Dfs::root`].
    pub async fn space(&self, inode: InodeId) -> Result<Space> {
        self.space_of(&Caller::ROOT, inode).await
    }

    /// Like [`Dfs::space`], within the caller's limits too.
    pub async fn space_of(&self, caller: &Caller, inode: InodeId) -> Result<Space> {
        let inode = if inode == InodeId::ROOT { self.root().await? } else { inode };
        let dfs = self.at(inode).await?;
        let cluster = dfs.statfs_of_group().await?;
        let quotas = async {
            let mut quotas = dfs.effective_policy(inode).await?.directories;
            if !quotas.is_empty() && dfs.client.key.caller(caller).uid != 0 {
                quotas.extend(dfs.client.limits_of(caller, inode).await?.iter().flat_map(super::owners::as_quotas));
            }
            Result::Ok(quotas)
        };
        match quotas.await {
            Ok(quotas) => Ok(Space::within(cluster, &quotas)),
            Err(error) if error.kind.retryable() => Err(error),
            // The inode was removed, or moved out of the key's reach.
            Err(_) => Ok(Space::within(cluster, &[])),
        }
    }

    /// Waits until the closed files that this client has removed or replaced use no quota.
    pub async fn await_freed_quota(&self) -> Result<()> {
        self.on_all(|client| async move {
            client.await_replaced().await?;
            client.send_queued().await?;
            client.report_closed_now().await;
            Ok(())
        })
        .await
    }

    /// How much of the usage of each of these directories with a quota their users' snapshots hold.
    ///
    /// # Errors
    /// Those of any request to the leader.
    pub async fn snapshot_bytes(&self, directories: &[InodeId]) -> Result<Vec<u64>> {
        let mut all = Vec::new();
        let runs = directories.chunk_by(|a, b| GroupId::of_inode(*a) == GroupId::of_inode(*b));
        let pages: Vec<_> = runs.flat_map(|run| run.chunks(QUOTA_DIRECTORIES_MAX)).collect();
        for page in pages {
            let request = QuotaRequest::SnapshotBytes { directories: page.to_vec() };
            match self.at(page[0]).await?.client.ask_about_quotas(&Caller::ROOT, request).await? {
                QuotaReply::SnapshotBytes(bytes) if bytes.len() == page.len() => all.extend(bytes),
                _ => return Err(unexpected_answer("SnapshotBytes")),
            }
        }
        Ok(all)
    }
}

impl Admin<'_> {
    /// Replaces the quota of a directory; the default value removes it. The leader counts a large tree in the background,
    /// until [`QuotaDomain::counting`] is false. Needs an administrator's certificate.
    ///
    /// # Errors
    /// `NotADirectory` for any other kind of inode.
    pub async fn set_quota(self, directory: InodeId, quota: Quota) -> Result<()> {
        self.dfs.at(directory).await?.admin().govern(PolicyRequest::SetQuota { directory, quota }).await
    }

    /// Replaces a directory's own policy; the default value removes it. Needs an administrator's certificate.
    /// The junctions below it inherit the policy.
    ///
    /// # Errors
    /// Those of [`Admin::set_quota`], and `InvalidArgument` if the cluster's datanodes cannot fulfil the policy.
    pub async fn set_policy(self, directory: InodeId, policy: Policy) -> Result<()> {
        self.dfs.at(directory).await?.admin().govern(PolicyRequest::SetPolicy { directory, policy }).await
    }

    pub(super) async fn govern(self, request: PolicyRequest) -> Result<()> {
        let session = self.dfs.client.session(self.dfs.client.deadline()).await?;
        self.dfs.client.send_queued().await?;
        self.ask(AdminRequest::Policy(request), ATTEMPT).await?;
        session.set_has_domains();
        Ok(())
    }

    /// Lists every directory that has a quota or a policy, with its path. A restricted key cannot do this.
    pub async fn quota_domains(self) -> Result<Vec<(Vec<u8>, QuotaDomain)>> {
        let mut found = self.quota_domains_in_group().await?;
        let paths = Paths::load(self.dfs, &Caller::ROOT).await?;
        for group in paths.groups() {
            let dfs = self.dfs.in_group(group).await?;
            // The request for the list would wait ten minutes for a leader.
            dfs.admin().leader().await.map_err(|error| error.context(format!("metadata group {group}")))?;
            let mut own = dfs.admin().quota_domains_in_group().await?;
            if !own.is_empty() {
                let removed = Box::pin(paths.removed(dfs)).await?;
                own.retain(|(_, quota_domain)| !removed.contains(&quota_domain.directory));
            }
            found.extend(own.into_iter().filter_map(|(path, it)| Some((paths.translate(group, &path)?, it))));
        }
        found.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(found)
    }

    async fn quota_domains_in_group(self) -> Result<Vec<(Vec<u8>, QuotaDomain)>> {
        let to = "the list of quotas and policies";
        let page = |from| async move {
            let reply = self.ask(AdminRequest::Policy(PolicyRequest::List { from }), ATTEMPT).await?;
            expect_reply!(reply, AdminReply::QuotaDomain(page) => (page.directories, page.next), to)
        };
        all_pages(InodeId(0), to, page).await
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::policy::Usage;

    use super::*;

    #[test]
    fn the_quota_with_the_least_free_space_decides() {
        let quota_domain = |limit, files, bytes| QuotaDomain {
            directory: InodeId(2),
            quota: Quota { bytes: Some(limit), files },
            policy: Policy::default(),
            usage: Usage { bytes, files: 4, ..Usage::default() },
            counting: false,
        };
        let cluster = StatFs { total_bytes: 1000, free_bytes: 500, files: 99 };
        let space = Space::within(cluster, &[quota_domain(50, Some(10), 10), quota_domain(200, None, 195)]);
        assert_eq!(space, Space { total_bytes: 200, free_bytes: 5, files: 4, free_files: Some(6) });
        let large = Space::within(cluster, &[quota_domain(9000, None, 30)]);
        assert_eq!((large.total_bytes, large.free_bytes), (530, 500));
        assert_eq!(
            Space::within(cluster, &[]),
            Space { total_bytes: 1000, free_bytes: 500, files: 99, free_files: None }
        );
    }
}
