//! Cluster time, which never goes backwards and never stops, whichever namenode leads.
//!
//! An applied timestamp cannot be undone, so the leader must not follow a wrong clock. It checks the machine's clock
//! against those of the datanodes, which every heartbeat carries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::{NodeId, Timestamp};
use dfs_rpc::Moment;
use parking_lot::Mutex;

/// Clocks that differ by no more than this agree. It is far above the latency of a heartbeat.
const TOLERANCE: Duration = Duration::from_secs(30);
/// The most datanodes whose clocks are compared.
const WITNESSES_MAX: usize = 15;
/// How long a datanode's clock counts after its last heartbeat.
const WITNESS_LIFE: Duration = Duration::from_secs(60);
/// While the cluster's time is ahead of the clocks, it runs slower by one part in this many.
const SLEW: u32 = 16;

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Clock(Arc<Mutex<State>>);

/// Times are durations since 1970, each with the moment at which it was current.
#[derive(Default)]
struct State {
    /// The latest time that was applied or read from the clocks.
    latest: Option<(Duration, Moment)>,
    witnesses: BTreeMap<NodeId, (Duration, Moment)>,
}

impl State {
    /// The earliest time that may be handed out.
    fn floor(&self, at: Moment) -> Duration {
        let Some((time, then)) = self.latest else { return Duration::ZERO };
        let elapsed = at.since(then);
        time.saturating_add(elapsed - elapsed / SLEW)
    }

    fn advance(&mut self, time: Duration, at: Moment) -> Duration {
        let floor = self.floor(at);
        if time > floor {
            self.latest = Some((time, at));
        }
        time.max(floor)
    }

    /// The machine's time, unless the median of all clocks disagrees. In a tie the earlier time wins.
    fn agreed(&self, machine: Duration, at: Moment) -> Duration {
        let recent = self.witnesses.values().filter(|(_, then)| at.since(*then) < WITNESS_LIFE);
        let mut times: Vec<_> = recent.map(|(time, then)| time.saturating_add(at.since(*then))).collect();
        times.push(machine);
        times.sort_unstable();
        let median = times[(times.len() - 1) / 2];
        if median.abs_diff(machine) <= TOLERANCE { machine } else { median }
    }

    fn witness(&mut self, node: NodeId, time: Duration, at: Moment) {
        self.witnesses.retain(|id, (_, then)| *id != node && at.since(*then) < WITNESS_LIFE);
        if self.witnesses.len() < WITNESSES_MAX {
            self.witnesses.insert(node, (time, at));
        }
    }
}

impl Clock {
    /// The time for a timestamp: not before any that was observed or handed out.
    pub fn now(&self) -> Timestamp {
        let mut state = self.0.lock();
        let at = Moment::now();
        let agreed = state.agreed(dfs_rpc::since_1970(), at);
        timestamp(state.advance(agreed, at))
    }

    /// The time on which the clocks agree. Unlike `now`, it goes back when they are corrected.
    pub fn agreed(&self) -> Timestamp {
        timestamp(self.0.lock().agreed(dfs_rpc::since_1970(), Moment::now()))
    }

    /// Whether the machine's clock is far ahead of the last timestamp, and no datanode has reported its own yet.
    pub fn is_unconfirmed(&self) -> bool {
        let state = self.0.lock();
        state.witnesses.is_empty() && dfs_rpc::since_1970().saturating_sub(state.floor(Moment::now())) > TOLERANCE
    }

    /// Whether a datanode's clock takes part in `agreed`.
    pub fn has_witness(&self) -> bool {
        self.0.lock().witnesses.values().any(|(_, then)| Moment::now().since(*then) < WITNESS_LIFE)
    }

    /// Records a time that has been applied.
    pub fn observe(&self, time: Timestamp) {
        self.0.lock().advance(since_1970(time), Moment::now());
    }

    /// Records the time in a datanode's heartbeat.
    pub fn witness(&self, node: NodeId, time: Timestamp) {
        self.0.lock().witness(node, since_1970(time), Moment::now());
    }
}

/// The machine's uncorrected clock, for comparison with other clocks.
pub fn machine_time() -> Timestamp {
    // A clock before 1970 is broken, and the last applied time then decides.
    timestamp(dfs_rpc::since_1970())
}

fn timestamp(since: Duration) -> Timestamp {
    Timestamp { secs: i64::try_from(since.as_secs()).unwrap_or(i64::MAX), nanos: since.subsec_nanos() }
}

fn since_1970(time: Timestamp) -> Duration {
    u64::try_from(time.secs).map_or(Duration::ZERO, |secs| Duration::new(secs, time.nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE: u64 = 1_800_000_000;
    const JUMP: u64 = 3 * 86_400;

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    fn at(since_boot: u64) -> Moment {
        Moment::from_boot(secs(since_boot))
    }

    #[test]
    fn time_does_not_run_backwards_behind_what_was_applied() {
        let clock = Clock::default();
        let future = Timestamp { secs: clock.now().secs + 1000, nanos: 5 };
        clock.observe(future);
        clock.observe(Timestamp { secs: 1, nanos: 0 });
        assert!(clock.now() >= future);
        assert!(clock.agreed() < future);
    }

    #[test]
    fn time_that_is_ahead_keeps_running_until_the_clocks_catch_up() {
        let mut state = State::default();
        state.advance(secs(TRUE + JUMP), at(0));
        assert_eq!(state.advance(secs(TRUE + 16), at(16)), secs(TRUE + JUMP + 15));
        assert_eq!(state.advance(secs(TRUE + 17 * JUMP), at(17 * JUMP)), secs(TRUE + 17 * JUMP));
    }

    #[test]
    fn a_clock_that_the_others_contradict_is_not_followed() {
        let agreed = |machine: u64, datanodes: &[u64]| {
            let mut state = State::default();
            for (time, id) in datanodes.iter().zip(1..) {
                state.witness(NodeId(id), secs(time - 1), at(0));
            }
            state.agreed(secs(machine), at(1)).as_secs()
        };
        assert_eq!(agreed(TRUE + JUMP, &[TRUE]), TRUE);
        assert_eq!(agreed(TRUE + JUMP, &[TRUE, TRUE, TRUE + JUMP]), TRUE);
        assert_eq!(agreed(TRUE - JUMP, &[TRUE, TRUE]), TRUE);
        assert_eq!(agreed(TRUE, &[TRUE + JUMP]), TRUE);
        assert_eq!(agreed(TRUE, &[TRUE - JUMP, TRUE, TRUE]), TRUE);
        assert_eq!(agreed(TRUE, &[TRUE - 5, TRUE - 5]), TRUE, "small differences are ignored");
        assert_eq!(agreed(TRUE + JUMP, &[TRUE + JUMP]), TRUE + JUMP);
    }

    #[test]
    fn a_gap_since_the_last_timestamp_is_unconfirmed_until_a_datanode_reports() {
        let clock = Clock::default();
        clock.observe(Timestamp { secs: machine_time().secs - JUMP as i64, nanos: 0 });
        assert!(clock.is_unconfirmed() && !clock.has_witness());
        clock.witness(NodeId(1), machine_time());
        assert!(!clock.is_unconfirmed() && clock.has_witness());
    }
}
