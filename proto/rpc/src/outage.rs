//! Decides when repeated failures are worth a log line.
//!
//! One outage produces at most two: one when it begins, and a warning if it outlasts a normal restart.

use std::time::Duration;

use tokio::time::Instant;

/// Restarts and elections are expected to finish within this time.
const GRACE: Duration = Duration::from_secs(30);

/// Tracks consecutive failures of something that is retried, so that one outage logs at most two lines.
#[derive(Debug, Default)]
pub struct Outage {
    since: Option<Instant>,
    warned: bool,
}

/// What the caller should log about a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutageReport {
    /// The first failure: log it at level INFO.
    Began,
    /// The failures have outlasted a normal restart: log a warning.
    Persists { seconds: u64 },
    /// Nothing new.
    Repeated,
}

impl Outage {
    /// Records a failure.
    pub fn failed(&mut self, now: Instant) -> OutageReport {
        let Some(since) = self.since else {
            self.since = Some(now);
            return OutageReport::Began;
        };
        let lasted = now.saturating_duration_since(since);
        if self.warned || lasted < GRACE {
            return OutageReport::Repeated;
        }
        self.warned = true;
        OutageReport::Persists { seconds: lasted.as_secs() }
    }

    /// Records a success; the next failure begins a new outage.
    pub fn end(&mut self) {
        *self = Outage::default();
    }
}

#[cfg(test)]
mod tests {
    use super::OutageReport::{Began, Persists, Repeated};
    use super::*;

    #[test]
    fn each_outage_is_reported_when_it_begins_and_once_if_it_persists() {
        let (mut outage, start) = (Outage::default(), Instant::now());
        for first in [0, 1000] {
            let reports = [0, 1, 29, 30, 31, 500].map(|s| outage.failed(start + Duration::from_secs(first + s)));
            assert_eq!(reports, [Began, Repeated, Repeated, Persists { seconds: 30 }, Repeated, Repeated]);
            outage.end();
        }
    }
}
