//! Finds the level at which a namenode's memory stops rising.

use super::trend::MEMORY;

/// In a run of two hours, a period is longer than the Raft log's memtable takes to fill.
pub const PERIODS: usize = 12;

/// The 90th percentile of each period, from pairs of a time in seconds and a value. Memtables fill and are flushed, so
/// memory follows a sawtooth. This percentile is near its top, but ignores short spikes.
pub fn percentiles(samples: &[(f64, f64)], duration_s: f64) -> [Option<f64>; PERIODS] {
    let mut periods: [Vec<f64>; PERIODS] = Default::default();
    for (time_s, value) in samples {
        periods[((PERIODS as f64 * time_s / duration_s) as usize).min(PERIODS - 1)].push(*value);
    }
    periods.map(|mut values| {
        values.sort_by(f64::total_cmp);
        values.get(values.len() * 9 / 10).copied()
    })
}

/// The highest value, and the number of periods until the series came within the tolerance of it. `None` if that took
/// more than half of the run, or if a period has no samples.
pub fn level(percentiles: [Option<f64>; PERIODS]) -> Option<(f64, usize)> {
    let values = percentiles.into_iter().collect::<Option<Vec<f64>>>()?;
    let highest = values.iter().copied().fold(0.0, f64::max);
    let first = values[..PERIODS / 2].iter().position(|&value| highest - value <= MEMORY.allowed(value))?;
    Some((highest, first + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level_of(value: fn(f64) -> f64) -> Option<(f64, usize)> {
        let samples: Vec<_> = (0..1200_u32).map(f64::from).map(|time| (time, value(time))).collect();
        level(percentiles(&samples, 1200.0))
    }

    #[test]
    fn memory_levels_off_when_a_cache_is_full_despite_a_spike() {
        assert_eq!(level_of(|time| if time > 1195.0 { 900.0 } else { time.min(250.0) }), Some((250.0, 3)));
    }

    #[test]
    fn a_sawtooth_has_a_level_unless_it_hides_a_leak() {
        assert!(level_of(|time| 100.0 + time % 64.0).is_some());
        assert_eq!(level_of(|time| 100.0 + time % 64.0 + time / 10.0), None);
    }
}
