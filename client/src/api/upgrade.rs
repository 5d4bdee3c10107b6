//! Rolling upgrades.

use std::time::Duration;

use dfs_proto::ErrorKind;
use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::meta::{MetaReply, MetaRequest};
use dfs_proto::msg::upgrade::{UpgradeRequest, UpgradeStatus};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::api::dfs::Dfs;
use crate::error::{Error, Result, unexpected_answer};

/// A namenode asks the other namenodes before it answers.
const STATUS: Duration = Duration::from_secs(3);

/// Each namenode creates the new tables.
const FINALIZE: Duration = Duration::from_secs(30);

impl Dfs {
    /// Returns which release each process runs. The answer is the leader's or, if the leader runs the previous release
    /// or does not respond, that of another namenode. `None` means that all responding namenodes run the previous release.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if no namenode responds within 3 s.
    pub async fn upgrade_status(&self) -> Result<Option<UpgradeStatus>> {
        let (group, request) = (&self.client.group, &MetaRequest::Admin(AdminRequest::Upgrade(UpgradeRequest::Status)));
        let known = (0..group.len()).filter(|index| !group.is_gone(*index));
        let mut answers: FuturesUnordered<_> = known.map(|index| group.ask(index, request, STATUS)).collect();
        let mut best = Err(Error::new(ErrorKind::Unavailable, "no namenode is known"));
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(MetaReply::Admin(reply)) => match *reply {
                    AdminReply::Upgrade(status) if status.leading => return Ok(Some(status)),
                    AdminReply::Upgrade(status) => best = Ok(Some(status)),
                    _ => return Err(unexpected_answer("Upgrade")),
                },
                Ok(_) => return Err(unexpected_answer("Upgrade")),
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
    pub async fn finalize_upgrade(&self) -> Result<()> {
        self.admin(AdminRequest::Upgrade(UpgradeRequest::Finalize), FINALIZE).await.map(|_| ())
    }
}
