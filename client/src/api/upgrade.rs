//! Rolling upgrades.

use std::time::Duration;

use dfs_proto::ErrorKind;
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::upgrade::{Process, ProcessKind, UpgradeRequest, UpgradeStatus};
use dfs_proto::release::Release;
use dfs_proto::version::{PREVIOUS_STATE_VERSION, STATE_VERSION};
use dfs_rpc::RpcError;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::api::admin::Admin;
use crate::error::{Error, Result, unexpected_answer};

/// A namenode asks the other namenodes before it answers.
const STATUS: Duration = Duration::from_secs(3);

/// The leader asks the other namenodes first.
const FINALIZE: Duration = Duration::from_secs(30);

impl Admin<'_> {
    /// Returns which release each process runs. The answer is the leader's or, if the leader runs the previous release
    /// or does not respond, that of another namenode. `None` means that all responding namenodes run the previous release.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if no namenode responds within 3 s.
    pub async fn upgrade_status(self) -> Result<Option<UpgradeStatus>> {
        let (group, request) = (&self.dfs.client.group, &AdminRequest::Upgrade(UpgradeRequest::Status));
        let ask = |index| async move {
            let reply = group.ask(index, request, STATUS).await?;
            // The previous release reports on the upgrade to itself, and calls itself current.
            Ok::<_, RpcError>((group.release_of(index, STATUS).await? == Release::Current).then_some(reply))
        };
        let mut answers: FuturesUnordered<_> =
            group.members().map(|index| async move { (index, ask(index).await) }).collect();
        let mut best = Err(Error::new(ErrorKind::Unavailable, "no namenode is known"));
        while let Some((index, answer)) = answers.next().await {
            match answer {
                Ok(Some(AdminReply::Upgrade(status))) if status.leading => {
                    drop(answers);
                    group.leader_answered(index).await;
                    return Ok(Some(status));
                }
                Ok(Some(AdminReply::Upgrade(status))) => best = Ok(Some(status)),
                Ok(Some(_)) => return Err(unexpected_answer("Upgrade")),
                Ok(None) => best = Ok(best.unwrap_or_default()),
                Err(error) if error.kind() == ErrorKind::NotSupported => best = Ok(best.unwrap_or_default()),
                Err(error) if best.is_err() => best = Err(error.into()),
                Err(_) => {}
            }
        }
        best
    }

    /// Turns on the features and formats of this release. The previous release cannot be used afterwards. Succeeds if
    /// the upgrade is already finalized. Needs an administrator's certificate.
    ///
    /// # Errors
    /// `InvalidArgument` names the nodes and sessions that run the previous release or do not respond. `NotSupported`
    /// means that the namenode which the client asked runs the previous release.
    pub async fn finalize_upgrade(self) -> Result<()> {
        // A leader of the previous release would finalize the upgrade to itself, and report success.
        let is_old = |process: &Process| {
            process.kind == ProcessKind::Namenode && process.program.release == Some(Release::Previous)
        };
        if self.upgrade_status().await?.is_none_or(|status| !status.leading && status.pending.iter().any(is_old)) {
            return Err(Error::new(ErrorKind::NotSupported, "a namenode runs the previous release; upgrade it first"));
        }
        self.ask(AdminRequest::Upgrade(UpgradeRequest::Finalize), FINALIZE).await.map(|_| ())
    }

    /// The version of the cluster's rows, for the header of a backup that has begun.
    ///
    /// # Errors
    /// Those of [`Admin::upgrade_status`].
    pub async fn state_version(self) -> Result<u32> {
        let is_finalized = self.upgrade_status().await?.is_some_and(|status| status.finalized);
        Ok(if is_finalized { STATE_VERSION } else { PREVIOUS_STATE_VERSION })
    }
}
