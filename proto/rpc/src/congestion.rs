//! Congestion control with a minimum window.
//!
//! Losses never shrink the window below its floor. When they push it down to the floor, a connection with fragmented
//! packets switches to short packets for a while.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics};
use quinn_proto::RttEstimator;

use crate::udp;

/// The minimum congestion window. CUBIC treats every loss as congestion, and can shrink the window to two packets. With
/// 5 % random loss, a stream would then stall most of the time although the network is not congested.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Floor {
    Packets(u64),
    Bytes(u64),
}

impl Floor {
    /// The floor for packets of one datagram. It is 46 KiB on Ethernet, which fits into the queue of even a slow link,
    /// and still fills a gigabit link at 0.3 ms.
    pub const OF_WHOLE: Floor = Floor::Packets(32);

    /// About the same floor for packets that may be fragmented: three of the longest.
    pub const OF_LONG: Floor = Floor::Bytes(48 << 10);
}

/// After a loss has brought the window down to its floor, no packet is fragmented for this long. The network is then
/// the bottleneck and not the processors, and each dropped datagram would waste ten others (Romanow and Floyd,
/// "Dynamics of TCP Traffic over ATM Networks", 1994).
const CROWDED: Duration = Duration::from_secs(10);

/// Wraps another kind of congestion controller, and puts a floor under its window.
pub(crate) struct FlooredConfig<C>(pub Arc<C>, pub Floor);

impl<C: ControllerFactory + Send + Sync + 'static> ControllerFactory for FlooredConfig<C> {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(Floored { inner: self.0.clone().build(now, current_mtu), floor: self.1, mtu: current_mtu })
    }
}

struct Floored {
    inner: Box<dyn Controller>,
    floor: Floor,
    mtu: u16,
}

impl Floored {
    fn floor_bytes(&self) -> u64 {
        match self.floor {
            Floor::Packets(packets) => packets * u64::from(self.mtu),
            Floor::Bytes(bytes) => bytes,
        }
    }
}

impl Controller for Floored {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.inner.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.inner.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest: Option<u64>) {
        self.inner.on_end_acks(now, in_flight, app_limited, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        self.inner.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        if matches!(self.floor, Floor::Bytes(floor) if self.inner.window() < floor) {
            udp::cut_nothing_until(now + CROWDED);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu;
        self.inner.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.inner.window().max(self.floor_bytes())
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = self.inner.metrics();
        metrics.congestion_window = self.window();
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Floored { inner: self.inner.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quinn::congestion::CubicConfig;

    #[test]
    fn losses_do_not_close_the_window_and_nothing_else_is_changed() {
        let (start, mtu) = (Instant::now(), 1400);
        let config = Arc::new(CubicConfig::default());
        let mut plain = config.clone().build(start, mtu);
        let mut floored = Arc::new(FlooredConfig(config, Floor::OF_WHOLE)).build(start, mtu);
        assert_eq!(floored.initial_window(), plain.initial_window());
        let floor = 32 * u64::from(mtu);
        let ms = Duration::from_millis;
        for round in 1..50u32 {
            for controller in [&mut plain, &mut floored] {
                controller.on_congestion_event(start + ms(10) * round, start + ms(10) * round - ms(1), true, 1400);
            }
            assert_eq!(floored.window(), plain.window().max(floor), "{round}");
        }
        assert!(plain.window() < floor);
        floored.on_mtu_update(6500);
        assert_eq!(floored.window(), 32 * 6500);
    }
}
