//! The latch that stops the process when a store can no longer be trusted.
//!
//! Any task can set the latch, and nothing resets it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use tokio::sync::watch;

/// Set by the first task that meets a failed write, a failed sync or a damaged row. A node that continued could
/// acknowledge data that it has not stored, because a second fsync may succeed without writing what the first one lost.
/// The first failure is therefore final, and `run` ends with its reason.
#[derive(Clone, Debug, Default)]
pub struct FailStop(watch::Sender<Option<String>>);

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
        self.0.subscribe().wait_for(Option::is_some).await.expect("the sender lives in `self`");
        self.reason().expect("nothing resets the latch")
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
