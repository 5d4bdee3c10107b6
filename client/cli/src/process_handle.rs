//! A handle of a process, which cannot come to mean a later process with the same ID.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

const POLL: Duration = Duration::from_millis(10);

pub enum Handle {
    Pidfd(OwnedFd),
    /// The process's directory in `/proc`, which stays empty after the process is gone. It serves before Linux 5.3, and under
    /// seccomp filters that do not know `pidfd_open`.
    Directory(Pid, File),
}

impl Handle {
    /// `None` if there is no such process.
    pub fn open(pid: Pid) -> Option<Handle> {
        match pidfd_open(pid, PidfdFlags::empty()) {
            Err(Errno::NOSYS | Errno::PERM) => Handle::directory(pid),
            opened => opened.ok().map(Handle::Pidfd),
        }
    }

    fn directory(pid: Pid) -> Option<Handle> {
        File::open(format!("/proc/{}", pid.as_raw_nonzero())).ok().map(|dir| Handle::Directory(pid, dir))
    }

    /// Succeeds if the process has already ended.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let sent = match self {
            Handle::Pidfd(fd) => pidfd_send_signal(fd, signal),
            Handle::Directory(_, dir) if has_ended(dir) => Ok(()),
            Handle::Directory(pid, _) => kill_process(*pid, signal),
        };
        if sent == Err(Errno::SRCH) { Ok(()) } else { Ok(sent?) }
    }

    /// Blocks until the process has ended; `false` if the deadline passes first.
    pub fn wait(&self, deadline: Duration) -> bool {
        let end = Instant::now() + deadline;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            match self {
                Handle::Pidfd(fd) => {
                    let timeout = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: left.subsec_nanos().into() };
                    match poll(&mut [PollFd::new(fd, PollFlags::IN)], Some(&timeout)) {
                        Err(Errno::INTR) => {}
                        ready => return ready.is_ok_and(|ready| ready > 0),
                    }
                }
                Handle::Directory(_, dir) if has_ended(dir) => return true,
                Handle::Directory(..) if left.is_zero() => return false,
                Handle::Directory(..) => std::thread::sleep(left.min(POLL)),
            }
        }
    }
}

/// A process shows as a zombie as soon as its first thread has ended, while the others may still hold its ports and locks.
fn has_ended(dir: &File) -> bool {
    let read = || -> io::Result<Vec<u8>> {
        let mut stat = Vec::new();
        let file = openat(dir, "stat", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        io::Read::read_to_end(&mut File::from(file), &mut stat)?;
        Ok(stat)
    };
    match read() {
        Ok(stat) => {
            let stat = String::from_utf8_lossy(&stat);
            let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
            let (state, threads) = (fields.next(), fields.nth(16));
            matches!((state, threads), (Some("Z" | "X"), Some("0" | "1")))
        }
        Err(error) => matches!(Errno::from_io_error(&error), Some(Errno::SRCH | Errno::NOENT)),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_is_signalled_and_seen_to_end_with_and_without_a_pidfd() {
        for open in [Handle::open, Handle::directory] {
            let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
            let handle = open(Pid::from_child(&child)).unwrap();
            assert!(!handle.wait(Duration::ZERO));
            handle.signal(Signal::KILL).unwrap();
            assert!(handle.wait(Duration::from_secs(60)), "a zombie has ended");
            child.wait().unwrap();
            assert!(handle.wait(Duration::ZERO));
            handle.signal(Signal::KILL).unwrap();
        }
    }
}
