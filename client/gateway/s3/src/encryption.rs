//! `x-amz-server-side-encryption: AES256`. The gateway encrypts nothing itself, so it accepts that header only while all
//! volumes of all datanodes are encrypted at rest.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_client::admin::{AdminState, DatanodeStatus, Liveness, Manage, ManageReply, ReplicaAt};
use dfs_client::proto::msg::diagnose::Protection;
use dfs_client::{Dfs, NodeId};
use futures::future::join_all;
use http::HeaderMap;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::error::Result;
use crate::query::{header, set};
use crate::record::Record;
use crate::store::Store;

pub const HEADER: &str = "x-amz-server-side-encryption";
pub const AES256: &str = "AES256";

/// Each survey asks every datanode, and volumes change rarely.
const VALID_FOR: Duration = Duration::from_secs(5);
/// Requests wait for the survey.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct Volumes(Mutex<Survey>);

#[derive(Default)]
struct Survey {
    ended: Option<Instant>,
    /// Whether all volumes of each datanode are encrypted, by its last answer.
    nodes: BTreeMap<NodeId, Option<bool>>,
}

pub fn is_asked(request: &HeaderMap) -> bool {
    header(request, HEADER) == Some(AES256)
}

async fn ask(dfs: &Dfs, node: &DatanodeStatus) -> Option<bool> {
    if node.liveness != Liveness::Live {
        return None;
    }
    let asked = dfs.admin().manage(ReplicaAt { node: node.node, addr: node.addr }, Manage::Encryption);
    let Ok(Ok(ManageReply::Encryption(volumes))) = timeout(ANSWER_DEADLINE, asked).await else { return None };
    Some(volumes.iter().all(|(_, protection)| *protection != Protection::None))
}

impl Survey {
    async fn repeat(&mut self, dfs: &Dfs) -> Result {
        let status = dfs.admin().status_any().await?;
        // Only the leader knows the datanodes. The previous answers count during an election.
        if status.leader != Some(status.from) {
            return Ok(());
        }
        let mut nodes = status.datanodes;
        nodes.retain(|node| {
            !matches!(
                node.admin_state,
                AdminState::Decommissioned { .. } | AdminState::Removing { .. } | AdminState::Removed { .. }
            )
        });
        let questions = Vec::from_iter(nodes.iter().map(|node| ask(dfs, node)));
        let (answers, before) = (join_all(questions).await, std::mem::take(&mut self.nodes));
        for (node, answer) in nodes.iter().zip(answers) {
            let answer = answer.or(before.get(&node.node).copied().flatten());
            // A datanode that is down gets no data, and must not stop the uploads of a gateway that has just started.
            if answer.is_some() || node.liveness == Liveness::Live {
                self.nodes.insert(node.node, answer);
            }
        }
        self.ended = Some(Instant::now());
        Ok(())
    }

    fn verdict(&self) -> Result {
        if let Some((node, _)) = self.nodes.iter().find(|(_, answer)| **answer == Some(false)) {
            return Err(refuse!(
                NotImplemented,
                "{HEADER} needs every volume to be encrypted at rest, but datanode {node} has one that is not."
            ));
        }
        if self.nodes.is_empty() || self.nodes.values().any(Option::is_none) {
            return Err(refuse!(
                ServiceUnavailable,
                "A datanode has not said whether its volumes are encrypted at rest."
            ));
        }
        Ok(())
    }
}

impl Store {
    pub async fn require_encryption(&self) -> Result {
        let mut survey = self.volumes.0.lock().await;
        if survey.ended.is_none_or(|ended| ended.elapsed() >= VALID_FOR) {
            Box::pin(survey.repeat(&self.dfs)).await?;
        }
        survey.verdict()
    }

    /// Repeats the header of an object's upload while it is true. A mirror can carry the record to any cluster.
    pub async fn report_encryption(&self, record: &Record, response: &mut HeaderMap) {
        if record.headers.contains_key(HEADER) && self.require_encryption().await.is_ok() {
            set(response, HEADER, AES256);
        }
    }
}
