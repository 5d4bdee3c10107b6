//! The latch that stops the process when a store can no longer be trusted.
//!
//! Any task can set the latch, and nothing resets it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use tokio::sync::watch;

/// Set by the first task that meets a failed write, a failed sync or a damaged row. A node that continued could
/// acknowledge data that it has not stored, because a second fsync may succeed without writing what the first one lost.
/// The first failure is therefore final, and `run` ends with its reason.
#[derive(Clone, Debug)]
pub struct FailStop(Arc<watch::Sender<Option<String>>>);

impl Default for FailStop {
    fn default() -> Self {
        FailStop(Arc::new(watch::channel(None).0))
    }
}

impl FailStop {
    /// Latches the first reason; later ones are only logged.
    pub fn fail(&self, reason: impl Into<String>) {
        let reason = reason.into();
        tracing::error!(%reason, "fatal error; the namenode is stopping");
        self.0.send_if_modified(|latched| {
            let first = latched.is_none();
            if first {
                *latched = Some(reason);
            }
            first
        });
    }

    /// Runs `work`, and stops the namenode if it panics. Otherwise a failed assertion would end only the current task.
    pub fn stop_on_panic<T>(&self, what: &str, work: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            self.fail(format!("{what}: the task panicked"));
            resume_unwind(panic)
        })
    }

    pub fn reason(&self) -> Option<String> {
        self.0.borrow().clone()
    }

    /// Waits for a failure, and returns its reason.
    pub async fn failed(&self) -> String {
        let mut receiver = self.0.subscribe();
        loop {
            if let Some(reason) = receiver.borrow_and_update().clone() {
                return reason;
            }
            if receiver.changed().await.is_err() {
                // The sender lives in `self`, so it cannot have been dropped.
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_reason_stays() {
        let stop = FailStop::default();
        assert_eq!(stop.reason(), None);
        stop.fail("disk");
        stop.fail("later");
        assert_eq!(stop.failed().await, "disk");
    }
}
