//! Linearizable reads: a proof that this node still leads and has applied everything committed before the read.
//!
//! One proof costs a round trip to the followers. Reads that arrive during a proof share the next one, because a proof
//! that began before a read arrived is not valid for that read.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::node::{ProposeError, read_error};
use super::types::Raft;

/// The most reads that may wait for one proof. More count as overload.
const QUEUE: usize = 16_384;
/// The rounds that are tried before the reads fail for lack of a quorum. A single round fails whenever the followers
/// are busy for a heartbeat interval.
const ROUNDS: usize = 5;
/// How long the state may lag behind the proof.
const APPLY_DEADLINE: Duration = Duration::from_secs(5);

type Waiting = oneshot::Sender<Result<(), ProposeError>>;

#[derive(Clone)]
pub struct Barrier(mpsc::Sender<Waiting>);

impl Barrier {
    /// Starts the task; it ends when the last handle is dropped.
    pub fn start(raft: Raft) -> Barrier {
        let (queue, waiting) = mpsc::channel(QUEUE);
        tokio::spawn(run(raft, waiting));
        Barrier(queue)
    }

    /// Waits until this node is confirmed as the leader, and has applied everything that was committed before the call.
    pub async fn pass(&self) -> Result<(), ProposeError> {
        let (reply, passed) = oneshot::channel();
        self.0.try_send(reply).map_err(|_| ProposeError::Unavailable("too many reads are waiting".into()))?;
        passed.await.unwrap_or_else(|_| Err(ProposeError::Unavailable("this namenode is stopping".into())))
    }
}

async fn run(raft: Raft, mut queue: mpsc::Receiver<Waiting>) {
    while let Some(first) = queue.recv().await {
        let mut all = vec![first];
        while let Ok(next) = queue.try_recv() {
            all.push(next);
        }
        let result = prove(&raft).await;
        for waiting in all {
            // The reader may have given up.
            let _ = waiting.send(result.clone());
        }
    }
}

async fn prove(raft: &Raft) -> Result<(), ProposeError> {
    let lagging = |_| ProposeError::Unavailable("the leader has not yet applied all committed log entries".into());
    let mut last = ProposeError::Unavailable("no quorum".into());
    for _ in 0..ROUNDS {
        let proof = tokio::time::timeout(APPLY_DEADLINE, raft.ensure_linearizable()).await.map_err(lagging)?;
        match proof.map_err(read_error) {
            Ok(_) => return Ok(()),
            Err(error @ ProposeError::NotLeader { .. }) => return Err(error),
            Err(error) => last = error,
        }
    }
    Err(last)
}
