//! Keeps the datanode out of a cluster that was formed after it got its chunks. `namenode/CONSISTENCY.md`, section 11.7.

use std::time::Duration;

use dfs_proto::msg::calls;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ErrorKind, WireError};
use dfs_rpc::{Connection, RpcError, call_namenode};
use tokio::time::Instant;
use tracing::error;

use super::CALL_DEADLINE;
use crate::node::Node;

/// A volume's record can be missing because the disk was full or was added later. It can also predate the end of an
/// upgrade.
const RENEW_EVERY: Duration = Duration::from_secs(30);

const COMPLAIN_EVERY: Duration = Duration::from_secs(60);

/// The state of the check against one namenode's cluster.
#[derive(Default)]
pub struct Check {
    /// The connection on which the check has passed, and when it is due again. A namenode's process serves one forming.
    passed: Option<(Connection, Instant)>,
    complained: Option<Instant>,
}

impl Check {
    /// Returns whether the datanode may obey this namenode. A namenode without a cluster still gets heartbeats, so that
    /// it refuses to form a new cluster over the existing chunks.
    pub async fn run(&mut self, node: &Node, connection: &Connection) -> Result<bool, RpcError> {
        let now = Instant::now();
        if self.passed.as_ref().is_some_and(|(checked, due)| checked.is_same(connection) && now < *due) {
            return Ok(true);
        }
        let cluster = match call_namenode(connection, &calls::Forming, CALL_DEADLINE).await {
            Ok(forming) => forming,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        let group = GroupId::of_namenode(connection.peer().id);
        let joined = match node.sharing.formed(group) {
            _ if group.is_first() => {
                let joined =
                    node.store.blocking(move |store| store.join(cluster).map_err(|foreign| foreign.to_string()));
                joined.await.unwrap_or_else(|error| Err(error.to_string()))
            }
            Some(at) if cluster.at == at => Ok(true),
            Some(_) => {
                Err(format!("group {group} was formed a second time; empty its namenodes and restore its backup"))
            }
            None => Err(format!("group 0 has not listed group {group}")),
        };
        let refusal = match joined {
            Ok(is_recorded) => {
                let due = now + if is_recorded { RENEW_EVERY } else { RENEW_EVERY / 10 };
                self.passed = Some((connection.clone(), due));
                return Ok(true);
            }
            Err(refusal) => refusal,
        };
        if self.complained.is_none_or(|at| now >= at + COMPLAIN_EVERY) {
            self.complained = Some(now);
            error!(reason = refusal, "this datanode refuses to join the cluster");
        }
        Err(RpcError::Refused(WireError::new(ErrorKind::Forbidden, refusal)))
    }
}
