//! Detects datanodes whose sync latency is much higher than that of the others. This is soft state, built from the
//! heartbeats.
//!
//! A failing disk or an overloaded machine often reports no error. Instead, every sync takes a hundred times longer,
//! and so does every write chain and every `fsync` that involves it. What counts as slow depends on the hardware, so
//! each datanode is compared with the others at the same time. If all are slow, none counts as slow.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::node::SyncLatency;
use tokio::time::Instant;

/// The fewest syncs in the last ten seconds that allow a conclusion.
const SYNCS_MIN: u32 = 8;
/// How many other datanodes must have synced as often. With two, a single fast datanode does not make all others look
/// slow.
const OTHERS_MIN: usize = 2;
/// The median is taken from a sample of this size, so that a heartbeat costs no more in a large cluster.
const OTHERS_MAX: usize = 64;
/// A sync within this many milliseconds is never slow, however fast the others are.
const QUICK_MS: u32 = 100;
/// A datanode is slow if its syncs take this many times as long as the median of the others.
const FACTOR: u32 = 8;
/// A slow datanode gets nothing to sync, and so cannot show that it has recovered. Placement tries it again after this
/// long.
const PROBATION: Duration = Duration::from_secs(60);
/// Slow syncs this long ago say nothing about the present ones.
const FORGOTTEN: Duration = Duration::from_secs(600);

/// What the leader has just concluded about a datanode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    /// Placement avoids it from now on. The cause may be one burst of slow syncs.
    Avoided,
    /// Its syncs were slow at every measurement for `PROBATION` or longer, so an operator should know.
    StaysSlow,
}

#[derive(Clone, Copy)]
struct Laggard {
    /// The last slow measurement.
    last: Instant,
    /// The first of the slow measurements since the last normal one.
    since: Option<Instant>,
}

/// The datanodes whose syncs have been slow.
#[derive(Default)]
pub struct Laggards(HashMap<NodeId, Laggard>);

impl Laggards {
    /// Records the sync latency of one datanode. `others` are those of the other datanodes with a recent heartbeat.
    pub fn take_in(
        &mut self,
        node: NodeId,
        sync_latency: SyncLatency,
        others: impl Iterator<Item = SyncLatency>,
        now: Instant,
    ) -> Option<Finding> {
        if !lags(sync_latency, others)? {
            self.0.entry(node).and_modify(|laggard| laggard.since = None);
            return None;
        }
        let (was_avoided, stayed_slow) = (self.is_avoided(node, now), self.stays_slow(node, now));
        let recent = self.0.get(&node).filter(|laggard| now < laggard.last + FORGOTTEN);
        let since = recent.and_then(|laggard| laggard.since).unwrap_or(now);
        self.0.insert(node, Laggard { last: now, since: Some(since) });
        match self.stays_slow(node, now) {
            true => (!stayed_slow).then_some(Finding::StaysSlow),
            false => (!was_avoided).then_some(Finding::Avoided),
        }
    }

    pub fn is_avoided(&self, node: NodeId, now: Instant) -> bool {
        self.0.get(&node).is_some_and(|laggard| now < laggard.last + PROBATION)
    }

    pub fn stays_slow(&self, node: NodeId, now: Instant) -> bool {
        let has_lasted = |laggard: &Laggard| laggard.since.is_some_and(|since| laggard.last >= since + PROBATION);
        self.is_avoided(node, now) && self.0.get(&node).is_some_and(has_lasted)
    }

    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

/// `None` if the datanode or the others have synced too rarely to tell.
fn lags(sync_latency: SyncLatency, others: impl Iterator<Item = SyncLatency>) -> Option<bool> {
    let enough = |sync_latency: &SyncLatency| sync_latency.syncs >= SYNCS_MIN;
    if !enough(&sync_latency) {
        return None;
    }
    if sync_latency.sync_ms < QUICK_MS {
        return Some(false);
    }
    let mut others: Vec<u32> =
        others.filter(enough).map(|sync_latency| sync_latency.sync_ms).take(OTHERS_MAX).collect();
    if others.len() < OTHERS_MIN {
        return None;
    }
    others.sort_unstable();
    let median = others[others.len() / 2];
    Some(sync_latency.sync_ms >= median.saturating_mul(FACTOR))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sync_latency(sync_ms: u32) -> SyncLatency {
        SyncLatency { syncs: 20, sync_ms }
    }

    fn lags(sync_latency: SyncLatency, others: impl Iterator<Item = SyncLatency>) -> bool {
        super::lags(sync_latency, others) == Some(true)
    }

    #[test]
    fn a_node_is_slow_only_beside_others_that_are_not() {
        assert!(lags(sync_latency(300), [sync_latency(3), sync_latency(5), sync_latency(4)].into_iter()));
        assert!(!lags(sync_latency(90), [sync_latency(1), sync_latency(1)].into_iter()), "quick enough");
        assert!(!lags(sync_latency(300), [sync_latency(150), sync_latency(200)].into_iter()), "all datanodes are slow");
        assert!(
            lags(sync_latency(300), [sync_latency(3), sync_latency(310), sync_latency(4)].into_iter()),
            "another slow one excuses nobody"
        );
        assert!(!lags(sync_latency(300), [sync_latency(3)].into_iter()), "too few to compare with");
        let idle = SyncLatency { syncs: 1, sync_ms: 1 };
        assert!(!lags(sync_latency(300), [sync_latency(3), idle].into_iter()), "what hardly syncs is no measure");
        assert!(
            !lags(SyncLatency { syncs: 2, sync_ms: 300 }, [sync_latency(3), sync_latency(3)].into_iter()),
            "two syncs are no pattern"
        );
    }

    #[test]
    fn a_heartbeat_looks_at_a_bounded_number_of_other_nodes() {
        for (sync_ms, expected) in [(5, 0), (300, OTHERS_MAX)] {
            let mut visited = 0;
            lags(sync_latency(sync_ms), std::iter::repeat_n(sync_latency(3), 1000).inspect(|_| visited += 1));
            assert_eq!(visited, expected);
        }
    }

    const NODE: NodeId = NodeId(7);

    /// What the leader concludes from measurements, each given with its second. Also whether the datanode stays slow.
    fn findings(measured: impl IntoIterator<Item = (u64, SyncLatency)>) -> (Vec<Finding>, bool) {
        let (mut laggards, start) = (Laggards::default(), Instant::now());
        let (mut found, mut now) = (Vec::new(), start);
        for (second, own) in measured {
            now = start + Duration::from_secs(second);
            found.extend(laggards.take_in(NODE, own, [sync_latency(1), sync_latency(2)].into_iter(), now));
        }
        (found, laggards.stays_slow(NODE, now))
    }

    #[test]
    fn a_slow_datanode_is_avoided_for_a_while() {
        let (mut laggards, start) = (Laggards::default(), Instant::now());
        laggards.take_in(NODE, sync_latency(300), [sync_latency(1), sync_latency(2)].into_iter(), start);
        assert!(laggards.is_avoided(NODE, start + PROBATION / 2));
        assert!(!laggards.is_avoided(NODE, start + PROBATION));
    }

    #[test]
    fn bursts_of_slow_syncs_are_not_reported() {
        assert_eq!(findings((0..30).map(|second| (second, sync_latency(300)))), (vec![Finding::Avoided], false));
        let twice = (vec![Finding::Avoided; 2], false);
        assert_eq!(
            findings([(0, sync_latency(300)), (65, sync_latency(5)), (70, sync_latency(300))]),
            twice,
            "it recovered in between"
        );
        assert_eq!(findings([(0, sync_latency(300)), (3600, sync_latency(300))]), twice);
    }

    #[test]
    fn a_datanode_that_is_still_slow_when_it_is_tried_again_is_reported_until_it_recovers() {
        let again =
            [(0, sync_latency(300)), (30, SyncLatency::default()), (65, sync_latency(300)), (66, sync_latency(300))];
        assert_eq!(findings(again), (vec![Finding::Avoided, Finding::StaysSlow], true));
        assert!(!findings(again.into_iter().chain([(80, sync_latency(5))])).1);
    }
}
