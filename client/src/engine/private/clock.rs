//! An estimate of the cluster's time, which is not affected by changes to this machine's clock.

use std::time::Duration;

use dfs_proto::Timestamp;
use dfs_rpc::Moment;

use crate::clock::now as wall_clock;

#[derive(Default)]
pub(super) struct Clock {
    /// What time it was at a moment, in nanoseconds since 1970.
    known: Option<(Moment, i64)>,
    latest: Timestamp,
}

impl Clock {
    /// The leader's clock said `theirs` while it carried out a request that has taken `took` until `now`, when the
    /// clock of this machine said `ours`.
    pub fn learn(&mut self, theirs: Timestamp, took: Duration, now: Moment, ours: Timestamp) {
        // How much of it the answer was on its way nobody knows. So our own clock counts, as far as it can be right.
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

/// Good until the year 2262.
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
        // It does not go by the clock of this machine any more.
        assert_eq!(clock.read(now + 10 * second), at(1012, 5));

        // A clock that is wrong for certain is believed as far as it can be right.
        for (ours, known) in [(at(7, 0), at(2000, 0)), (at(9999, 0), at(2003, 0))] {
            let mut clock = Clock::default();
            clock.learn(at(2000, 0), 3 * second, now, ours);
            assert_eq!((clock.read(now), clock.read(now + second)), (known, at(known.secs + 1, 0)));
            clock.learn(at(1990, 0), second, now, ours);
            assert_eq!(clock.read(now), at(known.secs + 1, 0), "it never runs backwards");
        }
    }
}
