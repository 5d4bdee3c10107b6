//! Marks the mutations that a task sends for a Hadoop client.

use std::sync::Arc;

use dfs_proto::msg::hadoop::{CallAttempt, ForHadoop, Part};
use dfs_proto::msg::history::HistoryRequest;
use dfs_proto::msg::meta::Op;
use parking_lot::Mutex;

tokio::task_local! {
    static CURRENT: HadoopCall;
}

/// A request of a Hadoop client that a gateway is serving.
#[derive(Clone, Default)]
pub struct HadoopCall {
    attempt: Option<CallAttempt>,
    sent: Arc<Mutex<Sent>>,
}

/// Whether a call has sent a change that must not be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Sent {
    /// It has not.
    #[default]
    Nothing,
    /// If the change takes effect, a retry on any gateway gets its reply.
    Recorded,
    /// The call has no ID.
    Unrecorded,
}

impl HadoopCall {
    /// The cluster records replies under `attempt`.
    pub fn new(attempt: Option<CallAttempt>) -> HadoopCall {
        HadoopCall { attempt, ..HadoopCall::default() }
    }

    /// Makes the changes of `work` part of this call. That excludes the tasks that it spawns.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// The argument of [`HadoopCall::new`].
    pub fn attempt(&self) -> Option<CallAttempt> {
        self.attempt
    }

    /// What the call has sent so far.
    pub fn sent(&self) -> Sent {
        *self.sent.lock()
    }
}

/// Marks an operation if the task is serving a call.
pub(crate) fn mark(op: &Op) -> Option<ForHadoop> {
    let current = CURRENT.try_with(HadoopCall::clone).ok()?;
    if Part::of(op)? == Part::Recorded {
        *current.sent.lock() = if current.attempt.is_some() { Sent::Recorded } else { Sent::Unrecorded };
    }
    Some(ForHadoop { call: current.attempt })
}

/// As [`mark`], for a change of snapshots.
pub(crate) fn mark_history(request: HistoryRequest) -> HistoryRequest {
    let (HistoryRequest::Change { directory, change }, Ok(current)) = (&request, CURRENT.try_with(HadoopCall::clone))
    else {
        return request;
    };
    *current.sent.lock() = if current.attempt.is_some() { Sent::Recorded } else { Sent::Unrecorded };
    match current.attempt {
        Some(call) => HistoryRequest::HadoopChange { directory: *directory, change: change.clone(), call },
        None => request,
    }
}
