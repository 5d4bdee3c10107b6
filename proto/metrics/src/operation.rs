//! Records the duration of an operation in one place: its latency histogram, its error counter and the log of slow
//! operations.
//!
//! Each kind of operation lives in a static, and registers its metrics at its first use.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::{Counter, Histogram};

static SLOW_MS: AtomicU64 = AtomicU64::new(1000);

/// Sets the duration from which operations are logged. Zero turns that log off.
pub fn set_slow_threshold(threshold: Duration) {
    SLOW_MS.store(u64::try_from(threshold.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

/// The names and descriptions of the two metrics that the operations of one role share.
pub struct Family {
    pub duration: (&'static str, &'static str),
    pub errors: (&'static str, &'static str),
}

/// One kind of operation. It lives in a static and registers its handles at its first use.
pub struct Operation {
    family: &'static Family,
    name: &'static str,
    handles: OnceLock<(Histogram, Counter)>,
}

/// A `&'static Operation` of a family, one for each place where the macro is written.
#[macro_export]
macro_rules! operation {
    ($family:expr, $name:expr) => {{
        static OPERATION: $crate::Operation = $crate::Operation::new(&$family, $name);
        &OPERATION
    }};
}

/// Records an operation, and logs it with the given `tracing` fields: at `info` with the target `slow` if it reached the
/// threshold, otherwise at `debug` with the target `op`.
#[macro_export]
macro_rules! finish {
    ($operation:expr, $took:expr, $failed:expr, $($field:tt)*) => {{
        let (op, took, failed): (&$crate::Operation, std::time::Duration, bool) = ($operation, $took, $failed);
        let duration_ms = || took.as_micros() as f64 / 1e3;
        if op.record(took, failed) {
            tracing::info!(target: "slow", op = op.name(), duration_ms = duration_ms(), failed, $($field)*, "slow operation");
        } else {
            tracing::debug!(target: "op", op = op.name(), duration_ms = duration_ms(), failed, $($field)*, "operation");
        }
    }};
}

impl Operation {
    pub const fn new(family: &'static Family, name: &'static str) -> Operation {
        Operation { family, name, handles: OnceLock::new() }
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Records one operation. Returns whether it was slow.
    pub fn record(&self, took: Duration, failed: bool) -> bool {
        let (duration, errors) = self.handles.get_or_init(|| {
            let (Family { duration, errors }, labels) = (self.family, [("op", self.name)]);
            (crate::histogram(duration.0, duration.1, &labels), crate::counter(errors.0, errors.1, &labels))
        });
        duration.record(took);
        if failed {
            errors.increment(1);
        }
        let slow_ms = SLOW_MS.load(Ordering::Relaxed);
        slow_ms > 0 && took >= Duration::from_millis(slow_ms)
    }
}
