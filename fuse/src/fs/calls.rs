//! Lets one thread learn whether the mount has calls, and sleep until the next one.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

#[derive(Default)]
pub struct Calls {
    has_any: AtomicBool,
    observer: OnceLock<Thread>,
}

impl Calls {
    pub fn note(&self) {
        if !self.has_any.load(Ordering::SeqCst) {
            self.has_any.store(true, Ordering::SeqCst);
            if let Some(observer) = self.observer.get() {
                observer.unpark();
            }
        }
    }

    /// Whether there was a call since the last time.
    pub fn take(&self) -> bool {
        self.observer.get_or_init(thread::current);
        self.has_any.swap(false, Ordering::SeqCst)
    }

    /// Returns at the latest when there has been a call since `take`, or after `limit`.
    pub fn wait(&self, limit: Duration) {
        if !self.has_any.load(Ordering::SeqCst) {
            thread::park_timeout(limit);
        }
    }
}
