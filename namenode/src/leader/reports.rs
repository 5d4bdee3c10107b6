//! Compares the replicas that datanodes report with those in the rows, shard by shard.
//!
//! Heartbeats carry one digest for each shard. If a digest differs for longer than orders need to arrive, the leader
//! asks for a full report of that shard. This module assembles the report from its pages.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::msg::node::ReplicaReport;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a digest must differ before the leader asks for a report. A seal or a copy that has just been committed
/// shows in the datanode's digest one heartbeat later.
const PATIENCE: Duration = Duration::from_millis(500);
/// The same wait for a digest whose difference keeps changing. Usually the datanode is only one heartbeat behind a
/// stream of seals or deletions.
const BUSY_PATIENCE: Duration = Duration::from_secs(10);
/// The interval between checks of a datanode's open replicas. Each costs a row lookup, and there may be thousands.
const OPEN_EVERY: Duration = Duration::from_secs(2);
/// Recent changes do not explain a difference that lasts this long.
const LASTING: Duration = Duration::from_secs(30);
/// The most shards requested in one reply, so that a datanode that has lost much does not send everything at once.
const SHARDS_PER_REPLY: usize = 8;
/// The most replicas in the report of one shard. With 256 shards, this allows 256 million chunks on a datanode.
const REPORT_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct Reports(Mutex<HashMap<NodeId, Node>>);

struct Node {
    /// When its open replicas were last checked.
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
    /// When the report was last requested, or when the digest began to differ.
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
    /// Compares a heartbeat's digests with those of the rows, and returns the shards to request: those that have waited
    /// longest. After a datanode loses a disk, nearly all its shards keep differing until the chunks are copied.
    /// `backed_up` means that pending orders or commits will change one side of the comparison.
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
        // The shard is requested again only if it still differs after another such wait.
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

    /// Whether it is time to check a datanode's open replicas, which no digest covers. Returns true once for each
    /// interval.
    pub fn is_time_for_open(&self, node: NodeId, now: Instant) -> bool {
        let mut nodes = self.0.lock();
        let looked_at = &mut nodes.entry(node).or_default().open_looked_at;
        let is_time = looked_at.is_none_or(|at| now.saturating_duration_since(at) >= OPEN_EVERY);
        if is_time {
            *looked_at = Some(now);
        }
        is_time
    }

    /// Whether a shard's digest has differed in every heartbeat for a long time. The datanode has then lost a chunk
    /// that has no other replica, or keeps getting new chunks. In either case, the difference says nothing about any
    /// single replica.
    pub fn goes_on_differing(&self, node: NodeId, shard: usize, now: Instant) -> bool {
        let nodes = self.0.lock();
        let differs = nodes.get(&node).and_then(|node| node.differing[shard]);
        differs.is_some_and(|differs| now.saturating_duration_since(differs.since) >= LASTING)
    }

    /// Adds one page, and returns the whole report, sorted by chunk, after the last page. A page that is out of order
    /// discards the earlier ones, and the shard is requested again.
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
        let earlier = partial.take();
        let mut so_far = if page == 0 { Partial { shard, next_page: 0, replicas: Vec::new() } } else { earlier? };
        if so_far.shard != shard || so_far.next_page != page || so_far.replicas.len() + replicas.len() > REPORT_MAX {
            return None;
        }
        so_far.next_page += 1;
        so_far.replicas.extend(replicas);
        if !last {
            *partial = Some(so_far);
            return None;
        }
        let mut whole = so_far.replicas;
        whole.sort_unstable_by_key(|replica| replica.chunk);
        whole.dedup_by_key(|replica| replica.chunk);
        Some(whole)
    }

    /// Clears the state, because the leader has changed.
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
