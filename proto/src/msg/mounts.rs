//! What tells the leader whether a mount that ends has pending changes. `CONSISTENCY.md`, section 6.6.

use serde::{Deserialize, Serialize};

use crate::SessionId;

/// Whether a mount may have pending changes from now on.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MountState {
    pub session: SessionId,
    /// Grows with each report, also across a hand-over.
    pub number: u64,
    /// The mount has no pending changes. Only the leader of this term believes that.
    pub idle_in: Option<u64>,
}

/// Clears the warnings of [`loss_warning`].
pub const CLEAR_LOSSES: &str = "dfs clients --clear-losses";

/// The warning about an entry of `AdminReply::Losses`, for `dfs status` and the console.
pub fn loss_warning(mount: &str, count: u64) -> String {
    match count {
        0 => format!("{mount} was killed or cut off, and may have lost its last changes"),
        1 => format!("{mount} has lost 1 change; its log has the details"),
        _ => format!("{mount} has lost {count} changes; its log has the details"),
    }
}
