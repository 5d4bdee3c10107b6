//! Decides whether a failed request ends the connection to its namenode.
//!
//! Closing a connection fails every request on it. If each of those closed the next connection, a client with many
//! requests would do nothing but handshakes.

use std::time::Duration;

use tokio::time::Instant;

/// A namenode that has answered any request this recently is busy, not dead.
const RECENT: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(super) struct Contact {
    answered: Option<Instant>,
    disconnected: Option<Instant>,
}

impl Contact {
    pub fn record_answer(&mut self, now: Instant) {
        self.answered = Some(now);
    }

    /// Records that a request which was sent at `sent` got no answer. Returns whether to close the connection.
    pub fn record_failure(&mut self, sent: Instant, now: Instant) -> bool {
        let is_alive = self.answered.is_some_and(|answered| now - answered < RECENT);
        let used_earlier_connection = self.disconnected.is_some_and(|disconnected| sent < disconnected);
        if is_alive || used_earlier_connection {
            return false;
        }
        self.disconnected = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn requests_that_fail_together_close_one_connection() {
        let (mut contact, start) = (Contact::default(), Instant::now());
        let closed = (3..100).filter(|seconds| contact.record_failure(start, start + SECOND * *seconds)).count();
        assert_eq!(closed, 1);
        assert!(contact.record_failure(start + 4 * SECOND, start + 100 * SECOND), "the next connection is silent too");
    }

    #[test]
    fn the_connection_stays_while_the_namenode_answers_other_requests() {
        let (mut contact, start) = (Contact::default(), Instant::now());
        contact.record_answer(start + 3 * SECOND);
        assert!(!contact.record_failure(start, start + 3 * SECOND));
        assert!(contact.record_failure(start + SECOND, start + 4 * SECOND));
    }
}
