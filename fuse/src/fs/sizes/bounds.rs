//! What the mount knows of the kernel's size of one file. Does no I/O and reads no clock.

use std::time::{Duration, Instant};

use super::short_reads::Truncation;

/// The longest time that a write needs to reach the mount, apart from its thread's wait for a processor.
const WRITE_TRANSIT: Duration = Duration::from_millis(500);
const CLEARINGS_MAX: usize = 16;

/// How long after such a reply the kernel has usually finished.
const CLEARED: Duration = Duration::from_millis(10);
/// The time in which a request that the kernel has begun reaches the mount.
pub const KERNEL_DELAY: Duration = Duration::from_millis(2);
/// How long a reply that lowers the size waits for the next write of a busy thread.
const WRITE_WAIT: Duration = Duration::from_millis(20);
/// A thread that has written within this time will probably write again.
const BUSY: Duration = Duration::from_millis(100);

/// The mount cannot tell whether the kernel has accepted a reply, so it knows only a range.
#[derive(Clone, Default)]
pub struct Bounds {
    least: u64,
    most: u64,
    /// As `least`, without the replies that a preempted thread may not have processed yet.
    certain: u64,
    /// The lowest size since the last call that had the inode locked. The next write may have seen any size since.
    lowest: u64,
    clearings: Vec<Clearing>,
    /// The thread and the time of the last write.
    last_write: Option<Box<(u32, Instant)>>,
    /// The last truncation on this mount, until a write shows that it has returned.
    truncation: Option<Box<Truncation>>,
}

/// A reply that makes the kernel clear the last page from `size` on.
#[derive(Clone)]
struct Clearing {
    size: u64,
    thread: u32,
    since: Instant,
    /// When the mount saw that the thread had finished with the reply.
    ended: Option<Instant>,
}

impl Clearing {
    /// A thread cannot race with itself.
    fn concerns(&self, thread: u32) -> bool {
        self.thread != thread || thread == 0
    }
}

impl Bounds {
    /// The kernel takes this size before the call returns.
    pub fn set(&mut self, size: u64) {
        self.certain = self.certain.min(size);
        (self.lowest, self.least, self.most) = (size, size, size);
    }

    /// `truncation` is `None` if it cannot shorten a concurrent read.
    pub(super) fn truncated(&mut self, size: u64, truncation: Option<Truncation>) {
        self.set(size);
        self.truncation = truncation.map(Box::new);
    }

    pub(super) fn truncation(&self) -> Option<Truncation> {
        self.truncation.as_deref().copied()
    }

    /// Whether a truncation on this mount has left the kernel with at most this size.
    pub fn is_truncated_to(&self, size: u64) -> bool {
        self.truncation.is_some() && self.most <= size
    }

    /// The kernel may take this size.
    pub fn offered(&mut self, size: u64) {
        self.read_ended_at(size);
        self.most = self.most.max(size);
    }

    /// A call that has the inode locked makes the kernel's size at least this before it returns.
    pub fn grown(&mut self, size: u64) {
        (self.least, self.most) = (self.least.max(size), self.most.max(size));
        self.lowest = self.least;
    }

    /// A notification has made the kernel's size at least this.
    pub fn raised(&mut self, size: u64) {
        self.certain = self.certain.max(size);
        (self.least, self.most) = (self.least.max(size), self.most.max(size));
    }

    /// A short read may lower the kernel's size to this, and clears nothing.
    pub fn read_ended_at(&mut self, size: u64) {
        self.certain = self.certain.min(size);
        (self.lowest, self.least) = (self.lowest.min(size), self.least.min(size));
    }

    pub fn lowest(&self) -> u64 {
        self.lowest
    }

    pub fn least(&self) -> u64 {
        self.least
    }

    pub fn certain(&self) -> u64 {
        self.certain
    }

    /// A write by `thread` has ended there. Returns how long its reply should wait for the kernel to clear the last page.
    pub fn written(&mut self, end: u64, thread: u32, now: Instant) -> Option<Duration> {
        self.grown(end);
        self.truncation = None;
        **self.last_write.get_or_insert_with(|| Box::new((thread, now))) = (thread, now);
        let clearing = self.clearings.iter().rfind(|clearing| clearing.concerns(thread))?;
        (clearing.since + CLEARED).checked_duration_since(now)
    }

    /// How long a reply to `thread` with this size should wait for a write that the kernel could clear.
    pub fn wait_for_write(&self, size: u64, thread: u32, now: Instant) -> Option<Duration> {
        let is_busy = |(writer, time): &(u32, Instant)| (*writer != thread || thread == 0) && now < *time + BUSY;
        let wait = if self.last_write.as_deref().is_some_and(is_busy) { WRITE_WAIT } else { KERNEL_DELAY };
        ((self.least, self.most) != (size, size)).then_some(wait)
    }

    /// `thread` gets the file's current size in a reply, which the kernel ignores if it `is_writing`. Returns whether the thread
    /// may clear the last page. The caller then reports the end of that with `cleared`.
    pub fn replying(&mut self, size: u64, thread: u32, is_writing: bool, now: Instant) -> bool {
        let may_clear = (self.least, self.most) != (size, size);
        if may_clear {
            if self.clearings.len() >= CLEARINGS_MAX {
                self.clearings.remove(self.clearings.iter().position(|clearing| clearing.ended.is_some()).unwrap_or(0));
            }
            self.clearings.push(Clearing { size, thread, since: now, ended: None });
        }
        if !is_writing {
            (self.lowest, self.least, self.most) = (self.lowest.min(size), size, size);
        }
        may_clear
    }

    /// The thread has finished with the reply that it got at `since`.
    pub fn cleared(&mut self, thread: u32, since: Instant, now: Instant) {
        let finished =
            self.clearings.iter_mut().filter(|clearing| (clearing.thread, clearing.since) == (thread, since));
        finished.for_each(|clearing| clearing.ended = Some(now));
    }

    /// Whether the write looks as it would if the kernel had cleared it, and may have begun before the clearing ended. `delay`
    /// returns how long its thread can have waited for a processor.
    pub fn may_have_cleared(
        &mut self,
        (offset, bytes): (u64, &[u8]),
        thread: u32,
        delay: impl Fn() -> Duration,
        page: u64,
        now: Instant,
    ) -> bool {
        let is_suspect = self.clearings.iter().filter(|clearing| clearing.concerns(thread)).any(|clearing| {
            let index = |at: u64| at.saturating_sub(offset).min(bytes.len() as u64) as usize;
            let cleared = &bytes[index(clearing.size)..index(clearing.size.next_multiple_of(page))];
            !cleared.is_empty()
                && cleared.iter().all(|byte| *byte == 0)
                && clearing.ended.is_none_or(|ended| now < ended + WRITE_TRANSIT + delay())
        });
        // The kernel begins the next write only after the reply to this one.
        self.clearings.retain(|clearing| clearing.ended.is_none());
        is_suspect
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_zeros_of_another_thread_in_the_cleared_part_are_refused() {
        let (mut bounds, now) = (Bounds::default(), Instant::now());
        bounds.set(100);
        bounds.replying(10, 1, false, now);
        let mut is_refused = |offset, bytes: &[u8], thread, now| {
            bounds.may_have_cleared((offset, bytes), thread, Duration::default, 16, now)
        };
        assert!(is_refused(8, b"ab\0\0", 2, now) && is_refused(14, b"\0\0cd", 2, now));
        assert!(!is_refused(8, b"ab\0d", 2, now) && !is_refused(8, b"ab\0\0", 1, now));
        assert!(!is_refused(8, b"\0\0", 2, now) && !is_refused(16, b"\0\0", 2, now));
        assert!(is_refused(8, b"ab\0\0", 2, now + 100 * WRITE_TRANSIT), "the other thread is still preempted");
    }

    #[test]
    fn after_a_clearing_only_a_write_that_may_have_been_waiting_since_is_refused() {
        let (mut bounds, now) = (Bounds::default(), Instant::now());
        bounds.set(100);
        assert!(bounds.replying(10, 1, false, now));
        bounds.cleared(1, now, now);
        let is_refused = |bounds: &mut Bounds, delay, now| bounds.may_have_cleared((10, b"\0"), 2, || delay, 16, now);
        let later = now + 10 * WRITE_TRANSIT;
        assert!(!is_refused(&mut bounds.clone(), Duration::ZERO, later));
        assert!(is_refused(&mut bounds, 10 * WRITE_TRANSIT, later));
        assert!(!is_refused(&mut bounds, 10 * WRITE_TRANSIT, later), "this write began after the last one");
    }

    #[test]
    fn a_smaller_size_is_ordered_with_the_writes_of_another_thread() {
        let (mut bounds, now) = (Bounds::default(), Instant::now());
        assert_eq!(bounds.written(100, 2, now), None);
        let replies = [(10, 1, now), (10, 2, now), (10, 1, now + BUSY), (100, 1, now)];
        let waits = replies.map(|(size, thread, time)| bounds.wait_for_write(size, thread, time));
        assert_eq!(waits, [Some(WRITE_WAIT), Some(KERNEL_DELAY), Some(KERNEL_DELAY), None]);
        bounds.replying(10, 1, true, now);
        assert_eq!([now, now + 2 * CLEARED].map(|time| bounds.written(50, 2, time)), [Some(CLEARED), None]);
    }

    #[test]
    fn a_reply_with_the_kernels_size_clears_nothing() {
        let (mut bounds, now) = (Bounds::default(), Instant::now());
        bounds.set(4);
        bounds.raised(10);
        bounds.replying(10, 1, false, now);
        assert_eq!(bounds.lowest(), 4);
        assert!(bounds.least() == 10 && !bounds.may_have_cleared((10, b"\0"), 2, Duration::default, 16, now));
    }

    #[test]
    fn only_a_notification_makes_a_larger_size_certain() {
        let mut bounds = Bounds::default();
        bounds.raised(4);
        bounds.set(6);
        bounds.grown(8);
        bounds.replying(10, 1, false, Instant::now());
        assert_eq!((bounds.certain(), bounds.least()), (4, 10));
        bounds.offered(2);
        assert_eq!(bounds.certain(), 2);
    }

    #[test]
    fn a_size_that_the_kernel_may_have_ignored_is_raised_again() {
        let mut bounds = Bounds::default();
        bounds.set(4);
        bounds.offered(10);
        assert_eq!(bounds.least(), 4);
    }
}
