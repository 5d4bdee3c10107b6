//! Comparing what datanodes say they have with what the rows count, shard by shard.
//!
//! Heartbeats carry a digest per shard. One that differs for longer than orders need to arrive is asked
//! for in full; the report comes in pages and is put together here.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::node::ReplicaReport;
use parking_lot::Mutex;
use tokio::time::Instant;

/// For how long a digest must differ. A seal or a copy that has just been committed shows in the node's digest one
/// heartbeat later.
const PATIENCE: Duration = Duration::from_millis(500);
/// A digest whose difference keeps changing is asked for after so long. Usually the node is only a heartbeat behind a
/// stream of seals or deletions.
const BUSY_PATIENCE: Duration = Duration::from_secs(10);
/// Between two looks at a node's open replicas: each costs a row, and there may be thousands.
const OPEN_EVERY: Duration = Duration::from_secs(2);
/// After so long it is not only what has just changed that differs.
const LASTING: Duration = Duration::from_secs(30);
/// Shards asked for in one reply, so that a node that has lost much does not send everything at once.
const SHARDS_PER_REPLY: usize = 8;
/// Replicas of one shard that are put together: 256 shards of them are 256 million chunks on a node.
const REPORT_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct Reports(Mutex<HashMap<NodeId, Node>>);

struct Node {
    /// When it was looked last at its open replicas.
    open_looked_at: Option<Instant>,
    /// Per shard, while its digest differs.
    differing: Vec<Option<Differing>>,
    partial: Option<Partial>,
    /// Per shard: it has agreed with the rows, or its report was judged in safe mode.
    reported: Vec<bool>,
}

#[derive(Clone, Copy)]
struct Differing {
    since: Instant,
    /// When it was asked for last, or began to differ.
    asked: Instant,
    /// The XOR of the two digests in the last heartbeat, and since when it has had this value.
    difference: u64,
    steady_since: Instant,
}

struct Partial {
    shard: u16,
    next_page: u32,
    replicas: Vec<ReplicaReport>,
}

impl Default for Node {
    fn default() -> Self {
        Node {
            open_looked_at: None,
            differing: vec![None; DIGEST_SHARDS],
            partial: None,
            reported: vec![false; DIGEST_SHARDS],
        }
    }
}

impl Reports {
    /// Compares a heartbeat's digests with the rows' and returns the shards to ask for: those that have waited longest.
    /// Of a node that has lost a disk nearly all go on differing until its chunks are copied.
    /// `backed_up`: orders or commits are waiting that will change one side of the comparison.
    pub fn compare(&self, node: NodeId, said: &[u64], counted: &[u64], backed_up: bool, now: Instant) -> Vec<u16> {
        let mut nodes = self.0.lock();
        let Node { differing, reported, .. } = nodes.entry(node).or_default();
        for (shard, differs) in differing.iter_mut().enumerate() {
            let difference = said[shard] ^ counted[shard];
            if difference == 0 {
                (*differs, reported[shard]) = (None, true);
                continue;
            }
            let differs = differs.get_or_insert(Differing { since: now, asked: now, difference, steady_since: now });
            if backed_up || differs.difference != difference {
                (differs.difference, differs.steady_since) = (difference, now);
            }
        }
        let is_due = |differs: &Differing| {
            let is_steady = now.saturating_duration_since(differs.steady_since) >= PATIENCE;
            now.saturating_duration_since(differs.asked) >= if is_steady { PATIENCE } else { BUSY_PATIENCE }
        };
        let due = differing.iter_mut().enumerate().filter_map(|(shard, differs)| Some((shard, differs.as_mut()?)));
        let mut due: Vec<_> = due.filter(|(_, differs)| is_due(differs)).collect();
        due.sort_by_key(|(_, differs)| differs.asked);
        due.truncate(SHARDS_PER_REPLY);
        // Asked again only if it still differs as long again.
        due.iter_mut().for_each(|(_, differs)| differs.asked = now);
        due.into_iter().map(|(shard, _)| shard as u16).collect()
    }

    /// Notes that the rows now reflect the report of a shard.
    pub fn judged(&self, node: NodeId, shard: u16) {
        self.0.lock().entry(node).or_default().reported[usize::from(shard)] = true;
    }

    /// Whether this leader has compared every shard of the node with the rows.
    pub fn has_reported(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|node| !node.reported.contains(&false))
    }

    /// Whether to look again at the open replicas of a node, which no digest speaks of. Says so once.
    pub fn is_time_for_open(&self, node: NodeId, now: Instant) -> bool {
        let mut nodes = self.0.lock();
        let looked_at = &mut nodes.entry(node).or_default().open_looked_at;
        let is_time = looked_at.is_none_or(|at| now.saturating_duration_since(at) >= OPEN_EVERY);
        if is_time {
            *looked_at = Some(now);
        }
        is_time
    }

    /// Whether a shard's digest has differed in every heartbeat for long. Its node has lost something that nobody else has, or
    /// is given new chunks all the time: of any single replica that says nothing.
    pub fn goes_on_differing(&self, node: NodeId, shard: usize, now: Instant) -> bool {
        let nodes = self.0.lock();
        let differs = nodes.get(&node).and_then(|node| node.differing[shard]);
        differs.is_some_and(|differs| now.saturating_duration_since(differs.since) >= LASTING)
    }

    /// Takes in one page; returns the whole report, sorted by chunk, with the last one. Pages out of
    /// order drop what has come so far: the shard is asked for again.
    pub fn page(
        &self,
        node: NodeId,
        shard: u16,
        page: u32,
        last: bool,
        replicas: Vec<ReplicaReport>,
    ) -> Option<Vec<ReplicaReport>> {
        let mut nodes = self.0.lock();
        let partial = &mut nodes.entry(node).or_default().partial;
        if page == 0 {
            *partial = Some(Partial { shard, next_page: 0, replicas: Vec::new() });
        }
        let fits = partial.as_ref().is_some_and(|so_far| {
            so_far.shard == shard && so_far.next_page == page && so_far.replicas.len() + replicas.len() <= REPORT_MAX
        });
        if !fits {
            *partial = None;
            return None;
        }
        let so_far = partial.as_mut()?;
        so_far.next_page += 1;
        so_far.replicas.extend(replicas);
        if !last {
            return None;
        }
        let mut whole = partial.take()?.replicas;
        whole.sort_unstable_by_key(|replica| replica.chunk);
        whole.dedup_by_key(|replica| replica.chunk);
        Some(whole)
    }

    /// Forgets everything: another namenode compares now.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::{ChunkId, Epoch};

    fn replica(chunk: u64) -> ReplicaReport {
        ReplicaReport { chunk: ChunkId(chunk), epoch: Epoch(1), len: 1, sealed: true }
    }

    #[test]
    fn a_shard_is_asked_for_only_when_it_keeps_differing() {
        let reports = Reports::default();
        let (said, mut counted) = (vec![0; DIGEST_SHARDS], vec![0; DIGEST_SHARDS]);
        counted[7] = 1;
        let start = Instant::now();
        let compare =
            |counted: &[u64], after: Duration| reports.compare(NodeId(1), &said, counted, false, start + after);
        let just_before = PATIENCE - Duration::from_millis(1);
        assert!(compare(&counted, Duration::ZERO).is_empty());
        assert!(compare(&counted, just_before).is_empty());
        // In between they agree.
        assert!(compare(&said, PATIENCE).is_empty());
        assert!(compare(&counted, PATIENCE).is_empty());
        assert!(compare(&counted, PATIENCE + just_before).is_empty());
        assert_eq!(compare(&counted, 2 * PATIENCE), [7]);
        assert!(compare(&counted, 2 * PATIENCE + just_before).is_empty());
        assert_eq!(compare(&counted, 3 * PATIENCE), [7]);
    }

    #[test]
    fn all_shards_of_a_node_that_has_lost_a_disk_are_asked_for_in_turn() {
        let (reports, start) = (Reports::default(), Instant::now());
        let (said, counted) = (vec![0; DIGEST_SHARDS], vec![1; DIGEST_SHARDS]);
        let beats = (0..=DIGEST_SHARDS / SHARDS_PER_REPLY).map(|beat| start + 2 * PATIENCE * beat as u32);
        let mut asked: Vec<u16> =
            beats.flat_map(|now| reports.compare(NodeId(1), &said, &counted, false, now)).collect();
        asked.sort_unstable();
        assert!(asked.into_iter().eq(0..DIGEST_SHARDS as u16));
        assert!(reports.goes_on_differing(NodeId(1), 255, start + LASTING));
        assert!(!reports.goes_on_differing(NodeId(1), 255, start));
    }

    #[test]
    fn a_node_that_is_only_behind_its_orders_is_rarely_asked() {
        let asked_in_a_minute = |counted: fn(u64) -> u64, backed_up| {
            let (reports, start, said) = (Reports::default(), Instant::now(), vec![0; DIGEST_SHARDS]);
            let beat = |second: u64| {
                let mut digests = said.clone();
                digests[7] = counted(second);
                reports.compare(NodeId(1), &said, &digests, backed_up, start + Duration::from_secs(second)).len()
            };
            (0..=60).map(beat).sum::<usize>()
        };
        assert_eq!(asked_in_a_minute(|_| 1, false), 60);
        assert_eq!(asked_in_a_minute(|second| second + 1, false), 6);
        assert_eq!(asked_in_a_minute(|_| 1, true), 6);
    }

    #[test]
    fn pages_make_a_report_only_in_order_and_whole() {
        let reports = Reports::default();
        assert_eq!(reports.page(NodeId(1), 3, 0, false, vec![replica(259)]), None);
        assert_eq!(reports.page(NodeId(1), 3, 1, true, vec![replica(3)]), Some(vec![replica(3), replica(259)]));
        assert_eq!(reports.page(NodeId(1), 3, 0, false, vec![replica(259)]), None);
        assert_eq!(reports.page(NodeId(1), 3, 2, true, vec![replica(3)]), None);
        assert_eq!(reports.page(NodeId(1), 3, 1, true, vec![replica(3)]), None);
    }
}
