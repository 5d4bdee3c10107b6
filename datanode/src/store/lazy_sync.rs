//! Decides when to sync a lazily synced replica: one at the end of a chain, for whose disk no writer waits.
//!
//! An `fsync` needs the bytes on `min_copies` disks, so that many datanodes of the chain sync at once. The later
//! datanodes have the bytes in their page caches by then. Their syncs would only delay the syncs that writers wait for,
//! in this chain or another. They therefore sync when the volume is briefly idle, or after a bounded delay.

use std::time::Duration;

use tokio::time::Instant;

/// A volume without appends for this long is idle, and syncs its lazily synced replicas.
const QUIET: Duration = Duration::from_millis(500);

/// Unsynced bytes are due after this long, and the next round of syncs covers them. This is about as long as the leader
/// waits for a silent datanode before it copies its replicas.
const REST_MAX: Duration = Duration::from_secs(10);

/// Whether a lazily synced replica that has been unsynced since `since` can still wait. `appended` is the time of the
/// last append to its volume.
pub fn may_rest(since: Instant, appended: Instant, now: Instant) -> bool {
    now.duration_since(appended) < QUIET && now.duration_since(since) < REST_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_replica_rests_while_its_volume_is_written_to_and_ten_seconds_at_most() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        assert!(may_rest(start, at(9_700), at(9_999)));
        assert!(!may_rest(start, at(9_999), at(10_000)), "for too long");
        assert!(!may_rest(start, at(1_000), at(1_500)), "the volume is quiet");
    }
}
