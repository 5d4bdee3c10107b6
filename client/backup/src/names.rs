//! The times that begin the names of backups and of saved keys. They make names sort in the order of their creation.

use std::time::Duration;

use dfs_proto::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

const PATTERN: &str = "%Y-%m-%dT%H.%M.%S%.3f";

/// The start of a new name: `now`, or one millisecond after the last of the `earlier` names if that is later.
pub fn next_time(now: Timestamp, earlier: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let now = Offset::UTC.to_datetime(jiff::Timestamp::from_millisecond(now.as_millis().max(0)).unwrap_or_default());
    let times =
        earlier.into_iter().filter_map(|name| DateTime::strptime(PATTERN, name.as_ref().split_once('Z')?.0).ok());
    format!(
        "{}Z",
        times.map(|time| time.saturating_add(Duration::from_millis(1))).fold(now, Ord::max).strftime(PATTERN)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_sorts_after_all_earlier_ones_whatever_the_clock_says() {
        let now = Timestamp { secs: 1_766_613_913, nanos: 7_500_000 };
        assert_eq!(next_time(now, ["2025-01-01T00.00.00.000Z-a", "notes", "Z"]), "2025-12-24T22.05.13.007Z");
        assert_eq!(next_time(now, ["2025-12-24T22.05.13.007Z-a"]), "2025-12-24T22.05.13.008Z");
        assert_eq!(next_time(now, ["2030-12-31T23.59.59.999Z-full-1_0"]), "2031-01-01T00.00.00.000Z");
    }
}
