//! The datanodes' answers to compaction orders. This is soft state: a new leader asks again, and gets the same answers.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::msg::admin::CompactionStatus;
use dfs_proto::{ChunkId, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The leader repeats an unanswered order after this long, because it may have been lost. A datanode that is working on
/// it ignores the repetition.
const ORDER_AGAIN: Duration = Duration::from_secs(20);
/// A compaction that takes longer is abandoned. This allows for a copy from slow sources, plus the 30 s for which a
/// datanode may pause in favour of its clients.
const DEADLINE: Duration = Duration::from_secs(150);

#[derive(Default)]
pub struct Compactions(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    chunks: BTreeMap<ChunkId, Compaction>,
    done: u64,
    freed_bytes: u64,
}

struct Compaction {
    since: Instant,
    ordered: BTreeMap<NodeId, Instant>,
    /// For each datanode, the hash of the chunk that it has written, or the reason why it failed.
    answers: BTreeMap<NodeId, Result<u64, String>>,
}

/// The next step for a compaction's target chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// Order these datanodes to write the chunk. The list is empty if all of them are working on it.
    Order(Vec<NodeId>),
    /// All datanodes have written the chunk, with the same hash.
    Complete,
    GiveUp(String),
}

impl Compactions {
    /// Clears the state for a new term.
    pub fn clear(&self) {
        *self.0.lock() = Inner::default();
    }

    /// Records a datanode's answer. Ignores it if the datanode was not asked in this term.
    pub fn answered(&self, chunk: ChunkId, node: NodeId, answer: Result<u64, String>) {
        if let Some(compaction) = self.0.lock().chunks.get_mut(&chunk)
            && compaction.ordered.contains_key(&node)
        {
            compaction.answers.insert(node, answer);
        }
    }

    /// The next step for the chunk that `nodes` must write. The datanodes in the result count as ordered from now on.
    pub fn next(&self, chunk: ChunkId, nodes: &[NodeId], now: Instant) -> Next {
        let mut inner = self.0.lock();
        let compaction = inner.chunks.entry(chunk).or_insert_with(|| Compaction {
            since: now,
            ordered: BTreeMap::new(),
            answers: BTreeMap::new(),
        });
        let failure = compaction.answers.iter().find_map(|(node, answer)| answer.as_ref().err().map(|why| (node, why)));
        if let Some((node, why)) = failure {
            return Next::GiveUp(format!("node {node}: {why}"));
        }
        let hashes: Vec<u64> =
            nodes.iter().filter_map(|node| compaction.answers.get(node)?.as_ref().ok().copied()).collect();
        if hashes.windows(2).any(|pair| pair[0] != pair[1]) {
            return Next::GiveUp("the target datanodes produced different data".into());
        }
        if hashes.len() == nodes.len() {
            return Next::Complete;
        }
        if now.saturating_duration_since(compaction.since) >= DEADLINE {
            return Next::GiveUp(format!("not finished after {} s", DEADLINE.as_secs()));
        }
        let due = |node: &NodeId| {
            let ordered = compaction.ordered.get(node);
            !compaction.answers.contains_key(node)
                && ordered.is_none_or(|at| now.saturating_duration_since(*at) >= ORDER_AGAIN)
        };
        let due: Vec<NodeId> = nodes.iter().copied().filter(due).collect();
        compaction.ordered.extend(due.iter().map(|node| (*node, now)));
        Next::Order(due)
    }

    /// Ends a compaction. If it succeeded, `freed_bytes` is the length of the deleted sources minus that of the new
    /// chunk, for one replica.
    pub fn ended(&self, chunk: ChunkId, freed_bytes: Option<u64>) {
        let mut inner = self.0.lock();
        inner.chunks.remove(&chunk);
        inner.done += u64::from(freed_bytes.is_some());
        inner.freed_bytes += freed_bytes.unwrap_or(0);
    }

    pub fn status(&self) -> CompactionStatus {
        let inner = self.0.lock();
        CompactionStatus { under_way: inner.chunks.len() as u64, done: inner.done, freed_bytes: inner.freed_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: ChunkId = ChunkId(5);
    const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

    #[test]
    fn a_chunk_is_complete_when_all_its_nodes_have_the_same() {
        let (all, start) = (Compactions::default(), Instant::now());
        all.answered(CHUNK, NODES[0], Ok(7));
        assert_eq!(all.next(CHUNK, &NODES, start), Next::Order(NODES.to_vec()), "what nobody asked for does not count");
        assert_eq!(all.next(CHUNK, &NODES, start), Next::Order(vec![]));
        all.answered(CHUNK, NODES[0], Ok(7));
        all.answered(CHUNK, NodeId(3), Err("nobody asked it".into()));
        assert_eq!(all.next(CHUNK, &NODES, start + ORDER_AGAIN), Next::Order(vec![NODES[1]]));
        all.answered(CHUNK, NODES[1], Ok(7));
        assert_eq!(all.next(CHUNK, &NODES, start + DEADLINE), Next::Complete);
        all.ended(CHUNK, Some(100));
        assert_eq!(all.status(), CompactionStatus { under_way: 0, done: 1, freed_bytes: 100 });
    }

    #[test]
    fn a_failure_a_difference_and_a_long_wait_end_it() {
        let (all, start) = (Compactions::default(), Instant::now());
        let begin = |chunk| all.next(ChunkId(chunk), &NODES, start);
        for chunk in [1, 2, 3] {
            begin(chunk);
        }
        all.answered(ChunkId(1), NODES[0], Err("disk full".into()));
        all.answered(ChunkId(2), NODES[0], Ok(7));
        all.answered(ChunkId(2), NODES[1], Ok(8));
        let text = |chunk, now| match all.next(ChunkId(chunk), &NODES, now) {
            Next::GiveUp(why) => why,
            other => panic!("{other:?}"),
        };
        assert_eq!(text(1, start), "node 1: disk full");
        assert_eq!(text(2, start), "the target datanodes produced different data");
        assert_eq!(text(3, start + DEADLINE), "not finished after 150 s");
        all.ended(ChunkId(1), None);
        assert_eq!(all.status(), CompactionStatus { under_way: 2, done: 0, freed_bytes: 0 });
        assert_eq!(begin(1), Next::Order(NODES.to_vec()), "it would be asked for anew");
    }
}
