//! How long a program waits during a fault.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

/// Calls `call` with 0, 1, 2 and so on while `fault` runs, with a pause after each call. Returns the result of `fault`,
/// and the time of the longest call.
pub fn longest_call<T>(
    call: impl Fn(u64) -> Result<()> + Sync,
    pause: Duration,
    fault: impl FnOnce() -> Result<T>,
) -> Result<(T, Duration)> {
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let calling = scope.spawn(|| {
            let (mut number, mut longest) = (0, Duration::ZERO);
            while !has_ended.load(Ordering::Relaxed) {
                let start = Instant::now();
                call(number)?;
                (number, longest) = (number + 1, longest.max(start.elapsed()));
                thread::sleep(pause);
            }
            anyhow::Ok(longest)
        });
        let result = fault();
        has_ended.store(true, Ordering::Relaxed);
        let longest = calling.join().expect("the calls do not panic");
        Ok((result?, longest?))
    })
}

/// The median and the range of at least one time, in seconds.
pub fn summary(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let [least, median, most] = [0, times.len() / 2, times.len() - 1].map(|at| times[at].as_secs_f64());
    format!("{median:.2} ({least:.2}-{most:.2})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_has_the_median_and_the_range() {
        assert_eq!(summary([900, 1250, 40].map(Duration::from_millis).into()), "0.90 (0.04-1.25)");
    }
}
