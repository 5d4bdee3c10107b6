//! The cluster's clock, on which the age of the cluster's timestamps must be measured.

use std::time::Duration;

use dfs_proto::Timestamp;
use dfs_proto::msg::calls;

use crate::api::dfs::Dfs;
use crate::error::Result;

/// Clocks that differ by no more than this agree, as they do for the leader.
pub const TOLERANCE: Duration = Duration::from_secs(30);

/// One reading of the leader's clocks.
#[derive(Clone, Copy, Debug)]
pub struct ClusterTime {
    /// The timestamp that a change would get. It never goes back.
    pub now: Timestamp,
    /// The time on which the machines' clocks agree. It is behind `now` after they were set back.
    pub agreed: Timestamp,
}

impl ClusterTime {
    /// Asks the leader.
    pub async fn read(dfs: &Dfs) -> Result<ClusterTime> {
        let (now, agreed) = dfs.ask_leader(calls::Time).await?;
        Ok(ClusterTime { now, agreed })
    }

    /// How far the cluster time is ahead of the clocks, if it is. It then runs slower, and stands still during downtime.
    pub fn lead(self) -> Option<Duration> {
        Some(self.since(self.agreed)).filter(|lead| *lead > TOLERANCE)
    }

    /// Zero for a timestamp in the future.
    pub fn since(self, then: Timestamp) -> Duration {
        Duration::from_millis(self.now.as_millis().saturating_sub(then.as_millis()).max(0) as u64)
    }
}
