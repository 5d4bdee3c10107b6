use std::net::{IpAddr, Ipv4Addr};

use dfs_proto::Plane;

use super::*;
use crate::transport::client_transport;
use crate::udp::modelled_link::{Link, Outcome, Sender};

const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const SEED: u64 = 1;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

const FAR: Link = Link { ip: ELSEWHERE, bytes_per_s: 50e6, rtt: ms(20), queue: ms(20), loss: 0.0 };
const SLOW: Link = Link { bytes_per_s: 1.25e6, queue: ms(50), ..FAR };
const LOCAL: Link = Link { bytes_per_s: 125e6, rtt: Duration::from_micros(200), queue: ms(2), ..FAR };

fn streams(link: Link, count: usize, start: Duration) -> impl Iterator<Item = Sender> {
    (0..count).map(move |_| Sender { start, transport: client_transport(Plane::Data, link.ip) })
}

/// The share of the link's capacity that `count` streams deliver.
fn utilisation(link: Link, count: usize, length: Duration) -> f64 {
    let outcome = link.run(&streams(link, count, Duration::ZERO).collect::<Vec<_>>(), length, SEED);
    outcome.delivered.iter().sum::<u64>() as f64 / (link.bytes_per_s * length.as_secs_f64())
}

/// The first flow stands for a TCP download: plain CUBIC, which has filled the queue when the streams start.
fn beside_a_download(link: Link, count: usize, length: Duration) -> Outcome {
    let download = Sender { start: Duration::ZERO, transport: Arc::default() };
    link.run(&[download].into_iter().chain(streams(link, count, ms(1000))).collect::<Vec<_>>(), length, SEED)
}

/// Checks the share of datagrams that overflowed the queue, and that the download got most of an equal share.
#[track_caller]
fn assert_fair(outcome: &Outcome, overflow_max: f64) {
    assert!((outcome.overflowed as f64) < outcome.offered as f64 * overflow_max, "{outcome:?}");
    let equal_share = outcome.delivered.iter().sum::<u64>() / outcome.delivered.len() as u64;
    assert!(outcome.delivered[0] > equal_share * 2 / 3, "{outcome:?}");
}

#[test]
fn random_loss_on_a_distant_link_does_not_close_the_window() {
    for (loss, bytes_per_s_min) in [(0.002, 15e6), (0.01, 15e6), (0.05, 1.8e6)] {
        let bytes_per_s = utilisation(Link { loss, ..FAR }, 1, ms(3000)) * FAR.bytes_per_s;
        assert!(bytes_per_s > bytes_per_s_min, "{bytes_per_s} at a loss rate of {loss}");
    }
}

#[test]
fn a_reader_of_several_datanodes_shares_a_slow_link() {
    for rtt in [LOCAL.rtt, FAR.rtt] {
        for (datanodes, overflow_max) in [(3, 0.05), (6, 0.1)] {
            assert_fair(&beside_a_download(Link { rtt, ..SLOW }, datanodes, ms(20_000)), overflow_max);
        }
    }
}

#[test]
fn a_queue_too_short_to_notice_overflows_only_a_little() {
    let link = Link { bytes_per_s: 12.5e6, queue: ms(2), ..FAR };
    assert_fair(&beside_a_download(link, 1, ms(5000)), 0.05);
    let alone = utilisation(link, 1, ms(5000));
    assert!(alone > 0.45, "{alone}");
}

#[test]
fn a_local_network_stays_busy_despite_losses_and_small_buffers() {
    let small_buffer = Link { queue: Duration::from_micros(500), ..LOCAL };
    // The queue is a socket's default buffer of 208 KiB.
    let slow_receiver = Link { bytes_per_s: 500e6, queue: Duration::from_micros(425), ..LOCAL };
    let loopback = Link { ip: Ipv4Addr::LOCALHOST.into(), ..slow_receiver };
    for (link, count, length) in [
        (Link { loss: 0.05, ..LOCAL }, 1, ms(600)),
        (small_buffer, 1, ms(200)),
        (LOCAL, 6, ms(200)),
        (slow_receiver, 3, ms(100)),
        (loopback, 3, ms(100)),
    ] {
        let utilisation = utilisation(link, count, length);
        assert!(utilisation > 0.8, "{utilisation} with {count} streams on {link:?}");
    }
}

#[test]
fn the_first_megabyte_needs_no_slow_start_on_a_local_network() {
    let link = Link { bytes_per_s: 1250e6, rtt: ms(3), ..LOCAL };
    // Slow start would need five round trips after the handshake.
    let outcome = link.run(&streams(link, 1, Duration::ZERO).collect::<Vec<_>>(), 4 * link.rtt, SEED);
    assert!(outcome.delivered[0] > 1 << 20, "{outcome:?}");
}

#[test]
fn an_ecn_mark_lowers_the_floor_without_any_delay() {
    let now = Instant::now();
    let round = Round { rtt: FAR.rtt, delivered: 100_000, ..Round::new(now) };
    let mut controller =
        FlooredCubic { floor: 100_000, min_rtt: FAR.rtt, round, ..FlooredCubic::new(LocalFloor::OF_WHOLE, now, 1400) };
    assert!(controller.next_floor() > 100_000);
    controller.on_congestion_event(now, now, false, 0);
    assert!(controller.next_floor() < 100_000);
}

#[test]
fn persistent_congestion_leaves_a_window_of_two_packets() {
    let now = Instant::now();
    let mut controller = FlooredCubic::new(LocalFloor::OF_WHOLE, now, 1400);
    controller.on_congestion_event(now, now, true, 1400);
    assert_eq!(controller.window(), 2 * 1400);
}
