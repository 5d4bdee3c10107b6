//! Aligns the frequent timers of a namenode, so that an idle one wakes once for several of them.
//!
//! Alignment only shortens a pause, and by at most a tenth.

use std::time::Duration;

use dfs_rpc::{Moment, ticks};

/// Rarer timers cost too little to matter.
const ALIGNED_MAX: Duration = Duration::from_secs(1);

/// The pause before the next round of a loop: `period`, less up to a tenth.
pub fn aligned(period: Duration) -> Duration {
    if period > ALIGNED_MAX {
        period
    } else {
        ticks::aligned(Moment::now().since(Moment::from_boot(Duration::ZERO)), period)
    }
}
