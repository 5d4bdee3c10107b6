//! Delays clients' changes while the metadata groups take a snapshot or a backup. It only makes the transaction likely to
//! succeed: `apply` checks that no change came in between.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A dead coordinator delays writers for at most this long.
pub const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Holds the end of the current pause.
#[derive(Default)]
pub struct WritePause(watch::Sender<Option<Instant>>);

/// Ends the pause when it is dropped.
pub struct Paused(watch::Sender<Option<Instant>>);

impl WritePause {
    pub fn begin(&self) -> Paused {
        self.0.send_replace(Some(Instant::now() + PAUSE_MAX));
        Paused(self.0.clone())
    }

    pub fn end(&self) -> Option<Instant> {
        *self.0.borrow()
    }

    pub async fn wait(&self, end: Instant) {
        let _ = timeout_at(end, self.0.subscribe().wait_for(Option::is_none)).await;
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}
