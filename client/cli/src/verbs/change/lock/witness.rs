//! Tells a signal to the whole process group, such as Ctrl-C, from a signal to this process alone.
//!
//! The receiver of a signal cannot see how it was addressed. So an idle process with blocked signals stays in the
//! group, and `/proc` shows which signals are pending for it. That process is `cat` and not a copy of this program, so
//! that a signal to all processes named `dfs` does not reach it.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::SigSet;
use rustix::process::Signal;

pub struct Witness {
    /// `None` if it could not be started; every signal then counts as sent to this process alone.
    process: Option<Child>,
    /// The signals that earlier processes received and that the caller has not asked about.
    received: u64,
}

impl Witness {
    pub fn start() -> Witness {
        Witness { process: spawn(), received: 0 }
    }

    /// Whether the group has received `signal` since the last such question.
    pub fn has_received(&mut self, signal: Signal) -> bool {
        // A pending signal cannot be cleared from outside, so a new process takes over.
        if self.process.as_ref().is_some_and(|process| pending(process) != 0)
            && let Some(old) = std::mem::replace(&mut self.process, spawn())
        {
            self.received |= pending(&old);
            end(old);
        }
        let bit = 1_u64 << (signal.as_raw() - 1);
        let has_received = self.received & bit != 0;
        self.received &= !bit;
        has_received
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.process.take().into_iter().for_each(end);
    }
}

/// The process also ends when this one is killed, because its input is closed then.
fn spawn() -> Option<Child> {
    let mut command = Command::new("/bin/cat");
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).current_dir("/");
    // SAFETY: the closure makes one system call and does not allocate, which is allowed between fork and exec.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(|| Ok(SigSet::all().thread_block()?));
    }
    command.spawn().ok()
}

fn end(mut process: Child) {
    // These fail only if the process has ended already.
    let _ = process.kill();
    let _ = process.wait();
}

/// One bit for each signal, the lowest for signal 1.
fn pending(process: &Child) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}
