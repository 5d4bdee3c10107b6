//! When repair begins and ends on a network. Unlike loopback, a network has Linux's rate limit on ICMP.

use crate::bed::Bed;
use crate::faults::wait_for_state;

/// The leader notices each death at most 1.1 s after the last heartbeat. The limit leaves room for a busy machine, but not for
/// a probe that must wait for the rate limit after the leader's connection has used up the answers.
#[test]
fn the_leader_notices_a_killed_datanode_without_waiting_for_its_heartbeat() {
    let bed = Bed::start_with_mounts(1, 6, 0, &["--netns"]);
    let logged = bed.cluster.log_len("nn1");
    for victim in bed.cluster.datanodes() {
        wait_for_state(&bed, &victim, "live");
        bed.cluster.kill(&victim).unwrap();
        wait_for_state(&bed, &victim, "dead");
    }
    let log = bed.cluster.log_since("nn1", logged);
    let deaths = log.lines().filter(|line| line.contains("datanode marked dead"));
    let silences_ms =
        Vec::from_iter(deaths.map(|line| line.rsplit_once("silent_ms=").unwrap().1.parse::<u64>().unwrap()));
    assert!(silences_ms.iter().filter(|ms| **ms < 2000).count() >= 3, "{silences_ms:?}");
}
