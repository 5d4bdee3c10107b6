//! An estimate of the cluster's time, which is not affected by changes to this machine's clock.

use std::time::Duration;

use dfs_proto::Timestamp;
use dfs_rpc::Moment;

use crate::clock::now as wall_clock;

#[derive(Default)]
pub(super) struct Clock {
    /// A moment and the cluster time at that moment, in nanoseconds since 1970.
    known: Option<(Moment, i64)>,
    latest: Timestamp,
}

impl Clock {
    /// Updates the estimate from a reply. The leader's clock read `theirs` during a request that lasted `took` and
    /// ended at `now`, when this machine's clock read `ours`.
    pub fn learn(&mut self, theirs: Timestamp, took: Duration, now: Moment, ours: Timestamp) {
        // The reply's share of the round trip is unknown, so use the local clock, clamped to the possible range.
        let earliest = nanos(theirs);
        let latest = earliest.saturating_add(i64::try_from(took.as_nanos()).unwrap_or(i64::MAX));
        self.known = Some((now, nanos(ours).clamp(earliest, latest)));
        self.latest = self.latest.max(theirs);
    }

    /// Never runs backwards.
    pub fn read(&mut self, now: Moment) -> Timestamp {
        let (at, known) = *self.known.get_or_insert_with(|| (now, nanos(wall_clock())));
        let ns = known.saturating_add(i64::try_from(now.since(at).as_nanos()).unwrap_or(i64::MAX));
        let read = Timestamp { secs: ns.div_euclid(1_000_000_000), nanos: ns.rem_euclid(1_000_000_000) as u32 };
        self.latest = self.latest.max(read);
        self.latest
    }
}

/// The result fits until the year 2262.
fn nanos(time: Timestamp) -> i64 {
    time.secs.saturating_mul(1_000_000_000).saturating_add(i64::from(time.nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_an_answer_takes_is_not_taken_for_a_wrong_clock() {
        let at = |secs, nanos| Timestamp { secs, nanos };
        let (now, second) = (Moment::now(), Duration::from_secs(1));
        let mut clock = Clock::default();
        clock.learn(at(1000, 0), 3 * second, now, at(1002, 5));
        assert_eq!(clock.read(now), at(1002, 5));
        // The estimate no longer depends on this machine's clock.
        assert_eq!(clock.read(now + 10 * second), at(1012, 5));

        // A local clock that is certainly wrong is clamped to the possible range.
        for (ours, known) in [(at(7, 0), at(2000, 0)), (at(9999, 0), at(2003, 0))] {
            let mut clock = Clock::default();
            clock.learn(at(2000, 0), 3 * second, now, ours);
            assert_eq!((clock.read(now), clock.read(now + second)), (known, at(known.secs + 1, 0)));
            clock.learn(at(1990, 0), second, now, ours);
            assert_eq!(clock.read(now), at(known.secs + 1, 0), "it never runs backwards");
        }
    }
}
