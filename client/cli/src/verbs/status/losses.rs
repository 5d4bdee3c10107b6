//! The warning about mounts that have lost acknowledged changes.

use dfs_client::Dfs;
use dfs_proto::msg::write_behind::LostChanges;

use super::health::{Health, Reason, Word};
use crate::cluster_status::DEADLINE;
use crate::text::{escape, plural};

/// Empty for a restricted key, and until an upgrade is finalized.
pub async fn ask(dfs: &Dfs) -> Vec<LostChanges> {
    let asked = tokio::time::timeout(DEADLINE, dfs_client::internal::lost_changes(dfs, false)).await;
    asked.ok().and_then(Result::ok).unwrap_or_default()
}

impl Health {
    pub fn with_losses(mut self, losses: &[LostChanges]) -> Health {
        self.reasons.extend(losses.iter().map(|lost| Reason {
            word: Word::Warn,
            text: format!(
                "{} has lost {}; its log names the files",
                escape(&lost.description),
                plural(lost.count, "change")
            ),
            command: "dfs clients --clear-losses".to_owned(),
            if_lost: None,
        }));
        self
    }
}
