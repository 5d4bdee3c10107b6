//! Decides whether the next log entry waits for more commands.
//!
//! An entry costs every namenode a message and a sync, which is several times the cost of a command. Callers that send one
//! request after another return just after the next entry has left, so without a wait they split into small groups.

use std::time::Duration;

/// Fewer concurrent callers never wait, because they have little to share.
const CALLERS_MIN: usize = 4;
/// The resolution of the runtime's timers. After a faster entry, a wait could cost more than a second entry.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// Bounds the added latency after an entry that stalled.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// After waits that did not pay, up to this many entries leave at once. That keeps the loss to a few percent.
const SKIPPED_MAX: u32 = 64;

/// The next entry leaves when it has `commands`, or `limit` after the end of the previous one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wait {
    pub commands: usize,
    pub limit: Duration,
}

#[derive(Default)]
pub struct Window {
    /// The commands that were queued when the current wait began, and those that it expects in all.
    expected: Option<(usize, usize)>,
    backoff: u32,
    skipped: u32,
}

impl Window {
    /// An entry of `commands` has been applied after `took`, and `queued` further commands have arrived meanwhile.
    pub fn after_entry(&mut self, commands: usize, took: Duration, queued: usize) -> Option<Wait> {
        if let Some((present, expected)) = self.expected.take() {
            let has_paid = 2 * commands >= present + expected;
            self.backoff = if has_paid { 0 } else { (2 * self.backoff + 1).min(SKIPPED_MAX) };
            self.skipped = 0;
        }
        if self.skipped < self.backoff {
            self.skipped += 1;
            return None;
        }
        let callers = commands + queued;
        if callers < CALLERS_MIN || took < WAIT_MIN {
            return None;
        }
        self.expected = Some((queued, callers));
        Some(Wait { commands: callers, limit: took.min(WAIT_MAX) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: Duration = Duration::from_millis(2);

    #[test]
    fn few_callers_and_fast_entries_never_wait() {
        for (commands, took, queued) in [(1, ENTRY, 0), (2, ENTRY, 1), (8, Duration::from_micros(900), 8)] {
            assert_eq!(Window::default().after_entry(commands, took, queued), None);
        }
    }

    #[test]
    fn an_entry_waits_for_the_callers_of_the_previous_one_and_no_longer_than_that_took() {
        let mut window = Window::default();
        assert_eq!(window.after_entry(3, ENTRY, 5), Some(Wait { commands: 8, limit: ENTRY }));
        assert_eq!(window.after_entry(7, Duration::from_secs(1), 1), Some(Wait { commands: 8, limit: WAIT_MAX }));
    }

    #[test]
    fn waits_become_rare_while_callers_do_not_return_in_time_and_resume_when_they_do() {
        let mut window = Window::default();
        let waits = (0..1000).filter(|_| window.after_entry(4, ENTRY, 4).is_some()).count();
        assert!((15..=22).contains(&waits), "{waits}");
        while window.after_entry(4, ENTRY, 4).is_none() {}
        assert!((0..100).all(|_| window.after_entry(8, ENTRY, 0).is_some()));
    }
}
