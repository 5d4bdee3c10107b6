//! The time until which an operation retries. The operations of a `hard` client have no deadline.

use std::time::Duration;

use dfs_proto::ErrorKind;
use dfs_rpc::RpcError;
use futures::FutureExt;
use tokio::time::Instant;

use crate::config::Options;
use crate::error::{Error, Result};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    /// `None` means that there is no deadline.
    at: Option<Instant>,
    /// The total time that the deadline allowed.
    span: Duration,
}

impl Deadline {
    pub const NEVER: Deadline = Deadline { at: None, span: Duration::ZERO };

    pub fn after(duration: Duration) -> Deadline {
        Deadline { at: Some(Instant::now() + duration), span: duration }
    }

    /// A deadline of the same length that starts now, for work that is making slow progress.
    pub fn renewed(&self) -> Deadline {
        if self.at.is_some() { Deadline::after(self.span) } else { Deadline::NEVER }
    }

    /// The deadline of one operation under these options.
    pub fn of(options: &Options) -> Deadline {
        if options.hard { Deadline::NEVER } else { Deadline::after(options.op_deadline) }
    }

    pub fn passed(&self) -> bool {
        self.at.is_some_and(|at| at <= Instant::now())
    }

    /// `duration`, or what is left if that is less.
    pub fn cap(&self, duration: Duration) -> Duration {
        self.at.map_or(duration, |at| duration.min(at.saturating_duration_since(Instant::now())))
    }

    /// Waits for `work`, but not past the deadline.
    pub async fn bound<T>(&self, what: &str, work: impl Future<Output = T>) -> Result<T> {
        match self.at {
            None => Ok(work.await),
            Some(at) => tokio::time::timeout_at(at, work).await.map_err(|_| timed_out(what)),
        }
    }
}

/// Fails with `RpcError::Timeout` if `work` takes longer than `time`.
pub(crate) fn within<T>(
    time: Duration,
    work: impl Future<Output = std::result::Result<T, RpcError>>,
) -> impl Future<Output = std::result::Result<T, RpcError>> {
    // An async function would keep two copies of `work` in its future.
    tokio::time::timeout(time, work).map(move |outcome| outcome.unwrap_or(Err(RpcError::Timeout(time.as_millis()))))
}

pub(crate) fn timed_out(what: &str) -> Error {
    Error::new(ErrorKind::Timeout, format!("timed out while {what}"))
        .with_hint("`dfs status` shows which nodes are down, and `dfs doctor` finds blocked UDP ports")
}
