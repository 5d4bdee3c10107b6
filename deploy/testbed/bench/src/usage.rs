//! How busy the machine's cores and disks were during a workload. The kernel's totals include its own threads, and
//! every other program on the machine.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

/// The kernel counts in ticks of 10 ms, which say little about a shorter workload.
const DURATION_MIN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Usage {
    /// Processor seconds per second.
    pub busy_cores: f64,
    /// Includes the time in which a core waited for a disk.
    pub idle_share: f64,
    /// The share of the time in which the busiest disk had a request in flight.
    pub disk_busy_share: Option<f64>,
}

/// Runs `work`. Returns its result, its duration and the machine's load during it.
pub fn during<T>(work: impl FnOnce() -> T) -> (T, Duration, Option<Usage>) {
    let (before, start) = (Counters::read(), Instant::now());
    let result = work();
    let elapsed = start.elapsed();
    (result, elapsed, Counters::read().zip(before).and_then(|(after, before)| after.since(&before, elapsed)))
}

/// The kernel's totals at one moment.
struct Counters {
    busy_ticks: u64,
    idle_ticks: u64,
    disk_busy_ms: BTreeMap<String, u64>,
}

impl Counters {
    fn read() -> Option<Counters> {
        let disks = fs::read_to_string("/proc/diskstats").unwrap_or_default();
        Counters::parse(&fs::read_to_string("/proc/stat").ok()?, &disks)
    }

    fn parse(stat: &str, diskstats: &str) -> Option<Counters> {
        let ticks = stat.lines().next()?.split_whitespace().skip(1).map(|word| word.parse().ok());
        let [user, nice, system, idle, iowait, irq, softirq] = *ticks.collect::<Option<Vec<u64>>>()?.first_chunk()?;
        let disk = |line: &str| {
            let words: Vec<_> = line.split_whitespace().collect();
            Some(((*words.get(2)?).to_owned(), words.get(12)?.parse().ok()?))
        };
        Some(Counters {
            busy_ticks: user + nice + system + irq + softirq,
            idle_ticks: idle + iowait,
            disk_busy_ms: diskstats.lines().filter_map(disk).collect(),
        })
    }

    fn since(&self, before: &Counters, elapsed: Duration) -> Option<Usage> {
        let busy = self.busy_ticks.saturating_sub(before.busy_ticks) as f64;
        let idle = self.idle_ticks.saturating_sub(before.idle_ticks) as f64;
        let disks = self.disk_busy_ms.iter().filter_map(|(name, ms)| ms.checked_sub(*before.disk_busy_ms.get(name)?));
        (elapsed >= DURATION_MIN && busy + idle > 0.0).then(|| Usage {
            busy_cores: busy / rustix::param::clock_ticks_per_second() as f64 / elapsed.as_secs_f64(),
            idle_share: idle / (busy + idle),
            disk_busy_share: disks.max().map(|ms| (ms as f64 / 1e3 / elapsed.as_secs_f64()).min(1.0)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_disk_is_idle_time_and_the_busiest_disk_counts() {
        let disks = |a, b| format!("8 0 sda 1 1 1 1 1 1 1 1 0 {a} 1\n8 16 sdb 1 1 1 1 1 1 1 1 0 {b} 1");
        let before = Counters::parse("cpu  10 0 10 10 0 0 0 0", &disks(9000, 0)).unwrap();
        let after = Counters::parse("cpu  110 0 160 70 40 0 50 7", &disks(9100, 1000)).unwrap();
        let usage = Usage { busy_cores: 1.5, idle_share: 0.25, disk_busy_share: Some(0.5) };
        assert_eq!(after.since(&before, Duration::from_secs(2)), Some(usage));
        assert_eq!(after.since(&before, DURATION_MIN / 2), None);
        assert!(Counters::parse("cpu 1 2", "").is_none());
    }
}
