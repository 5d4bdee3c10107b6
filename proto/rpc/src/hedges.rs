//! Limits hedged reads, which would otherwise double the load on datanodes that are all slow.
//!
//! Completed reads earn the tokens that hedges spend. This module does no I/O.

use std::time::Duration;

use tokio::time::Instant;

/// This many completed reads pay for one hedge of the same length.
const READS_PER_HEDGE: i64 = 20;

/// A full budget: enough to find out that one datanode is slow.
const BURST_REQUESTS: i64 = 10;
const BURST_BYTES: i64 = 4 << 20;

/// The upper limit is below the time after which a read fails for lack of progress.
const OVERDUE_MIN: Duration = Duration::from_millis(500);
const OVERDUE_MAX: Duration = Duration::from_secs(4);

/// The weight of a read's latency falls to zero in this time.
const FADING: Duration = Duration::from_secs(20);

/// A token bucket for requests and one for bytes. Both start full.
#[derive(Default)]
pub struct HedgeBudget {
    /// What reads must complete before the buckets are full again.
    owed_requests: i64,
    owed_bytes: i64,
    /// The latency of the slowest recent read, and when it ended.
    slowest: Option<(Duration, Instant)>,
}

impl HedgeBudget {
    /// Records a completed read. `latency` counts from the request to the datanode that delivered it.
    pub fn earn(&mut self, bytes: u32, latency: Duration, now: Instant) {
        self.owed_requests = (self.owed_requests - 1).max(0);
        self.owed_bytes = (self.owed_bytes - i64::from(bytes)).max(0);
        if latency >= self.slowest(now) {
            self.slowest = Some((latency, now));
        }
    }

    /// Pays for a hedge, unless a bucket is empty. A long hedge can overdraw the bytes.
    pub fn spend(&mut self, bytes: u32) -> bool {
        let has_tokens =
            self.owed_requests < BURST_REQUESTS * READS_PER_HEDGE && self.owed_bytes < BURST_BYTES * READS_PER_HEDGE;
        if has_tokens {
            self.owed_requests += READS_PER_HEDGE;
            self.owed_bytes += i64::from(bytes) * READS_PER_HEDGE;
        }
        has_tokens
    }

    /// The wait that general slowness does not explain. The datanode may be dead, so a hedge then needs no tokens.
    pub fn overdue(&self, now: Instant) -> Duration {
        (2 * self.slowest(now)).clamp(OVERDUE_MIN, OVERDUE_MAX)
    }

    fn slowest(&self, now: Instant) -> Duration {
        let Some((latency, at)) = self.slowest else { return Duration::ZERO };
        latency.mul_f64(FADING.saturating_sub(now.saturating_duration_since(at)).div_duration_f64(FADING))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_in_twenty_is_hedged_after_a_burst() {
        for (bytes, burst) in [(4096, 10), (1 << 20, 4)] {
            let (mut budget, mut hedges) = (HedgeBudget::default(), 0);
            for _ in 0..2000 {
                hedges += u32::from(budget.spend(bytes));
                budget.earn(bytes, Duration::ZERO, Instant::now());
            }
            assert!((100..=101 + burst).contains(&hedges), "{hedges} hedges of {bytes} bytes");
        }
    }

    #[test]
    fn a_read_is_overdue_later_while_other_reads_are_slow() {
        let (mut budget, now) = (HedgeBudget::default(), Instant::now());
        budget.earn(1, Duration::from_secs(1), now);
        budget.earn(1, Duration::ZERO, now);
        assert_eq!(budget.overdue(now), Duration::from_secs(2));
        assert_eq!(budget.overdue(now + FADING), OVERDUE_MIN);
    }
}
