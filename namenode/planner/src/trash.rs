//! When and how far the trash gives way to new data.

use std::time::Duration;

use dfs_meta::state::rows;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::Timestamp;
use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::trash::Removed;

use crate::pressure::Pressure;

/// A purge is final, so space must be short for this long before each cut of the retention time.
const SHORT_BEFORE_CUT: Duration = Duration::from_secs(30);
/// The same while writers are refused. It is long enough for the space of the last purge to show.
const FULL_BEFORE_CUT: Duration = Duration::from_secs(10);

/// Decides when a shortage of space cuts the retention time. All times are durations since a moment of the caller's choice.
#[derive(Default)]
pub struct Shortage {
    /// Since when space has been short without a cut.
    short_since: Option<Duration>,
    /// Since when the datanodes have been full without a cut, and without a compaction that could help.
    full_since: Option<Duration>,
}

impl Shortage {
    /// Records a sample, and returns whether a cut is due. The wait for the next cut begins with the next sample.
    pub fn is_cut_due(&mut self, pressure: Pressure, is_compacting: bool, now: Duration) -> bool {
        let since = |holds: bool, since: Option<Duration>| holds.then(|| since.unwrap_or(now));
        self.short_since = since(pressure >= Pressure::Short, self.short_since);
        self.full_since = since(pressure == Pressure::Full && !is_compacting, self.full_since);
        let has_lasted = |since: Option<Duration>, time: Duration| since.is_some_and(|since| now >= since + time);
        let is_due = has_lasted(self.short_since, SHORT_BEFORE_CUT) || has_lasted(self.full_since, FULL_BEFORE_CUT);
        if is_due {
            *self = Shortage::default();
        }
        is_due
    }

    /// Records the bytes of the files that the cut at `now` has purged. Writers need space for a chunk, so full disks do not
    /// wait for less than that to show.
    pub fn purged(&mut self, bytes: u64, now: Duration) {
        if bytes < u64::from(CHUNK_MAX) {
            self.full_since = Some(now.saturating_sub(FULL_BEFORE_CUT));
        }
    }
}

/// The retention time after a cut: half of the present one, `kept_s`, or half the age of the oldest entry if that is less. A
/// trash that has filled the disks within minutes thus gives way at the first cut.
pub fn shortened_retention(view: &dyn View, now: Timestamp, kept_s: u64) -> Result<u64, Fault> {
    let (mut oldest_s, mut after) = (0_u64, 0);
    let Some(trash) = rows::trash(view)?.and_then(|row| row.directory) else { return Ok(0) };
    while let Some((cookie, bin)) = rows::list_dir(view, trash, after, 1)?.pop() {
        // Entries are in the order of their removal.
        let first = rows::list_dir(view, bin.inode, 0, 1)?.pop().and_then(|(_, entry)| Removed::parse(&entry.name));
        let age_s = first.and_then(|removed| u64::try_from(now.secs.saturating_sub(removed.at_s)).ok());
        (oldest_s, after) = (oldest_s.max(age_s.unwrap_or(0)), cookie);
    }
    Ok(kept_s.min(oldest_s) / 2)
}

#[cfg(test)]
mod tests {
    use dfs_meta::machine::command::Command;
    use dfs_proto::msg::admin::Trash;
    use dfs_proto::{InodeId, SetAttr};

    use super::*;
    use crate::testing::Rig;

    /// The seconds at which cuts are due, for one sample in each of 70 seconds.
    fn cuts(sample: impl Fn(u64) -> (Pressure, bool)) -> Vec<u64> {
        let mut shortage = Shortage::default();
        let is_due = |second: &u64| {
            let (pressure, is_compacting) = sample(*second);
            shortage.is_cut_due(pressure, is_compacting, Duration::from_secs(*second))
        };
        (0..70).filter(is_due).collect()
    }

    #[test]
    fn only_a_shortage_that_lasts_cuts_the_retention() {
        assert_eq!(cuts(|_| (Pressure::Short, false)), [30, 61]);
        assert!(cuts(|second| (if second % 30 == 0 { Pressure::Ample } else { Pressure::Short }, false)).is_empty());
        assert!(cuts(|second| (if second % 10 == 0 { Pressure::Ample } else { Pressure::Full }, false)).is_empty());
    }

    #[test]
    fn full_disks_cut_it_sooner_unless_a_compaction_may_free_space() {
        assert_eq!(cuts(|_| (Pressure::Full, false)), [10, 21, 32, 43, 54, 65]);
        assert_eq!(cuts(|second| (Pressure::Full, second % 5 == 0)), [30, 61]);
    }

    #[test]
    fn full_disks_do_not_wait_for_a_cut_that_has_purged_little() {
        let at = Duration::from_secs;
        for (bytes, pressure, is_due) in
            [(1 << 20, Pressure::Full, true), (1 << 30, Pressure::Full, false), (1 << 20, Pressure::Short, false)]
        {
            let mut shortage = Shortage::default();
            assert!(!shortage.is_cut_due(Pressure::Full, false, at(0)));
            assert!(shortage.is_cut_due(Pressure::Full, false, at(10)));
            shortage.purged(bytes, at(10));
            assert_eq!(shortage.is_cut_due(pressure, false, at(12)), is_due);
        }
    }

    #[test]
    fn the_retention_is_halved_from_the_age_of_the_oldest_entry() {
        let mut rig = Rig::new();
        rig.apply(Command::SetTrash(Trash { keep_s: 86_400, min_age_s: 0 })).unwrap();
        for (name, uid) in [("a", 7), ("b", 8)] {
            let file = rig.create(InodeId::ROOT, name).inode;
            rig.set_attr(file, SetAttr { uid: Some(uid), ..SetAttr::default() }).unwrap();
        }
        rig.unlink(InodeId::ROOT, "a", None).unwrap();
        let now = Timestamp { secs: rig.now().secs + 600, nanos: 0 };
        rig.unlink(InodeId::ROOT, "b", None).unwrap();
        let shortened = [86_400, 100, 1].map(|kept_s| shortened_retention(&rig.state, now, kept_s).unwrap());
        assert_eq!(shortened, [300, 50, 0]);
    }
}
