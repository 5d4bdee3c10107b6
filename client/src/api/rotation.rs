//! The administrator's requests during a rotation of the certificate authority.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::keys::{KeyReply, KeyRequest};
use dfs_proto::msg::rotation::{PROGRESS_PAGE_MAX, Reported, RootBundle};

use crate::api::admin::Admin;
use crate::error::{Result, unexpected_answer};

/// A namenode that does not answer by then is left out.
const PATIENCE: Duration = Duration::from_secs(2);

impl Admin<'_> {
    /// Stores the roots that all holders are to trust.
    pub async fn publish_roots(self, bundle: RootBundle) -> Result<()> {
        self.dfs.ask_leader(KeyRequest::PublishRoots(bundle)).await.map(drop)
    }

    /// Returns the authorities that each node and key has saved, and whether all running holders are among them.
    pub async fn rotation_progress(self) -> Result<(BTreeMap<NodeId, Reported>, bool)> {
        let (mut all, mut is_complete) = self.rotation_progress_in_group().await?;
        for group in self.dfs.all_groups().await?.split_off(1) {
            let asked = group.admin().rotation_progress_in_group().await;
            let (reports, has_all) =
                asked.map_err(|error| error.context(format!("metadata group {}", group.group_id())))?;
            is_complete &= has_all;
            // Several processes can share a key, and the one that lags counts.
            for (id, report) in reports.into_iter().filter(|(_, report)| report.is_running) {
                let known = all.entry(id).or_insert(report);
                if !known.is_running || report.generations < known.generations {
                    *known = report;
                }
            }
        }
        Ok((all, is_complete))
    }

    async fn rotation_progress_in_group(self) -> Result<(BTreeMap<NodeId, Reported>, bool)> {
        let (mut all, mut is_complete) = (BTreeMap::<NodeId, _>::new(), true);
        loop {
            let from = all.last_key_value().map_or(NodeId(0), |(id, _)| NodeId(id.0.saturating_add(1)));
            let KeyReply::Progress(page) = self.dfs.ask_leader(KeyRequest::Progress { from }).await? else {
                return Err(unexpected_answer("Progress"));
            };
            is_complete &= page.is_complete;
            all.extend(page.holders.iter().copied());
            if page.holders.len() < PROGRESS_PAGE_MAX {
                break;
            }
        }
        for reply in self.dfs.client.group.ask_each(&KeyRequest::Generations, PATIENCE).await {
            if let KeyReply::Generations(node, generations) = reply {
                all.insert(node, Reported { generations, is_running: true });
            }
        }
        Ok((all, is_complete))
    }
}
