//! The authorities that running holders have reported. Several processes can share a key, so its lowest report counts.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::rotation::Generations;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A running client checks in every 5 s, and may miss one turn.
const KEPT: Duration = Duration::from_secs(12);

/// Two reports for each connection that a namenode serves.
const REPORTS_MAX: usize = 32_768;

#[derive(Default)]
pub struct CheckIns(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    /// No report since this time is missing.
    since: Option<Instant>,
    reports: BTreeMap<(NodeId, Generations), Instant>,
}

impl CheckIns {
    pub fn clear(&self) {
        *self.0.lock() = Recent::default();
    }

    pub fn note(&self, id: NodeId, generations: Generations, now: Instant) {
        let mut recent = self.0.lock();
        if recent.reports.len() >= REPORTS_MAX {
            *recent = Recent::default();
        }
        recent.since.get_or_insert(now);
        recent.reports.insert((id, generations), now);
    }

    /// The lowest recent report of each holder, and whether every running holder has had time to report.
    pub fn lowest(&self, now: Instant) -> (BTreeMap<NodeId, Generations>, bool) {
        let mut recent = self.0.lock();
        recent.reports.retain(|_, at| now < *at + KEPT);
        let mut lowest = BTreeMap::new();
        for (id, generations) in recent.reports.keys() {
            lowest.entry(*id).or_insert(*generations);
        }
        (lowest, recent.since.is_some_and(|since| now >= since + KEPT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_lags_is_not_hidden_by_another_with_the_same_key() {
        let (check_ins, key, start) = (CheckIns::default(), NodeId(7), Instant::now());
        check_ins.note(key, Generations::FIRST, start);
        check_ins.note(key, Generations::only(2), start + KEPT / 2);
        assert_eq!(check_ins.lowest(start + KEPT / 2), ([(key, Generations::FIRST)].into(), false));
        assert_eq!(check_ins.lowest(start + KEPT), ([(key, Generations::only(2))].into(), true));
    }
}
