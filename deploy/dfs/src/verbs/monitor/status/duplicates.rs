//! The warnings about processes that were refused because their node already runs.

use dfs_cli::cluster_status::DEADLINE;
use dfs_cli::node_names::NodeNames;
use dfs_client::Dfs;
use dfs_client::api::leader::ask_leader;
use dfs_proto::msg::calls;
use dfs_proto::msg::duplicates::Duplicate;

use super::health::{Health, Reason, Word};

pub async fn ask(dfs: &Dfs) -> Vec<Duplicate> {
    match tokio::time::timeout(DEADLINE, ask_leader(dfs, calls::Duplicates)).await {
        Ok(Ok(duplicates)) => duplicates,
        _ => Vec::new(),
    }
}

impl Health {
    pub fn with_duplicates(mut self, duplicates: &[Duplicate], names: &NodeNames) -> Health {
        self.reasons.extend(duplicates.iter().map(|duplicate| Reason {
            word: Word::Warn,
            text: duplicate.warning(&names.of(duplicate.node)),
            command: Duplicate::REMEDY.to_owned(),
            if_lost: None,
        }));
        self
    }
}
