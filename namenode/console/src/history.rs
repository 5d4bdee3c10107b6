//! The last hour of throughput, operations and latency.
//!
//! Each sample comes from two observations of the leader in the same term. The history keeps at most one sample for
//! each step.

use std::collections::BTreeMap;

use dfs_proto::msg::activity::Load;
use serde::{Deserialize, Serialize};

use crate::source::Observation;

pub const STEP_MS: u64 = 5000;
const KEEP_MS: u64 = 3_600_000;

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Rates {
    pub ops_per_s: f64,
    pub read_bytes_per_s: u64,
    pub write_bytes_per_s: u64,
    /// The mean; `None` without requests.
    pub latency_ms: Option<f64>,
}

impl Rates {
    pub fn of(load: Load, elapsed_ms: u64) -> Rates {
        Rates {
            ops_per_s: per_second(load.operations.saturating_mul(100), elapsed_ms) as f64 / 100.0,
            read_bytes_per_s: per_second(load.read_bytes, elapsed_ms),
            write_bytes_per_s: per_second(load.written_bytes, elapsed_ms),
            latency_ms: load.mean_latency().map(|mean| mean.as_micros() as f64 / 1000.0),
        }
    }
}

pub fn per_second(amount: u64, elapsed_ms: u64) -> u64 {
    (amount as f64 * 1000.0 / elapsed_ms.max(1) as f64) as u64
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Sample {
    pub at_ms: u64,
    #[serde(flatten)]
    pub rates: Rates,
    pub repair_bytes_per_s: u64,
}

impl Sample {
    /// The rates between two observations. `None` unless the namenode led throughout.
    pub fn between(before: &Observation, now: &Observation) -> Option<Sample> {
        let (earlier, lead) = now.leads_since(before)?;
        let elapsed_ms = now.activity.uptime_ms.saturating_sub(before.activity.uptime_ms);
        let copied = lead.repair.copied_bytes.saturating_sub(earlier.repair.copied_bytes);
        Some(Sample {
            at_ms: now.at_ms,
            rates: Rates::of(now.activity.total.since(before.activity.total), elapsed_ms),
            repair_bytes_per_s: per_second(copied, elapsed_ms),
        })
    }
}

/// At most one sample per step, so a sample that arrives from several namenodes is kept once.
#[derive(Default)]
pub struct History(BTreeMap<u64, Sample>);

impl History {
    pub fn add(&mut self, samples: impl IntoIterator<Item = Sample>, now_ms: u64) {
        self.0.extend(samples.into_iter().map(|sample| (sample.at_ms / STEP_MS, sample)));
        // In both directions, because the clock may have been set back.
        self.0.retain(|_, sample| sample.at_ms.abs_diff(now_ms) <= KEEP_MS);
    }

    pub fn since(&self, at_ms: u64) -> Vec<Sample> {
        self.0.range(at_ms / STEP_MS..).map(|(_, sample)| *sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{advance, cluster, lead_of};

    #[test]
    fn samples_are_rates_within_one_term_and_last_an_hour() {
        let (before, mut now) = (cluster(3, 10), cluster(3, 10));
        advance(&mut now, 5000);
        now.activity.total = Load { operations: 11, requests: 2, latency_us: 500, read_bytes: 50, written_bytes: 5 };
        lead_of(&mut now).repair.copied_bytes = 500;
        let sample = Sample::between(&before, &now).unwrap();
        let rates = Rates { ops_per_s: 2.2, read_bytes_per_s: 10, write_bytes_per_s: 1, latency_ms: Some(0.25) };
        assert_eq!((sample.rates, sample.repair_bytes_per_s), (rates, 100));
        assert_eq!(serde_json::from_value::<Sample>(serde_json::json!(sample)).unwrap(), sample);
        now.term += 1;
        assert_eq!(Sample::between(&before, &now), None);

        let mut history = History::default();
        history.add((0..2 * KEEP_MS).step_by(2500).map(|at_ms| Sample { at_ms, ..sample }), 2 * KEEP_MS);
        assert_eq!(history.since(0).len(), 720);
    }
}
