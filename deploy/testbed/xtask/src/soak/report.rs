//! The clock, the measurements and the failures of a soak test, which all its threads share.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::bed::is_measured;
use super::memory::{PERIODS, level, percentiles};
use super::trend::{Tolerance, Trend, judge, medians};

/// In a shorter run, the trash, the snapshots and the backups are still filling after the first quarter.
const JUDGED_FROM: Duration = Duration::from_secs(30 * 60);

/// In a shorter run, a namenode's memtables may still be filling after half of the time.
const LEVEL_REQUIRED_FROM: Duration = Duration::from_secs(2 * 60 * 60);

/// The part of a namenode's memory that includes all others.
pub const TOTAL: &str = "total";

/// Pairs of a time in seconds and MiB, for each namenode and part of its memory.
type NamenodeMemory = BTreeMap<(String, &'static str), Vec<(f64, f64)>>;

/// One failure does not end a long run, but this many do.
const FAILURES_MAX: usize = 30;

pub struct Report {
    duration: Duration,
    start: OnceLock<Instant>,
    state: Mutex<State>,
    aborted: Condvar,
    samples: File,
}

#[derive(Default)]
struct State {
    series: BTreeMap<String, (Tolerance, Vec<(f64, f64)>)>,
    memory: NamenodeMemory,
    failures: Vec<String>,
    aborted_at: Option<Duration>,
}

impl Report {
    pub fn new(duration: Duration, samples: &Path) -> Result<Report> {
        let samples = File::create(samples)?;
        Ok(Report { duration, start: OnceLock::new(), state: Mutex::default(), aborted: Condvar::new(), samples })
    }

    pub fn start(&self) {
        self.start.get_or_init(Instant::now);
    }

    pub fn elapsed(&self) -> Duration {
        self.start.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics with the lock")
    }

    /// Sleeps for this time or until the run ends. Returns whether the run continues.
    pub fn wait(&self, time: Duration) -> bool {
        let time = time.min(self.duration.saturating_sub(self.elapsed()));
        let woken = self.aborted.wait_timeout_while(self.state(), time, |state| state.aborted_at.is_none());
        woken.is_ok_and(|(state, _)| state.aborted_at.is_none()) && self.elapsed() < self.duration
    }

    /// Prints a line with the time, in the format of the nodes' logs.
    pub fn log(&self, text: &str) {
        println!("{} {text}", humantime::format_rfc3339_seconds(std::time::SystemTime::now()));
    }

    /// Fails the run, and ends it early.
    pub fn abort(&self, reason: &str) {
        self.log(&format!("FAILED, stopping: {reason}"));
        let mut state = self.state();
        state.failures.push(reason.to_owned());
        state.aborted_at.get_or_insert(self.elapsed());
        self.aborted.notify_all();
    }

    /// Ends the run on an error.
    pub fn require(&self, what: &str, result: Result<()>) {
        result.unwrap_or_else(|error| self.abort(&format!("{what}: {error:#}")));
    }

    /// Records an error, and lets the run continue.
    pub fn check<T>(&self, what: &str, result: Result<T>) -> Option<T> {
        if let Err(error) = &result {
            self.log(&format!("FAILED {what}: {error:#}"));
            let mut state = self.state();
            state.failures.push(format!("{what}: {error:#}"));
            if state.failures.len() == FAILURES_MAX {
                drop(state);
                self.abort("too many failures");
            }
        }
        result.ok()
    }

    pub fn sample(&self, name: &str, tolerance: Tolerance, value: f64) {
        let time_s = self.elapsed().as_secs_f64();
        self.state().series.entry(name.to_owned()).or_insert((tolerance, Vec::new())).1.push((time_s, value));
        self.save(time_s, name, value);
    }

    pub fn sample_memory(&self, namenode: &str, part: &'static str, mib: f64) {
        let time_s = self.elapsed().as_secs_f64();
        self.state().memory.entry((namenode.to_owned(), part)).or_default().push((time_s, mib));
        self.save(time_s, &format!("{namenode}: {part}"), mib);
    }

    fn save(&self, time_s: f64, name: &str, value: f64) {
        let written = (&self.samples).write_all(format!("{time_s:.1}\t{name}\t{value:.1}\n").as_bytes());
        self.check("saving a sample", written.map_err(Into::into));
    }

    /// Prints the figures, and returns all failures.
    pub fn finish(&self) -> Result<()> {
        let state = std::mem::take(&mut *self.state());
        let (duration, mut failures) = (state.aborted_at.unwrap_or(self.duration).min(self.duration), state.failures);
        println!("\n{:<40}{:>8}{:>36}{:>9}", "", "samples", "median of each quarter", "maximum");
        for (name, (tolerance, samples)) in &state.series {
            let medians = medians(samples, duration.as_secs_f64());
            let trend = judge(medians, *tolerance);
            let verdict = match trend {
                Trend::Level => "level",
                Trend::Growing => "growing",
                Trend::TooFewSamples => "too few samples",
            };
            let columns =
                medians.map(|median| median.map_or(format!("{:>9}", "-"), |it| format!("{it:>9.1}"))).concat();
            let maximum = samples.iter().map(|(_, value)| *value).fold(f64::MIN, f64::max);
            println!("{name:<36}{:>4}{:>8}{columns}{maximum:>9.1}  {verdict}", tolerance.unit, samples.len());
            if trend != Trend::Level && duration >= JUDGED_FROM {
                failures.push(format!("{name}: {verdict}"));
            }
        }
        failures.extend(print_memory(&state.memory, duration));
        if duration < JUDGED_FROM {
            println!("growth does not fail a run shorter than {}", humantime::format_duration(JUDGED_FROM));
        }
        ensure!(failures.is_empty(), "\n{}", failures.join("\n"));
        println!("passed after {}", humantime::format_duration(duration));
        Ok(())
    }
}

/// Prints where each namenode's memory levels off, and returns the failures.
fn print_memory(memory: &NamenodeMemory, duration: Duration) -> Vec<String> {
    let period_minutes = duration.as_secs_f64() / 60.0 / PERIODS as f64;
    println!("\nnamenode memory in MiB: 90th percentile of each period of {period_minutes:.1} minutes");
    let mut failures = Vec::new();
    for ((name, part), samples) in memory {
        let values = percentiles(samples, duration.as_secs_f64());
        let verdict = match level(values) {
            _ if *part != TOTAL => String::new(),
            _ if !is_measured(name) => "not judged, because faults restart it".to_owned(),
            _ if duration < LEVEL_REQUIRED_FROM => "not judged in a run this short".to_owned(),
            Some((mib, periods)) => {
                format!("levels off at {mib:.0} MiB by minute {:.0}", periods as f64 * period_minutes)
            }
            None => {
                failures.push(format!("the memory of {name} did not level off in the first half of the run"));
                "did not level off".to_owned()
            }
        };
        let columns = values.map(|value| value.map_or(format!("{:>6}", "-"), |it| format!("{it:>6.0}"))).concat();
        println!("{name:<8}{part:<18}{columns}  {verdict}");
    }
    failures
}
