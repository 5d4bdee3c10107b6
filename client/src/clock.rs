//! The wall clock of this machine, and the ticks of a client's periodic tasks.

use std::time::Duration;

use dfs_proto::Timestamp;
use dfs_rpc::ticks;
use tokio::time::Instant;

/// The origin that aligns a client's periodic tasks, so that an idle client wakes once for all of them.
#[derive(Clone, Copy)]
pub(crate) struct Ticks(Instant);

impl Ticks {
    pub fn start() -> Ticks {
        Ticks(Instant::now())
    }

    pub fn until_next(self, period: Duration) -> Duration {
        ticks::until_next(self.0.elapsed(), period)
    }

    /// When the next round of a task is due: after `period`, or up to a tenth earlier.
    pub fn next_round(self, period: Duration) -> Instant {
        let now = Instant::now();
        now + ticks::aligned(now.saturating_duration_since(self.0), period)
    }
}

/// The current time; virtual time in a simulation.
pub(crate) fn now() -> Timestamp {
    let since = dfs_rpc::since_1970();
    Timestamp { secs: since.as_secs() as i64, nanos: since.subsec_nanos() }
}
