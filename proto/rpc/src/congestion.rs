//! Congestion control: CUBIC, with a floor under its window while losses do not look like congestion.
//!
//! CUBIC treats every loss as congestion. With 1 % of random loss it keeps about 15 packets in flight, however fast the
//! link is. The floor holds the window open as long as the path shows no queue. When a queue builds up, the floor
//! decays, and the connection competes as a TCP flow does.

#[cfg(test)]
mod tests;

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

use crate::udp;

/// A path with a shorter round trip counts as a local network.
const LOCAL_RTT: Duration = Duration::from_millis(4);

/// The initial window on a local network, where the first megabyte needs no slow start.
const INITIAL_WINDOW_LOCAL: u64 = 2 << 20;

/// The initial window on other paths. A reader opens a connection to each datanode, and a slow link would drop most of
/// their local windows.
const INITIAL_WINDOW: u64 = 64 << 10;

/// The path has a queue if all packets of a round trip took this much longer than the fastest packet ever. It is less
/// than the 5 ms that CoDel allows before it drops packets (RFC 8289).
const QUEUE_DELAY: Duration = Duration::from_millis(4);

/// The floor is at most this many bytes divided by the square of the loss rate: 1.5 MB at 1 %, 60 KB at 5 %, and 15 KB
/// at 10 %. That limits the losses at a bottleneck whose queue is too short to be noticed.
const LOSS_TOLERANCE: f64 = 150.0;

/// The loss rate covers about this many packets, which is enough to tell 1 % from 2 %.
const LOSS_MEMORY: u64 = 1024;

/// The floor grows only until it fills a gigabit link, in bytes per second. The switches of faster networks overflow
/// long before their queues reach `QUEUE_DELAY`.
const FLOOR_RATE_MAX: f64 = 125e6;

/// After a loss has brought CUBIC below the local floor or below this rate, in bytes per second, no packet is
/// fragmented for this long. The network is then the bottleneck and not the processors, and each dropped datagram would
/// waste ten others (Romanow and Floyd, "Dynamics of TCP Traffic over ATM Networks", 1994).
const CROWDED_RATE: f64 = 25e6;
const CROWDED: Duration = Duration::from_secs(10);

/// The least floor while round trips are shorter than `LOCAL_RTT`, whatever the loss rate. With a smaller window, the
/// sender would spend most of its time waiting for delayed acknowledgements and for timeouts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LocalFloor {
    Packets(u64),
    Bytes(u64),
}

impl LocalFloor {
    /// For packets of one datagram. It is 46 KiB on Ethernet, which fills a gigabit link at 0.3 ms.
    pub const OF_WHOLE: LocalFloor = LocalFloor::Packets(32);

    /// About the same for packets that may be fragmented: three of the longest.
    pub const OF_LONG: LocalFloor = LocalFloor::Bytes(48 << 10);

    fn bytes(self, mtu: u16) -> u64 {
        match self {
            LocalFloor::Packets(packets) => packets * u64::from(mtu),
            LocalFloor::Bytes(bytes) => bytes,
        }
    }
}

/// Builds the congestion controller of each connection.
pub(crate) struct FlooredCubicConfig(pub LocalFloor);

impl ControllerFactory for FlooredCubicConfig {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(FlooredCubic::new(self.0, now, mtu))
    }
}

fn cubic(window: u64, now: Instant, mtu: u16) -> Cubic {
    let mut config = CubicConfig::default();
    config.initial_window(window);
    Cubic::new(Arc::new(config), now, mtu)
}

/// The measurements of one round trip. It ends when the peer acknowledges a packet that was sent after its start.
#[derive(Clone, Copy)]
struct Round {
    start: Instant,
    is_over: bool,
    delivered: u64,
    /// The shortest round-trip time. A standing queue raises it, but a burst or a late process does not.
    rtt: Duration,
    /// A router has reported congestion with ECN.
    is_marked: bool,
}

impl Round {
    fn new(start: Instant) -> Round {
        Round { start, is_over: false, delivered: 0, rtt: Duration::MAX, is_marked: false }
    }
}

/// The recent share of lost bytes.
#[derive(Clone, Copy)]
struct Losses {
    /// Packets that were sent earlier do not count.
    since: Instant,
    lost: u64,
    total: u64,
}

impl Losses {
    fn new(since: Instant) -> Losses {
        Losses { since, lost: 0, total: 0 }
    }

    fn add(&mut self, sent: Instant, delivered: u64, lost: u64, mtu: u16) {
        if sent < self.since {
            return;
        }
        self.lost += lost;
        self.total += delivered + lost;
        if self.total > LOSS_MEMORY * u64::from(mtu) {
            self.lost -= self.lost / 8;
            self.total -= self.total / 8;
        }
    }

    /// Leaves out two lost packets, because a few losses among a connection's first packets say little about the rate.
    fn rate(&self, mtu: u16) -> f64 {
        self.lost.saturating_sub(2 * u64::from(mtu)) as f64 / self.total.max(1) as f64
    }
}

#[derive(Clone)]
struct FlooredCubic {
    cubic: Cubic,
    /// Until the first loss, the window that slow start from `INITIAL_WINDOW` has reached.
    slow_start: Option<u64>,
    floor: u64,
    local_floor: LocalFloor,
    mtu: u16,
    min_rtt: Duration,
    round: Round,
    losses: Losses,
}

impl FlooredCubic {
    fn new(local_floor: LocalFloor, now: Instant, mtu: u16) -> FlooredCubic {
        FlooredCubic {
            cubic: cubic(INITIAL_WINDOW_LOCAL, now, mtu),
            slow_start: Some(INITIAL_WINDOW),
            floor: local_floor.bytes(mtu),
            local_floor,
            mtu,
            min_rtt: Duration::ZERO,
            round: Round::new(now),
            losses: Losses::new(now),
        }
    }

    /// The floor after the current round. It grows to an eighth more than the round has delivered, or shrinks by an
    /// eighth if the path has a queue.
    fn next_floor(&self) -> u64 {
        let Round { delivered, rtt, is_marked, .. } = self.round;
        let wanted = if is_marked || rtt >= self.min_rtt + QUEUE_DELAY {
            self.floor - self.floor / 8
        } else {
            self.floor.max(delivered + delivered / 8 + u64::from(self.mtu))
        };
        let allowed = (LOSS_TOLERANCE / self.losses.rate(self.mtu).powi(2)) as u64;
        let least = if rtt < LOCAL_RTT { self.local_floor.bytes(self.mtu) } else { 0 };
        wanted.min(allowed).min(self.window_for(FLOOR_RATE_MAX)).max(least)
    }

    /// The window that carries this rate while the path has no queue.
    fn window_for(&self, bytes_per_s: f64) -> u64 {
        (bytes_per_s * self.min_rtt.as_secs_f64()) as u64
    }
}

impl Controller for FlooredCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
        self.slow_start = self.slow_start.map(|window| window + bytes);
        self.losses.add(sent, bytes, 0, self.mtu);
        // quinn updates its estimates only after this call. Its average excludes the time for which the peer delayed
        // its acknowledgements, which every sample of a small window includes.
        let sample = now.saturating_duration_since(sent);
        self.min_rtt = rtt.min().min(sample);
        self.round.rtt = self.round.rtt.min(sample).min(rtt.get());
        self.round.delivered += bytes;
        self.round.is_over |= sent >= self.round.start;
    }

    fn on_end_acks(&mut self, now: Instant, _in_flight: u64, _app_limited: bool, _largest: Option<u64>) {
        if self.round.is_over {
            self.floor = self.next_floor();
            self.round = Round::new(now);
        }
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        if let Some(window) = self.slow_start.take() {
            // The local initial window was only a guess. CUBIC would need a dozen round trips of heavy loss to come
            // down from it on a slow link.
            self.cubic = cubic(window.min(self.cubic.window()), now, self.mtu);
        }
        self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        self.losses.add(sent, 0, lost_bytes, self.mtu);
        // quinn reports an ECN mark as a loss of no bytes.
        self.round.is_marked |= lost_bytes == 0;
        if is_persistent_congestion {
            self.floor = 0;
        }
        if let LocalFloor::Bytes(floor) = self.local_floor
            && self.cubic.window() < floor.max(self.window_for(CROWDED_RATE))
        {
            udp::cut_nothing_until(now + CROWDED);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        if mtu < self.mtu {
            // The losses of longer packets say little about shorter ones.
            self.losses = Losses::new(self.round.start);
        }
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        let limit = self.slow_start.filter(|_| self.min_rtt >= LOCAL_RTT).unwrap_or(u64::MAX);
        self.cubic.window().min(limit).max(self.floor)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        INITIAL_WINDOW_LOCAL
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
