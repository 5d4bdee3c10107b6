//! When the next snapshot is taken, and so when the log is purged.
//!
//! openraft keeps no log for a member that is receiving a snapshot. If the leader purged the entries after that
//! snapshot meanwhile, the member would need another one, and in a busy cluster would never catch up. So the leader
//! postpones its snapshots while a running member still needs entries that would be purged.

use std::path::PathBuf;

use tracing::{info, warn};

use super::node::RaftStatus;

/// The log grows by at most this much while a snapshot is postponed.
const POSTPONED_BYTES_MAX: u64 = 16 << 30;
/// It also takes at most this fraction of the free space.
const PART_OF_FREE_SPACE: u64 = 4;

pub struct Retention {
    snapshot_log_entries: u64,
    log_keep_entries: u64,
    data_dir: PathBuf,
    /// The applied index at the last trigger: metrics come often, and building takes a while.
    triggered: u64,
    /// While a snapshot is postponed: the count of appended bytes at which it is taken regardless.
    limit: Option<u64>,
}

impl Retention {
    pub fn new(snapshot_log_entries: u64, log_keep_entries: u64, data_dir: PathBuf) -> Retention {
        Retention { snapshot_log_entries, log_keep_entries, data_dir, triggered: 0, limit: None }
    }

    /// Whether to take a snapshot now. `appended` counts the bytes of all entries appended since the start.
    pub fn is_snapshot_due(
        &mut self,
        raft_status: &RaftStatus,
        appended: u64,
        is_running: impl Fn(u64) -> bool,
    ) -> bool {
        let applied = raft_status.applied_index;
        if applied.saturating_sub(raft_status.snapshot_index.max(self.triggered)) < self.snapshot_log_entries {
            self.limit = None;
            return false;
        }
        let purge_to = applied.saturating_sub(self.log_keep_entries);
        let needs_log = |id: &u64| raft_status.matched.get(id).copied().unwrap_or(0) < purge_to && is_running(*id);
        let mut others =
            raft_status.members.keys().copied().filter(|id| raft_status.leads() && *id != raft_status.node);
        if let Some(member) = others.find(needs_log) {
            let limit = *self.limit.get_or_insert_with(|| {
                info!(member, "delaying the next Raft snapshot for a namenode that is catching up");
                let free = rustix::fs::statvfs(&self.data_dir).map_or(0, |fs| fs.f_bavail.saturating_mul(fs.f_frsize));
                appended + POSTPONED_BYTES_MAX.min(free / PART_OF_FREE_SPACE)
            });
            if appended < limit {
                return false;
            }
            warn!(member, "cannot retain the Raft log any longer for a namenode that is catching up");
        }
        (self.triggered, self.limit) = (applied, None);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::Member;

    fn leader(applied_index: u64, third: Option<u64>) -> RaftStatus {
        RaftStatus {
            node: 1,
            leader: Some(1),
            applied_index,
            members: (1..=3).map(|id| (id, Member::default())).collect(),
            matched: [(2, applied_index)].into_iter().chain(third.map(|index| (3, index))).collect(),
            ..RaftStatus::default()
        }
    }

    fn retention() -> Retention {
        Retention::new(200, 100, std::env::temp_dir())
    }

    #[test]
    fn a_snapshot_waits_until_a_running_member_has_caught_up() {
        let mut retention = retention();
        assert!(!retention.is_snapshot_due(&leader(199, Some(199)), 0, |_| true));
        for third in [None, Some(10), Some(899)] {
            assert!(!retention.is_snapshot_due(&leader(1000, third), 0, |_| true));
        }
        assert!(retention.is_snapshot_due(&leader(1000, Some(900)), 0, |_| true));
        assert!(!retention.is_snapshot_due(&leader(1001, Some(1001)), 0, |_| true), "it is being built");
    }

    #[test]
    fn a_stopped_member_holds_no_log_and_a_follower_keeps_none() {
        assert!(retention().is_snapshot_due(&leader(1000, None), 0, |id| id != 3));
        assert!(retention().is_snapshot_due(&RaftStatus { leader: Some(2), ..leader(1000, None) }, 0, |_| true));
    }

    #[test]
    fn a_member_that_never_catches_up_holds_a_limited_amount_of_log() {
        let mut retention = retention();
        assert!(!retention.is_snapshot_due(&leader(1000, None), 5, |_| true));
        assert!(retention.is_snapshot_due(&leader(2000, None), 5 + POSTPONED_BYTES_MAX, |_| true));
    }
}
