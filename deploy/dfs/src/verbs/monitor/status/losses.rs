//! The warnings about mounts that have lost acknowledged changes, or may have.

use dfs_cli::text::escape;
use dfs_proto::msg::mounts::{CLEAR_LOSSES, loss_warning};
use dfs_proto::msg::write_behind::LostChanges;

use super::health::Health;

/// The leader cannot tell a mount that was stopped during an outage from one that was killed.
const KEPT: &str = "; if it is frozen or cut off, it stores them when it returns; if it was unmounted during an outage, mount it again to store them; if it was killed, check its last work and clear this warning";

const LOST: &str = "; check its last work, and look for lock files that it has left";

impl Health {
    pub fn with_losses(mut self, losses: &[LostChanges]) -> Health {
        for lost in losses {
            let advice = if lost.count == 0 { KEPT } else { LOST };
            self.warn(loss_warning(&escape(&lost.description), lost.count) + advice, CLEAR_LOSSES);
        }
        self
    }
}
