//! Measures this datanode's sync latency, which the leader compares with that of other datanodes.

use std::collections::VecDeque;
use std::time::Duration;

use dfs_proto::msg::node::SyncLatency;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Older samples do not reflect the current latency.
const WINDOW: Duration = Duration::from_secs(10);
/// The most samples that are kept. More would not change the decile.
const KEPT: usize = 512;

/// The syncs of the last ten seconds. Its lock is held only briefly.
#[derive(Default)]
pub struct SyncLatencyMeter(Mutex<VecDeque<(Instant, Duration)>>);

impl SyncLatencyMeter {
    /// Records a sync that took `took` and ended at `ended`.
    pub fn note(&self, took: Duration, ended: Instant) {
        let mut syncs = self.0.lock();
        if syncs.len() == KEPT {
            syncs.pop_front();
        }
        syncs.push_back((ended, took));
    }

    pub fn sync_latency(&self, now: Instant) -> SyncLatency {
        let mut times: Vec<Duration> = {
            let mut syncs = self.0.lock();
            while syncs.front().is_some_and(|(ended, _)| now.saturating_duration_since(*ended) > WINDOW) {
                syncs.pop_front();
            }
            syncs.iter().map(|(_, took)| *took).collect()
        };
        times.sort_unstable();
        // The 90th percentile.
        let decile = times.get((times.len() * 9).div_ceil(10).saturating_sub(1));
        SyncLatency { syncs: times.len() as u32, sync_ms: decile.map_or(0, |took| took.as_millis() as u32) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nine_of_ten_syncs_are_within_the_latency_and_old_ones_are_forgotten() {
        let meter = SyncLatencyMeter::default();
        let start = Instant::now();
        assert_eq!(meter.sync_latency(start), SyncLatency::default());
        meter.note(Duration::from_millis(900), start);
        assert_eq!(meter.sync_latency(start), SyncLatency { syncs: 1, sync_ms: 900 });
        let later = start + Duration::from_secs(5);
        (1..=19).for_each(|ms| meter.note(Duration::from_millis(ms), later));
        assert_eq!(meter.sync_latency(later), SyncLatency { syncs: 20, sync_ms: 18 });
        assert_eq!(meter.sync_latency(start + WINDOW + Duration::from_secs(1)), SyncLatency { syncs: 19, sync_ms: 18 });
        assert_eq!(meter.sync_latency(later + WINDOW + Duration::from_secs(1)), SyncLatency::default());
        (0..2 * KEPT).for_each(|_| meter.note(Duration::from_millis(1), later));
        assert_eq!(meter.sync_latency(later).syncs as usize, KEPT);
    }
}
