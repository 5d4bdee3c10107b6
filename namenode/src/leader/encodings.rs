//! What datanodes have answered about stripes that are encoding. Soft state: a new leader asks again.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_proto::{ChunkId, NodeId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// An unanswered order is repeated after this long, because it may have been lost. A datanode that is working on it
/// ignores the repetition.
const ORDER_AGAIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Task {
    /// Writing this parity chunk.
    Encode(ChunkId),
    /// Verifying this stripe.
    Check(ChunkId),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The caller is to send the order now.
    Due,
    Running,
    /// With the hashes of the members, after a check.
    Done(Vec<u64>),
    Failed(String),
}

#[derive(Default)]
pub struct Encodings {
    tasks: Mutex<BTreeMap<Task, Ordered>>,
    /// Why due chunks cannot be encoded, as of the last pass.
    pub blocked: Mutex<Option<String>>,
    /// Wakes the worker.
    pub wanted: Notify,
}

struct Ordered {
    stripe: ChunkId,
    node: NodeId,
    at: Instant,
    answer: Option<Progress>,
}

impl Encodings {
    /// The state of a task of `stripe` on `node`. After `Due` it counts as ordered.
    pub fn poll(&self, stripe: ChunkId, task: Task, node: NodeId, now: Instant) -> Progress {
        let mut tasks = self.tasks.lock();
        match tasks.get(&task) {
            Some(Ordered { answer: Some(answer), .. }) => answer.clone(),
            Some(ordered) if now.saturating_duration_since(ordered.at) < ORDER_AGAIN => Progress::Running,
            _ => {
                tasks.insert(task, Ordered { stripe, node, at: now, answer: None });
                Progress::Due
            }
        }
    }

    /// Ignores an answer from a datanode that was not asked.
    pub fn answered(&self, task: Task, node: NodeId, hashes: Vec<u64>, fault: Option<String>) {
        if let Some(ordered) = self.tasks.lock().get_mut(&task).filter(|ordered| ordered.node == node) {
            ordered.answer = Some(fault.map_or(Progress::Done(hashes), Progress::Failed));
            self.wanted.notify_one();
        }
    }

    /// Forgets the tasks of all other stripes.
    pub fn keep_only(&self, stripes: &[ChunkId]) {
        self.tasks.lock().retain(|_, ordered| stripes.contains(&ordered.stripe));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_repeated_until_its_own_datanode_answers() {
        let (encodings, stripe, now) = (Encodings::default(), ChunkId(5), Instant::now());
        let poll = |at| encodings.poll(stripe, Task::Check(stripe), NodeId(1), at);
        assert_eq!([poll(now), poll(now), poll(now + ORDER_AGAIN)], [Progress::Due, Progress::Running, Progress::Due]);
        encodings.answered(Task::Check(stripe), NodeId(2), vec![1], None);
        encodings.answered(Task::Encode(stripe), NodeId(1), vec![], None);
        assert_eq!(poll(now), Progress::Running);
        encodings.answered(Task::Check(stripe), NodeId(1), vec![7], None);
        assert_eq!(poll(now), Progress::Done(vec![7]));
        encodings.keep_only(&[]);
        assert_eq!(poll(now), Progress::Due);
    }
}
