//! Polls a fast disk on the calling thread.
//!
//! Handing a read to another thread takes several times as long as an SSD needs for a few pages. A non-blocking read
//! that misses the page cache has already started the I/O, so a caller with its own thread tries again shortly
//! afterwards.

use std::cell::OnceCell;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// The pauses between attempts. Their sum is the time that is wasted on a slow disk.
const NAPS: [Duration; 4] =
    [Duration::from_micros(30), Duration::from_micros(30), Duration::from_micros(60), Duration::from_micros(120)];

/// At most this many reads are left to other threads before a slow disk is polled again.
const PASSED_MAX: u32 = 1023;

thread_local! {
    /// Set once this thread's timer slack is reduced. By default, the kernel may end a sleep 50 us late.
    static PUNCTUAL: OnceCell<()> = const { OnceCell::new() };
}

#[derive(Default)]
pub(super) struct Patience {
    /// Whether a thread is polling. Only one polls at a time, so that threads remain for other requests.
    waiting: AtomicBool,
    /// How many further reads are left to other threads.
    passing: AtomicU32,
    /// The last initial value of `passing`. It doubles each time that polling fails.
    passed: AtomicU32,
}

impl Patience {
    /// Calls `look` several times within a quarter of a millisecond. Does nothing in a task of the runtime, whose
    /// thread other tasks need.
    pub fn look_again<T>(&self, look: impl Fn() -> Option<T>) -> Option<T> {
        let passes = |passing: u32| passing.checked_sub(1);
        if tokio::task::try_id().is_some()
            || self.passing.try_update(Ordering::Relaxed, Ordering::Relaxed, passes).is_ok()
            || self.waiting.swap(true, Ordering::Acquire)
        {
            return None;
        }
        PUNCTUAL.with(|punctual| {
            punctual.get_or_init(|| {
                // A failure only makes the sleeps longer.
                let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
            });
        });
        let found = NAPS.iter().find_map(|nap| {
            std::thread::sleep(*nap);
            look()
        });
        let passed = match found {
            Some(_) => 0,
            None => (2 * self.passed.load(Ordering::Relaxed) + 1).min(PASSED_MAX),
        };
        self.passed.store(passed, Ordering::Relaxed);
        self.passing.store(passed, Ordering::Relaxed);
        self.waiting.store(false, Ordering::Release);
        found
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_slow_disk_is_waited_for_less_and_less() {
        let (patience, looks) = (Patience::default(), Cell::new(0));
        let look = || {
            looks.set(looks.get() + 1);
            None::<()>
        };
        let tried = |patience: &Patience| {
            let before = looks.get();
            patience.look_again(look);
            looks.get() > before
        };
        let tries: Vec<usize> = (0..32).filter(|_| tried(&patience)).collect();
        assert_eq!(tries, [0, 2, 6, 14, 30]);
        assert_eq!((0..64).find_map(|_| patience.look_again(|| Some(7))), Some(7));
        assert!(tried(&patience), "it was quick again");
    }

    #[tokio::test]
    async fn nobody_waits_on_a_thread_that_others_need() {
        let patience = std::sync::Arc::new(Patience::default());
        let in_task = patience.clone();
        assert_eq!(tokio::spawn(async move { in_task.look_again(|| Some(7)) }).await.unwrap(), None);
        assert_eq!(patience.look_again(|| Some(7)), Some(7));
    }
}
