//! The warnings about mounts that have lost acknowledged changes, or may have.

use dfs_cli::cluster_status::DEADLINE;
use dfs_cli::text::escape;
use dfs_client::Dfs;
use dfs_proto::msg::mounts::{CLEAR_LOSSES, loss_warning};
use dfs_proto::msg::write_behind::LostChanges;

use super::health::{Health, Reason, Word};

/// The leader cannot tell a mount that was stopped during an outage from one that was killed.
const KEPT: &str = "; if it is frozen or cut off, it stores them when it returns; if it was unmounted during an outage, mount it again to store them; if it was killed, check its last work and clear this warning";

const LOST: &str = "; check its last work, and look for lock files that it has left";

/// Empty for a restricted key.
pub async fn ask(dfs: &Dfs) -> Vec<LostChanges> {
    let asked = tokio::time::timeout(DEADLINE, dfs_client::api::losses::lost_changes(dfs, false)).await;
    asked.ok().and_then(Result::ok).unwrap_or_default()
}

impl Health {
    pub fn with_losses(mut self, losses: &[LostChanges]) -> Health {
        self.reasons.extend(losses.iter().map(|lost| Reason {
            word: Word::Warn,
            text: loss_warning(&escape(&lost.description), lost.count) + if lost.count == 0 { KEPT } else { LOST },
            command: CLEAR_LOSSES.to_owned(),
            if_lost: None,
        }));
        self
    }
}
