//! `--bwlimit`: one schedule for all workers.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How much unused time a worker may catch up on.
const BURST: Duration = Duration::from_millis(100);

pub struct Pace {
    bytes_per_s: u64,
    next: Mutex<Instant>,
}

impl Pace {
    pub fn new(bytes_per_s: u64, now: Instant) -> Pace {
        Pace { bytes_per_s, next: Mutex::new(now) }
    }

    /// When `bytes` more may be sent.
    pub fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let mut next = self.next.lock();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        *next = (*next).max(earliest) + Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64);
        *next
    }

    /// The size of the steps in which a large file advances.
    pub fn step_bytes(&self) -> usize {
        (self.bytes_per_s / 8).clamp(4 << 10, 1 << 20).next_power_of_two() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_add_up_and_idle_time_is_not_saved() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let pace = Pace::new(1000, start);
        assert_eq!([pace.reserve(1000, start), pace.reserve(2000, start)], [start + second, start + 3 * second]);
        assert_eq!(pace.reserve(1000, start + 60 * second), start + 61 * second - BURST);
    }
}
