//! The request ID that follows one call on a mount to the nodes that serve it, for their logs.
//!
//! The ID is a task-local value, and has no meaning to the protocol. A spawned task has none unless it inherits it.

use std::fmt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::task::futures::TaskLocalFuture;
use tracing::field::{DisplayValue, display};

/// Shown as `request_id` in logs. It has no meaning to the protocol, unlike `dfs_proto::RequestId`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceId(pub u64);

tokio::task_local! {
    static CURRENT: Option<TraceId>;
}

impl TraceId {
    /// A new ID. Each process counts up from a random number.
    pub fn generate() -> TraceId {
        static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| AtomicU64::new(rand::random()));
        TraceId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The ID of the call that the running future works for.
pub fn current() -> Option<TraceId> {
    CURRENT.try_with(|id| *id).ok().flatten()
}

/// Runs `work` with this ID. Tasks that it spawns have none, unless they [`inherit`] it.
pub fn scope<F: Future>(id: Option<TraceId>, work: F) -> TaskLocalFuture<Option<TraceId>, F> {
    CURRENT.scope(id, work)
}

/// Gives `work`, which is about to become a task, the current ID.
pub fn inherit<F: Future>(work: F) -> TaskLocalFuture<Option<TraceId>, F> {
    scope(current(), work)
}

/// The value of a `request_id` field. Logs omit the field if there is no ID.
pub fn field(id: Option<TraceId>) -> Option<DisplayValue<TraceId>> {
    id.map(display)
}
