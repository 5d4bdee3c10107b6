//! Collects the journals of ended sessions from their replicas, and decides when the answers include every acknowledged
//! write. This is soft state: a new leader asks again, and gets the same answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfs_proto::msg::session_journal::LeftRecords;
use dfs_proto::{ChunkId, FoundRecord, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The leader repeats an unanswered order after this long, because it may have been lost.
const ORDER_AGAIN: Duration = Duration::from_secs(3);
/// A recovery that takes this long waits for a datanode or a disk; it normally takes one or two heartbeats.
const OVERDUE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Journals(Mutex<BTreeMap<ChunkId, Left>>);

#[derive(Default)]
struct Left {
    since: Option<Instant>,
    ordered: BTreeMap<NodeId, Instant>,
    answers: BTreeMap<NodeId, JournalAnswer>,
    /// The datanodes that have a replica which the chunk's row does not count.
    uncounted: BTreeSet<NodeId>,
    /// For a session's journal: the encoded steps, by the number of their record. All replicas have the same ones.
    steps: BTreeMap<u64, Vec<u8>>,
}

/// The records in one datanode's replica, which accepts no more appends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalAnswer {
    pub records: Vec<FoundRecord>,
    /// The replica has no other records.
    pub whole: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Collected {
    /// The answers are not enough yet. Send the order to these datanodes; the list is empty if none is due.
    Ask(Vec<NodeId>),
    /// Every record that may have let an `fsync` return, and possibly more. If no other datanode can answer, the
    /// longest sequence of records that is left.
    All(Vec<FoundRecord>),
}

impl Journals {
    /// Clears the state for a new term.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Records a datanode's answer. Ignores it if the datanode was not asked in this term.
    pub fn answered(&self, chunk: ChunkId, node: NodeId, answer: JournalAnswer) {
        if let Some(left) = self.0.lock().get_mut(&chunk)
            && left.ordered.contains_key(&node)
        {
            left.answers.insert(node, answer);
        }
    }

    /// As `answered`, for a session's journal.
    pub fn records_left(&self, node: NodeId, LeftRecords { chunk, records, is_whole }: LeftRecords) {
        if let Some(left) = self.0.lock().get_mut(&chunk)
            && left.ordered.contains_key(&node)
            && !left.answers.contains_key(&node)
        {
            let headers = records.iter().map(|(found, _)| found.clone()).collect();
            left.answers.insert(node, JournalAnswer { records: headers, whole: is_whole });
            left.steps.extend(records.into_iter().map(|(found, steps)| (found.record.version, steps)));
        }
    }

    /// Notes an uncounted replica, if the chunk is a journal that waits for its replay.
    pub fn found_on(&self, chunk: ChunkId, node: NodeId) {
        if let Some(left) = self.0.lock().get_mut(&chunk)
            && left.uncounted.insert(node)
        {
            // Its disk may have answered on another datanode, and must not count twice.
            left.answers.clear();
            left.ordered.clear();
        }
    }

    /// The replicas to ask. If the writer has dropped none, an uncounted one is on a disk that has moved, and takes the place
    /// of a counted one that `is_away`. Otherwise it may lack records, and is only asked as well.
    pub fn holders(
        &self,
        chunk: ChunkId,
        counted: &[NodeId],
        has_dropped: bool,
        is_away: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let (journals, mut holders) = (self.0.lock(), counted.to_vec());
        let Some(left) = journals.get(&chunk) else { return holders };
        let is_vacant = |node: &NodeId| counted.contains(node) && !left.answers.contains_key(node) && is_away(*node);
        for &node in left.uncounted.iter().filter(|node| !counted.contains(node)) {
            match holders.iter().position(is_vacant) {
                Some(_) if has_dropped => holders.push(node),
                Some(at) => holders[at] = node,
                None => {}
            }
        }
        holders
    }

    pub fn steps(&self, chunk: ChunkId, number: u64) -> Option<Vec<u8>> {
        self.0.lock().get(&chunk)?.steps.get(&number).cloned()
    }

    /// The state of recovery for a journal on `replicas`, of which `required` have synced every acknowledged write.
    /// Datanodes that are `gone` will never answer.
    pub fn collected(
        &self,
        chunk: ChunkId,
        replicas: &[NodeId],
        required: usize,
        gone: &dyn Fn(NodeId) -> bool,
        now: Instant,
    ) -> Collected {
        let mut journals = self.0.lock();
        let left = journals.entry(chunk).or_default();
        left.since.get_or_insert(now);
        let answers = || replicas.iter().filter_map(|node| left.answers.get(node));
        // With enough complete answers, one of them is from a replica that synced the last acknowledged write. All
        // replicas have prefixes of the same records.
        let whole = answers().filter(|answer| answer.whole).count();
        let nobody_left = replicas.iter().all(|node| left.answers.contains_key(node) || gone(*node));
        if whole + required > replicas.len() || nobody_left {
            let longest = answers().max_by_key(|answer| answer.records.last().map(FoundRecord::end));
            return Collected::All(longest.map(|answer| answer.records.clone()).unwrap_or_default());
        }
        let due = |node: &&NodeId| {
            let ordered = left.ordered.get(node);
            !left.answers.contains_key(node)
                && ordered.is_none_or(|at| now.saturating_duration_since(*at) >= ORDER_AGAIN)
        };
        let due: Vec<NodeId> = replicas.iter().filter(due).copied().collect();
        left.ordered.extend(due.iter().map(|node| (*node, now)));
        Collected::Ask(due)
    }

    pub fn is_overdue(&self, chunk: ChunkId, now: Instant) -> bool {
        let since = self.0.lock().get(&chunk).and_then(|left| left.since);
        since.is_some_and(|since| now.saturating_duration_since(since) >= OVERDUE)
    }

    /// Drops the state of a journal that has ended.
    pub fn ended(&self, chunk: ChunkId) {
        self.0.lock().remove(&chunk);
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::{JournalRecord, Timestamp};

    use super::*;

    const CHUNK: ChunkId = ChunkId(5);

    #[test]
    fn a_moved_replica_replaces_an_absent_one_unless_the_writer_may_have_dropped_it() {
        let (journals, [dead, live, new]) = (Journals::default(), [1, 2, 3].map(NodeId));
        journals.collected(CHUNK, &[dead, live], 1, &|_| false, Instant::now());
        journals.found_on(CHUNK, new);
        assert_eq!(journals.holders(CHUNK, &[dead, live], false, |node| node == dead), [new, live]);
        assert_eq!(journals.holders(CHUNK, &[dead, live], true, |node| node == dead), [dead, live, new]);
        assert_eq!(journals.holders(CHUNK, &[dead, live], false, |_| false), [dead, live]);
    }
    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn records(count: u32) -> Vec<FoundRecord> {
        let record = JournalRecord { version: 1, mtime: Timestamp::default(), ranges: vec![(0, 10)] };
        (0..count).map(|number| FoundRecord { record: record.clone(), at: 100 * number }).collect()
    }

    fn answer(count: u32, whole: bool) -> JournalAnswer {
        JournalAnswer { records: records(count), whole }
    }

    #[test]
    fn as_many_answers_are_enough_as_meet_every_set_that_may_have_been_acknowledged_something() {
        let (journals, start) = (Journals::default(), Instant::now());
        let collected = |required, now| journals.collected(CHUNK, &NODES, required, &|_| false, now);
        journals.answered(CHUNK, NODES[0], answer(9, true));
        assert_eq!(collected(2, start), Collected::Ask(NODES.to_vec()), "what nobody asked for does not count");
        journals.answered(CHUNK, NODES[0], answer(1, true));
        assert_eq!(collected(2, start), Collected::Ask(vec![]));
        assert_eq!(collected(2, start + ORDER_AGAIN), Collected::Ask(NODES[1..].to_vec()));
        assert_eq!(collected(3, start), Collected::All(records(1)), "where all have to sync, one has everything");
        journals.answered(CHUNK, NODES[2], answer(3, true));
        assert_eq!(collected(2, start), Collected::All(records(3)));
        assert_eq!(collected(1, start), Collected::Ask(vec![]), "where one is enough, only all know it");
        journals.ended(CHUNK);
        assert_eq!(collected(2, start), Collected::Ask(NODES.to_vec()));
    }

    #[test]
    fn a_damaged_replica_is_asked_and_not_relied_upon() {
        let (journals, start) = (Journals::default(), Instant::now());
        let collected = |gone: &dyn Fn(NodeId) -> bool| journals.collected(CHUNK, &NODES, 2, gone, start);
        collected(&|_| false);
        journals.answered(CHUNK, NODES[0], answer(4, false));
        journals.answered(CHUNK, NODES[1], answer(2, true));
        assert_eq!(collected(&|_| false), Collected::Ask(vec![]));
        assert_eq!(collected(&|node| node == NODES[2]), Collected::All(records(4)), "nothing better will come");
        journals.answered(CHUNK, NODES[2], answer(3, true));
        assert_eq!(collected(&|_| false), Collected::All(records(4)));
    }
}
