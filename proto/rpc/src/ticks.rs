//! Aligns periodic timers, so that an idle process wakes once for several of them.
//!
//! A *tick* is a multiple of the timer's period. `elapsed` is the time since an origin that the timers share.

use std::time::Duration;

/// The time until the next tick: at most `period`, and zero only if that is.
pub fn until_next(elapsed: Duration, period: Duration) -> Duration {
    let since_last = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(since_last as u64))
}

/// The pause before the next round of a loop: `period`, less up to a tenth. After ten rounds, each pause ends at a tick.
pub fn aligned(elapsed: Duration, period: Duration) -> Duration {
    until_next(elapsed, period).max(period - period / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligned_pauses_reach_the_ticks_and_never_exceed_the_period() {
        let (period, work) = (Duration::from_millis(500), Duration::from_millis(1));
        for start_ms in 0..1000 {
            let mut elapsed = Duration::from_millis(start_ms);
            for _ in 0..12 {
                let pause = aligned(elapsed + work, period);
                assert!((period * 9 / 10..=period).contains(&pause));
                elapsed += work + pause;
            }
            assert_eq!(until_next(elapsed, period), period, "from {start_ms} ms");
        }
        assert_eq!(aligned(period, Duration::ZERO), Duration::ZERO);
    }
}
