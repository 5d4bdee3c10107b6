//! The restore counter, which is the high bits of Raft terms and of backup numbers. `CONSISTENCY.md`, section 13.5.

use dfs_proto::Timestamp;
use dfs_proto::msg::backup::KnownBackup;

use super::time_floor;

/// The bits below this count elections or backups.
const STEP: u64 = 1 << 20;

fn serial(number: u64) -> u64 {
    number % STEP
}

/// Where a backup's term or backup number continues after a restore at `now`. The time orders two restores of one backup.
/// A step is therefore less than a second's worth of [`time_floor`], so that it does not outweigh the time.
pub fn advance(number: u64, now: Timestamp) -> u64 {
    number.saturating_add(STEP).max(time_floor(now) + serial(number))
}

/// Whether a restore lies between the two numbers. Half a step suffices, because the lost cluster counted on after its backup.
pub fn predates(earlier: u64, later: u64) -> bool {
    later.saturating_sub(earlier) >= STEP / 2
}

/// Tells a datanode of a full restore, or an administrator that the restored backup predates a restore.
pub fn full_restore(number: u64) -> KnownBackup {
    KnownBackup { number, name: String::new(), location: String::new() }
}

/// What the datanodes remember while the cluster has no backup. `last` is its last backup number.
pub fn without_backups(last: u64) -> Option<KnownBackup> {
    predates(0, last).then(|| full_restore(last))
}

/// What a datanode's report shows that a restored state lacks. `last` is the last backup number of that state.
pub fn lacking(last: u64, is_full_restore: bool, reported: KnownBackup) -> Option<KnownBackup> {
    if !is_full_restore && predates(last, reported.number) {
        return Some(full_restore(reported.number));
    }
    // A full restore has advanced `last` beyond every backup of the lost cluster.
    let is_newer = if is_full_restore { serial(reported.number) > serial(last) } else { reported.number > last };
    (is_newer && !reported.name.is_empty()).then_some(reported)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: i64) -> Timestamp {
        Timestamp { secs: 1_800_000_000 + secs, nanos: 0 }
    }

    fn backup(number: u64) -> KnownBackup {
        KnownBackup { number, name: "name".into(), location: "location".into() }
    }

    #[test]
    fn a_restore_is_later_than_the_cluster_of_its_backup_whatever_the_clock_says() {
        let saved = advance(7, at(0)) + 3;
        for now in [Timestamp::default(), at(-1000), at(0), at(1000)] {
            assert!(predates(saved + 100_000, advance(saved, now)));
            assert!(!predates(advance(saved, now), saved + 100_000));
        }
    }

    #[test]
    fn elections_and_backups_are_no_restore() {
        assert!(!predates(1, 100_000));
        assert!(!predates(STEP - 1, STEP));
    }

    #[test]
    fn repeated_restores_of_a_backup_from_a_restored_cluster_are_ordered() {
        let saved = advance(7, at(0)) + 1;
        assert!(predates(advance(saved, at(60)) + 1000, advance(saved, at(61))));
    }

    #[test]
    fn a_metadata_backup_from_before_a_full_restore_lacks_that_restore() {
        // The full backup had the number 3, and the metadata backup 9.
        let restored = advance(3, Timestamp::default());
        for reported in [without_backups(restored).unwrap(), backup(restored + 1)] {
            assert_eq!(lacking(9, false, reported).unwrap().name, "");
        }
        assert_eq!(without_backups(9), None);
    }

    #[test]
    fn a_later_metadata_backup_lacks_only_newer_backups() {
        let own = advance(3, at(0)) + 1;
        assert_eq!(lacking(own, false, backup(own + 1)), Some(backup(own + 1)));
        for reported in [backup(own), backup(9), without_backups(own + 1).unwrap()] {
            assert_eq!(lacking(own, false, reported), None);
        }
    }

    #[test]
    fn a_full_restore_lacks_the_newer_backups_of_the_lost_cluster_and_no_other_restore() {
        let (own, other) = (advance(3, at(0)), advance(3, at(1000)));
        assert_eq!(lacking(own, true, backup(4)), Some(backup(4)));
        for reported in [backup(2), without_backups(other).unwrap()] {
            assert_eq!(lacking(own, true, reported), None);
        }
    }
}
