//! How long a client keeps a token or a delegation that another client waits for. Passing one on costs several round
//! trips and a commit, so a busy holder first finishes its turn.

use std::time::Duration;

use tokio::time::Instant;

/// A few times as long as a hand-over on fast disks.
pub(crate) const TURN: Duration = Duration::from_millis(25);
/// However long its calls take, a turn delays a recall by at most this.
pub(crate) const DELAY_MAX: Duration = Duration::from_millis(150);
/// The turns of all mounts that wait for a lock take at most this together, apart from the hand-overs.
pub(crate) const ROUND: Duration = Duration::from_millis(600);
/// The longest turn with a directory, whose hand-over costs more.
pub(crate) const DIRECTORY_TURN_MAX: Duration = Duration::from_millis(300);

/// How often a recall checks whether the turn has ended.
pub(crate) const TURN_POLL: Duration = Duration::from_millis(1);
/// A holder that pauses for this long is idle.
const PAUSE: Duration = Duration::from_millis(2);
/// The turn and the pause of a holder that also makes requests to the leader between its calls.
const SLOW_TURN: Duration = Duration::from_millis(125);
const SLOW_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
pub(crate) struct Turn {
    length: Duration,
    pause: Duration,
    /// The end of the first call, which completes the hand-over.
    start: Option<Instant>,
    used: Instant,
}

impl Turn {
    pub fn begin(now: Instant, length: Duration) -> Turn {
        Turn { length, pause: PAUSE, start: None, used: now }
    }

    /// A turn that counts from now, for a holder that is idle after `pause`.
    pub fn started(now: Instant, length: Duration, pause: Duration) -> Turn {
        Turn { length, pause, start: Some(now), used: now }
    }

    /// The holder has got more of the same, which would have earned it the turn `further`.
    pub fn prolong(&mut self, further: Turn, now: Instant) {
        (self.length, self.used) = (self.length.max(further.length), now);
    }

    pub fn spent(&self, now: Instant) -> Duration {
        self.start.map_or(Duration::ZERO, |start| (now - start).min(self.length))
    }

    pub fn call_ended(&mut self, now: Instant) {
        self.start.get_or_insert(now);
        self.used = now;
    }

    /// The holder waits for the leader. An ordinary turn would have too few calls to pay for the hand-over.
    pub fn waits_for_leader(&mut self, now: Instant) {
        (self.length, self.pause) = (SLOW_TURN, SLOW_PAUSE);
        self.call_ended(now);
    }

    pub fn lasts(&self, now: Instant, is_in_use: bool) -> bool {
        self.start.is_none_or(|start| now < start + self.length) && (is_in_use || now <= self.used + self.pause)
    }
}
