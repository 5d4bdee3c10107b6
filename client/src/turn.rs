//! How long a client keeps a token or a delegation that another client waits for. Passing one on costs several round
//! trips and a commit, so a busy holder first finishes its turn.

use std::time::Duration;

use tokio::time::Instant;

/// A few times as long as a hand-over on fast disks.
pub(crate) const TURN: Duration = Duration::from_millis(25);
/// How often a recall checks whether the turn has ended.
pub(crate) const TURN_POLL: Duration = Duration::from_millis(1);
/// A holder that pauses for this long is idle.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Clone, Copy)]
pub(crate) struct Turn {
    end: Instant,
    used: Instant,
}

impl Turn {
    pub fn begin(now: Instant, length: Duration) -> Turn {
        Turn { end: now + length, used: now }
    }

    pub fn note_use(&mut self, now: Instant) {
        self.used = now;
    }

    pub fn lasts(&self, now: Instant, is_in_use: bool) -> bool {
        now < self.end && (is_in_use || now < self.used + PAUSE)
    }
}
