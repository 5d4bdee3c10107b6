//! Logs the processor time of the data path's serial tasks, for `cargo xtask bench tasks`. The log filter
//! `dfs_rpc::task_time=trace` turns it on.

use std::future::poll_fn;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tracing::{Level, enabled, trace};

use crate::inline::Work;

/// A task logs its time whenever it has used this much more, so the sum of its lines lacks less than this.
const STEP: Duration = Duration::from_millis(2);

/// Makes `work` log the processor time of its polls. Returns it unchanged if the log filter is off.
pub fn log_task_time(task: &'static str, mut work: Work) -> Work {
    if !enabled!(Level::TRACE) {
        return work;
    }
    let mut unlogged = Duration::ZERO;
    Box::pin(poll_fn(move |context| {
        let start = thread_time();
        let polled = work.as_mut().poll(context);
        unlogged += thread_time().saturating_sub(start);
        if unlogged >= STEP {
            trace!(%task, time_us = unlogged.as_micros() as u64, "processor time");
            unlogged = Duration::ZERO;
        }
        polled
    }))
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
