//! Keeps a quarter of the namenode's cores free of background work, so that a request need not wait for a time slice.
//!
//! A lower priority would let other programs starve the repair. docs/decisions.md compares the alternatives.

use std::sync::LazyLock;

use rustix::process::getpid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// One core in this many is reserved for requests.
const CORES_PER_RESERVED: usize = 4;

/// The cores that the process may use, by its CPU affinity and its cgroup's quota. The first call must come from a thread
/// that is not restricted.
pub fn count() -> usize {
    static COUNT: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *COUNT
}

/// The `allowed` cores without the reserved ones. A single core is shared.
fn unreserved(mut allowed: CpuSet) -> CpuSet {
    let count = allowed.count() as usize;
    let reserved = if count > 1 { (count / CORES_PER_RESERVED).max(1) } else { 0 };
    let first: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).take(reserved).collect();
    first.into_iter().for_each(|core| allowed.unset(core));
    allowed
}

/// Keeps the calling thread, and the threads that it starts, off the reserved cores. If the kernel refuses, only latency
/// suffers.
pub fn leave_reserved() {
    // The main thread's set, because the calling thread may have inherited a restricted one.
    if let Ok(allowed) = sched_getaffinity(Some(getpid())) {
        let _ = sched_setaffinity(None, &unreserved(allowed));
    }
}

/// Keeps the calling thread off the reserved cores until it drops the value.
pub struct Restricted(Option<CpuSet>);

impl Restricted {
    pub fn begin() -> Restricted {
        let before = sched_getaffinity(None).ok();
        leave_reserved();
        Restricted(before)
    }
}

impl Drop for Restricted {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            let _ = sched_setaffinity(None, before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(cores: impl IntoIterator<Item = usize>) -> CpuSet {
        let mut set = CpuSet::new();
        cores.into_iter().for_each(|core| set.set(core));
        set
    }

    #[test]
    fn a_quarter_of_the_allowed_cores_is_reserved() {
        assert_eq!(unreserved(set([5])), set([5]));
        assert_eq!(unreserved(set([2, 9])), set([9]));
        assert_eq!(unreserved(set(0..16)), set(4..16));
    }

    #[test]
    fn a_restriction_ends_and_does_not_accumulate() {
        let own = || sched_getaffinity(None).unwrap();
        let before = own();
        let (outer, inner) = (Restricted::begin(), Restricted::begin());
        assert_eq!(own(), unreserved(before));
        drop((inner, outer));
        assert_eq!(own(), before);
    }
}
