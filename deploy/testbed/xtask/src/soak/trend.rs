//! Decides whether a series of measurements has levelled off.

/// A quarter with fewer samples has no useful median.
const SAMPLES_MIN: usize = 3;

/// How much a series may rise from the second quarter of a run to the last: `amount` plus a share of its level.
#[derive(Clone, Copy)]
pub struct Tolerance {
    pub unit: &'static str,
    amount: f64,
    share: f64,
}

impl Tolerance {
    pub fn allowed(self, level: f64) -> f64 {
        self.amount + self.share * level.max(0.0)
    }
}

pub const MEMORY: Tolerance = Tolerance { unit: "MiB", amount: 8.0, share: 0.1 };
/// RocksDB's memtables may take 128 MiB for the state and 64 MiB for the Raft log.
pub const NAMENODE_MEMORY: Tolerance = Tolerance { amount: 192.0, ..MEMORY };
/// RocksDB also reports the pages that it has allocated but not touched, so this series is imprecise and can be negative.
pub const MEMORY_WITHOUT_ROCKSDB: Tolerance = Tolerance { amount: 24.0, ..MEMORY };
pub const COUNT: Tolerance = Tolerance { unit: "", amount: 10.0, share: 0.2 };
pub const METADATA: Tolerance = Tolerance { unit: "KiB", amount: 32.0, share: 0.2 };
pub const DISK: Tolerance = Tolerance { unit: "MiB", amount: 64.0, share: 0.2 };
pub const LATENCY: Tolerance = Tolerance { unit: "ms", amount: 20.0, share: 0.5 };

/// The median of each quarter of a run, from pairs of a time in seconds and a value.
pub fn medians(samples: &[(f64, f64)], duration_s: f64) -> [Option<f64>; 4] {
    let mut quarters: [Vec<f64>; 4] = Default::default();
    for (time_s, value) in samples {
        quarters[((4.0 * time_s / duration_s) as usize).min(3)].push(*value);
    }
    quarters.map(|mut values| {
        values.sort_by(f64::total_cmp);
        (values.len() >= SAMPLES_MIN).then(|| values[values.len() / 2])
    })
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trend {
    Level,
    Growing,
    TooFewSamples,
}

/// The first quarter is the warm-up. A series grows if it then rises beyond the tolerance, and is still rising at the end.
pub fn judge(medians: [Option<f64>; 4], tolerance: Tolerance) -> Trend {
    let [_, Some(second), Some(third), Some(last)] = medians else { return Trend::TooFewSamples };
    let allowed = tolerance.allowed(second);
    if last - second > allowed && last - third > allowed / 4.0 { Trend::Growing } else { Trend::Level }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory(samples: u32, value: fn(f64) -> f64) -> Trend {
        let samples: Vec<_> = (0..=samples).map(f64::from).map(|time| (time, value(time))).collect();
        judge(medians(&samples, 400.0), MEMORY)
    }

    #[test]
    fn a_leak_is_growth_even_if_it_starts_late_or_lies_under_a_sawtooth() {
        assert_eq!(memory(400, |time| 50.0 + time / 10.0), Trend::Growing);
        assert_eq!(memory(400, |time| 50.0 + (time - 300.0).max(0.0)), Trend::Growing);
        assert_eq!(memory(400, |time| 50.0 + time / 5.0 + time % 30.0), Trend::Growing);
    }

    #[test]
    fn a_cache_that_fills_and_then_stays_full_is_level() {
        assert_eq!(memory(400, |time| time.min(100.0)), Trend::Level);
        assert_eq!(memory(400, |time| time.min(240.0)), Trend::Level);
    }

    #[test]
    fn spikes_a_sawtooth_a_small_drift_and_a_decline_are_level() {
        assert_eq!(memory(400, |time| if time > 380.0 { 5000.0 } else { 50.0 }), Trend::Level);
        assert_eq!(memory(400, |time| 50.0 + time % 30.0), Trend::Level);
        assert_eq!(memory(400, |time| 50.0 + time / 100.0), Trend::Level);
        assert_eq!(memory(400, |time| 500.0 - time), Trend::Level);
    }

    #[test]
    fn a_series_that_ends_early_is_not_level() {
        assert_eq!(memory(301, |_| 50.0), Trend::TooFewSamples);
        assert_eq!(judge(medians(&[], 400.0), MEMORY), Trend::TooFewSamples);
    }
}
