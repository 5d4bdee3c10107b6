//! The wall clock, which the datanode reads only here, and the leader's clock, against which the datanode checks it.
//!
//! If the two disagree, expiry uses the earlier time and signing uses the later one, so one wrong clock expires nothing
//! early.

use dfs_proto::Timestamp;
use dfs_rpc::{Moment, since_1970};

/// Two clocks agree if they differ by at most this much. The value is far above the latency of a heartbeat.
const TOLERANCE_S: u64 = 30;

pub fn now() -> Timestamp {
    let now = since_1970();
    Timestamp { secs: now.as_secs() as i64, nanos: now.subsec_nanos() }
}

/// Seconds since 1970.
pub fn now_s() -> u64 {
    since_1970().as_secs()
}

/// The time in a reply of the leader, and the moment at which the reply arrived.
#[derive(Clone, Copy)]
pub struct LeaderClock {
    sent: Timestamp,
    arrived: Moment,
}

impl LeaderClock {
    pub fn new(sent: Timestamp) -> LeaderClock {
        LeaderClock { sent, arrived: Moment::now() }
    }

    /// The time by which capabilities and the trash expire, so that one clock that is ahead expires nothing.
    pub fn earliest(self) -> Timestamp {
        let own = now();
        own.min(self.read(own))
    }

    /// The time from which the datanode counts the lifetime of a capability that it signs.
    pub fn latest(self) -> Timestamp {
        let own = now();
        own.max(self.read(own))
    }

    /// The leader's time, or `own` if the two agree.
    fn read(self, own: Timestamp) -> Timestamp {
        let secs = self.sent.secs.saturating_add_unsigned(Moment::now().since(self.arrived).as_secs());
        if secs.abs_diff(own.secs) <= TOLERANCE_S { own } else { Timestamp { secs, nanos: 0 } }
    }
}
