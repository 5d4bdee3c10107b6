//! Queues the outcomes of orders until the leader has acknowledged a heartbeat that carried them.

use std::collections::VecDeque;

use dfs_proto::msg::groups::{GROUPS_MAX, GroupId};
use dfs_proto::msg::node::Outcome;
use dfs_proto::msg::session_journal::LeftRecords;
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::warn;

/// The most outcomes that wait for a leader. Beyond that the oldest are dropped, which is safe because digests and
/// repeated orders reveal the same facts again.
const PENDING_MAX: usize = 4096;

/// The most outcomes in one heartbeat. With reasons of ordinary length, they stay far below
/// `limits::CONTROL_FRAME_MAX`.
const CARRIED_MAX: usize = 512;

/// The most outcomes with journal records in one heartbeat. Each can take 50 KB.
const JOURNALS_CARRIED_MAX: usize = 8;

/// A reason is cut to this many bytes, so that a heartbeat's size is bounded.
const REASON_MAX: usize = 256;

/// The results of orders and the reports of damage that no leader has acknowledged yet.
#[derive(Default)]
pub struct Outcomes {
    queue: Mutex<Queue>,
    /// Answers that need a request of their own. They are sent once: the leader repeats an unanswered order.
    records: Mutex<Vec<LeftRecords>>,
    /// The number of the newest urgent outcome.
    pressing: watch::Sender<u64>,
}

#[derive(Default)]
struct Queue {
    pending: VecDeque<(u64, Outcome)>,
    last: u64,
    acknowledged: u64,
}

impl Outcomes {
    pub fn push_records(&self, left: LeftRecords) {
        let mut records = self.records.lock();
        if records.len() < JOURNALS_CARRIED_MAX {
            records.push(left);
        }
    }

    pub fn take_records(&self) -> Vec<LeftRecords> {
        std::mem::take(&mut self.records.lock())
    }

    /// Adds an outcome, unless the same one is waiting.
    pub fn push(&self, mut outcome: Outcome) {
        if let Outcome::CopyFailed { reason, .. }
        | Outcome::CompactionFailed { reason, .. }
        | Outcome::Bad { reason, .. }
        | Outcome::Encoded { fault: Some(reason), .. }
        | Outcome::StripeChecked { fault: Some(reason), .. }
        | Outcome::JournalEnded { fault: Some(reason), .. } = &mut outcome
        {
            reason.truncate(reason.floor_char_boundary(REASON_MAX));
        }
        let mut queue = self.queue.lock();
        if queue.pending.iter().any(|(_, waiting)| *waiting == outcome) {
            return;
        }
        if queue.pending.len() == PENDING_MAX {
            warn!("too many command results are waiting for a leader; dropping the oldest");
            queue.pending.pop_front();
        }
        queue.last += 1;
        let number = queue.last;
        let pressing = is_pressing(&outcome);
        queue.pending.push_back((number, outcome));
        drop(queue);
        if pressing {
            self.pressing.send_replace(number);
        }
    }

    /// Waits until an urgent outcome is unacknowledged.
    pub async fn pressing(&self) {
        // This fails only if the sender is dropped, and `self` owns the sender.
        let _ = self.pressing.subscribe().wait_for(|last| *last > self.queue.lock().acknowledged).await;
    }

    /// The outcomes for the next heartbeat, and the number of the last of them.
    pub fn pending(&self) -> (Vec<Outcome>, u64) {
        let queue = self.queue.lock();
        let mut journals = 0;
        let fits = |(_, outcome): &&(u64, Outcome)| {
            journals += usize::from(matches!(outcome, Outcome::JournalEnded { .. }));
            journals <= JOURNALS_CARRIED_MAX
        };
        let carried: Vec<_> = queue.pending.iter().take(CARRIED_MAX).take_while(fits).cloned().collect();
        let last = carried.last().map_or(0, |(number, _)| *number);
        (carried.into_iter().map(|(_, outcome)| outcome).collect(), last)
    }

    /// Records that a leader has received the outcomes up to this number.
    pub fn acknowledged(&self, number: u64) {
        let mut queue = self.queue.lock();
        queue.acknowledged = queue.acknowledged.max(number);
        while queue.pending.pop_front_if(|(waiting, _)| *waiting <= number).is_some() {}
    }
}

/// Whether an outcome is urgent, because the leader's next step depends on it. Deletions come in thousands, and nothing
/// waits for them. Failures are not urgent either: the leader repeats a failed order at once, so the wait for the next
/// heartbeat keeps it from retrying a full disk in a tight loop.
fn is_pressing(outcome: &Outcome) -> bool {
    !matches!(
        outcome,
        Outcome::Deleted { .. }
            | Outcome::Unwanted { .. }
            | Outcome::CopyFailed { .. }
            | Outcome::CompactionFailed { .. }
    )
}

/// One queue for each metadata group, so that a leader gets only the outcomes of its own chunks.
#[derive(Default)]
pub struct GroupOutcomes([Outcomes; GROUPS_MAX]);

impl GroupOutcomes {
    pub fn of(&self, group: GroupId) -> &Outcomes {
        &self.0[group.index()]
    }

    pub fn push_records(&self, left: LeftRecords) {
        self.of(GroupId::of_chunk(left.chunk)).push_records(left);
    }

    pub fn push(&self, outcome: Outcome) {
        let (Outcome::Copied { chunk, .. }
        | Outcome::CopyFailed { chunk, .. }
        | Outcome::Bad { chunk, .. }
        | Outcome::Verified { chunk, .. }
        | Outcome::Deleted { chunk, .. }
        | Outcome::Unwanted { chunk, .. }
        | Outcome::Short { chunk, .. }
        | Outcome::Compacted { chunk, .. }
        | Outcome::CompactionFailed { chunk, .. }
        | Outcome::JournalEnded { chunk, .. }
        | Outcome::Encoded { chunk, .. }
        | Outcome::Suspected { chunk, .. }
        | Outcome::Class { chunk, .. }
        | Outcome::StripeChecked { stripe: chunk, .. }) = outcome;
        self.of(GroupId::of_chunk(chunk)).push(outcome);
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::{ChunkId, Epoch};
    use futures::FutureExt;

    use super::*;

    fn deleted(chunk: u64) -> Outcome {
        Outcome::Deleted { chunk: ChunkId(chunk), epoch: Epoch(1) }
    }

    #[test]
    fn an_outcome_stays_until_the_heartbeat_that_carried_it_is_acknowledged() {
        let outcomes = Outcomes::default();
        outcomes.push(deleted(1));
        let (carried, number) = outcomes.pending();
        assert_eq!(carried, [deleted(1)]);
        outcomes.push(deleted(2));
        outcomes.push(deleted(2));
        outcomes.acknowledged(number);
        assert_eq!(outcomes.pending().0, [deleted(2)]);
        assert_eq!(outcomes.pending().0, [deleted(2)]);
    }

    #[test]
    fn what_the_leader_waits_for_is_pressing_until_it_has_heard_of_it() {
        let outcomes = Outcomes::default();
        let (chunk, epoch, reason) = (ChunkId(1), Epoch(1), "disk full".to_owned());
        outcomes.push(deleted(1));
        outcomes.push(Outcome::CopyFailed { chunk, epoch, reason, bad_sources: Vec::new() });
        assert_eq!(outcomes.pressing().now_or_never(), None, "it would be ordered again at once");
        outcomes.push(Outcome::Copied { chunk: ChunkId(2), epoch: Epoch(1), len: 5 });
        assert_eq!(outcomes.pressing().now_or_never(), Some(()));
        // Only the reply proves that a heartbeat has arrived.
        let (_, carried) = outcomes.pending();
        assert_eq!(outcomes.pressing().now_or_never(), Some(()));
        outcomes.acknowledged(carried);
        assert_eq!(outcomes.pressing().now_or_never(), None);
        outcomes.acknowledged(outcomes.pending().1);
        assert_eq!(outcomes.pressing().now_or_never(), None);
    }

    #[test]
    fn neither_the_queue_nor_a_reason_grows_without_bound() {
        let outcomes = Outcomes::default();
        (0..PENDING_MAX as u64 + 10).for_each(|chunk| outcomes.push(deleted(chunk)));
        assert_eq!(outcomes.pending().0[0], deleted(10));
        assert_eq!(outcomes.pending().0.len(), CARRIED_MAX);
        let outcomes = Outcomes::default();
        let left = |chunk| Outcome::JournalEnded { chunk, epoch: Epoch(1), records: Vec::new(), fault: None };
        (0..20).for_each(|chunk| outcomes.push(left(ChunkId(chunk))));
        assert_eq!(outcomes.pending().0.len(), JOURNALS_CARRIED_MAX);
        let outcomes = Outcomes::default();
        let (chunk, epoch, reason) = (ChunkId(1), Epoch(1), "ä".repeat(1000));
        outcomes.push(Outcome::Bad { chunk, epoch, reason: reason.clone() });
        outcomes.push(Outcome::CompactionFailed { chunk, epoch, reason });
        let (waiting, _) = outcomes.pending();
        assert_eq!(waiting.len(), 2);
        for outcome in waiting {
            let (Outcome::Bad { reason, .. } | Outcome::CompactionFailed { reason, .. }) = outcome else {
                panic!("another outcome")
            };
            assert!(reason.len() <= REASON_MAX);
        }
    }
}
