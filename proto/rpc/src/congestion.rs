//! A window that losses do not close, and packets that they make short.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics};
use quinn_proto::RttEstimator;

use crate::udp;

/// What may always be under way. CUBIC takes every loss for a full queue and halves its way down to two packets: with one of
/// twenty lost at random a stream stands still most of the time, though nothing is crowded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Floor {
    Packets(u64),
    Bytes(u64),
}

impl Floor {
    /// For packets of one datagram: 46 KiB on Ethernet, which even a slow link's queue holds, and which still fill a gigabit
    /// at 0.3 ms.
    pub const OF_WHOLE: Floor = Floor::Packets(32);

    /// As much for packets that may be cut into fragments: three of the longest.
    pub const OF_LONG: Floor = Floor::Bytes(48 << 10);
}

/// For so long after a loss that has brought the window down to its floor no packet is cut into fragments. The network is the
/// limit then and not the processors, and each datagram that it drops would take ten others along (Romanow and Floyd, "Dynamics
/// of TCP Traffic over ATM Networks", 1994).
const CROWDED: Duration = Duration::from_secs(10);

/// Controllers of another kind, with a floor under their window.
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
