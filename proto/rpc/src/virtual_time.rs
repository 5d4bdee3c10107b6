//! Virtual time for simulations, which advances only when no work is left to do.
//!
//! A thread follows it only after it has been installed there. All other threads use the machine's clocks.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

/// A clock that follows tokio's, which can be paused. A simulation creates one inside its runtime, and installs it on
/// every thread of that runtime. Without it, all clocks are the machine's.
#[derive(Clone)]
pub struct VirtualTime(Arc<Inner>);

struct Inner {
    start: Instant,
    since_1970: Duration,
    /// How far the wall clock is set ahead.
    offset_s: Mutex<i64>,
    /// The number of jobs that are running on threads outside the runtime.
    working: Mutex<usize>,
    rest: Condvar,
    costs: Mutex<HashMap<Cost, u64>>,
}

/// Work that takes no virtual time, so a simulation counts it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Cost {
    /// Streams that datanodes have accepted.
    DataStreams,
    /// Chunk files that datanodes have opened for reading.
    OpenedFiles,
    /// Pauses that the background work of datanodes has taken to yield to clients.
    Rests,
    /// Times that the leader has held back a move because its source or target was resting.
    DeferredMoves,
    /// Bytes that writers have hashed for frames and content hashes, and datanodes to verify appends.
    HashedBytes,
    /// Requests that have had to wait in a fair queue.
    QueuedRequests,
    /// Requests about rate limits that namenodes have received.
    RateRequests,
}

impl Cost {
    /// Does nothing outside a simulation.
    pub fn add(self, amount: u64) {
        CLOCK.with_borrow(|clock| {
            if let Some(VirtualTime(inner)) = clock {
                *inner.costs.lock().entry(self).or_default() += amount;
            }
        });
    }

    /// The amount in this thread's simulation since the last call.
    pub fn take(self) -> u64 {
        CLOCK.with_borrow(|clock| clock.as_ref()?.0.costs.lock().remove(&self)).unwrap_or(0)
    }
}

thread_local! {
    static CLOCK: RefCell<Option<VirtualTime>> = const { RefCell::new(None) };
}

impl VirtualTime {
    /// Starts at the time of the machine. Must be called within the runtime whose time it follows.
    pub fn start() -> VirtualTime {
        VirtualTime::start_at(machine_since_1970())
    }

    /// Like [`VirtualTime::start`], for a test that depends on the time of day.
    pub fn start_at(since_1970: Duration) -> VirtualTime {
        VirtualTime(Arc::new(Inner {
            start: Instant::now(),
            since_1970,
            offset_s: Mutex::new(0),
            working: Mutex::new(0),
            rest: Condvar::new(),
            costs: Mutex::default(),
        }))
    }

    /// Makes the current thread follow this clock.
    pub fn install(&self) {
        CLOCK.set(Some(self.clone()));
    }

    /// The time since the start of this thread's virtual clock, or `None` if the thread uses the machine's clocks.
    pub(crate) fn elapsed() -> Option<Duration> {
        CLOCK.with_borrow(|clock| clock.as_ref().map(|clock| clock.0.start.elapsed()))
    }

    pub(crate) fn since_1970() -> Option<Duration> {
        CLOCK.with_borrow(|clock| {
            let VirtualTime(inner) = clock.as_ref()?;
            let time = inner.since_1970 + inner.start.elapsed();
            Some(Duration::new(time.as_secs().saturating_add_signed(*inner.offset_s.lock()), time.subsec_nanos()))
        })
    }
}

/// Sets the wall clock of this thread's simulation ahead of its true time, or behind it. Timers are not affected.
///
/// # Panics
/// Outside a simulation.
pub fn set_virtual_clock_offset(offset_s: i64) {
    CLOCK.with_borrow(|clock| *clock.as_ref().expect("the thread uses virtual time").0.offset_s.lock() = offset_s);
}

pub(crate) fn machine_since_1970() -> Duration {
    // A clock before 1970 is shown as 1970.
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Marks work that runs on a thread outside the runtime. tokio advances paused time when its own threads are idle, and
/// this guard prevents that while it exists. It costs nothing outside a simulation.
pub struct OtherThread(Option<VirtualTime>);

impl OtherThread {
    /// Must be called on a thread of the runtime.
    pub fn begins() -> OtherThread {
        let clock = CLOCK.with_borrow(Clone::clone);
        if let Some(VirtualTime(inner)) = &clock {
            let mut working = inner.working.lock();
            *working += 1;
            if *working == 1 {
                let inner = inner.clone();
                // Virtual time does not advance while a blocking task runs.
                tokio::task::spawn_blocking(move || {
                    let mut working = inner.working.lock();
                    inner.rest.wait_while(&mut working, |working| *working > 0);
                });
            }
        }
        OtherThread(clock)
    }
}

impl Drop for OtherThread {
    fn drop(&mut self) {
        if let Some(VirtualTime(inner)) = &self.0 {
            *inner.working.lock() -= 1;
            inner.rest.notify_all();
        }
    }
}
