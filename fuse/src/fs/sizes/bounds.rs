//! What the mount knows of the kernel's size of one file. Does no I/O and reads no clock.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::short_reads::Truncation;

/// Beyond this, the oldest clearing is forgotten. Its thread would have to stay preempted during all the later ones.
const CLEARINGS_MAX: usize = 16;
/// For each clearing, the refused writes that can wait for their repetition at one time.
const REFUSED_MAX: usize = 64;

/// How long after a reply that changes the size the kernel has usually finished.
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
    /// The mount has seen that the thread has finished with the reply. That never happens if `/proc` does not show it.
    has_ended: bool,
    /// The zeros for which writes were refused, until those are repeated.
    refused: Vec<Range<u64>>,
}

impl Clearing {
    /// A thread cannot race with itself.
    fn concerns(&self, thread: u32) -> bool {
        self.thread != thread || thread == 0
    }

    /// The part of a write that the kernel would clear, if it has only zeros.
    fn zeros_in(&self, (offset, bytes): (u64, &[u8]), thread: u32, page: u64) -> Option<Range<u64>> {
        let part = self.size.max(offset)..self.size.next_multiple_of(page).min(offset + bytes.len() as u64);
        if part.is_empty() || !self.concerns(thread) {
            return None;
        }
        let cleared = &bytes[(part.start - offset) as usize..(part.end - offset) as usize];
        cleared.iter().all(|byte| *byte == 0).then_some(part)
    }
}

impl Bounds {
    /// For an inode that the kernel does not have yet, and creates with this size.
    pub fn new(size: u64) -> Bounds {
        Bounds { least: size, most: size, lowest: size, ..Bounds::default() }
    }

    /// The kernel takes this size before the call returns.
    pub fn set(&mut self, size: u64) {
        self.certain = self.certain.min(size);
        (self.lowest, self.least, self.most) = (size, size, size);
    }

    /// A reply has this size for a file that is not open. This ends the clearings whose threads the mount cannot see. The lower
    /// bound does not rise, because the kernel ignores the reply if a look-up with the old size has overtaken it.
    pub fn set_closed(&mut self, size: u64) {
        self.read_ended_at(size);
        self.most = size;
        self.clearings.clear();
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
    /// may clear the last page. The caller then reports the end of that with `cleared`, if it can see the thread.
    pub fn replying(&mut self, size: u64, thread: u32, is_writing: bool, now: Instant) -> bool {
        let may_clear = (self.least, self.most) != (size, size);
        if may_clear {
            if self.clearings.len() >= CLEARINGS_MAX {
                self.clearings.remove(self.clearings.iter().position(|clearing| clearing.has_ended).unwrap_or(0));
            }
            self.clearings.push(Clearing { size, thread, since: now, has_ended: false, refused: Vec::new() });
        }
        if !is_writing {
            (self.lowest, self.least, self.most) = (self.lowest.min(size), size, size);
        }
        may_clear
    }

    /// The thread has finished with the reply that it got at `since`.
    pub fn cleared(&mut self, thread: u32, since: Instant) {
        let finished =
            self.clearings.iter_mut().filter(|clearing| (clearing.thread, clearing.since) == (thread, since));
        finished.for_each(|clearing| clearing.has_ended = true);
    }

    /// Whether to refuse a write, because its zeros may come from a clearing. A clearing happens only once, so the zeros are the
    /// program's own if they arrive once more than there are clearings that explain them.
    pub fn refuses(&mut self, write: (u64, &[u8]), thread: u32, page: u64) -> bool {
        let mut suspects: Vec<_> = self
            .clearings
            .iter_mut()
            .filter_map(|clearing| Some((clearing.zeros_in(write, thread, page)?, &mut clearing.refused)))
            .collect();
        let unanswered = suspects.iter().position(|(zeros, refused)| !refused.contains(zeros));
        match unanswered {
            Some(index) => {
                let (zeros, refused) = suspects.swap_remove(index);
                if refused.len() >= REFUSED_MAX {
                    refused.remove(0);
                }
                refused.push(zeros);
            }
            None => suspects.into_iter().for_each(|(zeros, refused)| refused.retain(|other| *other != zeros)),
        }
        // The kernel begins the next write only after the reply to this one.
        self.clearings.retain(|clearing| !clearing.has_ended);
        unanswered.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = 16;
    /// The number of every thread outside the mount's PID namespace.
    const UNSEEN: u32 = 0;

    /// The thread has been told that the file has shrunk from 100 bytes to 10.
    fn shortened(thread: u32, now: Instant) -> Bounds {
        let mut bounds = Bounds::default();
        bounds.set(100);
        assert!(bounds.replying(10, thread, false, now));
        bounds
    }

    #[test]
    fn only_zeros_of_another_thread_in_the_cleared_part_are_refused() {
        let is_refused =
            |offset, bytes: &[u8], thread| shortened(1, Instant::now()).refuses((offset, bytes), thread, PAGE);
        assert!(is_refused(8, b"ab\0\0", 2) && is_refused(14, b"\0\0cd", 2));
        assert!(!is_refused(8, b"ab\0d", 2) && !is_refused(8, b"ab\0\0", 1));
        assert!(!is_refused(8, b"\0\0", 2) && !is_refused(16, b"\0\0", 2));
    }

    #[test]
    fn after_a_clearing_only_the_first_write_is_refused() {
        let now = Instant::now();
        let mut bounds = shortened(1, now);
        bounds.cleared(1, now);
        assert_eq!([10, 11].map(|offset| bounds.refuses((offset, b"\0"), 2, PAGE)), [true, false]);
    }

    #[test]
    fn the_clearing_of_an_unseen_thread_lasts_until_the_file_is_closed() {
        let mut bounds = shortened(UNSEEN, Instant::now());
        assert!(!bounds.refuses((10, b"ab"), UNSEEN, PAGE));
        assert!(bounds.refuses((12, b"\0\0"), UNSEEN, PAGE));
        bounds.set_closed(12);
        assert!(!bounds.refuses((14, b"\0\0"), UNSEEN, PAGE));
    }

    #[test]
    fn refused_zeros_are_accepted_when_each_writer_repeats_them() {
        let mut bounds = shortened(UNSEEN, Instant::now());
        let refusals = [10, 12, 10, 12, 10].map(|offset| bounds.refuses((offset, b"\0"), UNSEEN, PAGE));
        assert_eq!(refusals, [true, true, false, false, true]);
    }

    #[test]
    fn a_second_clearing_can_damage_the_repeated_write() {
        let mut bounds = shortened(UNSEEN, Instant::now());
        bounds.grown(100);
        assert!(bounds.replying(10, UNSEEN, false, Instant::now()));
        assert_eq!([10; 3].map(|offset| bounds.refuses((offset, b"\0"), UNSEEN, PAGE)), [true, true, false]);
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
        assert!(bounds.least() == 10 && !bounds.refuses((10, b"\0"), 2, PAGE));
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
        bounds.set_closed(10);
        assert_eq!(bounds.least(), 4);
    }
}
