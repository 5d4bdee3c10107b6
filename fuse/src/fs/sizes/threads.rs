//! What `/proc` shows of the progress of a thread.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A thread that has run for this long since a reply has finished with it.
const REPLY_WORK: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// It has a processor, waits for one, or waits for a lock in the kernel.
    is_active: bool,
    /// It waits for a lock in the kernel.
    pub is_blocked: bool,
    run_time: Duration,
}

impl Progress {
    /// `None` if the thread has exited, or `/proc` does not show it.
    pub fn of(thread: u32) -> Option<Progress> {
        let read = |name: &str| fs::read(format!("/proc/{thread}/task/{thread}/{name}")).ok();
        Progress::parse(&String::from_utf8_lossy(&read("stat")?), &String::from_utf8_lossy(&read("schedstat")?))
    }

    fn parse(stat: &str, schedstat: &str) -> Option<Progress> {
        Some(Progress {
            is_active: matches!(state(stat)?, 'R' | 'D'),
            is_blocked: state(stat)? == 'D',
            run_time: Duration::from_nanos(schedstat.split_ascii_whitespace().next()?.parse().ok()?),
        })
    }

    /// Whether the thread has processed a reply that was sent after `before`.
    pub fn is_past_reply(self, before: Progress) -> bool {
        let worked = self.run_time.saturating_sub(before.run_time);
        worked >= REPLY_WORK || !self.is_active && (!worked.is_zero() || self.run_time.is_zero())
    }
}

/// A thread of this process, by its directory in `/proc`.
pub struct OwnThread(Option<PathBuf>);

impl OwnThread {
    pub fn current() -> OwnThread {
        OwnThread(fs::read_link("/proc/thread-self").ok())
    }

    /// Whether it has a processor or waits for one. False if `/proc` does not show it.
    pub fn is_runnable(&self) -> bool {
        let stat = self.0.as_ref().and_then(|path| fs::read_to_string(Path::new("/proc").join(path).join("stat")).ok());
        stat.as_deref().and_then(state) == Some('R')
    }
}

fn state(stat: &str) -> Option<char> {
    // The thread's name is in parentheses, and can contain any character.
    stat.rsplit_once(')')?.1.trim_start().chars().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_past_a_reply_when_it_has_run_and_then_sleeps_or_keeps_running() {
        let at = |state: char, ms: u64| Progress::parse(&format!("7 (a) S (b) {state} 1"), &format!("{ms}000000 5 9"));
        let samples = [('R', 10), ('D', 11), ('S', 10), ('S', 11), ('R', 30)];
        let past = samples.map(|(state, ms)| at(state, ms).unwrap().is_past_reply(at('S', 10).unwrap()));
        assert_eq!(past, [false, false, false, true, true]);
    }

    #[test]
    fn a_running_thread_is_shown_and_a_missing_one_is_not() {
        assert!(Progress::of(std::process::id()).is_some());
        assert!(OwnThread::current().is_runnable());
        assert_eq!([0, u32::MAX].map(Progress::of), [None, None]);
    }
}
