//! Sizes a window by the rate and the latency of its transfers. Does no I/O.
//!
//! The window is a multiple of the bandwidth-delay product, so it grows while it limits the rate.

use std::time::Duration;

use tokio::time::Instant;

/// The window is this multiple of the product of rate and lowest latency, so it grows while it limits the rate.
const GAIN: u32 = 4;
const SHORT_GAIN: u32 = 2;

/// A window beyond its minimum holds no more than is delivered in this time.
const QUEUED_MAX: Duration = Duration::from_millis(250);

/// The weight of the latest transfer in the rate.
const LATEST: f64 = 0.125;

#[derive(Default)]
pub(crate) struct Flow {
    delivered_bytes: u64,
    bytes_per_s: f64,
    latest_bytes_per_s: Option<f64>,
    latency_min: Option<Duration>,
}

/// The start of one transfer.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    at: Instant,
    delivered_bytes: u64,
}

impl Flow {
    pub fn start(&self, now: Instant) -> Start {
        Start { at: now, delivered_bytes: self.delivered_bytes }
    }

    /// A transfer has ended. The rate counts all bytes that were delivered while it was in flight.
    pub fn delivered(&mut self, start: Start, bytes: u64, now: Instant) {
        self.delivered_bytes += bytes;
        let latency = now.saturating_duration_since(start.at);
        if !latency.is_zero() {
            let rate = self.delivered_bytes.saturating_sub(start.delivered_bytes) as f64 / latency.as_secs_f64();
            self.bytes_per_s += (rate - self.bytes_per_s) * LATEST;
            self.latest_bytes_per_s = Some(rate);
            self.latency_min = Some(self.latency_min.map_or(latency, |least| least.min(latency)));
        }
    }

    /// The bytes in flight that keep the path busy.
    pub fn window_bytes(&self) -> u64 {
        self.window_with(GAIN)
    }

    /// A window that keeps the path's queues short, at the risk that the path is sometimes idle.
    pub fn short_window_bytes(&self) -> u64 {
        self.window_with(SHORT_GAIN)
    }

    fn window_with(&self, gain: u32) -> u64 {
        let time = (self.latency_min.unwrap_or_default() * gain).min(QUEUED_MAX);
        (self.bytes_per_s * time.as_secs_f64()) as u64
    }

    /// What the path delivers in `time`, once a transfer has ended. The average alone starts too low.
    pub fn bytes_in(&self, time: Duration) -> Option<u64> {
        Some((self.latest_bytes_per_s?.max(self.bytes_per_s) * time.as_secs_f64()) as u64)
    }

    /// The largest window that this rate allows.
    pub fn window_max_bytes(&self) -> u64 {
        (self.bytes_per_s * QUEUED_MAX.as_secs_f64()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_rate_and_does_not_grow_with_a_queue() {
        let (mut flow, now) = (Flow::default(), Instant::now());
        let mut window_kb = |(bytes, latency_ms)| {
            (0..200).for_each(|_| flow.delivered(flow.start(now), bytes, now + Duration::from_millis(latency_ms)));
            (flow.window_bytes() + 500) / 1000
        };
        let transfers = [(1_000_000, 1000), (1_000_000, 1), (50_000_000, 50), (1_000_000, 100)];
        assert_eq!(transfers.map(&mut window_kb), [250, 4000, 4000, 40]);
    }
}
