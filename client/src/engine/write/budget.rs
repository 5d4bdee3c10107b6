//! Bounds the written data in memory. A stream fills the buffer and then waits for its next commit, so a part of the
//! buffer is reserved for small writes.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// One part in this many is reserved.
const RESERVED_SHARE: usize = 64;

/// Less than a few uploads could not make progress.
const BYTES_MIN: usize = 4 << 20;

pub(super) struct Budget {
    max_bytes: AtomicUsize,
    /// Free bytes outside the reserve.
    common: Semaphore,
    /// After `shrink`, this also counts the bytes beyond the limit.
    reserve_used_bytes: Mutex<usize>,
}

impl Budget {
    pub fn new(max_bytes: usize) -> Budget {
        let max_bytes = max_bytes.clamp(BYTES_MIN, u32::MAX as usize);
        Budget {
            max_bytes: AtomicUsize::new(max_bytes),
            common: Semaphore::new(max_bytes - max_bytes / RESERVED_SHARE),
            reserve_used_bytes: Mutex::new(0),
        }
    }

    pub fn max_bytes(&self) -> usize {
        self.max_bytes.load(Ordering::Relaxed)
    }

    /// Lowers the limit. Writers wait until the buffered data fits it.
    pub fn shrink(&self, max_bytes: usize) {
        let mut used = self.reserve_used_bytes.lock();
        let before = self.max_bytes() - self.reserve_bytes();
        self.max_bytes.fetch_min(max_bytes.max(BYTES_MIN), Ordering::Relaxed);
        let excess = before - (self.max_bytes() - self.reserve_bytes());
        *used += excess - self.common.forget_permits(excess);
    }

    pub fn reserve_bytes(&self) -> usize {
        self.max_bytes() / RESERVED_SHARE
    }

    pub fn is_half_full(&self) -> bool {
        self.common.available_permits() + self.reserve_bytes() < self.max_bytes() / 2
    }

    pub fn try_take(&self, len: usize) -> bool {
        self.common.try_acquire_many(len as u32).map(|permit| permit.forget()).is_ok()
    }

    pub fn try_take_reserved(&self, len: usize) -> bool {
        let mut used = self.reserve_used_bytes.lock();
        let fits = *used + len <= self.reserve_bytes();
        if fits {
            *used += len;
        }
        fits
    }

    pub async fn take(&self, len: usize) {
        self.common.acquire_many(len as u32).await.expect("the semaphore is never closed").forget();
    }

    /// The bytes were committed, replaced or dropped. They refill the reserve first.
    pub fn free(&self, len: usize) {
        let mut used = self.reserve_used_bytes.lock();
        let refill = len.min(*used);
        *used -= refill;
        self.common.add_permits(len - refill);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_limit_also_counts_the_data_that_is_already_buffered() {
        let budget = Budget::new(128 << 20);
        assert!(budget.try_take(100 << 20));
        budget.shrink(64 << 20);
        budget.free(36 << 20);
        assert!(!budget.try_take(1) && !budget.try_take_reserved(1));
        budget.free(64 << 20);
        assert!(budget.try_take(63 << 20) && !budget.try_take(1));
    }

    #[test]
    fn the_reserve_is_within_the_limit_and_is_refilled_first() {
        let budget = Budget::new(64 << 20);
        assert!(budget.try_take(63 << 20) && budget.try_take_reserved(1 << 20));
        assert!(!budget.try_take(1) && !budget.try_take_reserved(1));
        budget.free((1 << 20) + 5);
        assert!(!budget.try_take(6) && budget.try_take(5) && budget.try_take_reserved(1 << 20));
    }
}
