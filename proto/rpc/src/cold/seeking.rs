//! Recognises the disks on which direct reads lose their time to seeks.
//!
//! The kernel's flag `rotational` is not enough, because many fast virtual disks set it. A disk counts as *seeking* only
//! if its direct reads are slow too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{major, minor};
use tokio::time::Instant;

/// A rotating disk that reads sequentially is faster than this, and one that seeks for each mebibyte is slower.
const SLOW_PER_MIB: Duration = Duration::from_millis(8);

/// A disk is seeking if this many of a series of direct reads are slow. A brief stall affects fewer.
const SLOW_READS: u32 = 24;
const SERIES_READS: u32 = 32;

/// How long a disk counts as seeking. Reads from the page cache say nothing about it, so another series of direct reads
/// follows, which takes about a hundredth of this time.
const PROBATION: Duration = Duration::from_secs(60);

/// The disks from which this process has streamed, by device number.
static DISKS: Mutex<BTreeMap<u64, Arc<Disk>>> = Mutex::new(BTreeMap::new());

pub struct Disk {
    may_rotate: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    in_flight: u32,
    /// The reads of the current series, and how many of them were slow.
    reads: u32,
    slow_reads: u32,
    seeking_until: Option<Instant>,
}

impl Disk {
    pub fn of(file: &File) -> io::Result<Arc<Disk>> {
        let device = file.metadata()?.dev();
        let new = || Arc::new(Disk { may_rotate: may_rotate(device), state: Mutex::default() });
        Ok(DISKS.lock().entry(device).or_insert_with(new).clone())
    }

    pub fn is_seeking(&self) -> bool {
        self.may_rotate && self.state.lock().is_seeking(Instant::now())
    }

    /// Runs a direct read of `len` bytes, and records its duration. Overlapping reads share the disk, which does not
    /// make it slow.
    pub fn time<T>(&self, len: usize, read: impl FnOnce() -> T) -> T {
        let mut state = self.state.lock();
        state.in_flight += 1;
        let (begun, at_start) = (Instant::now(), state.in_flight);
        drop(state);
        let result = read();
        let mut state = self.state.lock();
        let sharing = state.in_flight.max(at_start);
        state.in_flight -= 1;
        state.record(len, begun.elapsed() / sharing, Instant::now());
        result
    }
}

impl State {
    fn is_seeking(&self, now: Instant) -> bool {
        self.seeking_until.is_some_and(|until| now < until)
    }

    fn record(&mut self, len: usize, took: Duration, now: Instant) {
        self.reads += 1;
        self.slow_reads += u32::from(took > SLOW_PER_MIB.mul_f64(len as f64 / f64::from(1 << 20)));
        if self.reads == SERIES_READS {
            self.seeking_until = (self.slow_reads >= SLOW_READS).then(|| now + PROBATION);
            (self.reads, self.slow_reads) = (0, 0);
        }
    }
}

/// True unless the kernel says that the disk does not rotate. A partition has the flag of its disk. The device numbers
/// of Btrfs and ZFS name no disk, so only the measurement decides there.
fn may_rotate(device: u64) -> bool {
    let dir = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    let flag = |queue: &str| fs::read_to_string(format!("{dir}/{queue}/rotational"));
    !flag("queue").or_else(|_| flag("../queue")).is_ok_and(|flag| flag.trim() == "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_seeking_for_a_while_if_it_may_rotate_and_most_reads_are_slow() {
        let now = Instant::now();
        // The state after a series in which this many reads took 15 ms, and the others 1 ms.
        let after = |slow_reads: u32| {
            let mut state = State::default();
            for number in 0..SERIES_READS {
                state.record(1 << 20, Duration::from_millis(if number < slow_reads { 15 } else { 1 }), now);
            }
            state
        };
        assert_eq!([0, SLOW_READS - 1, SLOW_READS].map(|slow| after(slow).is_seeking(now)), [false, false, true]);
        assert!(!after(SERIES_READS).is_seeking(now + PROBATION));
        let disk = |may_rotate: bool| Disk { may_rotate, state: Mutex::new(after(SERIES_READS)) };
        assert!(disk(true).is_seeking() && !disk(false).is_seeking());
    }
}
