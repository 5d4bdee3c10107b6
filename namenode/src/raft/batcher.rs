//! Group commit: proposals that arrive while one entry is in flight share the next entry.
//!
//! openraft appends one entry at a time and waits for its flush, so throughput is commands per entry times flushes per
//! second. One task drains the queue into one entry, waits until that is applied, and gives each proposer its outcome.
//! It never waits for more proposals to arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dfs_meta::{Command, Outcome, StampedCommand};
use dfs_proto::codec;
use dfs_proto::limits::RAFT_FRAME_MAX;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::clock::Clock;
use super::node::{ProposeError, write_error};
use super::types::{Batch, Raft};
use crate::monitoring::events::RAFT;

/// The most queued proposals. More means that the disk or the quorum cannot keep up, so new proposals are refused at
/// once and do not wait for a deadline.
const QUEUE: usize = 8192;
/// The most commands in one entry.
const COMMANDS_MAX: usize = 1000;
/// The most bytes of encoded commands in one entry. A larger command gets an entry of its own.
const BYTES_MAX: usize = 1 << 20;
/// The largest encoded command. With its entry's envelope, it must fit into one Raft message. A leader whose log had an
/// entry that no follower accepts would lose the leadership, and so would the next one.
const COMMAND_MAX: usize = RAFT_FRAME_MAX - (64 << 10);

/// A guard that must live until the outcome of a proposal is known. The batcher's task then drops it.
pub type Kept = Box<dyn Send>;

struct Proposal {
    command: Command,
    kept: Option<Kept>,
    reply: oneshot::Sender<Result<Outcome, ProposeError>>,
}

#[derive(Clone)]
pub struct Batcher {
    queue: mpsc::Sender<Proposal>,
    /// The number of live `Pause` guards.
    pauses: Arc<AtomicUsize>,
}

/// A guard that makes the batcher refuse proposals.
pub struct Pause(Arc<AtomicUsize>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Batcher {
    /// Starts the task, which ends when the last handle is dropped. `applied_term` is the term of the last entry
    /// applied here.
    ///
    /// openraft answers a proposal when its entry is applied here, or when another leader's entries replace it. If a
    /// snapshot from that leader arrives instead, the answer never comes. That would block this proposal and all later
    /// ones forever, even after this node leads again. So the wait also ends when an entry of a later term is applied:
    /// by then, every entry of this term is applied or lost.
    pub fn start(raft: Raft, clock: Clock, applied_term: watch::Receiver<u64>) -> Batcher {
        let write = move |batch| {
            let (raft, mut applied_term) = (raft.clone(), applied_term.clone());
            async move {
                let (term, began) = (raft.metrics().borrow().current_term, Instant::now());
                tokio::select! {
                    // Prefer the real answer if there is one.
                    biased;
                    written = raft.client_write(batch) => {
                        let outcomes = written.map_err(write_error)?.data.each;
                        RAFT.commit.record(began.elapsed());
                        Ok(outcomes)
                    }
                    // The channel closes when Raft stops, which also ends the write.
                    Ok(_) = applied_term.wait_for(|applied| *applied > term) => Err(ProposeError::Overtaken),
                }
            }
        };
        Batcher::start_with(write, clock)
    }

    /// `write` returns an outcome for each command when its batch is applied. It fails when the batch can no longer be
    /// applied while this node leads in this term.
    fn start_with<W, F>(write: W, clock: Clock) -> Batcher
    where
        W: Fn(Batch) -> F + Send + 'static,
        F: Future<Output = Result<Vec<Outcome>, ProposeError>> + Send + 'static,
    {
        let (queue, proposals) = mpsc::channel(QUEUE);
        tokio::spawn(run(write, clock, proposals));
        Batcher { queue, pauses: Arc::default() }
    }

    /// Proposals that the task has not taken yet.
    pub fn queued(&self) -> usize {
        QUEUE - self.queue.capacity()
    }

    /// Refuses new proposals until the guard is dropped. Queued proposals still go ahead.
    pub fn pause(&self) -> Pause {
        self.pauses.fetch_add(1, Ordering::SeqCst);
        Pause(self.pauses.clone())
    }

    /// Stamps and proposes a command, and returns the outcome of applying it. If the future is dropped earlier, the
    /// command may or may not be applied; `kept` lives until that is decided.
    pub async fn propose(&self, command: Command, kept: Option<Kept>) -> Result<Outcome, ProposeError> {
        if self.pauses.load(Ordering::SeqCst) > 0 {
            return Err(ProposeError::Unavailable(
                "this namenode is not ready to act as leader, or is transferring leadership".into(),
            ));
        }
        let (reply, outcome) = oneshot::channel();
        self.queue.try_send(Proposal { command, kept, reply }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                ProposeError::Unavailable("too many metadata changes are waiting".into())
            }
            mpsc::error::TrySendError::Closed(_) => ProposeError::Unavailable("this namenode is stopping".into()),
        })?;
        outcome.await.unwrap_or_else(|_| Err(ProposeError::Unavailable("this namenode is stopping".into())))
    }
}

async fn run<W, F>(write: W, clock: Clock, mut proposals: mpsc::Receiver<Proposal>)
where
    W: Fn(Batch) -> F,
    F: Future<Output = Result<Vec<Outcome>, ProposeError>>,
{
    // The next encoded command. One that does not fit into an entry stays here, and begins the following one.
    let mut next = None;
    loop {
        while next.is_none() {
            let Some(first) = proposals.recv().await else { return };
            next = stamp(first, &clock);
        }
        let (mut commands, mut answers, mut bytes) = (Vec::new(), Vec::new(), 0);
        while let Some((command, answer)) =
            next.take_if(|(command, _)| commands.is_empty() || bytes + command.len() <= BYTES_MAX)
        {
            bytes += command.len();
            commands.push(command);
            answers.push(answer);
            while next.is_none()
                && commands.len() < COMMANDS_MAX
                && let Ok(proposal) = proposals.try_recv()
            {
                next = stamp(proposal, &clock);
            }
        }
        deliver(write(Batch::new(&commands)).await, answers);
    }
}

/// The channel for a proposal's outcome, and the guard that lives until then.
struct Answer {
    reply: oneshot::Sender<Result<Outcome, ProposeError>>,
    kept: Option<Kept>,
}

/// Stamps a proposal with the time and encodes it. Returns `None` if it is dropped, for example because its proposer
/// has given up.
fn stamp(proposal: Proposal, clock: &Clock) -> Option<(Vec<u8>, Answer)> {
    let Proposal { command, kept, reply } = proposal;
    if reply.is_closed() {
        return None;
    }
    let too_long = match codec::encode(&StampedCommand { now: clock.now(), command }) {
        Ok(encoded) if encoded.len() <= COMMAND_MAX => return Some((encoded, Answer { reply, kept })),
        Ok(encoded) => format!("the command is {} bytes long; the limit is {COMMAND_MAX}", encoded.len()),
        Err(error) => error.to_string(),
    };
    // The proposer may have given up.
    let _ = reply.send(Err(ProposeError::Unavailable(too_long)));
    None
}

fn deliver(written: Result<Vec<Outcome>, ProposeError>, answers: Vec<Answer>) {
    // Sending fails if a proposer has given up, which is harmless.
    match written {
        Ok(outcomes) => {
            for (outcome, Answer { reply, kept }) in outcomes.into_iter().zip(answers) {
                drop(kept);
                let _ = reply.send(Ok(outcome));
            }
        }
        Err(error) => {
            for Answer { reply, kept } in answers {
                drop(kept);
                let _ = reply.send(Err(error.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use dfs_meta::Reply;
    use tokio::sync::Semaphore;

    use super::*;

    /// A guard, and a receiver that closes when the guard is dropped.
    fn kept() -> (Option<Kept>, watch::Receiver<()>) {
        let (sender, receiver) = watch::channel(());
        (Some(Box::new(sender)), receiver)
    }

    /// Each batch is applied when it gets a permit. `begun` reports that a batch is waiting for one.
    fn batcher(permits: Arc<Semaphore>, begun: watch::Sender<usize>) -> Batcher {
        let write = move |batch: Batch| {
            let permits = permits.clone();
            begun.send_modify(|count| *count += 1);
            async move {
                permits.acquire().await.unwrap().forget();
                Ok(batch.decode().unwrap().iter().map(|_| Ok(Reply::Done)).collect())
            }
        };
        Batcher::start_with(write, Clock::default())
    }

    #[tokio::test]
    async fn what_is_kept_lasts_until_the_proposal_is_decided_however_soon_its_proposer_gives_up() {
        let permits = Arc::new(Semaphore::new(0));
        let (sender, mut begun) = watch::channel(0);
        let batcher = batcher(permits.clone(), sender);
        let (first, mut of_first) = kept();
        {
            let mut proposal = pin!(batcher.propose(Command::CheckState, first));
            let mut context = Context::from_waker(Waker::noop());
            assert!(proposal.as_mut().poll(&mut context).is_pending());
            begun.wait_for(|count| *count == 1).await.unwrap();
        }
        // A command that is still queued when its proposer gives up is never proposed.
        let (second, mut of_second) = kept();
        {
            let mut proposal = pin!(batcher.propose(Command::CheckState, second));
            let mut context = Context::from_waker(Waker::noop());
            assert!(proposal.as_mut().poll(&mut context).is_pending());
        }
        assert!(of_first.has_changed().is_ok() && of_second.has_changed().is_ok());

        permits.add_permits(2);
        of_first.changed().await.unwrap_err();
        of_second.changed().await.unwrap_err();
        let (third, of_third) = kept();
        batcher.propose(Command::CheckState, third).await.unwrap().unwrap();
        assert!(of_third.has_changed().is_err(), "it is over before the proposer hears of it");
        assert_eq!(*begun.borrow(), 2);
    }

    #[tokio::test]
    async fn a_command_that_no_follower_would_take_is_refused_and_the_next_is_not() {
        let (permits, (begun, _)) = (Arc::new(Semaphore::new(1)), watch::channel(0));
        let batcher = batcher(permits, begun);
        let held_by = |sessions: usize| Command::Holders {
            changes: vec![dfs_meta::HolderChange {
                inode: dfs_proto::InodeId(2),
                leave: Vec::new(),
                join: vec![dfs_proto::SessionId(1); sessions],
            }],
        };
        assert!(matches!(batcher.propose(held_by(COMMAND_MAX / 8), None).await, Err(ProposeError::Unavailable(_))));
        assert!(batcher.propose(held_by(COMMAND_MAX / 16), None).await.is_ok());
    }
}
